"""What an operator does to a cluster: deploy it, change its members, restart it, rotate keys."""
