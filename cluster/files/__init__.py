"""A cluster's files and processes on this machine, and the socket of their supervisor.

Read `handle.py` first, through which commands find a local cluster.
"""
