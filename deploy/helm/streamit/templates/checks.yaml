{{- /* Mistakes that the schema cannot explain or see. This file creates no object. */}}
{{- $name := include "streamit.fullname" . }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,48}[a-z0-9])?$" $name) }}
{{- $rule := "begin with a letter, and use at most 50 of a-z, 0-9 and -" }}
{{- fail (printf "%s cannot be the name of the Services: set fullnameOverride; %s" $name $rule) }}
{{- end }}

{{- /* Helm would delete the running cluster, and start an empty one on new volumes. */}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if and (include "streamit.owns" (list $ .)) (ne .metadata.name $name) }}
{{- fail (printf "a running cluster cannot be renamed to %s: set fullnameOverride to %s" $name .metadata.name) }}
{{- end }}
{{- end }}

{{- if and .Values.auth.secretName (not .Values.tls.secretName) }}
{{- fail "auth.secretName needs tls.secretName, because nodes refuse passwords without TLS" }}
{{- end }}

{{- if and .Values.auth.users (not .Values.auth.secretName) }}
{{- fail "auth.users needs auth.secretName, a Secret with their passwords" }}
{{- end }}

{{- with .Values.external }}
{{- if and .enabled (eq .type "LoadBalancer") (not (contains "{n}" .host)) }}
{{- fail "each load balancer needs its own name: set external.host, such as kafka-{n}.example.com" }}
{{- end }}
{{- end }}

{{- with $forwarder := .Values.httpForwarder }}
{{- $secrets := include "streamit.forwarderSecrets" $ | fromYaml }}
{{- if and .secretKeys (not .secretName) }}
{{- fail "httpForwarder.secretKeys needs httpForwarder.secretName, a Secret with these keys" }}
{{- end }}
{{- if not (and .topics (or .url $secrets.url)) }}
{{- fail "httpForwarder needs url and topics" }}
{{- end }}
{{- range $key, $_ := $secrets }}
{{- if hasKey $forwarder $key }}
{{- fail (printf "httpForwarder.%s also comes from the Secret: remove it, or change httpForwarder.secretKeys" $key) }}
{{- end }}
{{- end }}
{{- end }}

{{- $config := .Values.config | default dict }}

{{- /* This looks at the final configuration, because `config` can add a login or weaken it. */}}
{{- if and .Values.external.enabled (not .Values.external.allowAnonymous) }}
{{- $final := mergeOverwrite (include "streamit.options" . | fromYaml) $config }}
{{- $auth := dig "broker" "auth" "" $final }}
{{- $listeners := dig "plugins" $auth "anonymous_listeners" list $final }}
{{- $isListed := or (not $listeners) (has "transport_kafka_external" $listeners) }}
{{- if not $auth }}
{{- fail "external would let everybody read and delete all data: set auth.secretName, or external.allowAnonymous" }}
{{- else if and (eq (dig "plugins" $auth "anonymous" "" $final) "allow") $isListed }}
{{- fail (printf "config.plugins.%s.anonymous opens the external port: remove it, or set external.allowAnonymous" $auth) }}
{{- end }}
{{- end }}

{{- if hasKey ($config.node | default dict) "node_id" }}
{{- fail "config.node.node_id cannot be set: each pod has its own" }}
{{- end }}

{{- /* With another client port, each pod would become ready, and the rollout would cut off all clients. */}}
{{- range list "transport_kafka" "transport_kafka_external" "transport_grpc" "peer_grpc" "metrics_prom" "registry_http" "records_http" "mqtt_tcp" }}
{{- if hasKey (dig "plugins" . dict $config) "port" }}
{{- fail (printf "config.plugins.%s.port cannot be set: the Services and the NetworkPolicy have fixed ports" .) }}
{{- end }}
{{- end }}

{{- /* A node that has been removed from the cluster is not ready. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- range $n := untilStep (int .Values.replicas) (int $running) 1 }}
{{- $pod := printf "%s-%d" $name $n }}
{{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- $remedy := printf "run `streamit node remove %d`, and wait until the pod is not ready" (add1 $n) }}
{{- fail (printf "cannot lower replicas while %s is in the cluster: %s" $pod $remedy) }}
{{- end }}
{{- end }}
{{- end }}
