{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "ringlog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" . | nindent 4 }}
spec:
  podSelector: {{- include "ringlog.allNodes" . | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    # Commands in a broker's pod use the ports for clients and operators too.
    - from:
        - podSelector: {{- include "ringlog.allNodes" . | nindent 12 }}
      ports: [{port: 9092}, {port: 9093}, {port: 9644}{{ if .Values.schemaRegistry }}, {port: 8081}{{ end }}]
    {{- /* A rule with an empty list would let everybody in. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{port: 9092}{{ if $.Values.schemaRegistry }}, {port: 8081}{{ end }}]
    {{- end }}
    {{- with .Values.networkPolicy.operators }}
    - from: {{ toJson . }}
      ports: [{port: 9644}]
    {{- end }}
    {{- if .Values.outside.type }}
    # A Service may replace the address of a client outside, so only outside.sourceRanges can select these clients.
    - ports: [{port: 9094}]
    {{- end }}
{{- end }}
