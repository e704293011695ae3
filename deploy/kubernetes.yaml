# A three-node cluster. See docs/guides/operations/kubernetes.md for the setup steps.
apiVersion: v1
kind: ConfigMap
metadata: {name: kvorum}
data:
  # The hosts are the pods' DNS names under the headless service below; `default` is the namespace.
  config.yaml: |
    nodes:
      - {name: kvorum-0, id: 1, host: kvorum-0.kvorum.default.svc.cluster.local, client_port: 7101, peer_port: 7201}
      - {name: kvorum-1, id: 2, host: kvorum-1.kvorum.default.svc.cluster.local, client_port: 7101, peer_port: 7201}
      - {name: kvorum-2, id: 3, host: kvorum-2.kvorum.default.svc.cluster.local, client_port: 7101, peer_port: 7201}
    host: {listen_address: "::"} # a pod starts before its name resolves
    logging: {format: json}
---
apiVersion: v1
kind: Service
metadata: {name: kvorum}
spec:
  clusterIP: None # headless: gives each pod a stable DNS name
  publishNotReadyAddresses: true # nodes must find each other before they are ready
  selector: {app: kvorum}
  ports:
    - {name: client, port: 7101}
    - {name: peer, port: 7201}
    - {name: web, port: 7301}
---
# The clients' entry point: kvorum-clients:7101 reaches any node that is ready.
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
  maxUnavailable: 1 # keeps a quorum
  selector: {matchLabels: {app: kvorum}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kvorum}
spec:
  serviceName: kvorum
  replicas: 3
  podManagementPolicy: Parallel # bootstrap needs all nodes at once
  selector: {matchLabels: {app: kvorum}}
  template:
    metadata: {labels: {app: kvorum}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # a service named kvorum would add variables such as KVORUM_PORT
      securityContext:
        runAsNonRoot: true
        runAsUser: 7101
        runAsGroup: 7101
        fsGroup: 7101
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 20 # time to transfer leadership and flush the state
      topologySpreadConstraints: # so that the loss of a zone or a machine leaves a quorum
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway # DoNotSchedule needs a zone label on the machines
          labelSelector: {matchLabels: {app: kvorum}}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: kvorum}}
      affinity: # on machines without a zone label, the scheduler ignores both constraints above
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app: kvorum}}
      containers:
        - name: kvorum
          image: kvorum # built from deploy/Dockerfile
          args: [node, run, $(NODE)]
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # Kubernetes 1.35 and newer copy this label from the machine. Empty means no zone.
            - name: KVORUM_HOST_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # Variables, unlike arguments, also apply to the commands of `kubectl exec`.
            - {name: KVORUM_CONFIG, value: /etc/kvorum/config.yaml}
            - {name: KVORUM_DATA, value: /var/lib/kvorum}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          ports:
            - {name: client, containerPort: 7101}
            - {name: peer, containerPort: 7201}
            - {name: web, containerPort: 7301}
          startupProbe: # a node with a lot of data takes a while to load it
            httpGet: {path: /livez, port: web}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: web}
            timeoutSeconds: 3
          readinessProbe:
            # A shared etcd certificate expires everywhere at once. Native clients must not notice.
            httpGet: {path: "/readyz?exclude=etcd", port: web}
            periodSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: key, mountPath: /var/lib/kvorum/cluster.key, subPath: cluster.key, readOnly: true}
            - {name: config, mountPath: /etc/kvorum, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: config, configMap: {name: kvorum}}
        - {name: key, secret: {secretName: kvorum-key, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: kvorum-backups}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 50Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: kvorum-backup}
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 7200 # a stuck job would block all later ones
      template:
        metadata: {labels: {app: kvorum-backup}} # not `kvorum`, which the services select
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7101
            runAsGroup: 7101
            fsGroup: 7101
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: kvorum
              args: [backup, run, /var/backups/kvorum, --keep, "7"]
              env:
                - {name: KVORUM_CONFIG, value: /etc/kvorum/config.yaml}
                - {name: KVORUM_DATA, value: /var/lib/kvorum}
              securityContext:
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
              volumeMounts:
                - {name: backups, mountPath: /var/backups/kvorum}
                - {name: key, mountPath: /var/lib/kvorum, readOnly: true} # logs in as the operator
                - {name: config, mountPath: /etc/kvorum, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: kvorum-backups}}
            - {name: config, configMap: {name: kvorum}}
            - {name: key, secret: {secretName: kvorum-key, defaultMode: 0440}}
            - {name: tmp, emptyDir: {}}
