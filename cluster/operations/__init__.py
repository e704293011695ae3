"""What an operator does to a cluster: deploy it, change its members, restart it, rotate keys.

Read `changes.py` first for members, and `deployment.py` for `kvorum init`.
"""
