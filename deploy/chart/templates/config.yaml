{{- $name := include "kvorum.name" . -}}
{{- $zones := .Values.zones | default list -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "kvorum.metadata" . | nindent 2 }}
data:
  config.yaml: |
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
