{{/* The pod of a broker, or of a coordinator. */}}
{{- define "ringlog.pod" -}}
{{- $name := include "ringlog.name" . }}
{{- $host := include "ringlog.host" . }}
{{- $user := include "ringlog.commandUser" . }}
{{- $volumes := include "ringlog.volumes" . | fromJsonArray }}
{{- $zone := "topology.kubernetes.io/zone" -}}
metadata:
  labels: {{- merge (include "ringlog.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  annotations:
    kubectl.kubernetes.io/default-container: ringlog
    # A broker reads its configuration only when it starts.
    checksum/config: {{ include "ringlog.config" . | sha256sum | quote }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Otherwise the variables of a Service named ringlog would look like settings.
  enableServiceLinks: false
  automountServiceAccountToken: false
  {{- with .Values.remoteStorage.serviceAccount }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  # After the hook, a stopping broker hands over its partitions and answers the last requests.
  terminationGracePeriodSeconds: {{ add .Values.restarts.waitSeconds 60 }}
  {{- $spread := .Values.topologySpreadConstraints }}
  {{- $keys := list }}
  {{- range $spread }}
  {{- $keys = append $keys .topologyKey }}
  {{- end }}
  {{- if not (or (eq .Values.zones "ignored") (has $zone $keys)) }}
  {{- $otherwise := ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.zones "required") }}
  {{- $brokers := dict "matchLabels" (include "ringlog.selector" . | fromYaml) }}
  {{- $spread = append $spread (dict "topologyKey" $zone "maxSkew" 1 "whenUnsatisfiable" $otherwise "labelSelector" $brokers) }}
  {{- end }}
  {{- range $key, $value := set (pick .Values "nodeSelector" "tolerations" "priorityClassName") "topologySpreadConstraints" $spread }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  {{- with .Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  affinity:
    podAntiAffinity:
      {{- if eq .Values.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: {{- include "ringlog.allNodes" . | nindent 12 }}
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector: {{- include "ringlog.allNodes" . | nindent 14 }}
      {{- end }}
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      {{- if .Values.ioUring.enabled }}
      type: Localhost
      localhostProfile: {{ quote .Values.ioUring.profile }}
      {{- else }}
      type: RuntimeDefault
      {{- end }}
  {{- if and .Values.sasl.secret .Values.sasl.users (not .isCoordinator) }}
  # Each leaves a user in the data directory, from which the starting broker takes it.
  initContainers:
    {{- range $number, $user := .Values.sasl.users }}
    - name: user-{{ $number }}
      {{- include "ringlog.container" $ | nindent 6 }}
      args: [user, add, {{ quote $user }}, --password-file, /etc/ringlog/users/{{ $user }}, --data-dir, /var/lib/ringlog]
      volumeMounts:
        - {name: data, mountPath: /var/lib/ringlog}
        - {name: users, mountPath: /etc/ringlog/users, readOnly: true}
    {{- end }}
  {{- end }}
  containers:
    - name: ringlog
      {{- include "ringlog.container" . | nindent 6 }}
      args: [start, --config, /etc/ringlog/config/ringlog.toml]
      {{- with .Values.remoteStorage.secret }}
      envFrom: [{secretRef: {name: {{ quote . }}}}]
      {{- end }}
      env:
        - name: RINGLOG_NODE_ID
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: HOST_IP
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
        - name: RINGLOG_PEER_ADVERTISED
          value: "$(POD).{{ $host }}:9093"
        {{- if not .isCoordinator }}
        - name: RINGLOG_ADVERTISED_LISTENERS
          value: "INSIDE://$(POD).{{ $host }}:9092{{ if .Values.outside.type }},OUTSIDE://{{ include "ringlog.outsideAddress" . }}{{ end }}"
        {{- end }}
        {{- if ne .Values.zones "ignored" }}
        # Kubernetes copies this label from the machine (KEP-4742). Without the label, the broker has no rack.
        - name: RINGLOG_BROKER_RACK
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ $zone }}']"}}
        {{- end }}
        {{- if gt (len $volumes) 1 }}
        {{- $paths := list }}
        {{- range $volumes }}
        {{- $paths = append $paths .path }}
        {{- end }}
        # Not in the configuration file, because the preStop hook has to find the broker's socket too.
        - {name: RINGLOG_LOG_DIRS, value: {{ join "," $paths | quote }}}
        {{- end }}
        # For the commands. They look for ringlog/contexts.toml in this folder.
        - {name: XDG_CONFIG_HOME, value: /etc/ringlog/commands}
        - {name: RINGLOG_CONTEXT, value: pod}
        {{- if not .isCoordinator }}
        - {name: RINGLOG_BOOTSTRAP, value: "$(POD).{{ $host }},{{ $host }}"}
        {{- end }}
        {{- with .Values.remoteStorage.url }}
        - {name: RINGLOG_REMOTE_STORAGE_URL, value: {{ quote . }}}
        {{- end }}
        {{- with .Values.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        {{- if not .isCoordinator }}
        - {name: kafka, containerPort: 9092}
        {{- if .Values.schemaRegistry }}
        - {name: registry, containerPort: 8081}
        {{- end }}
        {{- end }}
        - {name: peers, containerPort: 9093}
        {{- if .Values.outside.type }}
        - {name: outside, containerPort: 9094}
        {{- end }}
        - {name: admin, containerPort: 9644}
      # After a crash, a broker first reads its logs.
      startupProbe:
        httpGet: {path: /health/live, port: admin}
        periodSeconds: 2
        failureThreshold: 300
        terminationGracePeriodSeconds: 60
      livenessProbe:
        httpGet: {path: /health/live, port: admin}
        periodSeconds: 10
        timeoutSeconds: 5
        terminationGracePeriodSeconds: 60
      readinessProbe:
        httpGet: {path: /health/ready, port: admin}
        periodSeconds: 2
        timeoutSeconds: 2
        # The StatefulSet's minReadySeconds would delay only updates, because evictions ignore it.
        successThreshold: {{ add1 (div (add1 .Values.restarts.minReadySeconds) 2) }}
      {{- with .Values.restarts.waitSeconds }}
      # An update deletes a pod although one with a lower number is down, and doesn't ask the disruption budget.
      lifecycle:
        preStop:
          exec:
            command: [/usr/bin/ringlog, pre-stop, --wait-seconds, "{{ int . }}", --service, "{{ $host }}."]
      {{- end }}
      volumeMounts:
        {{- range $volumes }}
        - {name: {{ .name }}, mountPath: {{ .path }}}
        {{- end }}
        - {name: config, mountPath: /etc/ringlog/config, readOnly: true}
        - {name: commands, mountPath: /etc/ringlog/commands/ringlog, readOnly: true}
        {{- if $user }}
        - {name: login, mountPath: /etc/ringlog/login, readOnly: true}
        {{- end }}
        - {name: peer, mountPath: /etc/ringlog/peer, readOnly: true}
        {{- if .Values.tls.secret }}
        - {name: tls, mountPath: /etc/ringlog/tls, readOnly: true}
        {{- end }}
  # A broker refuses a secret that every user can read. The mode 288 is 0440.
  volumes:
    - name: config
      configMap: {name: {{ $name }}}
    - name: commands
      configMap: {name: {{ $name }}, defaultMode: 288, items: [{key: contexts.toml, path: contexts.toml}]}
    {{- if $user }}
    - name: login
      secret: {secretName: {{ quote .Values.sasl.secret }}, defaultMode: 288, items: [{key: {{ quote $user }}, path: password}]}
    {{- end }}
    - name: peer
      secret: {secretName: {{ .Values.peerSecret | default (printf "%s-peer" (include "ringlog.brokersName" .)) | quote }}, defaultMode: 288}
    {{- with .Values.tls.secret }}
    - name: tls
      secret: {secretName: {{ quote . }}, defaultMode: 288}
    {{- end }}
    {{- with .Values.sasl.secret }}
    - name: users
      secret: {secretName: {{ quote . }}, defaultMode: 288}
    {{- end }}
{{- end }}
