"""Serves the etcd v3 API over gRPC and JSON, so that etcd clients work unchanged.

Read `gateway.py` first, which connects the transports to the services.
"""
