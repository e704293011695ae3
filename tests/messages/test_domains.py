"""Which zones and hosts a Raft group cannot lose."""

import pytest

from kvorum.messages.domains import fatal_domains, machine_of


@pytest.mark.parametrize(
    ("hosts", "zones", "down", "expected"),
    [
        ("pqr", "", (), []),
        ("ppppqqrr", "", (), ["host p"]),
        ("pqrstu", "aabbcc", (), []),
        ("pqrs", "bbaa", (), ["zone a", "zone b"]),
        ("pqr", "aa", (), ["zone a"]),
        ("ppq", "zzb", (), ["zone z", "host p"]),
        ("ppq", "abc", (), ["host p"]),
        ("pqrstu", "aabbcc", (1,), ["zone b", "zone c"]),
    ],
)
def test_a_domain_is_fatal_if_the_other_voters_are_no_majority(hosts, zones, down, expected):
    voters = range(1, len(hosts) + 1)

    fatal = fatal_domains(voters, dict(enumerate(hosts, 1)), dict(enumerate(zones, 1)), down)

    assert [str(domain) for domain in fatal] == expected


def test_only_the_names_of_localhost_are_one_machine():
    hosts = "localhost", "[::1]", "127.0.0.1", "127.0.1.1"

    assert set(map(machine_of, hosts)) == {"127.0.0.1", "127.0.1.1"}
