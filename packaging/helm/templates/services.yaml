{{- $name := include "ringlog.name" . }}
# Gives each broker a name. Clients in the Kubernetes cluster begin with the name of this Service.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ringlog.labels" . | nindent 4 }}
    app.kubernetes.io/component: brokers
spec:
  clusterIP: None
  # The brokers have to find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "ringlog.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: peers, port: 9093}
    - {name: admin, port: 9644}
{{- with $outside := .Values.outside }}
{{- range $number := until (ternary 0 (int $.Values.brokers) (empty .type)) }}
{{- $annotations := deepCopy $outside.annotations }}
{{- if eq $outside.type "LoadBalancer" }}
{{- $_ := set $annotations "external-dns.alpha.kubernetes.io/hostname" (printf "%s-%d.%s" $name $number $outside.domain) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-outside-{{ $number }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ringlog.labels" $ | nindent 4 }}
  annotations: {{- toYaml $annotations | nindent 4 }}
spec:
  type: {{ $outside.type }}
  # Local keeps the addresses of clients, but leads only to a broker on the same machine.
  externalTrafficPolicy: {{ if and (eq $outside.type "NodePort") $outside.host }}Cluster{{ else }}Local{{ end }}
  # A broker that isn't ready may still lead partitions: readiness also says whether another broker may be stopped.
  publishNotReadyAddresses: true
  {{- if and (eq $outside.type "LoadBalancer") $outside.sourceRanges }}
  loadBalancerSourceRanges: {{- toYaml $outside.sourceRanges | nindent 4 }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $number }}
  ports:
    - name: outside
      port: 9094
      {{- if eq $outside.type "NodePort" }}
      nodePort: {{ add $outside.firstNodePort $number }}
      {{- end }}
{{- end }}
{{- end }}
