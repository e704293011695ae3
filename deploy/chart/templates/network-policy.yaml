{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvorum.name" . }}
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvorum.nodeLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from: # the nodes and their jobs
        - podSelector:
            matchLabels:
              {{- include "kvorum.selector" . | nindent 14 }}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports:
        - port: 7101
        {{- if $.Values.etcd.enabled }}
        - port: 2379
        {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports:
        - port: 7301
    {{- end }}
{{- end }}
