"""Integration with the host: logging, resource usage and sidecars."""
