{{- if .Values.backups.enabled }}
{{- $name := include "kvorum.name" . }}
{{- $location := .Values.backups.location | default "/var/backups/kvorum" }}
{{- $pod := include "kvorum.jobPod" (list . "backup" $location) }}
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
              args:
                - backup
                - run
                - {{ quote $location }}
                {{- with .Values.backups.keep }}
                - --keep={{ int . }}
                {{- end }}
                {{- with .Values.backups.keepDaily }}
                - --keep-daily={{ int . }}
                {{- end }}
{{- if not .Values.backups.location }}
---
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
{{- end }}
