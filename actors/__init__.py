"""The threads, ZeroMQ sockets and clocks that run the sans-IO Raft and key-value cores.

Read `loop.py` first, which every actor runs, and then `node.py`, which starts the actors of a node.
"""
