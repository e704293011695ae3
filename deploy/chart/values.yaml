# See docs/guides/operations/kubernetes.md.

# An image of deploy/Dockerfile. It is required, except in a released chart, which names its own.
# Give a string, or a repository with a tag or a digest:
#   image: registry.example.com/kvorum:0.1.0
#   image: {repository: registry.example.com/kvorum, tag: "0.1.0"}
# If both are set, the digest decides.
image: null
imagePullPolicy: IfNotPresent
imagePullSecrets: []  # as in a pod: [{name: registry}]

keySecret: ""  # required: the name of a secret with the file cluster.key, from `kvorum key create`

# Let `helm install` create a new cluster if all volumes are empty. Upgrades and rollbacks never do.
# Leave it off with Argo CD and `helm template`, and run `kvorum bootstrap` once instead.
bootstrap: false
# With `bootstrap`, create the cluster from a backup: a bucket's URL, /var/backups/kvorum for the
# backups' claim, or one file in either.
bootstrapFrom: ""

# The number of nodes. Run `kvorum member add` after raising it, and `kvorum member remove` before
# lowering it.
replicas: 3

enabled: true  # for the `condition` of a parent chart; this chart ignores it, and `global` too
fullnameOverride: ""  # the prefix of all names; a new one would mean new, empty volumes
commonLabels: {}  # for all objects and pods; they cannot replace the labels that selectors use

# Kvorum's own settings, as in config.yaml. The chart sets the nodes, their ports and the directory.
config:
  logging: {format: json}

auth:
  enabled: false  # require a login from the bootstrap on; afterwards, use `kvorum auth enable`

etcd:
  enabled: false  # serve the etcd API on port 2379
  tlsSecret: ""  # a secret with tls.crt and tls.key; if set, etcd clients must use TLS
  clientCertificates: false  # require certificates that are signed by that secret's ca.crt

storage:  # each node's volume; an upgrade alone cannot change it, so see the guide
  size: 10Gi
  className: null  # null: the default class

resources:  # of each node
  requests: {cpu: 500m, memory: 512Mi}
jobResources:  # of the jobs; with a bucket, their ephemeral storage must hold one backup
  requests: {cpu: 100m, memory: 128Mi}

# These apply to the jobs as well as the nodes.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
extraEnv: []  # as in a container: [{name: TZ, value: UTC}]; Kvorum's settings belong in `config`
serviceAccount:  # Kvorum itself needs no access to the Kubernetes API
  create: false
  name: ""  # empty: the StatefulSet's name with `create`, and otherwise the default account
  annotations: {}
  automount: false
podSecurityContext:  # any IDs work; on OpenShift, which assigns them, set all three to null
  runAsUser: 7101
  runAsGroup: 7101
  fsGroup: 7101  # gives access to the volumes and the key; change it whenever runAsUser changes
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}

affinity: {}  # a podAntiAffinity replaces the default one, which prefers separate machines
zoneSpread: ScheduleAnyway  # DoNotSchedule enforces it, and needs a zone label on the machines
zones: []  # the zone of each pod, in order; only needed before Kubernetes 1.35
podAnnotations: {}

clusterDomain: cluster.local
service:  # the one that clients use
  annotations: {}

# A restarted pod has a new address, and not everyone can reach it until the DNS caches have expired.
# It stays unready for this long, so that rollouts and drains wait. CoreDNS usually caches for 30 s.
readyDelaySeconds: 35

# Only the timing of the probes can be set.
livenessProbe:  # waits five minutes for an answer, because a restart does not cure slowness
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 30
readinessProbe:  # an initialDelaySeconds replaces readyDelaySeconds
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 3

maintenance: false  # run the pods without their nodes, for `kvorum recover`

backups:
  enabled: true
  location: ""  # s3://BUCKET/PATH, gs://... or az://...; empty: a claim in this namespace
  credentialsSecret: ""  # a secret with the provider's variables; also used for bootstrapFrom
  schedule: "17 3 * * *"
  keep: 7  # the newest backups
  keepDaily: 0  # also the last one of this many days; if both are 0, nothing is deleted
  deadlineSeconds: 7200  # a stuck job would block all later ones; also limits bootstrapFrom
  storage:  # the claim, if there is no location
    size: 50Gi
    className: null

networkPolicy:  # each list has the form of a NetworkPolicy's `from`; an empty one admits nobody
  enabled: false
  clients: [{podSelector: {}}]  # who may use the client and etcd ports: this namespace
  monitoring: [{namespaceSelector: {}}]  # who may use the web port: all namespaces

monitoring:
  podMonitor: false  # needs the Prometheus operator
  rules: false  # likewise
  labels: {}  # those by which your Prometheus selects monitors and rules
  dashboard: false  # a ConfigMap for Grafana's dashboard sidecar
