"""The `clerk` commands in a sharded space."""

import json
import subprocess
import sys
from unittest.mock import Mock

import pytest

from kvorum import BatchFailed, Clerk, OutcomeUnknown, Unavailable, op
from kvorum.cli.clerk import transfer
from kvorum.cli.output import ExitCode
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ORDERS = ("--space", "orders")


@pytest.fixture(scope="module")
def orders(cluster):
    """A client for a space with two regions, of which the second starts at `m/`."""
    with Clerk(cluster.endpoints, timeout=30) as clerk:
        clerk.create_space("orders", sharded=True, shard_separator="/")
        clerk.admin.split_region("orders", "m/")
        yield clerk.space("orders")


def test_sharding_options_are_listed_and_a_dropped_name_is_free_at_once(run, monkeypatch):
    options = ("--shard-separator", ":", "--replicas", "5")
    code, _, error = run("space", "create", "carts", *options)
    assert (code, b"need --sharded" in error) == (ExitCode.INVALID, True)
    assert run("space", "create", "carts", "--sharded", *options)[0] == ExitCode.OK
    assert run("space", "create", "events", "--sharded", "--no-split")[0] == ExitCode.OK

    assert b"carts\tsharded\n" in run("space", "list")[1]
    listed = map(json.loads, run("space", "list", "--json")[1].splitlines())
    spaces = {fields["space"]: fields for fields in listed}
    assert (spaces["carts"]["shard_separator"], spaces["carts"]["replicas"]) == (":", 5)
    assert (spaces["carts"]["splittable"], spaces["events"]["splittable"]) == (True, False)
    with monkeypatch.context() as patch:
        patch.setattr("sys.stdout.isatty", lambda: True)
        table = run("space", "list")[1].decode()
    assert all(text in table for text in ("SHARD KEY", "5  up to ':'", "3  whole space"))

    assert run("space", "drop", "carts", "--yes")[0] == ExitCode.OK
    assert run("space", "create", "carts")[0] == ExitCode.OK


def test_range_commands_span_regions_unless_they_need_one_revision(run, orders, stdin):
    orders.put("l/1", "x")
    orders.put("m/1", "y")
    bounds = ("--start", "l/", "--end", "n/", *ORDERS)
    assert run("scan", *bounds)[1] == b"l/1\tx\nm/1\ty\n"
    assert run("count", *bounds)[1] == b"2\n"

    stdin(b"\nput l/1 1\nput m/1 2\n")
    assert run("txn", *ORDERS)[0] == ExitCode.OK
    for words in (("scan", "--rev", "1", *bounds), ("watch", "--rev=1", *ORDERS)):
        code, _, error = run(*words)
        assert (code, b"shard key" in error) == (ExitCode.INVALID, True)
    assert run("delete-range", *bounds)[1] == b"2\n"


def test_export_measures_a_ttl_on_the_clock_of_its_region(run, orders):
    system = orders.space("")
    system.put("tick", "", ttl=1.5)  # advances only the system region's clock
    until(lambda: not system.exists("tick"))
    orders.put("t/1", "x", ttl=1_000)

    before = orders.ttl("t/1")
    exported = json.loads(run("export", "t/", *ORDERS)[1])["ttl"]

    assert orders.ttl("t/1") - 0.1 <= exported <= before + 0.1


def test_watch_of_several_regions_resumes_at_the_event_that_failed(cluster, orders):
    command = [sys.executable, "-m", "kvorum.cli.clerk.main", "watch", "a/", "o/", *ORDERS]
    command += ["--endpoints", cluster.endpoints[0], "--progress", "0.05"]
    pipe = subprocess.PIPE
    with subprocess.Popen([*command, "--exec", "false"], stdout=pipe, stderr=pipe) as watch:
        try:
            assert watch.stdout and watch.stdout.readline().endswith(b"\tprogress\n")
            orders.put("n/1", "first")
            option, cursor = watch.communicate(timeout=30)[1].decode().split()[-2:]
        finally:
            watch.kill()
    orders.put("a/1", "second")

    with subprocess.Popen([*command, option, cursor], stdout=pipe) as watch:
        try:
            events = (line for line in watch.stdout or () if b"\tput\t" in line)
            assert {next(events).split()[-1] for _ in range(2)} == {b"first", b"second"}
        finally:
            watch.kill()


def test_count_prints_the_revision_of_its_region(run, orders):
    orders.put("counted/0", "x")
    revision = orders.put("counted/1", "x")

    printed = json.loads(run("count", "counted/", "--json", *ORDERS)[1])

    assert printed == {"count": 2, "revision": revision}


def test_du_reads_every_region_of_its_prefix(run, orders):
    orders.admin.split_region("orders", "du5/")
    for key in "du1/a", "du9/a", "du9/b":
        orders.put(key, "")

    assert run("du", "du", *ORDERS)[1] == b"10\t2\tdu9/\n5\t1\tdu1/\n15\t3\ttotal\n"


def as_export(values: dict[str, str]) -> bytes:
    lines = (json.dumps({"key": key, "value": value}) for key, value in values.items())
    return "\n".join(lines).encode()


def test_import_writes_the_share_of_each_region_with_one_command(run, orders, stdin, monkeypatch):
    put_many = Mock(wraps=op.put_many)
    monkeypatch.setattr(op, "put_many", put_many)
    values = dict.fromkeys(["x1/", "la/", "m/", "lb/", "x2/"], "imported")
    stdin(as_export(values))

    assert run("import", *ORDERS)[0] == ExitCode.OK

    shares = sorted(sorted(call.args[0]) for call in put_many.call_args_list)
    assert shares == [[b"la/", b"lb/"], [b"m/", b"x1/", b"x2/"]]
    assert orders.get_many(values) == [b"imported"] * 5


def test_import_succeeds_with_outdated_boundaries(run, orders, stdin, monkeypatch):
    divide = transfer._divide_by_region

    def divide_and_split(clerk, keys):
        shares = divide(clerk, keys)
        orders.admin.split_region("orders", "z5/")
        return shares

    monkeypatch.setattr(transfer, "_divide_by_region", divide_and_split)
    stdin(as_export({"z1/": "1", "z9/": "9"}))

    assert run("import", *ORDERS)[0] == ExitCode.OK
    assert orders.get_many(["z1/", "z9/"]) == [b"1", b"9"]


def test_import_names_a_refused_key_and_writes_the_others_once(run, clerk, stdin):
    clerk.create_space("small", sharded=True, value_bytes_max=3)
    clerk.admin.split_region("small", "m")
    stdin(as_export({"a": "1", "x": "2", "y": "too long"}))

    code, _, error = run("import", "--space", "small")

    assert (code, b"(key b'y')" in error) == (ExitCode.FAILED, True)
    written = [(item.key, item.version) for item in clerk.space("small").scan()]
    assert written == [(b"a", 1), (b"x", 1)]


@pytest.mark.parametrize("error", [Unavailable("no leader"), OutcomeUnknown("no reply")])
def test_import_stops_if_the_share_of_one_region_times_out(run, orders, stdin, monkeypatch, error):
    monkeypatch.setattr(Clerk, "batch", Mock(side_effect=BatchFailed([1, error], [error])))
    stdin(as_export({"fails/": "1", "waits/": "2"}))

    code, _, message = run("import", *ORDERS)

    assert code != ExitCode.OK
    assert error.message.encode() in message
    assert orders.count("waits/") == 0  # it was not repeated with a separate put
