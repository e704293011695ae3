{{- /* The template of a pod that mounts the backups. Further volumes may follow. */ -}}
{{- define "kvorum.backupPod" -}}
metadata:
  labels:
    {{- include "kvorum.podLabels" . | nindent 4 }}
spec:
  restartPolicy: Never
  {{- include "kvorum.pod" . | nindent 2 }}
    - {name: backups, persistentVolumeClaim: {claimName: {{ include "kvorum.name" . }}-backups}}
{{- end }}

{{- /* The container's arguments must follow. */ -}}
{{- define "kvorum.backupContainer" -}}
- name: backup
  {{- include "kvorum.container" . | nindent 2 }}
  resources: {{ .Values.jobResources | default dict | toJson }}
  volumeMounts:
    - {name: backups, mountPath: /var/backups/kvorum}
    {{- include "kvorum.jobMounts" . | nindent 4 }}
{{- end }}

{{- /* The operator's container. It gets the backups and /tmp, but not the cluster's key. */ -}}
{{- define "kvorum.afterContainer" -}}
{{- $container := .Values.backups.after.container -}}
- name: after
  {{- omit $container "name" "securityContext" "volumeMounts" | toYaml | nindent 2 }}
  {{- if not (hasKey $container "resources") }}
  resources: {{ .Values.jobResources | default dict | toJson }}
  {{- end }}
  {{- $hardened := include "kvorum.securityContext" . | fromYaml }}
  securityContext: {{ mergeOverwrite $hardened ($container.securityContext | default dict) | toJson }}
  volumeMounts:
    - {name: backups, mountPath: /var/backups/kvorum, readOnly: true}
    {{- $paths := list }}
    {{- range $container.volumeMounts }}
    {{- $paths = append $paths .mountPath }}
    - {{ toJson . }}
    {{- end }}
    {{- if not (has "/tmp" $paths) }}
    - {name: tmp, mountPath: /tmp}
    {{- end }}
{{- end }}

{{- if .Values.backups.enabled }}
{{- $name := include "kvorum.name" . }}
{{- $pod := include "kvorum.backupPod" . }}
{{- $container := include "kvorum.backupContainer" . }}
{{- $after := .Values.backups.after | default dict }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  {{- include "kvorum.metadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  {{- include "kvorum.claim" .Values.backups.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  schedule: {{ quote .Values.backups.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int .Values.backups.deadlineSeconds }}
      {{- if $after.container }}
      podFailurePolicy: # a retry would take another backup, and so delete an older one
        rules:
          - {action: FailJob, onExitCodes: {containerName: after, operator: NotIn, values: [0]}}
      {{- end }}
      template:
        {{- $pod | nindent 8 }}
            {{- range $after.volumes }}
            {{- if has .name (list "config" "key" "tmp" "backups") }}
            {{- fail (printf "backups.after.volumes: the chart has a volume %s, so rename yours" .name) }}
            {{- end }}
            - {{ toJson . }}
            {{- end }}
          {{- if $after.container }}
          containers:
            {{- include "kvorum.afterContainer" . | nindent 12 }}
          initContainers:
          {{- else }}
          containers:
          {{- end }}
            {{- $container | nindent 12 }}
              args: [backup, run, /var/backups/kvorum, --keep, "{{ int .Values.backups.keep }}"]
---
# Most storage classes bind a claim only once a pod uses it, so without this job, `helm install --wait`
# would wait for the first backup. A job's pod cannot be changed, hence the digest in the name.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-bind-{{ print $pod $container | sha256sum | trunc 8 }}
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  template:
    {{- $pod | nindent 4 }}
      containers:
        {{- $container | nindent 8 }}
          command: [test, -w, /var/backups/kvorum]
{{- end }}
