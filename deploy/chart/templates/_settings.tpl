{{/*
Kvorum's settings are variables in the pod's spec, so an upgrade does not change them for a pod that
already exists. Only the list of nodes is shared, so that a new node does not restart the others.

Kubernetes creates a deleted pod from the newest spec, even while the rollout is stuck. The chart must
therefore refuse every setting with which a node would not start: values.schema.json checks each one
alone, and this file checks their combinations.
*/}}

{{/* config.yaml without the nodes. A setting that is null keeps its default. */}}
{{- define "kvorum.settings" -}}
{{- $settings := include "kvorum.chartSettings" . | fromYaml }}
{{- range $name, $section := .Values.config }}
  {{- if kindIs "map" $section }}
    {{- $merged := get $settings $name | default dict }}
    {{- range $key, $value := $section }}
      {{- if not (kindIs "invalid" $value) }}
        {{- $_ := set $merged $key $value }}
      {{- end }}
    {{- end }}
    {{- $_ := set $settings $name $merged }}
  {{- else if $section }}
    {{- $_ := set $settings $name $section }}
  {{- end }}
{{- end }}
{{- include "kvorum.checkTimeouts" ($settings.raft | default dict) }}
{{- include "kvorum.checkGateway" ($settings.etcd | default dict) }}
{{- toYaml $settings }}
{{- end }}

{{- define "kvorum.chartSettings" -}}
host: {listen_address: "::"} # a pod starts before its name resolves
{{- if .Values.auth.enabled }}
# No key has this digest, so only cluster.key gives access until the operator adds users.
security: {initial_admin: {{ repeat 64 "f" }}}
{{- end }}
{{- if .Values.etcd.enabled }}
etcd:
  port: 2379
  {{- if .Values.etcd.tlsSecret }}
  cert: /etc/kvorum-tls/tls.crt
  key: /etc/kvorum-tls/tls.key
  {{- end }}
  {{- if .Values.etcd.clientCertificates }}
  client_ca: /etc/kvorum-tls/ca.crt
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the raft section. A test compares this with `check_dependent_settings`. */}}
{{- define "kvorum.checkTimeouts" -}}
{{- $defaults := dict "heartbeat_ms" 50 "election_timeout_ms_min" 150 "election_timeout_ms_max" 300 }}
{{- $tick := 10 }}
{{- $minimum := $tick }}
{{- $bound := "one tick" }}
{{- range $key := list "heartbeat_ms" "election_timeout_ms_min" "election_timeout_ms_max" }}
  {{- $value := get $ $key | default (get $defaults $key) | int }}
  {{- if lt $value $minimum }}
    {{- fail (printf "config.raft.%s is %d: it must be at least %s (%d)" $key $value $bound $minimum) }}
  {{- end }}
  {{- $minimum = add $value $tick }}
  {{- $bound = printf "%s + one tick" $key }}
{{- end }}
{{- end }}

{{/* Takes the etcd section. A gateway that cannot start would not stop the rollout. */}}
{{- define "kvorum.checkGateway" -}}
{{- if and .port .cipher_suites (not .cert) }}
  {{- fail "config.etcd.cipher_suites needs etcd.tlsSecret" }}
{{- end }}
{{- if and .port .client_crl (not .client_ca) }}
  {{- fail "config.etcd.client_crl needs etcd.clientCertificates" }}
{{- end }}
{{- end }}

{{/* The entries of `env` for the settings, followed by extraEnv. */}}
{{- define "kvorum.settingVariables" -}}
{{- range $name, $section := include "kvorum.settings" . | fromYaml }}
{{- if eq $name "moved_from" }}
- {name: KVORUM_MOVED_FROM, value: {{ toJson $section | quote }}}
{{- else if kindIs "map" $section }}
{{- range $key, $value := $section }}
{{- $text := kindIs "string" $value | ternary $value (toJson $value) }}
- {name: KVORUM_{{ upper $name }}_{{ upper $key }}, value: {{ quote $text }}}
{{- end }}
{{- else }}
- {name: KVORUM_{{ upper $name }}, value: {{ quote $section }}}
{{- end }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if or (hasPrefix "KVORUM_" .name) (eq .name "NODE") }}
{{- fail (printf "extraEnv cannot set %s: put Kvorum's settings in config, where they are checked" .name) }}
{{- end }}
- {{ toJson . }}
{{- end }}
{{- end }}
