# Run by `promtool test rules`: which of deploy/alerts.yaml fire for three clusters.
rule_files: [../../deploy/alerts.yaml]
evaluation_interval: 15s

tests:
  - interval: 15s
    input_series:
      # All is well.
      - {series: 'up{job="kvorum-well", instance="a"}', values: 1x60}
      - {series: 'kvorum_raft_is_leader{job="kvorum-well", instance="a"}', values: 1x60}
      - {series: 'kvorum_raft_voters{job="kvorum-well", instance="a"}', values: 3x60}
      - {series: 'kvorum_ready{job="kvorum-well", instance="a"}', values: 1x60}
      - {series: 'kvorum_ready{job="kvorum-well", instance="b"}', values: 1x60}
      - {series: 'kvorum_ready{job="kvorum-well", instance="c"}', values: 1x60}
      # Node c is down, and the disk of node a is slow: half of its writes take 100 ms.
      - {series: 'up{job="kvorum-less", instance="a"}', values: 1x60}
      - {series: 'up{job="kvorum-less", instance="c"}', values: 0x60}
      - {series: 'kvorum_raft_is_leader{job="kvorum-less", instance="a"}', values: 1x60}
      - {series: 'kvorum_raft_voters{job="kvorum-less", instance="a"}', values: 3x60}
      - {series: 'kvorum_ready{job="kvorum-less", instance="a"}', values: 1x60}
      - {series: 'kvorum_ready{job="kvorum-less", instance="b"}', values: 1x60}
      - series: 'kvorum_log_sync_seconds_bucket{job="kvorum-less", instance="a", le="0.067"}'
        values: 0+10x60
      - series: 'kvorum_log_sync_seconds_bucket{job="kvorum-less", instance="a", le="0.134"}'
        values: 0+20x60
      - series: 'kvorum_log_sync_seconds_bucket{job="kvorum-less", instance="a", le="+Inf"}'
        values: 0+20x60
      # Nobody answers.
      - {series: 'up{job="kvorum-lost", instance="a"}', values: 0x60}
    promql_expr_test:
      - expr: sort_desc(count by (alertname, job) (ALERTS{alertstate="firing"}))
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="KvorumSlowDisk", job="kvorum-less"}', value: 1}
          - {labels: '{alertname="KvorumNoLeader", job="kvorum-lost"}', value: 1}
          - {labels: '{alertname="KvorumQuorumAtRisk", job="kvorum-less"}', value: 1}
          - {labels: '{alertname="KvorumNodeDown", job="kvorum-less"}', value: 1}
          - {labels: '{alertname="KvorumNodeDown", job="kvorum-lost"}', value: 1}
