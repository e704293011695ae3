"""`clerk lease`, and the commands for per-key TTLs."""

import json

from kvorum.cli.output import ExitCode


def test_revoking_a_lease_deletes_its_keys(run):
    _, lease, _ = run("lease", "grant", "60")
    assert run("put", "lease-a", "1", "--lease", lease.decode())[0] == ExitCode.OK
    assert run("lease", "list")[1] == lease
    _, output, _ = run("lease", "ttl", lease.decode(), "--keys")
    assert (output.splitlines()[0][-17:], output.splitlines()[1]) == (
        b"of 60 s remaining",
        b"lease-a",
    )

    assert run("lease", "revoke", lease.decode()) == (ExitCode.OK, b"", b"")

    assert run("get", "lease-a")[0] == ExitCode.NOT_FOUND
    missing = f"clerk: lease {int(lease)} does not exist or has expired\n".encode()
    for command in ("revoke", "timetolive", "keep-alive"):
        assert run("lease", command, lease.decode()) == (ExitCode.NOT_FOUND, b"", missing)
    assert run("put", "lease-a", "1", "--lease", lease.decode())[0] == ExitCode.FAILED


def test_json_output_has_the_lease_id(run):
    lease = json.loads(run("lease", "grant", "60", "--json")[1])["lease"]
    run("put", "lease-b", "1", "--lease", str(lease))

    renewed = json.loads(run("lease", "keep-alive", str(lease), "--once", "--json")[1])
    assert renewed == {"lease": lease, "ttl": 60.0}
    fields = json.loads(run("lease", "ttl", str(lease), "--keys", "--json")[1])
    assert 0 < fields.pop("remaining") <= 60
    assert fields == {"lease": lease, "ttl": 60.0, "keys": [{"key": "lease-b"}]}
    assert json.loads(run("lease", "list", "--json")[1]) == {"lease": lease}
    _, output, _ = run("lease", "revoke", str(lease), "--json")
    assert json.loads(output).items() >= {"lease": lease, "ok": True}.items()
    code, output, _ = run("lease", "ttl", str(lease), "--json")
    assert (code, json.loads(output)) == (ExitCode.NOT_FOUND, {"lease": lease, "ok": False})


def test_lease_id_can_be_chosen(run, clerk):
    assert run("lease", "grant", "60", "--lease", "4711")[1] == b"4711\n"
    taken = b"clerk: lease 4711 already exists\n"
    assert run("lease", "grant", "60", "--lease", "4711") == (ExitCode.FAILED, b"", taken)
    clerk.revoke(4711)


def test_keep_alive_renews_three_times_per_ttl_until_revoked(run, clerk, monkeypatch):
    lease = clerk.grant(60)
    pauses = []

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 2:
            clerk.revoke(lease)

    monkeypatch.setattr("time.sleep", pause)
    code, output, _ = run("lease", "keep-alive", str(lease))

    assert (code, pauses) == (ExitCode.NOT_FOUND, [20.0, 20.0])
    assert output.decode().splitlines() == [f"lease {lease} renewed for 60 s"] * 2


def test_put_can_keep_the_lease_and_attach_can_detach_it(run, clerk):
    lease = clerk.grant(60)
    run("put", "lease-c", "1", "--lease", str(lease))
    run("put", "lease-c", "2", "--keep-lease")
    assert clerk.lookup("lease-c").lease == lease

    assert run("attach", "lease-c", "0")[0] == ExitCode.OK

    item = clerk.lookup("lease-c")
    assert (item.value, item.lease) == (b"2", 0)
    clerk.revoke(lease)


def test_invalid_lease_arguments_are_rejected(run):
    for words in (
        ("lease",),
        ("lease", "fly"),
        ("lease", "grant", "0"),
        ("lease", "revoke", "x"),
        ("put", "lease-d", "1", "--ttl", "1", "--lease", "1"),
    ):
        code, output, error = run(*words)
        assert (code, output, b"Traceback" in error) == (ExitCode.INVALID, b"", False)
        assert error


def test_ttl_can_be_set_read_and_removed(run, clerk):
    assert run("put", "ttl-a", "1", "--ttl", "600")[0] == ExitCode.OK
    assert 500 < float(run("ttl", "ttl-a")[1]) <= 600
    assert clerk.lookup("ttl-a").lease == 0

    assert run("expire", "ttl-a", "6000") == (ExitCode.OK, b"", b"")
    assert 5000 < json.loads(run("ttl", "ttl-a", "--json")[1])["ttl"] <= 6000

    assert run("persist", "ttl-a") == (ExitCode.OK, b"", b"")
    assert run("ttl", "ttl-a", "--consistency", "s") == (ExitCode.OK, b"none\n", b"")
    assert run("persist", "ttl-a")[0] == ExitCode.NOT_FOUND


def test_ttl_commands_report_a_missing_key(run):
    missing = (ExitCode.NOT_FOUND, b"", b"clerk: key ttl-none does not exist\n")
    assert run("ttl", "ttl-none") == run("expire", "ttl-none", "5") == missing


def test_create_and_incr_accept_a_ttl(run, clerk):
    run("create", "ttl-b", "1", "--ttl", "600")
    run("incr", "ttl-c", "--ttl", "600")
    assert clerk.ttl("ttl-b") and clerk.ttl("ttl-c")
