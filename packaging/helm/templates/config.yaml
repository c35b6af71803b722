{{- include "ringlog.check" . }}
{{- define "ringlog.configMap" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ringlog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" . | nindent 4 }}
data:
  ringlog.toml: |
    {{- include "ringlog.config" . | trim | nindent 4 }}
  contexts.toml: |
    {{- include "ringlog.contexts" . | nindent 4 }}
{{- end }}
{{- include "ringlog.eachRole" (list . "ringlog.configMap") }}
{{- if not .Values.peerSecret }}
{{- $name := include "ringlog.name" . }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (printf "%s-peer" $name) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-peer
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" . | nindent 4 }}
data:
  peer.secret: {{ dig "data" "peer.secret" (randAlphaNum 48 | b64enc) $existing | quote }}
{{- end }}
