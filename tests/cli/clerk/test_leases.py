"""`clerk lease`, and keys that end with a lease."""

import json

from kvorum.cli.clerk.output import DONE, MISSING, NOT_APPLIED, USAGE


def test_a_key_ends_with_its_lease(run):
    """The number of the lease is all that `grant` prints, so that a script can keep it."""
    _, lease, _ = run("lease", "grant", "60")
    assert run("put", "lease-a", "1", "--lease", lease.decode())[0] == DONE
    assert run("lease", "list")[1] == lease
    _, told, _ = run("lease", "ttl", lease.decode(), "--keys")
    assert (told.splitlines()[0][-12:], told.splitlines()[1]) == (b"of 60 s left", b"lease-a")

    assert run("lease", "revoke", lease.decode()) == (DONE, b"", b"")

    assert run("get", "lease-a")[0] == MISSING
    ended = f"clerk: lease {int(lease)} has ended already, or never was\n".encode()
    for verb in ("revoke", "ttl", "keep-alive"):
        assert run("lease", verb, lease.decode()) == (MISSING, b"", ended)
    assert run("put", "lease-a", "1", "--lease", lease.decode())[0] == NOT_APPLIED


def test_json_has_the_number_of_the_lease(run):
    """As all that a lease is asked for."""
    lease = json.loads(run("lease", "grant", "60", "--json")[1])["lease"]
    run("put", "lease-b", "1", "--lease", str(lease))

    renewed = json.loads(run("lease", "keep-alive", str(lease), "--once", "--json")[1])
    assert renewed == {"lease": lease, "ttl": 60.0}
    found = json.loads(run("lease", "ttl", str(lease), "--keys", "--json")[1])
    assert 0 < found.pop("left") <= 60
    assert found == {"lease": lease, "ttl": 60.0, "keys": [{"key": "lease-b"}]}
    assert json.loads(run("lease", "list", "--json")[1]) == {"lease": lease}
    _, told, _ = run("lease", "revoke", str(lease), "--json")
    assert json.loads(told).items() >= {"lease": lease, "ok": True}.items()
    code, told, _ = run("lease", "ttl", str(lease), "--json")
    assert (code, json.loads(told)) == (MISSING, {"lease": lease, "ok": False})


def test_a_lease_may_be_given_a_number(run, clerk):
    """Which is its own."""
    assert run("lease", "grant", "60", "--lease", "4711")[1] == b"4711\n"
    taken = b"clerk: lease 4711 exists already\n"
    assert run("lease", "grant", "60", "--lease", "4711") == (NOT_APPLIED, b"", taken)
    clerk.revoke(4711)


def test_a_lease_is_renewed_until_it_has_ended(run, clerk, monkeypatch):
    """Three times in each of its times to live."""
    lease = clerk.grant(60)
    pauses = []

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 2:
            clerk.revoke(lease)

    monkeypatch.setattr("time.sleep", pause)
    code, told, _ = run("lease", "keep-alive", str(lease))

    assert (code, pauses) == (MISSING, [20.0, 20.0])
    assert told.decode().splitlines() == [f"lease {lease} has 60 s again"] * 2


def test_a_put_may_keep_the_lease_or_bring_its_own(run, clerk):
    """And a lease can be taken from a key that stays."""
    run("put", "lease-c", "1", "--ttl", "60")
    lease = clerk.lookup("lease-c").lease
    assert clerk.time_to_live(lease).ttl == 60
    run("put", "lease-c", "2", "--keep-lease")
    assert clerk.lookup("lease-c").lease == lease

    assert run("attach", "lease-c", "0")[0] == DONE

    found = clerk.lookup("lease-c")
    assert (found.value, found.lease) == (b"2", 0)
    clerk.revoke(lease)


def test_an_impossible_lease_is_refused(run):
    """Each with a sentence."""
    for words in (
        ("lease",),
        ("lease", "fly"),
        ("lease", "grant", "0"),
        ("lease", "revoke", "x"),
        ("put", "lease-d", "1", "--ttl", "1", "--lease", "1"),
    ):
        code, told, complaint = run(*words)
        assert (code, told, complaint.count(b"\n")) == (USAGE, b"", 1)
