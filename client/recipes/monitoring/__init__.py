"""The state of queues and scheduled jobs, for the metrics, the web page, `doctor` and `clerk`.

This package only reads, through a `Clerk` with the bytes codec. Times are on the cluster's clock.
"""
