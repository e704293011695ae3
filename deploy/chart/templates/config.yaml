{{- $name := include "kvorum.name" . -}}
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
        {{- if lt $index (len $.Values.zones) }}
        zone: {{ index $.Values.zones $index | quote }}
        {{- end }}
      {{- end }}
    {{- include "kvorum.settings" . | nindent 4 }}
