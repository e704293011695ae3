{{/*
The name of the StatefulSet, and the prefix of all others. Unlike a release's name, it must start with
a letter, contain no dot, and leave room for suffixes.
*/}}
{{- define "kvorum.name" -}}
{{- $release := .Release.Name -}}
{{- $name := contains "kvorum" $release | ternary $release (printf "%s-kvorum" $release) -}}
{{- if regexMatch "^[a-z][a-z0-9-]{0,44}$" $name -}}
{{ $name }}
{{- else -}}
kvorum-{{ $release | replace "." "-" | trunc 29 }}-{{ sha256sum $release | trunc 8 }}
{{- end -}}
{{- end }}

{{/* The cluster's job in Prometheus. */}}
{{- define "kvorum.job" -}}
{{ .Release.Namespace }}/{{ include "kvorum.name" . }}
{{- end }}

{{- define "kvorum.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "kvorum.nodeLabels" -}}
{{ include "kvorum.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* An object's namespace and labels. Further labels may follow. */}}
{{- define "kvorum.metadata" -}}
namespace: {{ quote .Release.Namespace }}
labels:
  {{- include "kvorum.labels" . | nindent 2 }}
{{- end }}

{{/* config.yaml without the nodes. */}}
{{- define "kvorum.settings" -}}
{{- mergeOverwrite (include "kvorum.chartSettings" . | fromYaml) .Values.config | toYaml }}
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

{{/* What all pods have in common. Further volumes may follow. */}}
{{- define "kvorum.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false # a service named kvorum would add variables such as KVORUM_PORT
securityContext:
  runAsNonRoot: true
  runAsUser: 7101
  runAsGroup: 7101
  fsGroup: 7101
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- $secret := required "set keySecret to the name of a secret with cluster.key" .Values.keySecret }}
volumes:
  - {name: config, configMap: {name: {{ include "kvorum.name" . }}}}
  - {name: key, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
  - {name: tmp, emptyDir: {}}
{{- end }}

{{/* What all containers have in common. Further variables may follow. */}}
{{- define "kvorum.container" -}}
image: {{ required "set image to an image of deploy/Dockerfile" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
env: # unlike arguments, these also apply to the commands of `kubectl exec`
  - {name: KVORUM_CONFIG, value: /etc/kvorum/config.yaml}
  - {name: KVORUM_DATA, value: /var/lib/kvorum}
{{- end }}

{{/* The mounts with which a job finds the nodes, and logs in as the operator. */}}
{{- define "kvorum.jobMounts" -}}
- {name: key, mountPath: /var/lib/kvorum, readOnly: true}
- {name: config, mountPath: /etc/kvorum, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- end }}

{{/* The spec of a claim, given a `storage` value. */}}
{{- define "kvorum.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size }}}}
{{- if kindIs "string" .className }}
storageClassName: {{ quote .className }}
{{- end }}
{{- end }}

{{/* On machines without a zone label, the scheduler ignores all topology spread constraints. */}}
{{- define "kvorum.antiAffinity" -}}
preferredDuringSchedulingIgnoredDuringExecution:
  - weight: 100
    podAffinityTerm:
      topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels:
          {{- include "kvorum.nodeLabels" . | nindent 10 }}
{{- end }}
