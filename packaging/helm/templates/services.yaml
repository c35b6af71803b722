{{- define "ringlog.service" }}
# Gives each pod a name. Clients in the Kubernetes cluster begin with the name of the brokers' Service.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringlog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ringlog.labels" . | nindent 4 }}
    app.kubernetes.io/component: {{ if .isCoordinator }}coordinators{{ else }}brokers{{ end }}
spec:
  clusterIP: None
  # The brokers have to find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "ringlog.selector" . | nindent 4 }}
  ports:
    {{- if not .isCoordinator }}
    - {name: kafka, port: 9092}
    {{- if .Values.schemaRegistry }}
    - {name: registry, port: 8081}
    {{- end }}
    {{- end }}
    - {name: peers, port: 9093}
    - {name: admin, port: 9644}
{{- end }}
{{- include "ringlog.eachRole" (list . "ringlog.service") }}
{{- $name := include "ringlog.name" . }}
{{- with $outside := .Values.outside }}
{{- /* The number -1 stands for the Service that leads to any broker, for the first connection of a client. */}}
{{- range $number := untilStep -1 (ternary -1 (int $.Values.brokers) (empty .type)) 1 }}
{{- $isBootstrap := lt $number 0 }}
{{- $suffix := ternary "" (printf "-%d" $number) $isBootstrap }}
{{- $annotations := deepCopy $outside.annotations }}
{{- if eq $outside.type "LoadBalancer" }}
{{- $_ := set $annotations "external-dns.alpha.kubernetes.io/hostname" (printf "%s%s.%s" $name $suffix $outside.domain) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-outside{{ $suffix }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" $ | nindent 4 }}
  annotations: {{- toYaml $annotations | nindent 4 }}
spec:
  type: {{ $outside.type }}
  # Local keeps the addresses of clients, but leads only to a broker on the same machine.
  externalTrafficPolicy: {{ if and (eq $outside.type "NodePort") (or $outside.host $isBootstrap) }}Cluster{{ else }}Local{{ end }}
  # A broker that isn't ready may still lead partitions, and one partition without a leader makes several brokers unready.
  publishNotReadyAddresses: true
  {{- if and (eq $outside.type "LoadBalancer") $outside.sourceRanges }}
  loadBalancerSourceRanges: {{- toYaml $outside.sourceRanges | nindent 4 }}
  {{- end }}
  selector:
    {{- if $isBootstrap }}
    {{- include "ringlog.selector" $ | nindent 4 }}
    {{- else }}
    statefulset.kubernetes.io/pod-name: {{ $name }}{{ $suffix }}
    {{- end }}
  ports:
    - name: outside
      port: 9094
      {{- if eq $outside.type "NodePort" }}
      nodePort: {{ ternary (include "ringlog.bootstrapNodePort" $) (add $outside.firstNodePort $number) $isBootstrap }}
      {{- end }}
{{- end }}
{{- end }}
