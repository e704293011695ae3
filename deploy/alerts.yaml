# Alerts for Prometheus. Each cluster is a job whose name begins with kvorum: see prometheus.yaml.
groups:
  - name: kvorum
    rules:
      - alert: KvorumHasNoLeader
        expr: >
          count by (job) (up{job=~"kvorum.*"})
          unless on (job) sum by (job) (kvorum_raft_is_leader) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} has no leader, so it takes no writes."
          action: "`kvorum status` says why nodes do not take part: start those that are missing."

      - alert: KvorumHasNoSpareNode
        expr: >
          sum by (job) (kvorum_ready) <= floor(max by (job) (kvorum_raft_voters) / 2) + 1
          and max by (job) (kvorum_raft_voters) > 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "If cluster {{ $labels.job }} loses one more node, it takes no writes."
          action: "Start the nodes that are missing, or replace them: `kvorum member replace OLD NEW`."

      - alert: KvorumNodeIsDown
        expr: up{job=~"kvorum.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} does not answer Prometheus."
          action: "Start it. If its log says that it refuses to start, it also says why."

      - alert: KvorumNodeIsNotReady
        expr: kvorum_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} runs, but cannot serve clients."
          action: "Its page /ready says why."

      - alert: KvorumLeaderChangesOften
        expr: max by (job) (changes(kvorum_raft_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has held {{ $value }} elections in 15 minutes."
          action: "Look for slow disks and lost connections; see election_timeout_ms_min."

      - alert: KvorumNodeFallsBehind
        expr: kvorum_raft_behind_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} lacks {{ $value }} entries."
          action: "Its disk or its connection is slower than the others', or it is down."

      - alert: KvorumDiskIsFull
        expr: kvorum_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} refuses writes, as its disk is full."
          action: "Make space; the node goes on by itself."

      - alert: KvorumDiskFillsUp
        expr: kvorum_disk_free_bytes < 0.1 * kvorum_disk_size_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.instance }} is 90 % full."
          action: "Make space, or shorten the history (history_ms, history_bytes)."

      - alert: KvorumDiskIsSlow
        expr: >
          histogram_quantile(0.99,
          sum by (job, instance, le) (rate(kvorum_log_sync_seconds_bucket[5m]))) > 0.07
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One write in 100 takes the disk of {{ $labels.instance }} over 70 ms."
          action: "Elections need two writes within election_timeout_ms_min: raise it."

      - alert: KvorumRefusesWork
        expr: sum by (job) (rate(kvorum_refused_total{reason="overloaded"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} refuses requests: clients ask for more than it can do."
          action: "Find the slowest stage in the dashboard, or the client that asks so much."
