"""`clerk` accepts etcdctl's arguments and flags."""

import json

import pytest

from kvorum import op
from kvorum.cli.output import ExitCode


@pytest.fixture
def keys(clerk):
    """A space with the keys b, a and c, created in this order."""
    clerk.create_space("etcdctl")
    space = clerk.space("etcdctl")
    for key in "bac":
        space.put(key, key.upper())
    yield space
    clerk.drop_space("etcdctl")


@pytest.mark.parametrize(
    ("words", "output", "remaining"),
    [
        ("get a --limit 0 c --consistency=s", b"a\tA\nb\tB\n", 3),
        ("get b --from-key --count-only", b"2\n", 3),
        ("get a d --sort-by=CREATE --order=DESCEND --print-value-only", b"C\nA\nB\n", 3),
        ("get a --keys-only", b"a\n", 3),
        ("get a --print-value-only --consistency l", b"A", 3),
        ("get a d --min-mod-rev 1 --sort-by MODIFY --keys-only -w simple", b"b\na\nc\n", 3),
        ("del a c", b"2\n", 1),
        ("del c a", b"0\n", 3),
        ("del b --from-key --prev-kv", b"2\nb\tB\nc\tC\n", 1),
    ],
)
def test_get_and_del_accept_ranges(run, keys, words, output, remaining):
    assert run("--space", "etcdctl", *words.split()) == (ExitCode.OK, output, b"")
    assert keys.count() == remaining


def test_transaction_accepts_the_same_ranges(run, keys, stdin):
    stdin(b"\ndel a b --prev-kv\nget a c\n")
    assert run("--space", "etcdctl", "txn") == (ExitCode.OK, b"SUCCESS\n1\na\tA\nb\tB\n", b"")
    assert keys.count() == 2


def test_ambiguous_or_empty_bounds_delete_no_other_keys(run, keys):
    assert run("--space", "etcdctl", "del", "a", "c", "--prefix")[0] == ExitCode.INVALID
    assert run("--space", "etcdctl", "del", "", "c")[0] == ExitCode.INVALID
    assert run("--space", "etcdctl", "del", "a", "")[0] == ExitCode.OK
    assert keys.count() == 2


def test_put_without_a_value_reads_stdin_or_keeps_the_value(run, clerk, stdin):
    assert run("put", "kept", "--ignore-value")[0] == ExitCode.FAILED
    stdin(b"piped")
    assert run("put", "kept")[0] == ExitCode.OK
    assert run("put", "kept")[0] == ExitCode.INVALID
    assert run("put", "kept", "--ignore-value", "other")[0] == ExitCode.INVALID
    with pytest.raises(TypeError, match="keep_value"):
        op.put("kept")

    lease = clerk.grant(60)
    assert run("put", "kept", "--ignore-value", "--lease", str(lease))[0] == ExitCode.OK
    assert run("put", "kept", "--ignore-value", "--ignore-lease")[0] == ExitCode.OK

    item = clerk.lookup("kept")
    assert (item.value, item.version) == (b"piped", 3)
    assert item.lease == lease
    clerk.revoke(lease)


def test_endpoint_health_reports_each_endpoint(run, cluster):
    (address,) = cluster.endpoints
    code, output, _ = run("endpoint", "health", "--cluster")
    assert (code, output.startswith(f"{address} is healthy".encode())) == (ExitCode.OK, True)

    options = "--endpoints", f"127.0.0.1:1,{address}", "--timeout", "0.2", "--json"
    code, output, _ = run("endpoint", "health", *options)
    dead, other = map(json.loads, output.splitlines())
    assert (code, dead["health"], other["endpoint"]) == (ExitCode.FAILED, False, address)


def test_endpoint_status_shows_the_same_table_as_status(run):
    for options in ((), ("--cluster",)):
        code, output, _ = run("endpoint", "status", *options)
        assert (code, output.split()[7:9]) == (ExitCode.OK, [b"node1", b"leader"])
