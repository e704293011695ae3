"""Decides what the audit log records (decision 0086). host/audit.py writes it."""
