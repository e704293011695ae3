"""The arguments of clerks, and their translation for kv/client."""

import getpass
import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from ..actors.host.members_file import read_members_file
from ..actors.net.curve import WITHOUT_KEY, Encryption, encryption_by, encryption_of
from ..actors.net.keys import read_key
from ..config import Config, ConfigError, load
from ..kv.client.op import Request
from ..kv.client.server_choice import Credentials
from ..messages.access import operator_secret
from ..messages.client import LEASE, LINEARIZABLE, STALE, WAIT

TIMEOUT_S = 5.0
"""The default timeout of a call."""

LEVELS = {"linearizable": LINEARIZABLE, "lease": LEASE, "stale": STALE, "wait": WAIT}

GivenLogin = tuple[str, str] | str | Path | Credentials | None
"""A clerk's login: a user and its password, or the file of a key. With None it is the operator,
where this process may read the cluster's key beside its config.yaml."""


class Target(NamedTuple):
    """Some servers of a cluster, the login for them, and how connections are encrypted."""

    endpoints: list[str]
    credentials: Credentials | None = None
    encryption: Encryption = WITHOUT_KEY


Servers = str | Path | Iterable[str] | Target
"""A cluster: the path of its config.yaml, or host:port of some nodes, as a list or with commas."""


class KeyFile(NamedTuple):
    """What the file of a user's key has."""

    credentials: Credentials
    public_key: str | None  # of the cluster; None: the file does not say


def target_of(servers: Servers, login: GivenLogin = None, public_key: str | None = None) -> Target:
    """The servers, login and encryption to use; NoPublicKey if a needed key is missing."""
    target = _found(servers)
    if isinstance(login, str | Path):
        login, in_file = read_login(Path(login))
        if not target.encryption.public_key:
            public_key = public_key or in_file
    if isinstance(login, Credentials):
        target = target._replace(credentials=login)
    elif login is not None:
        target = target._replace(credentials=Credentials(*login))
    if public_key is not None:
        target = target._replace(encryption=encryption_by(public_key))
    for endpoint in target.endpoints:
        target.encryption.check(endpoint)
    return target


def operator_of(config: Config) -> Target:
    """All nodes of a configuration, with the operator's login if cluster.key can be read."""
    credentials = None
    with suppress(ConfigError):
        credentials = Credentials(secret=operator_secret(read_key(config.data_directory).secret))
    return Target([node.client for node in config.nodes], credentials, encryption_of(config))


def target_in(file: Path | None) -> Target:
    """The cluster of a configuration, with the members that its data directory knows of."""
    config = load(file)
    with suppress(ConfigError, OSError):  # only the operator may read that directory
        config = config.with_nodes(read_members_file(config.data_directory).nodes(config.nodes))
    return operator_of(config)


def read_login(file: Path) -> KeyFile:
    """A user and its secret, as `kvorum user add --key` has written them."""
    try:
        found = json.loads(file.read_text())
        credentials = Credentials(found["user"], secret=bytes.fromhex(found["secret"]))
        return KeyFile(credentials, found.get("public_key"))
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from None
    except (ValueError, TypeError, KeyError, RecursionError):
        raise ConfigError(f"{file} is not the key of a user") from None


def ask_password(prompt: str) -> str:
    """Ask at the terminal, or read a line of the standard input where there is none."""
    try:
        return getpass.getpass(prompt)
    except EOFError:
        raise ConfigError("no password was given") from None


def level_of(given: str) -> int:
    """The number of a consistency level."""
    try:
        return LEVELS[given]
    except KeyError:
        raise ValueError(f"a read's level is {', '.join(LEVELS)}, not {given!r}") from None


def requests_of(given: Iterable[Request[Any]]) -> list[Request[Any]]:
    """Those of a batch; an unknown level is found before any of them is sent."""
    requests = list(given)
    for request in requests:
        if request.level is not None:
            level_of(request.level)
    return requests


def endpoints_of(servers: str | Iterable[str]) -> list[str]:
    """The client ports of some servers, host:port; at least one."""
    if isinstance(servers, str):
        servers = [part.strip() for part in servers.split(",")]
    endpoints = list(servers)
    for endpoint in endpoints:
        if not _is_endpoint(endpoint):
            raise ValueError(f"a server is found at host:port, not at {endpoint!r}")
    if not endpoints:
        raise ValueError("a clerk needs the host:port of at least one server")
    return endpoints


def _found(servers: Servers) -> Target:
    if isinstance(servers, Target):
        return servers
    if isinstance(servers, Path) or (isinstance(servers, str) and not _are_endpoints(servers)):
        return target_in(Path(servers))
    return Target(endpoints_of(servers))


def _are_endpoints(given: str) -> bool:
    return _is_endpoint(given.partition(",")[0].strip())


def _is_endpoint(given: str) -> bool:
    host, _, port = given.rpartition(":")
    return bool(host) and not set(host) & set("/ \0") and port.isdecimal() and 0 < int(port) < 65536
