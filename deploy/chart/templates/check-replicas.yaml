{{- /*
Refuses to drop a member. The hook exists only in a revision that lowers `replicas` while a pod is
ready, so that no repair has to wait for a job. Helm records a refused revision too, so the hook also
guards a rollback to it.
*/ -}}
{{- $name := include "kvorum.name" . }}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isShrinking := lt (int .Values.replicas) (dig "spec" "replicas" 0 $current | int) }}
{{- if and $isShrinking (dig "status" "readyReplicas" 0 $current) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-replicas
  {{- include "kvorum.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "kvorum.jobPod" (list . "check" "") | nindent 4 }}
          command: [python, -c, {{ .Files.Get "files/check_replicas.py" | quote }}]
          args:
            {{- range until (int .Values.replicas) }}
            - {{ $name }}-{{ . }}
            {{- end }}
{{- end }}
