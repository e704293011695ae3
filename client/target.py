"""Turns a URL, an address list, a config file or the environment into a connection target.

No error message in this module may quote a URL, because it could contain a password.
"""

import json
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

from ..actors.clerk.connections import Target, check_public_key
from ..config import (
    EMBEDDED_CONFIG,
    LAUNCHER_RECORD,
    Config,
    ConfigError,
    is_ip_address,
    join_endpoint,
    load,
    normalize_host,
)
from ..host.members_file import read_known_members
from ..kv.clerk.op.values import space_name
from ..messages.access import Credentials
from ..net.curve import configured_encryption, encryption_with_key
from ..net.keys import KeySource
from .errors import make_error

TIMEOUT_S = 5.0
"""The default timeout of a request."""

DEFAULT_PORT = 7101
DEFAULT_ENDPOINTS = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"
"""The local cluster that `kvorum up` starts."""

Endpoints = str | Path | Iterable[str] | Target | None
"""A URL, `host:port` addresses (a list, or separated by commas), or the path of a config file."""

LoginArgument = tuple[str, str] | str | Path | Credentials | None
"""A `(user, password)` pair, the path of a user's key file, or Credentials."""

_ENDPOINT = re.compile(r"([^/\s@:\0\[\]]+|\[[0-9A-Fa-f:.]+(?:%[\w.-]+)?\])(?::([0-9]{1,5}))?")


class KeyFile(NamedTuple):
    """The contents of a file that stores a user's login key."""

    credentials: Credentials
    public_key: str | None


def resolve_target(
    endpoints: Endpoints = None, login: LoginArgument = None, public_key: str | None = None
) -> Target:
    """Combine a client's arguments, URL and environment variables into connection settings.

    Arguments take precedence over the URL, and the URL over environment variables. If `endpoints`
    is already a `Target`, the environment is not consulted. Host names are not resolved here; see
    `check_target`.
    """
    if isinstance(endpoints, Target):
        target = endpoints
    else:
        if endpoints is None:
            endpoints = os.environ.get("KVORUM_ENDPOINTS") or _local_endpoints()
        target = _apply_environment(_parse(endpoints))
    if isinstance(login, str | Path):
        login, key_in_file = read_key_file(Path(login))
        if not target.encryption.trusted:
            public_key = public_key or key_in_file
    if login is not None:
        target = target._replace(credentials=Credentials(*login))
    if public_key is not None:
        encryption = encryption_with_key(public_key)._replace(local=target.encryption.local)
        target = target._replace(encryption=encryption)
    return target


def check_target(target: Target) -> None:
    """Check, before connecting, that the client has the cluster's public key if it needs one.

    Raises:
        NoPublicKey: The public key is missing, and every endpoint requires it.
        Unavailable: The public key is missing, and no endpoint's host name can be resolved.
    """
    check_public_key(target, make_error)


def operator_target(config: Config) -> Target:
    """Return the settings for connecting to the nodes in a config.

    The settings include the administrator's login if the file cluster.key is readable, and then
    follow its rotations.
    """
    encryption = configured_encryption(config)
    source = encryption.trusted
    credentials = source.operator() if isinstance(source, KeySource) else None
    return Target([node.client for node in config.nodes], credentials, encryption)


def load_target(path: Path | None) -> Target:
    """Return connection settings for the cluster that a config file describes.

    If the cluster's data directory is readable, the settings also follow later changes of
    membership, and the --nodes and --base-port of a `kvorum up` that is running with this file.
    """
    config = load(path)
    with suppress(OSError, ValueError, TypeError, KeyError):
        record = _running_record(config.data_directory)
        has_layout = record["nodes"] is not None or record["base_port"] is not None
        if path and has_layout and path.samefile(record["config"]):
            config = load(path, nodes=record["nodes"], base_port=record["base_port"])
    with suppress(ConfigError, OSError):  # only the operator can read the data directory
        config = config.with_nodes(read_known_members(config).nodes(config.nodes))
    return operator_target(config)


def read_key_file(path: Path) -> KeyFile:
    """Read a user's key file, as written by `kvorum user add-key`."""
    try:
        fields = json.loads(path.read_text())
        credentials = Credentials(fields["user"], secret=bytes.fromhex(fields["secret"]))
        return KeyFile(credentials, fields.get("public_key"))
    except OSError as error:
        if ":" in path.name:  # probably "user:password"
            raise ConfigError(
                "login must be a (user, password) tuple or the path of a key file"
            ) from None
        raise ConfigError(f"cannot read the key file {path}: {error.strerror}") from None
    except ValueError, TypeError, KeyError, RecursionError:
        raise ConfigError(f"{path} is not a user's key file") from None


def parse_endpoints(addresses: str | Iterable[str]) -> list[str]:
    """Parse a non-empty list of `host:port` addresses. The port defaults to 7101."""
    parts = addresses.split(",") if isinstance(addresses, str) else list(addresses)
    if not all(isinstance(part, str) for part in parts):
        raise TypeError("endpoints must be a URL, a path, or host:port strings")
    if not parts:
        raise ValueError("no endpoints given; pass at least one host:port")
    if any("://" in part or "@" in part for part in parts):
        raise ValueError(
            "an endpoint must be host:port; to include a login, pass one URL:"
            " kvorum://user:password@host:port,host:port"
        )
    return [_parse_endpoint(part.strip()) for part in parts]


def _parse_endpoint(text: str) -> str:
    before, _, last = text.rpartition(":")
    could_end_in_port = len(last) >= 4 and last.isdecimal() and is_ip_address(before)
    is_bare_ipv6 = ":" in text and is_ip_address(text) and not could_end_in_port
    if match := _ENDPOINT.fullmatch(f"[{text}]" if is_bare_ipv6 else text):
        host, port = normalize_host(match[1]), int(match[2] or DEFAULT_PORT)
        if 0 < port < 65536 and not host.startswith("["):
            return join_endpoint(host, port)
    hint = "; write an IPv6 address as in [::1]:7101" if ":" in before else ""
    raise ValueError(f"an endpoint must be host:port, not {text!r}{hint}")


def _parse(source: str | Path | Iterable[str]) -> Target:
    if isinstance(source, str) and "://" in source:
        return _parse_url(source)
    if isinstance(source, Path) or (isinstance(source, str) and _is_path(source)):
        _check_not_data_directory(Path(source))
        return load_target(Path(source))
    return Target(parse_endpoints(source))


def _check_not_data_directory(path: Path) -> None:
    names_config = path.suffix in (".yaml", ".yml") or path == Path("-")
    may_be_new = not (names_config or os.path.lexists(path))
    if os.path.isdir(path) or may_be_new:  # noqa: PTH112 - it raises no PermissionError
        raise ConfigError(
            f"cannot read {path} as a config file: pass a URL, host:port or a config file. For an"
            " embedded node in that directory, use kvorum.open(...), or --data with a command"
        )


def _is_path(text: str) -> bool:
    if "@" in text and ":" in text:
        return False
    if text in (".", "..") or os.path.lexists(Path(text, EMBEDDED_CONFIG)):
        return True
    return "/" in text or text.endswith((".yaml", ".yml")) or os.path.isfile(text)  # noqa: PTH113


def _parse_url(url: str) -> Target:
    scheme, _, rest = url.partition("://")
    user_info, _, rest = rest.rpartition("@")
    rest, _, query = rest.partition("?")
    hosts, _, space = rest.partition("/")
    try:
        endpoints = parse_endpoints(hosts)
    except ValueError:
        raise ValueError(
            "invalid URL; expected kvorum://[user:password@]host:port[,host:port...][/space]"
        ) from None
    if scheme != "kvorum":
        shown = scheme if scheme.isalnum() else "..."
        raise ValueError(
            f"unsupported URL scheme {shown}://; use kvorum://{','.join(endpoints)}"
            f" with the nodes' client ports ({DEFAULT_PORT} by default)"
        )
    target = Target(endpoints, space=space_name(unquote(space)) if space else b"")
    if user_info:
        user, _, password = user_info.partition(":")
        password = unquote(password) or os.environ.get("KVORUM_PASSWORD", "")
        target = target._replace(credentials=Credentials(unquote(user), password))
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name != "public_key":
            raise ValueError("the only supported URL parameter is public_key")
        target = target._replace(encryption=encryption_with_key(value))
    return target


def _apply_environment(target: Target) -> Target:
    user, _, password = os.environ.get("KVORUM_USER", "").partition(":")
    if user and not (target.credentials and target.credentials.user):
        credentials = Credentials(user, password or os.environ.get("KVORUM_PASSWORD", ""))
        target = target._replace(credentials=credentials)
    public_key = os.environ.get("KVORUM_PUBLIC_KEY")
    if public_key and target.encryption == Target([]).encryption:
        target = target._replace(encryption=encryption_with_key(public_key))
    return target


def _local_endpoints() -> str:
    """Return the client addresses of the cluster that `kvorum up` is running locally.

    Return `DEFAULT_ENDPOINTS` if no `kvorum up` process is running for the local data directory.
    """
    data = Path(os.environ.get("KVORUM_DATA") or os.environ.get("KVORUM_DATA_DIRECTORY") or "data")
    with suppress(OSError, ValueError, TypeError, KeyError):
        return ",".join(_running_record(data)["client_endpoints"]) or DEFAULT_ENDPOINTS
    return DEFAULT_ENDPOINTS


def _running_record(data: Path) -> dict[str, Any]:
    """Return the fields of the `LauncherRecord` in `data`. Raise `OSError` unless it is running."""
    record: dict[str, Any] = json.loads((data / LAUNCHER_RECORD).read_text())
    os.kill(record["pid"], 0)
    return record
