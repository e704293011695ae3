"""Reports what a running cluster is doing: its members, its regions and their risks.

Read `members.py` first.
"""
