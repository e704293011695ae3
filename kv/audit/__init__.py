"""Decides what the audit log records (decision 0031). host/audit.py writes it.

Read records.py first.
"""
