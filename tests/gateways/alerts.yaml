# Run by `promtool test rules`: checks which alerts in deploy/alerts.yaml fire.
rule_files: [../../deploy/alerts.yaml]
evaluation_interval: 15s

tests:
  - interval: 15s
    input_series:
      # A healthy cluster.
      - {series: 'up{job="kvorum-healthy", instance="a"}', values: 1x60}
      - {series: 'kvorum_raft_is_leader{job="kvorum-healthy", instance="a"}', values: 1x60}
      - {series: 'kvorum_raft_voters{job="kvorum-healthy", instance="a"}', values: 3x60}
      - {series: 'kvorum_ready{job="kvorum-healthy", instance="a"}', values: 1x60}
      - {series: 'kvorum_ready{job="kvorum-healthy", instance="b"}', values: 1x60}
      - {series: 'kvorum_ready{job="kvorum-healthy", instance="c"}', values: 1x60}
      # Node c is down, and the disk of node a is slow: half of its writes take 100 ms.
      - {series: 'up{job="kvorum-degraded", instance="a"}', values: 1x60}
      - {series: 'up{job="kvorum-degraded", instance="c"}', values: 0x60}
      - {series: 'kvorum_raft_is_leader{job="kvorum-degraded", instance="a"}', values: 1x60}
      - {series: 'kvorum_raft_voters{job="kvorum-degraded", instance="a"}', values: 3x60}
      - {series: 'kvorum_ready{job="kvorum-degraded", instance="a"}', values: 1x60}
      - {series: 'kvorum_ready{job="kvorum-degraded", instance="b"}', values: 1x60}
      - series: 'kvorum_log_sync_seconds_bucket{job="kvorum-degraded", instance="a", le="0.067"}'
        values: 0+10x60
      - series: 'kvorum_log_sync_seconds_bucket{job="kvorum-degraded", instance="a", le="0.134"}'
        values: 0+20x60
      - series: 'kvorum_log_sync_seconds_bucket{job="kvorum-degraded", instance="a", le="+Inf"}'
        values: 0+20x60
      # All nodes are down.
      - {series: 'up{job="kvorum-down", instance="a"}', values: 0x60}
    promql_expr_test:
      - expr: sort_desc(count by (alertname, job) (ALERTS{alertstate="firing"}))
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="KvorumSlowDisk", job="kvorum-degraded"}', value: 1}
          - {labels: '{alertname="KvorumNoLeader", job="kvorum-down"}', value: 1}
          - {labels: '{alertname="KvorumQuorumAtRisk", job="kvorum-degraded"}', value: 1}
          - {labels: '{alertname="KvorumNodeDown", job="kvorum-degraded"}', value: 1}
          - {labels: '{alertname="KvorumNodeDown", job="kvorum-down"}', value: 1}

  - interval: 15s
    input_series:
      # A node has been down for 12 minutes, and its replicas have then been replaced.
      - series: 'kvorum_regions_short_of_replicas{job="kvorum-repaired", instance="a"}'
        values: 0x100 9x48 0x12
      - {series: 'kvorum_regions_without_leader{job="kvorum-repaired", instance="a"}', values: 0x160}
      - {series: 'kvorum_region_peers{job="kvorum-repaired", instance="a"}', values: 190x160}
      # A region has lost its quorum. The count moves to node b with the system region's leader.
      - {series: 'kvorum_regions_without_leader{job="kvorum-lost", instance="a"}', values: 1x99 stale}
      - {series: 'kvorum_regions_without_leader{job="kvorum-lost", instance="b"}', values: _x100 1x60}
      - {series: 'kvorum_regions_short_of_replicas{job="kvorum-lost", instance="a"}', values: 1x99 stale}
      - {series: 'kvorum_regions_short_of_replicas{job="kvorum-lost", instance="b"}', values: _x100 1x60}
      - {series: 'kvorum_region_peers_without_leader{job="kvorum-lost", instance="a"}', values: 1x160}
      # All regions have leaders, but node b has every other problem.
      - {series: 'kvorum_regions_without_leader{job="kvorum-sick", instance="a"}', values: 0x160}
      - {series: 'kvorum_region_peers_without_leader{job="kvorum-sick", instance="b"}', values: 4x160}
      - {series: 'kvorum_region_peers_damaged{job="kvorum-sick", instance="b"}', values: 1x160}
      - {series: 'kvorum_regions_indivisible{job="kvorum-sick", instance="b"}', values: 1x160}
      - {series: 'kvorum_region_peers{job="kvorum-sick", instance="b"}', values: 191x160}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 36m
        exp_samples:
          - {labels: '{alertname="KvorumRegionNoLeader", job="kvorum-lost"}', value: 1}
          - {labels: '{alertname="KvorumRegionShortOfReplicas", job="kvorum-lost"}', value: 1}
          - {labels: '{alertname="KvorumPeersCutOff", job="kvorum-sick"}', value: 1}
          - {labels: '{alertname="KvorumPeerDamaged", job="kvorum-sick"}', value: 1}
          - {labels: '{alertname="KvorumRegionTooLarge", job="kvorum-sick"}', value: 1}
          - {labels: '{alertname="KvorumTooManyPeers", job="kvorum-sick"}', value: 1}

  - interval: 1m
    input_series:
      # Node b is lagging, and has not seen the first or the latest backup.
      - {series: 'kvorum_backup_timestamp_seconds{job="kvorum-first", instance="a"}', values: 9x70}
      - {series: 'kvorum_backup_timestamp_seconds{job="kvorum-first", instance="b"}', values: 0x70}
      - {series: 'kvorum_backup_age_seconds{job="kvorum-daily", instance="a"}', values: 86400+60x70}
      - {series: 'kvorum_backup_age_seconds{job="kvorum-daily", instance="b"}', values: 200000x70}
      - {series: 'kvorum_backup_age_seconds{job="kvorum-old", instance="a"}', values: 93000+60x70}
      - {series: 'kvorum_backup_timestamp_seconds{job="kvorum-never", instance="a"}', values: 0x70}
      - {series: 'kvorum_backup_timestamp_seconds{job="kvorum-ahead", instance="a"}', values: 9000x70}
      - {series: 'kvorum_backup_age_seconds{job="kvorum-ahead", instance="a"}', values: 0x70}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="KvorumBackupTooOld", job="kvorum-old"}', value: 1}
          - {labels: '{alertname="KvorumBackupInFuture", job="kvorum-ahead"}', value: 1}
          - {labels: '{alertname="KvorumNoBackup", job="kvorum-never"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'kvorum_etcd_gateway_up{instance="down"}', values: 1x7 0x9 1x20}
      - {series: 'kvorum_etcd_gateway_up{instance="restarted"}', values: 1x9 0 1x30}
      - {series: 'kvorum_etcd_gateway_outages_total{instance="restarted"}', values: 0x9 1x30}
      - {series: 'kvorum_etcd_gateway_outages_total{instance="unstable"}', values: 0+1x3 3x30}
      # Restarting the node resets the counter.
      - {series: 'kvorum_etcd_gateway_outages_total{instance="reset"}', values: 0 1 0 1 0x30}
      - {series: 'kvorum_etcd_certificate_stale{instance="stale"}', values: 1x15 0x20}
      - {series: 'kvorum_etcd_certificate_stale{instance="renewing"}', values: 0x9 1 0x30}
      # 13 days until it is renewed, and 15 days.
      - series: 'kvorum_etcd_certificate_expiry_timestamp_seconds{instance="expiring"}'
        values: 1123200x15 9000000x20
      - series: 'kvorum_etcd_certificate_expiry_timestamp_seconds{instance="valid"}'
        values: 1296000x35
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KvorumEtcdGatewayDown", instance="down"}', value: 1}
          - {labels: '{alertname="KvorumEtcdGatewayUnstable", instance="unstable"}', value: 1}
          - {labels: '{alertname="KvorumEtcdCertificateStale", instance="stale"}', value: 1}
          - {labels: '{alertname="KvorumEtcdCertificateExpiring", instance="expiring"}', value: 1}
      - expr: ALERTS
        eval_time: 30m
        exp_samples: []

  - interval: 1m
    input_series:
      - {series: 'kvorum_fatal_domains{job="kvorum-safe", instance="a"}', values: 0x30}
      - {series: 'kvorum_fatal_domains{job="kvorum-spreading", instance="a"}', values: 0x10 3x19}
      # The leader changes meanwhile.
      - {series: 'kvorum_fatal_domains{job="kvorum-uneven", instance="a"}', values: 1x14 stale}
      - {series: 'kvorum_fatal_domains{job="kvorum-uneven", instance="b"}', values: _x15 1x15}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvorumZoneOrHostIsFatal", job="kvorum-uneven"}', value: 1}

  # With service discovery, a job can have any name, and a pending pod has no series at all.
  - interval: 1m
    input_series:
      - {series: 'kvorum_ready{job="vanished", instance="a"}', values: 1x5 stale}
      - {series: 'kvorum_raft_is_leader{job="vanished", instance="a"}', values: 1x5 stale}
      - {series: 'job:kvorum_expected{job="never-ran"}', values: 1x30}
      # Of three voters, b cannot be scraped and c is pending.
      - {series: 'kvorum_ready{job="short", instance="a"}', values: 1x30}
      - {series: 'kvorum_raft_is_leader{job="short", instance="a"}', values: 1x30}
      - {series: 'kvorum_raft_voters{job="short", instance="a"}', values: 3x30}
      - {series: 'up{job="short", instance="a"}', values: 1x30}
      - {series: 'up{job="short", instance="b"}', values: 0x30}
      # These are not clusters.
      - {series: 'up{job="shop", instance="a"}', values: 0x30}
      - {series: 'up{job="kvorum/worker", instance="a"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvorumNoLeader", job="vanished"}', value: 1}
          - {labels: '{alertname="KvorumNoLeader", job="never-ran"}', value: 1}
          - {labels: '{alertname="KvorumNodeDown", job="short"}', value: 1}
          - {labels: '{alertname="KvorumNodeMissing", job="short"}', value: 1}
          - {labels: '{alertname="KvorumQuorumAtRisk", job="short"}', value: 1}

  # States that can end by themselves fire only if they last.
  - interval: 1m
    input_series:
      - {series: 'kvorum_alarm_active{job="full", alarm="NOSPACE"}', values: 1x10 0x10}
      - {series: 'kvorum_alarm_active{job="full", alarm="CORRUPT"}', values: 0x20}
      - {series: 'kvorum_alarm_active{job="drained", alarm="NOSPACE"}', values: 0x8 1x1 0x10}
      - {series: 'kvorum_alarm_active{job="corrupt", alarm="CORRUPT"}', values: 0x9 1 0x10}
      - {series: 'kvorum_data_bytes{job="near"}', values: 81x10 50x10}
      - {series: 'kvorum_quota_bytes{job="near"}', values: 100x20}
      - {series: 'kvorum_data_bytes{job="roomy"}', values: 79x20}
      - {series: 'kvorum_quota_bytes{job="roomy"}', values: 100x20}
      - {series: 'kvorum_data_bytes{job="unlimited"}', values: 81x20}
      - {series: 'kvorum_quota_bytes{job="unlimited"}', values: 0x20}
      - {series: 'kvorum_restore_unfinished{job="interrupted"}', values: 1x10 0x10}
      - {series: 'kvorum_restore_unfinished{job="restoring"}', values: 0x7 1x2 0x10}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KvorumNoSpaceAlarm", job="full"}', value: 1}
          - {labels: '{alertname="KvorumAlarm", job="corrupt"}', value: 1}
          - {labels: '{alertname="KvorumQuotaAlmostReached", job="near"}', value: 1}
          - {labels: '{alertname="KvorumRestoreUnfinished", job="interrupted"}', value: 1}
      - expr: ALERTS
        eval_time: 12m
        exp_samples: []

  - interval: 1m
    input_series:
      # A firewall blocks the leader's client port for ten minutes.
      - {series: 'kvorum_leader_reachable{job="blocked", instance="b"}', values: 0x10 1x10}
      # A busy leader misses two scrapes.
      - {series: 'kvorum_leader_reachable{job="busy", instance="b"}', values: 1x8 0 0 1x10}
      # Two followers cannot reach each other for ten minutes.
      - {series: 'kvorum_voter_silence_seconds{job="cut", instance="b", pair="2-3"}', values: 0+60x10 1x10}
      - {series: 'kvorum_voter_silence_seconds{job="cut", instance="c", pair="2-3"}', values: 0+60x10 1x10}
      # Node 3 is down, so only the others report it.
      - {series: 'kvorum_voter_silence_seconds{job="down", instance="a", pair="1-3"}', values: 0+60x20}
      - {series: 'kvorum_voter_silence_seconds{job="down", instance="b", pair="2-3"}', values: 0+60x20}
      # Only one of a pair reports a long silence.
      - {series: 'kvorum_voter_silence_seconds{job="returned", instance="b", pair="2-3"}', values: 0+60x20}
      - {series: 'kvorum_voter_silence_seconds{job="returned", instance="c", pair="2-3"}', values: 29x20}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname, job, pair) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KvorumLeaderUnreachable", job="blocked"}', value: 1}
          - {labels: '{alertname="KvorumVotersDisconnected", job="cut", pair="2-3"}', value: 1}
      - expr: ALERTS
        eval_time: 12m
        exp_samples: []

  - interval: 15s
    input_series:
      # Writes stall for two minutes, and in another cluster for a single scrape.
      - {series: 'kvorum_raft_stalled_regions{job="stalled", instance="a"}', values: 0x3 1x8 0x60}
      - {series: 'kvorum_raft_stalled_regions{job="brief", instance="a"}', values: 0x3 1 0x68}
      # A voter stays late in the regions of two leaders. Another one catches up in five minutes.
      - {series: 'kvorum_raft_late_regions{job="late", instance="a", node="3"}', values: 1x72}
      - {series: 'kvorum_raft_late_regions{job="late", instance="b", node="3"}', values: 2x72}
      - {series: 'kvorum_raft_late_regions{job="restarted", instance="a", node="3"}', values: 1x20 stale}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 75s
        exp_samples: []
      - expr: count by (alertname, job, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - {labels: '{alertname="KvorumWritesStalled", job="stalled", instance="a", severity="critical"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, job, node, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KvorumVoterLate", job="late", node="3", severity="warning"}', value: 1}
