{{- if and .Values.ioUring.enabled .Values.ioUring.installProfile }}
{{- $name := printf "%s-seccomp" (include "ringlog.name" .) }}
{{- $labels := dict "app.kubernetes.io/name" "ringlog-seccomp" "app.kubernetes.io/instance" .Release.Name | toJson }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ $labels }}
data:
  seccomp.json: {{ .Files.Get "files/seccomp.json" | quote }}
---
# A pod can only use a profile that is on its machine.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        checksum/profile: {{ .Files.Get "files/seccomp.json" | sha256sum | quote }}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      containers:
        - name: install
          image: {{ quote .Values.ioUring.installerImage }}
          # The pod of a DaemonSet must not end.
          command:
            - sh
            - -c
            - install -D -m 644 /profile/seccomp.json "/seccomp/$0" && while sleep 86400; do true; done
            - {{ quote .Values.ioUring.profile }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          resources:
            requests: {cpu: 1m, memory: 8Mi}
            limits: {memory: 32Mi}
          volumeMounts:
            - {name: profile, mountPath: /profile, readOnly: true}
            - {name: seccomp, mountPath: /seccomp}
      volumes:
        - name: profile
          configMap: {name: {{ $name }}}
        - name: seccomp
          hostPath: {path: {{ quote .Values.ioUring.profileFolder }}, type: DirectoryOrCreate}
{{- end }}
