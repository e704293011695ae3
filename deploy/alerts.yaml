# Prometheus alerts. Each cluster is one job, with any name; see prometheus.yaml.
groups:
  - name: kvorum
    rules:
      - alert: KvorumNoLeader
        # With service discovery, a cluster without running nodes has no series, not even `up`. So
        # this covers each job that had nodes in the last day, that the Helm chart declares, or that
        # is named after Kvorum and cannot be scraped.
        expr: >
          count by (job) (
          max_over_time(kvorum_ready[1d]) or job:kvorum_expected or up{job=~"kvorum.*"} == 0)
          unless on (job) sum by (job) (kvorum_raft_is_leader) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} has no leader and cannot accept writes."
          action: "Run `kvorum status`, and start the nodes that are down."

      - alert: KvorumWritesStalled
        expr: kvorum_raft_stalled_regions > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Writes in {{ $labels.job }} are stalled: the leader {{ $labels.instance }} refuses them or cannot commit them."
          action: "Run `kvorum status`. Check the nodes' disks, and the MTU and the bandwidth of the network path between the nodes. Stop a node only if `kvorum status` advises it."

      - alert: KvorumLeaderUnreachable
        expr: kvorum_leader_reachable == 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "The leader of {{ $labels.job }} does not answer {{ $labels.instance }} at its client address."
          action: "Check that firewalls let clients reach that port. If you stop the leader, the others elect another, provided that they are a majority."

      - alert: KvorumVotersDisconnected
        # Both voters must report it, or one of them is just down.
        expr: count by (job, pair) (kvorum_voter_silence_seconds >= 30) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The voters {{ $labels.pair }} of {{ $labels.job }} cannot reach each other."
          action: "`kvorum status` names the cause: usually closed peer ports, or an outdated data directory. Do not stop another node until it is fixed."

      - alert: KvorumQuorumAtRisk
        # No node is ready during a restore, which has its own alert.
        expr: >
          sum by (job) (kvorum_ready) <= floor(max by (job) (kvorum_raft_voters) / 2) + 1
          and max by (job) (kvorum_raft_voters) > 1
          unless max by (job) (kvorum_restore_unfinished) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} will lose its quorum if one more node fails."
          action: "Start the nodes that are down, or run `kvorum member replace OLD NEW`."

      - alert: KvorumZoneOrHostIsFatal
        # Regions get time to spread, and to replace a dead node's replicas after 10 minutes.
        expr: max by (job) (kvorum_fatal_domains) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} would not survive the loss of one zone or host."
          action: "`kvorum doctor` names the zone or host, and the commands that fix it."

      - alert: KvorumNodeDown
        expr: up == 0 and on (job) (max_over_time(kvorum_ready[1d]) or up{job=~"kvorum.*"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape node {{ $labels.instance }}."
          action: "Start the node. If it refuses to start, its log says why."

      - alert: KvorumNodeMissing
        # A pending pod is not a target, so KvorumNodeDown does not see it.
        expr: >
          count by (job) (kvorum_ready or up)
          < max by (job) (kvorum_raft_voters and on (job, instance) kvorum_raft_is_leader == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus finds only {{ $value }} of the voters of {{ $labels.job }}."
          action: "`kvorum status` names the others. Start them, or run `kvorum member remove`."

      - alert: KvorumNodeNotReady
        expr: kvorum_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is running but cannot serve clients."
          action: "Its /readyz endpoint gives the reason."

      - alert: KvorumEtcdGatewayDown
        expr: kvorum_etcd_gateway_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The etcd gateway of {{ $labels.instance }} does not serve."
          action: "`kvorum status` and the node's log give the reason."

      - alert: KvorumEtcdGatewayUnstable
        expr: >-
          changes(kvorum_etcd_gateway_outages_total[15m])
          - resets(kvorum_etcd_gateway_outages_total[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "The etcd gateway of {{ $labels.instance }} keeps crashing or hanging."
          action: "Read the node's log, and check the host's memory and processors."

      - alert: KvorumEtcdCertificateExpiring
        expr: kvorum_etcd_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The etcd certificate of {{ $labels.instance }} has less than two weeks left."
          action: "Replace the files etcd.cert and etcd.key. No restart is needed."

      - alert: KvorumEtcdCertificateStale
        expr: kvorum_etcd_certificate_stale == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The etcd gateway of {{ $labels.instance }} cannot use its new certificate."
          action: "Its log gives the reason. Repair the files before the node restarts."

      - alert: KvorumFrequentElections
        expr: max by (job) (changes(kvorum_raft_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has held {{ $value }} elections in 15 minutes."
          action: "Run `kvorum doctor`, and check for restarts, slow disks and network failures."

      - alert: KvorumNodeLagging
        expr: kvorum_raft_behind_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is {{ $value }} entries behind."
          action: "Check whether it is down, or has a slow disk or network."

      - alert: KvorumVoterLate
        expr: max by (job, node) (kvorum_raft_late_regions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} keeps lacking writes that are over 10 s old."
          action: "Start it if it is down. Otherwise check its log, its disk, and the bandwidth and the MTU of its network path. Do not stop another node."

      - alert: KvorumInternalErrors
        # Not increase(), which would miss an error from before the first scrape.
        expr: >-
          kvorum_internal_errors_total > 0
          unless kvorum_internal_errors_total == kvorum_internal_errors_total offset 1h
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has hit a bug in the last hour, and keeps serving."
          action: "Search its log for 'internal error', and report the traceback."

      - alert: KvorumAuditRecordsLost
        expr: >-
          kvorum_audit_records_lost_total > 0
          unless kvorum_audit_records_lost_total == kvorum_audit_records_lost_total offset 1h
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has lost audit records in the last hour."
          action: "Search its log for 'audit file unwritable' and 'internal error'."

      - alert: KvorumDiskHung
        expr: kvorum_disk_hung == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} cannot store writes because its disk is hung."
          action: "Check the disk and the kernel's log, or replace the node. Do not stop another."

      - alert: KvorumDiskFull
        expr: kvorum_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} is rejecting writes because its disk is full."
          action: "Free some disk space. The node resumes automatically."

      - alert: KvorumDiskAlmostFull
        expr: kvorum_disk_free_bytes < 0.1 * kvorum_disk_size_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.instance }} is over 90% full."
          action: "Free some disk space, or lower storage.history_ms or storage.history_bytes."

      - alert: KvorumQuotaAlmostReached
        expr: max by (job) (kvorum_data_bytes / (kvorum_quota_bytes > 0)) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} uses {{ $value | humanizePercentage }} of its quota."
          action: "Delete keys, which `clerk du` helps to find, or raise storage.quota_bytes. Deleted keys count until their history is compacted."

      - alert: KvorumNoSpaceAlarm
        # The alarm may end by itself, once workers have drained their queues.
        expr: max by (job, alarm) (kvorum_alarm_active{alarm="NOSPACE"}) == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} refuses new data, because the NOSPACE alarm is active."
          action: "Delete keys, or raise storage.quota_bytes. If the alarm stays, run `clerk compact REVISION` and `clerk alarm disarm`."

      - alert: KvorumAlarm
        expr: max by (job, alarm) (kvorum_alarm_active{alarm!="NOSPACE"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "A client has raised the {{ $labels.alarm }} alarm of {{ $labels.job }}."
          action: "Find out why, run `kvorum doctor`, and then `clerk alarm disarm`."

      - alert: KvorumRestoreUnfinished
        expr: max by (job) (kvorum_restore_unfinished) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} serves no keys until a restore or an import finishes."
          action: "Wait for it or, if it was interrupted, repeat its command. See `kvorum status`."

      - alert: KvorumSlowDisk
        expr: >
          histogram_quantile(0.99,
          sum by (job, instance, le) (rate(kvorum_log_sync_seconds_bucket[5m]))) > 0.07
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The p99 log sync latency of {{ $labels.instance }} is over 70 ms."
          action: "Use a faster disk that no busy program shares: every write waits for it."

      - alert: KvorumOverloaded
        expr: sum by (job) (rate(kvorum_refused_total{reason="overloaded"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} is overloaded and is rejecting requests."
          action: "Run `kvorum top` to find the busiest client, or use the dashboard to find the slowest stage."

      - alert: KvorumBackupTooOld
        # Allow 26 hours for daily backups, and 2 for hourly ones. `min` ignores lagging nodes.
        expr: min by (job) (kvorum_backup_age_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          action: "Read the log of `kvorum backup run`, and check that it is still scheduled."

      - alert: KvorumBackupInFuture
        # The client supplies the time. A future one would silence KvorumBackupTooOld.
        expr: max by (job) (kvorum_backup_timestamp_seconds) > time() + 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is dated in the future."
          action: "Correct the clock of the host that takes backups, and take another backup."

      - alert: KvorumNoBackup
        expr: max by (job) (kvorum_backup_timestamp_seconds) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has never been backed up."
          action: "Run `kvorum backup run DIRECTORY --keep 7`, and schedule it."

  # These can fire only in a cluster that has a sharded space.
  - name: kvorum-regions
    rules:
      - alert: KvorumRegionNoLeader
        expr: max by (job) (kvorum_regions_without_leader) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} regions of {{ $labels.job }} have no leader and are unavailable."
          action: "Start the nodes that are down, and check their volumes. If they are lost, see `kvorum region recover`, which can lose writes."

      - alert: KvorumRegionShortOfReplicas
        # A dead node's replicas are replaced after regions.store_timeout_ms, by default 10 minutes.
        expr: max by (job) (kvorum_regions_short_of_replicas) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} regions of {{ $labels.job }} are short of replicas."
          action: "Start the nodes that are down, or add a node that can take their replicas."

      - alert: KvorumPeersCutOff
        expr: >
          kvorum_region_peers_without_leader > 0
          unless on (job) kvorum_regions_without_leader > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} cannot reach their leaders."
          action: "Check the network between this node and the others."

      - alert: KvorumPeerDamaged
        expr: kvorum_region_peers_damaged > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have damaged data."
          action: "They are replaced automatically. Check the disk; the log gives the reason."

      - alert: KvorumRegionTooLarge
        expr: sum by (job) (kvorum_regions_indivisible) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} regions of {{ $labels.job }} are too large, but cannot split."
          action: "Each holds a single shard key. Spread its data over more shard keys."

      - alert: KvorumTooManyPeers
        expr: kvorum_region_peers > 190
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has {{ $value }} replicas, so its regions cannot split."
          action: "Add nodes, or set regions.region_bytes_max to auto."

  # These metrics come from `JobCollector` or `clerk metrics`, perhaps in several processes at once.
  - name: kvorum-jobs
    rules:
      - alert: KvorumDeadLetters
        expr: max by (job, space, queue) (kvorum_queue_jobs{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value }} dead letters."
          action: "Read their errors with `clerk queue dead`, and then retry or discard them."

      - alert: KvorumQueueWithoutWorkers
        expr: >
          max by (job, space, queue) (kvorum_queue_jobs{state="ready"}) > 0
          and max by (job, space, queue) (kvorum_queue_workers) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value }} ready jobs and no workers."
          action: "Start a worker, or find out from its log why it has stopped."

      - alert: KvorumQueueBehind
        expr: max by (job, space, queue) (kvorum_queue_oldest_ready_age_seconds) > 900
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A job of queue {{ $labels.queue }} has waited {{ $value | humanizeDuration }}."
          action: "Look for stuck jobs with `clerk queue jobs`, or add workers."

      - alert: KvorumScheduleFailing
        expr: max by (job, space, scheduler, name) (kvorum_schedule_failing) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled job {{ $labels.name }} is failing."
          action: "Read its errors with `clerk schedule history`."

      - alert: KvorumScheduleOverdue
        expr: max by (job, space, scheduler, name) (kvorum_schedule_overdue) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled job {{ $labels.name }} is due, but no process runs it."
          action: "Start a process that defines it, or remove it with `clerk schedule remove`."

      - alert: KvorumJobsUnreadable
        expr: kvorum_jobs_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read its queues and scheduled jobs."
          action: "Its log gives the reason. Check the cluster, and the permissions of its login."

      # An application that exports these metrics itself takes them along when it stops.
      - alert: KvorumJobsUnmonitored
        expr: >
          max by (job, space) (max_over_time(kvorum_jobs_up[1d]))
          unless max by (job, space) (kvorum_jobs_up)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No process of {{ $labels.job }} reports its queues and scheduled jobs any more."
          action: "Start the application or `clerk metrics`. Its jobs may have stopped too."
