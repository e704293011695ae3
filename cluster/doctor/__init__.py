"""`kvorum doctor`: survey.py collects facts about a cluster, and checks.py evaluates them.

Read `checks.py` first.
"""
