{{/* Not empty if the coordinators have pods of their own. `--reuse-values` may lack nMinusOne. */}}
{{- define "ringlog.isNMinusOne" -}}
{{ if (.Values.nMinusOne).enabled }}true{{ end }}
{{- end }}

{{/*
Takes the root and the name of a template. Renders that for the brokers, and for coordinators with pods of their own. Their
root has the field isCoordinator, and values that describe them in place of the brokers.
*/}}
{{- define "ringlog.eachRole" -}}
{{- $root := first . }}
{{- include (last .) $root }}
{{- if include "ringlog.isNMinusOne" $root }}
{{- $values := deepCopy $root.Values }}
{{- $own := $values.nMinusOne }}
{{- $_ := set $values "resources" (dict "shards" 1 "memoryMiB" $own.memoryMiB "replicas" 0 "extraMiB" 0 "cpuRequest" "250m") }}
{{- $_ := set $values.storage "volumes" 1 }}
{{- $_ := set $values.storage "size" $own.storageSize }}
{{- /* A coordinator has no clients, and so no logins. */}}
{{- $_ := set $values.outside "type" "" }}
{{- $_ := set $values.monitoring "loginSecret" "" }}
---
{{- include (last .) (dict "Values" $values "Release" $root.Release "Chart" $root.Chart "isCoordinator" true) }}
{{- end }}
{{- end }}

{{/* The number of the first pod of a role, which is its node ID. */}}
{{- define "ringlog.firstId" -}}
{{ if .isCoordinator }}1000{{ else }}0{{ end }}
{{- end }}

{{/* The number of pods of a role. */}}
{{- define "ringlog.count" -}}
{{ if .isCoordinator }}{{ int .Values.coordinators }}{{ else }}{{ int .Values.brokers }}{{ end }}
{{- end }}

{{/* The name of a StatefulSet may have 52 characters, and other names are derived from this one. */}}
{{- define "ringlog.name" -}}
{{- $name := ternary .Release.Name (printf "%s-ringlog" .Release.Name) (contains "ringlog" .Release.Name) -}}
{{- if .isCoordinator -}}
{{ $name | trunc 40 | trimSuffix "-" }}-coordinator
{{- else -}}
{{ $name | trunc 50 | trimSuffix "-" }}
{{- end -}}
{{- end }}

{{- define "ringlog.brokersName" -}}
{{ include "ringlog.name" (dict "Release" .Release) }}
{{- end }}

{{/* The name of the Service in DNS. The name of a broker is that of its pod, followed by this one. */}}
{{- define "ringlog.host" -}}
{{ include "ringlog.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "ringlog.selector" -}}
app.kubernetes.io/name: ringlog{{ if .isCoordinator }}-coordinator{{ end }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* A label selector for the brokers and the coordinators. */}}
{{- define "ringlog.allNodes" -}}
{{- if include "ringlog.isNMinusOne" . -}}
matchLabels:
  app.kubernetes.io/instance: {{ .Release.Name | quote }}
matchExpressions:
  - {key: app.kubernetes.io/name, operator: In, values: [ringlog, ringlog-coordinator]}
{{- else -}}
matchLabels: {{- include "ringlog.selector" . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "ringlog.labels" -}}
{{ include "ringlog.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "ringlog.protocol" -}}
{{ if .Values.sasl.secret }}SASL_{{ end }}{{ if .Values.tls.secret }}SSL{{ else }}PLAINTEXT{{ end }}
{{- end }}

{{/* What clients outside are told. Kubernetes replaces the variables. */}}
{{- define "ringlog.outsideAddress" -}}
{{- with .Values.outside -}}
{{- if eq .type "NodePort" -}}
{{ .host | default "$(HOST_IP)" }}:{{ div (int .firstNodePort) 10 }}$(RINGLOG_NODE_ID)
{{- else -}}
$(POD).{{ .domain }}:9094
{{- end -}}
{{- end -}}
{{- end }}

{{- define "ringlog.bootstrapNodePort" -}}
{{ int .Values.outside.bootstrapNodePort | default (sub .Values.outside.firstNodePort 1) }}
{{- end }}

{{/* The user of the commands in a pod. Empty if the chart knows no superuser's password. */}}
{{- define "ringlog.commandUser" -}}
{{- $known := list }}
{{- range .Values.sasl.superUsers }}
{{- if and $.Values.sasl.secret (has . $.Values.sasl.users) }}
{{- $known = append $known . }}
{{- end }}
{{- end }}
{{- first $known | default "" }}
{{- end }}

{{/* The context of the commands in a pod (docs/guide/commands.md). Each pod replaces the address by its own. */}}
{{- define "ringlog.contexts" -}}
[contexts.pod]
bootstrap = [{{ include "ringlog.host" (omit . "isCoordinator") | quote }}]
admin = "/var/lib/ringlog/admin.sock"

[contexts.pod.settings]
"security.protocol" = {{ include "ringlog.protocol" . | quote }}
{{- if .Values.tls.secret }}
"ssl.truststore.location" = "/etc/ringlog/tls/ca.crt"
{{- if eq (get .Values.config "ssl.client.auth" | toString) "required" }}
"ssl.keystore.location" = "/etc/ringlog/tls/tls.crt"
"ssl.key.location" = "/etc/ringlog/tls/tls.key"
{{- end }}
{{- end }}
{{- with include "ringlog.commandUser" . }}
{{- $mechanisms := get $.Values.config "sasl.enabled.mechanisms" | toString }}
"sasl.mechanism" = {{ regexFind "SCRAM-SHA-[0-9]+|PLAIN" $mechanisms | default "SCRAM-SHA-512" | quote }}
"sasl.username" = {{ quote . }}
"sasl.password.file" = "/etc/ringlog/login/password"
{{- end }}
{{- end }}

{{/* The image, its restrictions and its resources. Init containers have the same, so that the pod keeps its QoS class. */}}
{{- define "ringlog.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with .Values.resources }}
{{- /* docs/guide/memory.md: 1.25 × memory.bytes + 256 MiB + 96 MiB for each shard + 16 KiB for each replica, rounded up. */}}
{{- $mebibytes := add (div (add (mul .memoryMiB 5) 3) 4) 256 (mul .shards 96) (div (add .replicas 63) 64) .extraMiB }}
resources:
  requests:
    cpu: {{ .cpuRequest | default .shards | quote }}
    memory: {{ $mebibytes }}Mi
  limits:
    {{- with .cpuLimit }}
    cpu: {{ quote . }}
    {{- end }}
    memory: {{ $mebibytes }}Mi
{{- end }}
{{- end }}

{{/* The names and mount paths of a broker's volumes, as a JSON array. `--reuse-values` may lack storage.volumes. */}}
{{- define "ringlog.volumes" -}}
{{- $volumes := list (dict "name" "data" "path" "/var/lib/ringlog") }}
{{- range untilStep 2 (.Values.storage.volumes | default 1 | add1 | int) 1 }}
{{- $volumes = append $volumes (dict "name" (printf "data%d" .) "path" (printf "/var/lib/ringlog-%d" .)) }}
{{- end }}
{{- toJson $volumes }}
{{- end }}

{{/* The claim for a broker's volume. */}}
{{- define "ringlog.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .Values.storage.size }}}
{{- end }}

{{/* The configuration of all brokers. From three brokers on it doesn't depend on their number, so adding one restarts none. */}}
{{- define "ringlog.config" -}}
{{- $protocol := include "ringlog.protocol" . }}
{{- $isNMinusOne := include "ringlog.isNMinusOne" . }}
{{- $voting := dict "Values" .Values "Release" .Release "isCoordinator" $isNMinusOne }}
{{- $voters := list }}
{{- range until (int .Values.coordinators) }}
{{- $id := add (include "ringlog.firstId" $voting) . }}
{{- $voters = append $voters (printf "%d@%s-%d.%s:9093" $id (include "ringlog.name" $voting) $id (include "ringlog.host" $voting)) }}
{{- end }}
{{- $derivedId := printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 16 | b64enc | trimSuffix "==" }}
{{- $own := dict
  "cluster.id" (.Values.clusterId | default $derivedId)
  "coordinator.voters" (join "," $voters)
  "data.dir" "/var/lib/ringlog"
  "listeners" "INSIDE://:9092"
  "listener.security.protocol.map" (printf "INSIDE:%s" $protocol)
  "peer.listen" "0.0.0.0:9093"
  "peer.secret.file" "/etc/ringlog/peer/peer.secret"
  "admin.listen" "0.0.0.0:9644"
  "shards" (int .Values.resources.shards)
  "memory.bytes" (mul .Values.resources.memoryMiB 1048576)
}}
{{- if $isNMinusOne }}
{{- $_ := set $own "process.roles" (ternary "broker" "coordinator" (empty .isCoordinator)) }}
{{- end }}
{{- if .Values.outside.type }}
{{- $_ := set $own "listeners" "INSIDE://:9092,OUTSIDE://:9094" }}
{{- $_ := set $own "listener.security.protocol.map" (printf "INSIDE:%s,OUTSIDE:%s" $protocol $protocol) }}
{{- end }}
{{- if and .Values.schemaRegistry (not .isCoordinator) }}
{{- $_ := set $own "schema.registry.listener" "INSIDE://:8081" }}
{{- end }}
{{- if .Values.tls.secret }}
{{- $_ := set $own "ssl.keystore.location" "/etc/ringlog/tls/tls.crt" }}
{{- $_ := set $own "ssl.key.location" "/etc/ringlog/tls/tls.key" }}
{{- end }}
{{- if .Values.tls.peers }}
{{- $_ := set $own "peer.ssl.keystore.location" "/etc/ringlog/tls/tls.crt" }}
{{- $_ := set $own "peer.ssl.key.location" "/etc/ringlog/tls/tls.key" }}
{{- $_ := set $own "peer.ssl.truststore.location" "/etc/ringlog/tls/ca.crt" }}
{{- end }}
{{- if and .Values.sasl.secret .Values.sasl.superUsers }}
{{- $_ := set $own "super.users" (printf "User:%s" (join ";User:" .Values.sasl.superUsers)) }}
{{- end }}
{{- if .Values.ioUring.enabled }}
{{- $_ := set $own "io.backend" "io_uring" }}
{{- end }}
{{- range $key, $_ := .Values.config }}
{{- if or (hasKey $own $key) (has $key (list "node.id" "listen" "advertise" "advertised.listeners" "peer.advertised" "log.dirs")) }}
{{- fail (printf "config can't have %s, because the chart derives it from other values" $key) }}
{{- end }}
{{- end }}
{{- $replicas := min 3 .Values.brokers }}
{{- $inSync := ternary (max 1 (sub $replicas 1)) 1 (empty $isNMinusOne) }}
{{- $defaults := dict
  "default.replication.factor" $replicas
  "offsets.topic.replication.factor" $replicas
  "transaction.state.log.replication.factor" $replicas
  "min.insync.replicas" $inSync
  "transaction.state.log.min.isr" $inSync
}}
{{- if .Values.tls.peers }}
{{- $hosts := list (include "ringlog.host" (omit . "isCoordinator")) (include "ringlog.host" $voting) | uniq }}
{{- $_ := set $defaults "peer.ssl.allowed.names" (printf "*.%s" (join ",*." $hosts)) }}
{{- end }}
{{- range $key, $value := mergeOverwrite $defaults .Values.config $own }}
{{- /* A coordinator has no listeners, and would refuse their settings. */}}
{{- if not (and $.isCoordinator (hasPrefix "listener" $key)) }}
{{ quote $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The rules that values.schema.json can't express with a helpful message. */}}
{{- define "ringlog.check" -}}
{{- with .Values }}
{{- if include "ringlog.isNMinusOne" $ }}
{{- if lt (int .coordinators) 3 }}
{{- fail "nMinusOne needs at least three coordinators" }}
{{- end }}
{{- else if gt (int .coordinators) (int .brokers) }}
{{- fail "there are fewer brokers than coordinators; for a new cluster of one or two brokers, set coordinators to 1" }}
{{- end }}
{{- if and .tls.peers (not .tls.secret) }}
{{- fail "tls.peers needs tls.secret" }}
{{- end }}
{{- if and .schemaRegistry .sasl.secret (not .tls.secret) }}
{{- fail "schemaRegistry with sasl.secret needs tls.secret, because HTTP sends the password itself" }}
{{- end }}
{{- if and .outside.type (not .sasl.secret) (not .outside.withoutLogin) }}
{{- fail "everybody outside could read and delete all topics; set sasl.secret, or outside.withoutLogin to accept that" }}
{{- end }}
{{- if and (eq .outside.type "LoadBalancer") (not .outside.domain) }}
{{- fail "outside.type LoadBalancer needs outside.domain" }}
{{- end }}
{{- if and (eq .outside.type "NodePort") (gt (int .brokers) 10) }}
{{- fail "outside.type NodePort has ports for ten brokers; use LoadBalancer" }}
{{- end }}
{{- if and (hasKey .config "broker.rack") (ne .zones "ignored") }}
{{- fail "config can't have broker.rack, because each broker's rack is its zone; set zones to ignored" }}
{{- end }}
{{- if and .monitoring.loginSecret (not (and .tls.secret .sasl.secret)) }}
{{- fail "monitoring.loginSecret needs tls.secret and sasl.secret" }}
{{- end }}
{{- $isPublic := eq (toString (get .config "admin.metrics.public")) "true" }}
{{- if and .monitoring.serviceMonitor .sasl.secret (not .monitoring.loginSecret) (not $isPublic) }}
{{- fail "Prometheus has to log in; set monitoring.loginSecret, or admin.metrics.public in config" }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Refuses an upgrade that Kubernetes would reject halfway, or that would take down a second broker. It takes the root and
the checksum of the new pod. Tools that only render the chart find no objects, and skip these checks.
*/}}
{{- define "ringlog.checkUpgrade" -}}
{{- $root := first . }}
{{- $name := include "ringlog.name" $root }}
{{- $namespace := $root.Release.Namespace }}
{{- with lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- if ne (dig "metadata" "annotations" "ringlog/n-minus-one" "" .) (include "ringlog.isNMinusOne" $root) }}
{{- fail "nMinusOne.enabled can't change after the installation, because other pods would be the voters" }}
{{- end }}
{{- /* Kubernetes rewrites a size such as 1024Gi, so the annotation keeps it as it was given. */}}
{{- $size := dig "metadata" "annotations" "ringlog/storage-size" $root.Values.storage.size . }}
{{- if ne $size $root.Values.storage.size }}
{{- fail (printf "a StatefulSet can't change storage.size from %s; see \"Grow the volumes\" in docs/guide/kubernetes.md" $size) }}
{{- end }}
{{- $volumes := len .spec.volumeClaimTemplates }}
{{- if ne $volumes (include "ringlog.volumes" $root | fromJsonArray | len) }}
{{- fail (printf "a StatefulSet can't change storage.volumes from %d; see \"Several volumes\" in docs/guide/kubernetes.md" $volumes) }}
{{- end }}
{{- if and (ne (dig "metadata" "annotations" "checksum/pod" "" .) (last $)) (not $root.Values.restarts.despiteUnready) }}
{{- /* Kubernetes replaces pods from the last to the first. It waits for an unready one only after replacing it. */}}
{{- $unready := list }}
{{- range $number := until (int (min .spec.replicas (include "ringlog.count" $root))) }}
{{- $pod := printf "%s-%d" $name (add (include "ringlog.firstId" $root) $number) }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $namespace $pod) }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if not $isReady }}
{{- $unready = append $unready $pod }}
{{- else if $unready }}
{{- fail (printf "this upgrade would stop %s while %s isn't ready; wait, or see \"Restarts\" in docs/guide/kubernetes.md" $pod (first $unready)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
