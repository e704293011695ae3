"""Gateways that expose a cluster over other protocols: the etcd API, the web page and metrics.

A gateway is an ordinary client. It reaches nodes only through their client ports, so it can run
inside a node's process or on its own.

Read `etcd/gateway.py` or `web/server.py` first.
"""
