{{/*
The name of the StatefulSet, and the prefix of all others. Unlike a release's name, it must start with
a letter, contain no dot, and leave room for suffixes.
*/}}
{{- define "kvorum.name" -}}
{{- $release := .Release.Name -}}
{{- $name := contains "kvorum" $release | ternary $release (printf "%s-kvorum" $release) -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if regexMatch "^[a-z][a-z0-9-]{0,44}$" $name -}}
{{ $name }}
{{- else -}}
kvorum-{{ $release | replace "." "-" | trunc 29 }}-{{ sha256sum $release | trunc 8 }}
{{- end -}}
{{- end }}

{{/* The cluster's job in Prometheus. */}}
{{- define "kvorum.job" -}}
{{ .Release.Namespace }}/{{ include "kvorum.name" . }}
{{- end }}

{{/* Selects the nodes and their jobs. */}}
{{- define "kvorum.selector" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "kvorum.nodeLabels" -}}
{{ include "kvorum.selector" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* Takes the context and further labels. No value can change a label that a selector uses. */}}
{{- define "kvorum.labels" -}}
{{- $ := first . -}}
{{- $labels := mergeOverwrite dict ($.Values.commonLabels | default dict) (last . | default dict) -}}
{{- $reserved := include "kvorum.nodeLabels" $ | fromYaml -}}
{{ include "kvorum.selector" $ }}
{{- range $name, $value := $labels }}
{{- if not (hasKey $reserved $name) }}
{{ quote $name }}: {{ quote $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* An object's namespace and labels. */}}
{{- define "kvorum.metadata" -}}
namespace: {{ quote .Release.Namespace }}
labels:
  {{- include "kvorum.labels" (list . dict) | nindent 2 }}
{{- end }}

{{- define "kvorum.podLabels" -}}
{{ include "kvorum.labels" (list . .Values.podLabels) }}
{{- end }}

{{- define "kvorum.image" -}}
{{- $image := required "set image to an image of deploy/Dockerfile" .Values.image -}}
{{- if kindIs "string" $image -}}
{{ $image }}
{{- else -}}
{{- if not (or $image.tag $image.digest) }}{{ fail "set image.tag or image.digest" }}{{ end -}}
{{ required "set image.repository" $image.repository }}
{{- with $image.tag }}:{{ . }}{{ end }}
{{- with $image.digest }}@{{ . }}{{ end }}
{{- end -}}
{{- end }}

{{- define "kvorum.serviceAccount" -}}
{{- $account := .Values.serviceAccount -}}
{{ $account.name | default ($account.create | ternary (include "kvorum.name" .) "") }}
{{- end }}

{{/* What all pods have in common. Further volumes may follow. */}}
{{- define "kvorum.pod" -}}
{{- with include "kvorum.serviceAccount" . -}}
serviceAccountName: {{ quote . }}
{{ end -}}
automountServiceAccountToken: {{ .Values.serviceAccount.automount }}
enableServiceLinks: false # a service named kvorum would add variables such as KVORUM_PORT
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- $secret := required "set keySecret to the name of a secret with cluster.key" .Values.keySecret }}
volumes:
  - name: config
    configMap:
      name: {{ include "kvorum.name" . }}
  - {name: key, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
  - {name: tmp, emptyDir: {}}
{{- end }}

{{/* What Kvorum's containers have in common. Further variables may follow. */}}
{{- define "kvorum.container" -}}
image: {{ include "kvorum.image" . | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
env: # unlike arguments, these also apply to the commands of `kubectl exec`
  - {name: KVORUM_CONFIG, value: /etc/kvorum/config.yaml}
  - {name: KVORUM_DATA, value: /var/lib/kvorum}
  {{- include "kvorum.settingVariables" . | trim | nindent 2 }}
{{- end }}

{{/*
The template of a job's pod, which logs in as the operator. Takes the context, the container's name,
and the location of the backups that it uses, or "". Further variables and the command may follow.
*/}}
{{- define "kvorum.jobPod" -}}
{{- $container := index . 1 -}}
{{- $location := index . 2 -}}
{{- $usesClaim := hasPrefix "/" $location -}}
{{- $ := first . -}}
metadata:
  labels:
    {{- include "kvorum.podLabels" $ | nindent 4 }}
spec:
  restartPolicy: Never
  {{- include "kvorum.pod" $ | nindent 2 }}
    {{- if $usesClaim }}
    - {name: backups, persistentVolumeClaim: {claimName: {{ include "kvorum.name" $ }}-backups}}
    {{- end }}
  containers:
    - name: {{ $container }}
      resources: {{ $.Values.jobResources | default dict | toJson }}
      volumeMounts:
        - {name: key, mountPath: /var/lib/kvorum, readOnly: true}
        - {name: config, mountPath: /etc/kvorum, readOnly: true}
        - {name: tmp, mountPath: /tmp} # a backup passes through it on its way to a bucket
        {{- if $usesClaim }}
        - {name: backups, mountPath: /var/backups/kvorum}
        {{- end }}
      {{- if and $location $.Values.backups.credentialsSecret }}
      envFrom: [{secretRef: {name: {{ quote $.Values.backups.credentialsSecret }}}}]
      {{- end }}
      {{- include "kvorum.container" $ | nindent 6 }}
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
