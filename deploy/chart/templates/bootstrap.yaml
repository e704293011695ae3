{{- /*
The job cannot be a hook: `helm install --wait` runs a post-install hook once the pods are ready, and
they become ready only after the bootstrap. But a rollback to the first revision creates an ordinary
job again. The job therefore needs a permit, which only an installation grants, and which an upgrade,
a rollback or an uninstallation deletes.
*/ -}}
{{- $name := printf "%s-bootstrap" (include "kvorum.name" .) }}
{{- $source := .Values.bootstrapFrom | default "" }}
{{- if and $source .Release.IsInstall (not .Values.bootstrap) }}
{{- fail "bootstrapFrom needs bootstrap=true. To install on volumes that have data, pass --set bootstrapFrom=" }}
{{- end }}
{{- if and .Values.bootstrap .Release.IsInstall }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  {{- if $source }}
  activeDeadlineSeconds: {{ int .Values.backups.deadlineSeconds }}
  backoffLimit: 3
  {{- else }}
  activeDeadlineSeconds: 900
  {{- end }}
  template:
    {{- include "kvorum.jobPod" (list . "bootstrap" $source) | nindent 4 }}
            {{- if $source }}
            - {name: SOURCE, value: {{ quote $source }}}
            {{- end }}
            - name: PERMIT
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: permit, optional: true}}
          command:
            - sh
            - -c
            - |
              if [ -z "$PERMIT" ]; then
                echo "only helm install may bootstrap, so nothing was changed"
                exit 0
              fi
              {{- if $source }}
              kvorum bootstrap --timeout 600 --from "$SOURCE"
              {{- else }}
              # Code 2 is final. It usually means that the volumes already hold a cluster.
              kvorum bootstrap --timeout 600 || [ $? = 2 ]
              {{- end }}
      terminationGracePeriodSeconds: 1 # the shell ignores SIGTERM, and must not outlive its permit
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "kvorum.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install
data: {permit: granted}
{{- end }}
{{- if or .Values.bootstrap .Release.IsUpgrade }}
---
# This hook replaces the permit, and is then deleted itself.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "kvorum.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback,pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
