{{- define "kvorum.nodes" -}}
{{- $name := include "kvorum.name" . -}}
{{- $zones := .Values.zones | default list -}}
nodes:
  {{- range $index := until (int .Values.replicas) }}
  - name: {{ $name }}-{{ $index }}
    id: {{ add1 $index }}
    host: {{ $name }}-{{ $index }}.{{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    client_port: 7101
    peer_port: 7201
    {{- if lt $index (len $zones) }}
    zone: {{ index $zones $index | quote }}
    {{- end }}
  {{- end }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvorum.name" . }}
  {{- include "kvorum.metadata" . | nindent 2 }}
data:
  nodes.yaml: |
    {{- include "kvorum.nodes" . | nindent 4 }}
  # Only the pods of an earlier chart read this file, until the rollout has replaced them.
  config.yaml: |
    {{- include "kvorum.nodes" . | nindent 4 }}
    {{- include "kvorum.settings" . | nindent 4 }}
