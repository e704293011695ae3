"""Integration with the host: logging, resource usage, CPU affinity and sidecars."""
