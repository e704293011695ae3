"""`kvorum doctor`: survey.py collects facts about a cluster, and checks.py judges them."""
