{{- $name := include "ringlog.name" . }}
{{- $host := include "ringlog.host" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.brokers }}
  # A broker waits for a majority of the others, so they have to start together. Updates replace one after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "ringlog.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "ringlog.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # A broker reads its configuration only when it starts.
        checksum/config: {{ include "ringlog.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Otherwise the variables of a Service named ringlog would look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A stopping broker hands over its partitions and answers the last requests.
      terminationGracePeriodSeconds: 60
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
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
              labelSelector:
                matchLabels: {{- include "ringlog.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "ringlog.selector" . | nindent 20 }}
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
      {{- if and .Values.sasl.secret .Values.sasl.users }}
      # Each leaves a user in the data directory, from which the starting broker takes it.
      initContainers:
        {{- range $number, $user := .Values.sasl.users }}
        - name: user-{{ $number }}
          {{- include "ringlog.container" $ | nindent 10 }}
          args: [user, add, {{ quote $user }}, --password-file, /etc/ringlog/users/{{ $user }}, --data-dir, /var/lib/ringlog]
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringlog}
            - {name: users, mountPath: /etc/ringlog/users, readOnly: true}
        {{- end }}
      {{- end }}
      containers:
        - name: ringlog
          {{- include "ringlog.container" . | nindent 10 }}
          args: [start, --config, /etc/ringlog/config/ringlog.toml]
          env:
            - name: RINGLOG_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            - name: RINGLOG_PEER_ADVERTISED
              value: "$(POD).{{ $host }}:9093"
            - name: RINGLOG_ADVERTISED_LISTENERS
              value: "INSIDE://$(POD).{{ $host }}:9092{{ if .Values.outside.type }},OUTSIDE://{{ include "ringlog.outsideAddress" . }}{{ end }}"
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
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
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringlog}
            - {name: config, mountPath: /etc/ringlog/config, readOnly: true}
            - {name: peer, mountPath: /etc/ringlog/peer, readOnly: true}
            {{- if .Values.tls.secret }}
            - {name: tls, mountPath: /etc/ringlog/tls, readOnly: true}
            {{- end }}
      # A broker refuses a secret that every user can read. The mode 288 is 0440.
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: peer
          secret: {secretName: {{ .Values.peerSecret | default (printf "%s-peer" $name) | quote }}, defaultMode: 288}
        {{- with .Values.tls.secret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.sasl.secret }}
        - name: users
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
{{- if .Values.disruptionBudget }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ringlog.selector" . | nindent 6 }}
{{- end }}
