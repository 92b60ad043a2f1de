{{/* The options that follow from the values, as YAML. From three replicas on they do not depend on the number, so
that scaling restarts no pod. */}}
{{- define "streamit.options" -}}
{{- $name := include "streamit.fullname" . }}
{{- $tls := dict }}
{{- if .Values.tls.secretName }}
{{- $tls = dict "tls" .Values.tls.mode "tls_ca" "/mnt/tls/ca.crt" }}
{{- $tls = merge $tls (dict "tls_certificate" "/mnt/tls/tls.crt" "tls_key" "/mnt/tls/tls.key") }}
{{- end }}
node:
  node_id: env:NODE_ID
  data_dir: /var/lib/streamit
  kafka_variables: report
  cluster:
    {{- range until (int (min 3 .Values.replicas)) }}
    - {{ $name }}-{{ . }}.{{ $name }}:8081
    {{- end }}
broker:
  assignment: coordinator_sticky
  {{- if .Values.zones.enabled }}
  rack: file:/mnt/zone/name
  {{- end }}
  {{- if .Values.auth.secretName }}
  auth: auth_acl
  {{- end }}
plugins:
  storage_mmap: {}
  storage_memory: {}
  metadata_raft: {}
  replication_isr: {}
  coordinator_sticky: {}
  coordinator_range: {}
  validator_json: {}
  transport_grpc: {{ merge (dict "host" "0.0.0.0" "port" 8080 "advertised_host" "env:CLIENT_HOST") $tls | toJson }}
  transport_kafka: {{ merge (dict "host" "0.0.0.0" "port" 9092 "advertised_host" "env:CLIENT_HOST") $tls | toJson }}
  metrics_prom: {{ if include "streamit.https" . }}{{ toJson $tls }}{{ else }}{}{{ end }}
  peer_grpc:
    advertised_host: env:PEER_HOST
    {{- if $tls }}
    {{- toYaml $tls | nindent 4 }}
    tls_node_names: [ "*={{ .Values.tls.certificateName | default (print "*." (include "streamit.domain" .)) }}" ]
    {{- end }}
  {{- if .Values.external.enabled }}
  transport_kafka_external:
    file: transport_kafka.so
    port: 9094
    advertised_host: env:EXTERNAL_HOST
    {{- if eq .Values.external.type "NodePort" }}
    advertised_port: env:NODE_PORT
    {{- end }}
    {{- with $tls }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- end }}
  {{- if (.Values.schemaRegistry).enabled }}
  schema_registry: {}
  registry_http:
    file: transport_http.so
    handler: schema_registry
    port: 8085
    {{- if include "streamit.https" . }}{{ toYaml $tls | nindent 4 }}{{ end }}
  {{- end }}
  {{- if (.Values.httpRecords).enabled }}
  http_records: {}
  records_http:
    file: transport_http.so
    handler: http_records
    port: 8086
    {{- if include "streamit.https" . }}{{ toYaml $tls | nindent 4 }}{{ end }}
  {{- end }}
  {{- if (.Values.mqtt).enabled }}
  mqtt: {}
  mqtt_tcp: {{ merge (dict "file" "transport_tcp.so" "protocol" "mqtt" "port" 1883) $tls | toJson }}
  {{- end }}
  {{- with .Values.httpForwarder }}
  {{- $secrets := include "streamit.forwarderSecrets" $ | fromYaml }}
  forwarder_http: {{ merge (omit . "secretName" "secretKeys") $secrets | toJson }}
  {{- end }}
  {{- if .Values.auth.secretName }}
  auth_acl:
    superusers: [ {{ .Values.auth.superuser | quote }} ]
    superuser_password_file: /mnt/auth/password
  {{- end }}
  {{- if .Values.tieredStorage.enabled }}
  objects_s3:
    endpoint: {{ required "tieredStorage.endpoint is required" .Values.tieredStorage.endpoint | quote }}
    bucket: {{ required "tieredStorage.bucket is required" .Values.tieredStorage.bucket | quote }}
    region: {{ .Values.tieredStorage.region | quote }}
    {{- if .Values.tieredStorage.secretName }}
    credentials_file: /mnt/s3/credentials
    {{- end }}
  {{- end }}
{{- end }}

{{/* A map in the syntax of libconfig. Helm reads numbers as floats; L makes an integer of 64 bits. */}}
{{- define "streamit.libconfig" }}
{{- range $key, $value := . }}
{{- if kindIs "map" $value }}
{{ $key }}: {
{{- include "streamit.libconfig" $value | replace "\n" "\n  " }}
};
{{- else if and (kindIs "slice" $value) (kindIs "map" (first $value)) }}
{{ $key }} = (
{{- range $index, $group := $value }}{{ if $index }},{{ end }} {
{{- include "streamit.libconfig" $group | replace "\n" "\n  " }}
}
{{- end }} );
{{- else if and (kindIs "float64" $value) (ge $value 9007199254740992.0) }}
{{- fail (printf "config: write the value of %s in quotes, because Helm rounds such a large number" $key) }}
{{- else if or (kindIs "float64" $value) (kindIs "int64" $value) }}
{{ $key }} = {{ int64 $value }}L;
{{- else }}
{{ $key }} = {{ toRawJson $value }};
{{- end }}
{{- end }}
{{- end }}

{{/* The final configuration as {"config": ..., "secrets": ...} in JSON. The first becomes an annotation, which
everybody who can list pods can read. So it has a file in place of each option that is secret, or named like a secret,
and of each text with USER:PASSWORD@. */}}
{{- define "streamit.split" }}
{{- $config := mergeOverwrite (include "streamit.options" . | fromYaml) (.Values.config | default dict | deepCopy) }}
{{- $names := "^(headers|properties)$|(^|_)(secret|password|passphrase|token|credentials|(api|access|secret)_key)$" }}
{{- $secrets := dict }}
{{- range $instance, $options := $config.plugins }}
{{- $plugin := get ($options | default dict) "file" | default $instance | base | trimSuffix ".so" }}
{{- range $key, $value := $options }}
{{- if and (kindIs "string" $value) $value (ne $key "file") (not (regexMatch "^(file|env):" $value)) }}
{{- $isUrl := and (eq $plugin "forwarder_http") (eq $key "url") }}
{{- $isNamed := and (regexMatch $names $key) (ne $plugin "objects_s3") }}{{/* its `credentials` is a word */}}
{{- if or $isUrl $isNamed (regexMatch "^[^ ]*:[^ ]*@" $value) }}
{{- $_ := set $secrets (printf "%s.%s" $instance $key) $value }}
{{- $_ := set $options $key (printf "file:/mnt/options/%s.%s" $instance $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if not $config.topics }}{{ $config = omit $config "topics" }}{{ end }}
{{- dict "config" (include "streamit.libconfig" $config | trim) "secrets" $secrets | toJson }}
{{- end }}
