apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvorum.name" . }}
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  clusterIP: None # headless: gives each pod a stable DNS name
  publishNotReadyAddresses: true # nodes must find each other before they are ready
  selector:
    {{- include "kvorum.nodeLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 7101}
    - {name: peer, port: 7201}
    - {name: web, port: 7301}
---
# The clients' entry point, which reaches any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvorum.name" . }}-clients
  {{- include "kvorum.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector:
    {{- include "kvorum.nodeLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 7101}
    {{- if .Values.etcd.enabled }}
    - {name: etcd, port: 2379}
    {{- end }}
