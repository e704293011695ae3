"""Makes the clerks of this process see every `Cluster` as if it were behind published ports."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from kvorum import Cluster
from kvorum.actors.clerk import connections
from kvorum.net import resolver

CLOSED_PORT = "127.0.0.1:1"


@contextmanager
def hidden_addresses() -> Iterator[None]:
    """Give clerks `localhost:PORT`, and refuse their connections to the advertised 127.0.0.1:PORT.

    The nodes are unchanged, and so are the clerks of other processes.
    """
    hidden: set[str] = set()
    real_resolve, real_init, real_stop = resolver.resolve, Cluster.__init__, Cluster.stop

    def resolve(endpoint, current="", **options: bool):
        return CLOSED_PORT if endpoint in hidden else real_resolve(endpoint, current, **options)

    def init(cluster, nodes=3, *, config=None, timeout=30.0):
        real_init(cluster, nodes, config=config, timeout=timeout)  # uses the advertised addresses
        cluster.hidden = {node.client for node in cluster._config.nodes}
        hidden.update(cluster.hidden)

    def stop(cluster):
        hidden.difference_update(vars(cluster).pop("hidden", ()))  # the ports will be used again
        real_stop(cluster)

    def endpoints(cluster):
        return [f"localhost:{node.client_port}" for node in cluster._config.nodes]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(connections, "resolve", resolve)
        patch.setattr(Cluster, "__init__", init)
        patch.setattr(Cluster, "stop", stop)
        patch.setattr(Cluster, "endpoints", property(endpoints))
        yield
