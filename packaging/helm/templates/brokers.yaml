{{- define "ringlog.statefulSet" }}
{{- $name := include "ringlog.name" . }}
{{- $pod := include "ringlog.pod" . }}
{{- $checksum := $pod | fromYaml | toJson | sha256sum }}
{{- include "ringlog.checkUpgrade" (list . $checksum) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" . | nindent 4 }}
  annotations:
    checksum/pod: {{ quote $checksum }}
    ringlog/storage-size: {{ quote .Values.storage.size }}
    {{- with include "ringlog.isNMinusOne" . }}
    ringlog/n-minus-one: {{ quote . }}
    {{- end }}
spec:
  serviceName: {{ $name }}
  replicas: {{ include "ringlog.count" . }}
  {{- if .isCoordinator }}
  ordinals: {start: {{ include "ringlog.firstId" . }}}
  {{- end }}
  # A broker waits for a majority of the others, so they have to start together. Updates replace one after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "ringlog.selector" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    {{- range include "ringlog.volumes" . | fromJsonArray }}
    - metadata:
        name: {{ .name }}
      spec: {{- include "ringlog.claim" $ | nindent 8 }}
    {{- end }}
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
{{- end }}
{{- include "ringlog.eachRole" (list . "ringlog.statefulSet") }}
