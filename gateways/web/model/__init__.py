"""The sans-IO model behind the web page, built from the nodes' responses.

Read `cluster.py` first.
"""
