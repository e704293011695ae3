# See docs/guides/operations/kubernetes.md.

image: ""  # required: an image of deploy/Dockerfile, such as registry.example.com/kvorum:0.1.1600
imagePullPolicy: IfNotPresent
imagePullSecrets: []  # as in a pod: [{name: registry}]

keySecret: ""  # required: the name of a secret with the file cluster.key, from `kvorum key create`

# Let `helm install` create a new cluster if all volumes are empty. Upgrades and rollbacks never do.
# Leave it off with Argo CD and `helm template`, and run `kvorum bootstrap` once instead.
bootstrap: false

# The number of nodes. Run `kvorum member add` after raising it, and `kvorum member remove` before
# lowering it.
replicas: 3

# Kvorum's own settings, as in config.yaml. The chart sets the nodes, their ports and the directory.
config:
  logging: {format: json}

auth:
  enabled: false  # require a login from the bootstrap on; afterwards, use `kvorum auth enable`

etcd:
  enabled: false  # serve the etcd API on port 2379
  tlsSecret: ""  # a secret with tls.crt and tls.key; if set, etcd clients must use TLS
  clientCertificates: false  # require certificates that are signed by that secret's ca.crt

storage:  # each node's volume; Kubernetes refuses to change these in an upgrade
  size: 10Gi
  className: null  # null: the default class

resources:  # of each node
  requests: {cpu: 500m, memory: 512Mi}
jobResources:  # of the backups and the bootstrap
  requests: {cpu: 100m, memory: 128Mi}

# These three apply to the jobs as well as the nodes.
nodeSelector: {}
tolerations: []
priorityClassName: ""

affinity: {}  # a podAntiAffinity replaces the default one, which prefers separate machines
zoneSpread: ScheduleAnyway  # DoNotSchedule enforces it, and needs a zone label on the machines
zones: []  # the zone of each pod, in order; only needed before Kubernetes 1.35
podAnnotations: {}

clusterDomain: cluster.local

# A restarted pod has a new address, and not everyone can reach it until the DNS caches have expired.
# It stays unready for this long, so that rollouts and drains wait. CoreDNS usually caches for 30 s.
readyDelaySeconds: 35

maintenance: false  # run the pods without their nodes, for `kvorum recover`

backups:
  enabled: true
  schedule: "17 3 * * *"
  keep: 7
  deadlineSeconds: 7200  # a stuck job would block all later ones
  storage:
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
