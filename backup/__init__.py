"""Consistent backups of a running cluster, and their restoration into a new one."""
