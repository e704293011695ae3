{{- /* The template of a pod that mounts the backups. The container's arguments must follow. */ -}}
{{- define "kvorum.backupPod" -}}
metadata:
  labels:
    {{- include "kvorum.labels" . | nindent 4 }}
spec:
  restartPolicy: Never
  {{- include "kvorum.pod" . | nindent 2 }}
    - {name: backups, persistentVolumeClaim: {claimName: {{ include "kvorum.name" . }}-backups}}
  containers:
    - name: backup
      {{- include "kvorum.container" . | nindent 6 }}
      resources: {{ toJson .Values.jobResources }}
      volumeMounts:
        - {name: backups, mountPath: /var/backups/kvorum}
        {{- include "kvorum.jobMounts" . | nindent 8 }}
{{- end }}

{{- if .Values.backups.enabled }}
{{- $name := include "kvorum.name" . }}
{{- $pod := include "kvorum.backupPod" . }}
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
      template:
        {{- $pod | nindent 8 }}
              args: [backup, run, /var/backups/kvorum, --keep, "{{ int .Values.backups.keep }}"]
---
# Most storage classes bind a claim only once a pod uses it, so without this job, `helm install --wait`
# would wait for the first backup. A job's pod cannot be changed, hence the digest in the name.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-bind-{{ sha256sum $pod | trunc 8 }}
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  template:
    {{- $pod | nindent 4 }}
          command: [test, -w, /var/backups/kvorum]
{{- end }}
