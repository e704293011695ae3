"""Where a clerk connects to, and what it reports when it cannot."""

import asyncio
import logging
import math
import pickle
import socket
import traceback
from datetime import timedelta

import pytest

from kvorum import (
    AsyncClerk,
    Clerk,
    Cluster,
    ConfigError,
    Credentials,
    ErrorCode,
    KvorumError,
    OutcomeUnknown,
    PermissionDenied,
    Unavailable,
)
from kvorum.client.errors import EXCEPTIONS
from kvorum.sim.nodes.rejections import REJECTED
from tests.client.conftest import operator_clerk
from tests.support.waiting import until

pytestmark = pytest.mark.slow

KEY = 64 * "7"


def test_the_default_is_the_local_cluster_whatever_config_is_nearby(tmp_path, monkeypatch):
    (tmp_path / "config.yaml").write_text("unrelated: true")
    monkeypatch.chdir(tmp_path)
    assert Clerk().target.endpoints == [f"127.0.0.1:710{node}" for node in (1, 2, 3)]


def test_a_url_carries_the_login_the_space_and_the_public_key():
    target = Clerk(f"kvorum://app:p%2Fw@d@h1:7102,h2/orders?public_key={KEY}").target

    assert target.endpoints == ["h1:7102", "h2:7101"]
    assert (target.credentials, target.space) == (Credentials("app", "p/w@d"), b"orders")
    assert target.encryption.public_keys == (bytes.fromhex(KEY),)


def test_arguments_override_the_url_and_the_url_overrides_the_environment(monkeypatch):
    monkeypatch.setenv("KVORUM_ENDPOINTS", "localhost:1, localhost:2")
    monkeypatch.setenv("KVORUM_USER", "env")
    monkeypatch.setenv("KVORUM_PASSWORD", "from-env")

    assert Clerk().target[:2] == (["localhost:1", "localhost:2"], Credentials("env", "from-env"))
    assert Clerk("kvorum://url@localhost")._credentials == Credentials("url", "from-env")
    assert Clerk("kvorum://a:b@localhost", login=("c", "d"))._credentials == Credentials("c", "d")
    assert Clerk().as_user(None).target.credentials is None


def test_a_password_in_the_user_variable_is_used_and_hidden(monkeypatch):
    monkeypatch.setenv("KVORUM_USER", "ann:sesame")

    assert Clerk()._credentials == Credentials("ann", "sesame")
    assert "sesame" not in repr(Clerk())


def test_the_default_timeout_may_be_a_timedelta_or_none():
    assert Clerk(timeout=timedelta(minutes=1))._transport.timeout == 60
    assert Clerk(timeout=None)._transport.timeout == math.inf
    with pytest.raises(TypeError, match="timeout must be a number of seconds"):
        Clerk(timeout="5")  # type: ignore[call-overload]


def test_a_remote_url_without_a_public_key_does_not_fall_back_to_plaintext():
    expected = r"invalid:7101, 192\.0\.2\.1:7101 requires the cluster's public key"
    url = "kvorum://app:sesame@no-such-host.invalid,192.0.2.1"
    clerk, async_clerk = Clerk(url), AsyncClerk(url)

    with pytest.raises(ConfigError, match=expected) as caught:
        clerk.get("k")
    with pytest.raises(ConfigError, match=expected):
        asyncio.run(async_clerk.get("k"))
    assert "sesame" not in str(caught.value)


@pytest.mark.parametrize(
    ("source", "endpoints"),
    [
        ("[::1]:7102", "[::1]:7102"),
        ("FD00:0::1,[fd00::2]", "[fd00::1]:7101,[fd00::2]:7101"),
        ("kvorum://[fd00::1]:1,[fe80::1%eth0]:2", "[fd00::1]:1,[fe80::1%eth0]:2"),
        ("[::ffff:127.0.0.1]", "127.0.0.1:7101"),
    ],
)
def test_ipv6_endpoints_are_normalized(source, endpoints):
    assert repr(Clerk(source)) == f"<Clerk kvorum://{endpoints} codec=bytes>"


@pytest.mark.parametrize("endpoint", ["::1:7101", "[1:::]:7101", "[::1", "[::1]7101"])
def test_an_ambiguous_or_malformed_ipv6_endpoint_is_rejected(endpoint):
    with pytest.raises(ValueError, match=r"as in \[::1\]:7101"):
        Clerk(endpoint)


def test_the_constructor_resolves_no_names(monkeypatch):
    monkeypatch.delattr(socket, "getaddrinfo")
    clerk = Clerk("kvorum://app:secret@h1:7101,h2:7101/orders", codec="json")
    assert repr(clerk) == "<Clerk kvorum://app@h1:7101,h2:7101/orders codec=json>"


@pytest.mark.parametrize("public_key", [None, "none"])
def test_an_unknown_host_does_not_stop_the_other_endpoints(cluster, public_key):
    endpoints = ["a.invalid", *cluster.endpoints, "b.invalid"]
    with Clerk(endpoints, public_key=public_key, timeout=30) as clerk:
        assert clerk.put("among unknown hosts", "1")


def test_every_address_of_a_host_name_is_tried(cluster, monkeypatch):
    records = [(0, 0, 0, "", (f"127.0.0.{last}", 0)) for last in (8, 9, 1)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: records)
    endpoint = cluster.endpoints[0].replace("127.0.0.1", "several-addresses.test")
    with Clerk(endpoint, public_key="none", timeout=30) as clerk:
        assert clerk.put("through the last address", "1")


def test_an_endpoint_that_was_skipped_for_lack_of_a_key_is_named():
    with Clerk("192.0.2.1,127.0.0.1:1") as clerk:
        error = wait_for_error(clerk, ErrorCode.CONNECTION_REFUSED)
    assert "192.0.2.1:7101 (skipped: it requires public_key)" in str(error)


def test_a_timeout_of_zero_does_not_blame_the_cluster(clerk):
    with pytest.raises(Unavailable, match=r"the timeout is too short .*; it was 0 s"):
        clerk.get("k", timeout=0)
    with pytest.raises(ValueError, match="timeout must be positive"):
        Clerk(timeout=0)


@pytest.mark.parametrize(
    "endpoints",
    [
        "http://app:sesame@localhost:7101",
        "kvorum://app:sesame@localhost:port",
        "kvorum://app:sesame",
        "kvorum://localhost?password=sesame",
        "app:sesame@localhost:7101",
        ["kvorum://app:sesame@localhost:7101"],
    ],
)
def test_errors_about_a_url_hide_its_password(endpoints):
    with pytest.raises((ValueError, ConfigError)) as caught:
        Clerk(endpoints)
    assert "sesame" not in "".join(traceback.format_exception(caught.value))


def test_reprs_logs_and_connection_errors_hide_the_password(caplog):
    caplog.set_level(logging.DEBUG, "kvorum")
    with Clerk("kvorum://app:sesame@127.0.0.1:1") as clerk:
        with pytest.raises(Unavailable) as caught:
            clerk.get("k", timeout=0.3)
        texts = map(repr, (clerk, clerk.target, clerk._credentials, clerk.admin, caught.value))
        until(lambda: "retrying the requests sent to 127.0.0.1:1: unreachable" in caplog.text)
        assert "sesame" not in "".join([*texts, caplog.text])


def wait_for_error(clerk: Clerk, code: ErrorCode) -> Unavailable:
    errors: list[Unavailable] = []

    def has_code() -> bool:
        try:
            clerk.get("k", timeout=0.5)
        except Unavailable as error:
            errors.append(error)
        return bool(errors) and errors[-1].code is code

    until(has_code)
    return errors[-1]


def test_a_closed_port_is_reported_as_connection_refused():
    with Clerk("127.0.0.1:1") as clerk:
        error = wait_for_error(clerk, ErrorCode.CONNECTION_REFUSED)
    assert "tried 127.0.0.1:1 (connection refused)" in str(error)


def test_an_unknown_host_is_reported_as_such():
    expected = "cannot be resolved; check its spelling; tried no-such-host.invalid:7101"
    with pytest.raises(Unavailable, match=expected):
        Clerk("no-such-host.invalid").get("k")
    with Clerk("no-such-host.invalid", public_key=KEY) as clerk:
        assert expected in str(wait_for_error(clerk, ErrorCode.UNKNOWN_HOST))


def test_a_wrong_scheme_suggests_the_right_url():
    with pytest.raises(ValueError, match="scheme redis://; use kvorum://localhost:6379"):
        Clerk("redis://localhost:6379")


def test_a_port_of_another_program_is_not_reported_as_a_missing_quorum():
    with socket.create_server(("127.0.0.1", 0)) as other:
        endpoint = "{}:{}".format(*other.getsockname())
        with Clerk(endpoint) as clerk:
            assert endpoint in str(wait_for_error(clerk, ErrorCode.UNREACHABLE))


def test_a_missing_login_and_a_missing_quorum_name_the_addresses(caplog):
    caplog.set_level(logging.INFO, "kvorum")
    with Cluster(nodes=3) as cluster, operator_clerk(cluster) as operator:
        operator.admin.enable_auth()
        expected = r"authentication is enabled; .*; tried 127\.0\.0\.1:\d+"
        with operator.as_user(None) as anonymous, pytest.raises(PermissionError, match=expected):
            anonymous.get("k")

        first = cluster.leader()
        cluster.kill(first)
        operator.put("k", "v")
        until(lambda: "leader or node changed from" in caplog.text)
        cluster.kill(cluster.leader())
        error = wait_for_error(operator, ErrorCode.UNAVAILABLE)

    assert "may have no quorum" in str(error) and "(reachable)" in str(error)


def test_exceptions_derive_from_the_matching_builtins_and_survive_pickling():
    assert issubclass(Unavailable, ConnectionError) and issubclass(Unavailable, TimeoutError)
    assert issubclass(OutcomeUnknown, TimeoutError)
    assert issubclass(PermissionDenied, PermissionError)
    classes: list[type[KvorumError]] = [OutcomeUnknown, *EXCEPTIONS.values()]
    for cls in classes:
        error = cls("text", key=b"k", code=ErrorCode.CLOSED)
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (cls, "text (key b'k')", vars(error))


def test_every_rejection_has_a_specific_exception():
    assert EXCEPTIONS.keys() >= REJECTED
