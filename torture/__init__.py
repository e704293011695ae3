"""`kvorum torture`: runs workloads and faults on a temporary cluster, and checks the history.

Read `run.py` first.
"""
