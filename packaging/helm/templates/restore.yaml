{{- /*
The first volume of broker 0, and a pod that runs `ringlog restore` on it once. They never belong to a release, so that no
upgrade, rollback or new volume repeats the command. Only `helm template` gets nothing from a lookup of a list.
*/}}
{{- if .Values.restore }}
{{- if or .Release.IsUpgrade (lookup "v1" "ConfigMap" .Release.Namespace "") }}
{{- fail "restore is only for `helm template`; see \"Restore a cluster\" in docs/guide/kubernetes.md" }}
{{- end }}
{{- $name := include "ringlog.name" . }}
{{- $broker := (include "ringlog.pod" . | fromYaml).spec }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ringlog.selector" . | nindent 4 }}
spec: {{- include "ringlog.claim" . | nindent 2 }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-restore
  namespace: {{ .Release.Namespace | quote }}
  # Without the brokers' own labels, so that no Service leads here. A workload identity may need the others.
  labels: {{ toJson .Values.podLabels }}
  annotations: {{ toJson .Values.podAnnotations }}
spec:
  restartPolicy: Never
  # The profile for io_uring isn't on the machines yet.
  {{- $_ := set $broker.securityContext "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- omit $broker "initContainers" "containers" "volumes" "terminationGracePeriodSeconds" | toYaml | nindent 2 }}
  containers:
    - name: restore
      {{- include "ringlog.container" . | nindent 6 }}
      args:
        - restore
        - --data-dir=/var/lib/ringlog
        - --brokers={{ int .Values.brokers }}
        - --set=remote.storage.url={{ required "restore needs remoteStorage.url" .Values.remoteStorage.url }}
        # The command only has to know that the broker isn't a single one. It stores neither of these two.
        - --set=cluster.id=AAAAAAAAAAAAAAAAAAAAAA
        - --set=peer.listen=127.0.0.1:9093
        {{- toYaml .Values.restore | nindent 8 }}
      {{- with .Values.remoteStorage.secret }}
      envFrom: [{secretRef: {name: {{ quote . }}}}]
      {{- end }}
      env: {{ toJson .Values.env }}
      volumeMounts: [{name: data, mountPath: /var/lib/ringlog}]
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-{{ $name }}-0}
{{- end }}
