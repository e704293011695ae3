"""Reads the status of a running cluster: its members, its regions and its health.

Read `members.py` first.
"""
