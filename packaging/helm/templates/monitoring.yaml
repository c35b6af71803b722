{{- define "ringlog.monitoringLabels" }}
{{- merge (deepCopy .Values.monitoring.labels) (include "ringlog.labels" . | fromYaml) | toYaml }}
{{- end }}
{{- define "ringlog.serviceMonitor" }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "ringlog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.monitoringLabels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "ringlog.selector" . | nindent 6 }}
      app.kubernetes.io/component: {{ if .isCoordinator }}coordinators{{ else }}brokers{{ end }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.monitoring.interval }}
      # The alerts rely on these labels. The address of a pod would change with each restart.
      relabelings:
        - {action: replace, targetLabel: job, replacement: ringlog}
        - {action: replace, targetLabel: cluster, replacement: {{ printf "%s/%s" .Release.Namespace (include "ringlog.brokersName" .) | quote }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- with .Values.monitoring.loginSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "ringlog.host" $ }}
        ca:
          secret: {name: {{ quote $.Values.tls.secret }}, key: ca.crt}
      basicAuth:
        username: {name: {{ quote . }}, key: username}
        password: {name: {{ quote . }}, key: password}
      {{- end }}
{{- end }}
{{- if .Values.monitoring.serviceMonitor }}
{{- include "ringlog.eachRole" (list . "ringlog.serviceMonitor") }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "ringlog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.monitoringLabels" . | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
