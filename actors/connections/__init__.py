"""A node's listeners, and its connections to clients and to other nodes.

Read `listener.py` first. `inbox.py` receives from clients, and `peers.py` talks to other nodes.
"""
