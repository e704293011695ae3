"""Addresses, keys, encryption and sockets, which nodes, clients and commands share.

Read `sockets.py` first.
"""
