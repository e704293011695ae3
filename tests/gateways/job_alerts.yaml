# Run by `promtool test rules`: checks the alerts on queues and scheduled jobs.
rule_files: [../../deploy/alerts.yaml]
evaluation_interval: 1m

tests:
  # Each incident lasts from the start until minute 20.
  - interval: 1m
    input_series:
      # Two processes export the same queue, which must not double the alert.
      - {series: 'kvorum_queue_jobs{queue="dead", state="dead", instance="a"}', values: 2x19 0x10}
      - {series: 'kvorum_queue_jobs{queue="dead", state="dead", instance="b"}', values: 2x19 0x10}
      - {series: 'kvorum_queue_jobs{queue="alone", state="ready"}', values: 5x30}
      - {series: 'kvorum_queue_workers{queue="alone"}', values: 0x19 1x10}
      - {series: 'kvorum_queue_oldest_ready_age_seconds{queue="slow"}', values: 1000+60x19 0x10}
      - {series: 'kvorum_schedule_failing{name="failing"}', values: 1x19 0x10}
      - {series: 'kvorum_schedule_overdue{name="overdue"}', values: 1x19 0x10}
      - {series: 'kvorum_jobs_up{instance="a"}', values: 0x19 1x10}
      - {series: 'kvorum_jobs_up{job="stopped"}', values: 1 stale _x18 1x10}
      # None of these is an incident.
      - {series: 'kvorum_jobs_up{job="scaled down", instance="a"}', values: 1 stale}
      - {series: 'kvorum_jobs_up{job="scaled down", instance="b"}', values: 1x30}
      - {series: 'kvorum_queue_jobs{queue="idle", state="ready"}', values: 0x30}
      - {series: 'kvorum_queue_jobs{queue="idle", state="delayed"}', values: 9x30}
      - {series: 'kvorum_queue_workers{queue="idle"}', values: 0x30}
      - {series: 'kvorum_queue_jobs{queue="deployed", state="ready"}', values: 500x30}
      - {series: 'kvorum_queue_workers{queue="deployed"}', values: 2x12 0x2 2x15}
      - {series: 'kvorum_queue_oldest_ready_age_seconds{queue="deployed"}', values: 120x30}
      - {series: 'kvorum_schedule_overdue{name="deployed"}', values: 0x12 1x2 0x15}
      - {series: 'kvorum_schedule_running_seconds{name="long"}', values: 7200+60x30}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname, queue, name) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KvorumDeadLetters", queue="dead"}', value: 1}
          - {labels: '{alertname="KvorumQueueWithoutWorkers", queue="alone"}', value: 1}
          - {labels: '{alertname="KvorumQueueBehind", queue="slow"}', value: 1}
          - {labels: '{alertname="KvorumScheduleFailing", name="failing"}', value: 1}
          - {labels: '{alertname="KvorumScheduleOverdue", name="overdue"}', value: 1}
          - {labels: '{alertname="KvorumJobsUnreadable"}', value: 1}
          - {labels: '{alertname="KvorumJobsUnmonitored"}', value: 1}
      - expr: ALERTS
        eval_time: 21m
        exp_samples: []
