"""The web gateway: the cluster page, its JSON API, and the monitoring endpoints."""
