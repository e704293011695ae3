"""Changes a cluster when an operator asks: its members, its processes or its key.

Read `members.py` first.
"""
