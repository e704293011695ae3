"""The version of etcd whose behaviour the gateway has. Clients enable features by it."""

SERVER_VERSION = "3.7.5"
"""The release in tests/etcd/reference/go.mod, with which the differential tests compare."""

MINOR_VERSION = SERVER_VERSION.rpartition(".")[0]

CLUSTER_VERSION = f"{MINOR_VERSION}.0"
"""etcd reports the versions of a cluster and of its storage without the patch level."""
