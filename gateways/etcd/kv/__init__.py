"""The KV service: range reads, writes and transactions.

Read `service.py` first.
"""
