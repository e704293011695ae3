{{- $name := include "kvorum.name" . }}
{{- $job := include "kvorum.job" . }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "kvorum.labels" (list . .Values.monitoring.labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "kvorum.nodeLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: web
      interval: 15s
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        # A pod's address changes with every restart.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "kvorum.labels" (list . .Values.monitoring.labels) | nindent 4 }}
spec:
  groups:
    {{- (.Files.Get "files/alerts.yaml" | fromYaml).groups | toYaml | nindent 4 }}
    {{- if .Values.monitoring.podMonitor }}
    # Tells KvorumNoLeader about this cluster, even if none of its pods has ever run.
    - name: kvorum-release
      rules:
        - record: job:kvorum_expected
          expr: vector(1)
          labels: {job: {{ quote $job }}}
    {{- end }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "kvorum.labels" (list . (dict "grafana_dashboard" "1")) | nindent 4 }}
data:
  kvorum.json: {{ .Files.Get "files/grafana.json" | toJson }}
{{- end }}
