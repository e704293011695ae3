# A cluster of three nodes on Kubernetes; docs/kubernetes.md tells what to do before and after.
apiVersion: v1
kind: ConfigMap
metadata: {name: kvorum}
data:
  # The hosts are the names that the service below gives the pods; `default` is the namespace.
  config.yaml: |
    nodes:
      - {name: kvorum-0, id: 1, host: kvorum-0.kvorum.default.svc.cluster.local, client_port: 7101, peer_port: 7201}
      - {name: kvorum-1, id: 2, host: kvorum-1.kvorum.default.svc.cluster.local, client_port: 7101, peer_port: 7201}
      - {name: kvorum-2, id: 3, host: kvorum-2.kvorum.default.svc.cluster.local, client_port: 7101, peer_port: 7201}
    logging: {format: json}
---
apiVersion: v1
kind: Service
metadata: {name: kvorum}
spec:
  clusterIP: None # it only gives each pod a name
  publishNotReadyAddresses: true # nodes must find each other before they are ready
  selector: {app: kvorum}
  ports:
    - {name: client, port: 7101}
    - {name: peer, port: 7201}
    - {name: web, port: 7301}
---
# Where clients in the cluster begin: kvorum-clients:7101 is any node that is ready.
apiVersion: v1
kind: Service
metadata: {name: kvorum-clients}
spec:
  selector: {app: kvorum}
  ports:
    - {name: client, port: 7101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kvorum}
spec:
  maxUnavailable: 1 # the others are a majority
  selector: {matchLabels: {app: kvorum}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kvorum}
spec:
  serviceName: kvorum
  replicas: 3
  podManagementPolicy: Parallel # a new cluster begins when all its nodes have met
  selector: {matchLabels: {app: kvorum}}
  template:
    metadata: {labels: {app: kvorum}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 7101, runAsGroup: 7101, fsGroup: 7101}
      terminationGracePeriodSeconds: 20 # the node hands over leadership, and writes its state
      topologySpreadConstraints: # a machine that fails takes one node with it
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: kvorum}}
      containers:
        - name: kvorum
          image: kvorum # made by deploy/Dockerfile
          args: [node, run, $(NODE), --config, /etc/kvorum/config.yaml, --data, /var/lib/kvorum]
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          ports:
            - {name: client, containerPort: 7101}
            - {name: peer, containerPort: 7201}
            - {name: web, containerPort: 7301}
          startupProbe: # a node with much data loads it first
            httpGet: {path: /health, port: web}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /health, port: web}
            timeoutSeconds: 3
          readinessProbe:
            httpGet: {path: /ready, port: web}
            periodSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: key, mountPath: /var/lib/kvorum/cluster.key, subPath: cluster.key, readOnly: true}
            - {name: config, mountPath: /etc/kvorum, readOnly: true}
      volumes:
        - {name: config, configMap: {name: kvorum}}
        - {name: key, secret: {secretName: kvorum-key, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
