{{- include "ringlog.check" . }}
{{- $name := include "ringlog.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" . | nindent 4 }}
data:
  ringlog.toml: |
    {{- include "ringlog.config" . | trim | nindent 4 }}
  contexts.toml: |
    {{- include "ringlog.contexts" . | nindent 4 }}
{{- if not .Values.peerSecret }}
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
