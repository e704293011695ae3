"""Transports for the etcd API: gRPC and JSON over HTTP/1.1, served on one port.

Read `port.py` first, which accepts the connections.
"""
