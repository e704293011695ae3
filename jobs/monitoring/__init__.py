"""The state of queues and scheduled jobs, for the metrics, the web page, `doctor` and `clerk`.

Read overview.py first. It gathers what queues.py and schedules.py read. discovery.py finds the
names of the queues and schedulers, and metrics.py exports their state to Prometheus.

This package only reads, through a `Clerk` with the bytes codec. Times are on the cluster's clock.
"""
