"""The settings that a node reports with its counters, so that they can be checked remotely."""

from ... import __version__
from ...config import Config, NodeAddress, is_loopback
from ...config.raft import raft_config
from ...messages.client import VERSION, VERSION_PREFIX, CounterList

VERSION_COUNTERS = (VERSION_PREFIX + __version__, 1), ("protocol", VERSION)


def reported_settings(config: Config, node: NodeAddress) -> CounterList:
    """Return a node's version and main settings as `(name, integer)` pairs, for remote checks.

    docs/internals/wire.md describes each name.
    """
    hosts = node.host, config.listen_address(node, "client")[0] or node.host
    is_on_network = not all(map(is_loopback, hosts))
    has_etcd = config.etcd_port(node) is not None
    return (
        *VERSION_COUNTERS,
        ("election_timeout_ms", raft_config(config).election_ticks_min * config.raft.tick_ms),
        ("disk_reserve_bytes", config.storage.disk_reserve_bytes),
        ("key_bytes_max", config.limits.key_bytes_max),
        ("value_bytes_max", config.limits.value_bytes_max),
        ("bytes_per_space", config.quotas.bytes_per_space),
        ("on_network", int(is_on_network)),
        ("encryption_disabled", int(config.client_encryption == "never")),
        ("web_page", int(config.has_page(node))),
        ("etcd", int(has_etcd)),
        ("etcd_tls", int(has_etcd and config.etcd.cert is not None)),
        ("etcd_client_ca", int(has_etcd and config.etcd.client_ca is not None)),
    )
