"""Decides what the audit log records (decision 0086). actors/host/audit.py writes it."""
