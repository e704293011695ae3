"""`kvorum etcd import`."""

import base64

import pytest

from kvorum import Cluster
from kvorum.cli.kvorum.main import main
from kvorum.gateways.etcd.importing import PAGE_KEYS, EtcdReader

KEYS = 2 * PAGE_KEYS + 1
LONG_KEY = "k" * 16_384


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@pytest.fixture
def keys(gateway):
    """Fill the source with several pages of keys, one of them attached to a lease."""
    etcd = EtcdReader(gateway)
    lease = etcd._call("lease/grant", {"TTL": "1000", "ID": "4711"})["ID"]
    etcd._call("kv/put", {"key": encoded(LONG_KEY), "value": encoded("long")})
    for number in range(KEYS):
        put = {"key": encoded(f"import/{number:04}"), "value": encoded(str(number))}
        etcd._call("kv/put", put | ({"lease": lease} if number == 0 else {}))


@pytest.mark.usefixtures("keys")
def test_keys_and_leases_are_copied(gateway, capsys):
    with Cluster(nodes=1) as cluster, cluster.clerk(timeout=30) as clerk:
        target = ["--nodes", "1", "--base-port", str(cluster._base_port)]

        assert main(["etcd", "import", gateway, *target]) == 0

        imported = {item.key: item.value for item in clerk.scan("import/")}
        assert imported == {b"import/%04d" % number: b"%d" % number for number in range(KEYS)}
        assert next(clerk.scan("import/")).lease == 4711
        assert clerk.get(LONG_KEY) == b"long"
        info = clerk.time_to_live(4711)
        assert info and info.ttl == 1000
    assert "imported " in capsys.readouterr().out


def test_unreachable_source_is_reported(capsys):
    assert main(["etcd", "import", "127.0.0.1:1", "--endpoints", "127.0.0.1:2"]) == 1
    assert "cannot reach etcd at http://127.0.0.1:1" in capsys.readouterr().err
