apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kvorum.name" . }}
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  serviceName: {{ include "kvorum.name" . }}
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel # no pod becomes ready without a quorum
  selector:
    matchLabels:
      {{- include "kvorum.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kvorum.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: node
      annotations:
        # A new domain or zone restarts the pods, but a new number of nodes does not.
        checksum/nodes: {{ print .Values.clusterDomain (join "," .Values.zones) | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
        {{- with .Values.etcd.tlsSecret }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
      terminationGracePeriodSeconds: 20 # time to transfer leadership and flush the state
      topologySpreadConstraints: # so that the loss of a zone or a machine leaves a quorum
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.zoneSpread }}
          labelSelector:
            matchLabels:
              {{- include "kvorum.nodeLabels" . | nindent 14 }}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "kvorum.nodeLabels" . | nindent 14 }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          {{- include "kvorum.antiAffinity" . | nindent 10 }}
        {{- end }}
      containers:
        - name: kvorum
          {{- include "kvorum.container" . | nindent 10 }}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # Kubernetes 1.35 and newer copy this label from the machine. Empty means no zone.
            - name: KVORUM_HOST_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
          {{- if .Values.maintenance }}
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          args: [node, run, $(NODE)]
          startupProbe: # a node with a lot of data takes a while to load it
            httpGet: {path: /livez, port: web}
            periodSeconds: 2
            timeoutSeconds: {{ int .Values.livenessProbe.timeoutSeconds }}
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: web}
            {{- toYaml .Values.livenessProbe | nindent 12 }}
          readinessProbe:
            # A shared etcd certificate expires everywhere at once. Native clients must not notice.
            # An unfinished restore or import must reach the nodes through the service.
            httpGet: {path: "/readyz?exclude=etcd&exclude=restore", port: web}
            {{- toYaml .Values.readinessProbe | nindent 12 }}
            {{- if not (hasKey .Values.readinessProbe "initialDelaySeconds") }}
            # Unlike minReadySeconds, this also holds back drains and `helm upgrade --wait`.
            initialDelaySeconds: {{ int .Values.readyDelaySeconds }}
            {{- end }}
          {{- end }}
          ports:
            - {name: client, containerPort: 7101}
            - {name: peer, containerPort: 7201}
            - {name: web, containerPort: 7301}
            {{- if .Values.etcd.enabled }}
            - {name: etcd, containerPort: 2379}
            {{- end }}
          resources: {{ .Values.resources | default dict | toJson }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: key, mountPath: /var/lib/kvorum/cluster.key, subPath: cluster.key, readOnly: true}
            - {name: config, mountPath: /etc/kvorum, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.etcd.tlsSecret }}
            - {name: tls, mountPath: /etc/kvorum-tls, readOnly: true}
            {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        {{- include "kvorum.claim" .Values.storage | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvorum.name" . }}
  {{- include "kvorum.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1 # keeps a quorum
  selector:
    matchLabels:
      {{- include "kvorum.nodeLabels" . | nindent 6 }}
