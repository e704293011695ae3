"""`kvorum.open` and `kvorum.open_async`."""

import asyncio
import os
import re
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, Literal, Unpack, overload

from ...client import AsyncClerk, Clerk, Target
from ...client.base import default_links
from ...client.codecs import resolve_codec
from ...client.opening import Opening
from ...client.options import OpenOptions
from ...client.target import TIMEOUT_S, parse_endpoints
from ...concurrency.threads import check_uwsgi_allows_threads
from ...config import (
    is_ip_address,
    strict_yaml,  # noqa: F401 - or `open` would import it, to read the settings
)
from ...kv.clerk.op import Duration
from ...kv.clerk.op.values import Codec
from ...platforms import check_platform, check_zstd
from .opening import attach

TEST_ENDPOINTS = "PYTEST_KVORUM_ENDPOINTS"
"""The variable by which the pytest fixtures redirect `open`, also in subprocesses."""

_URL_OR_LOGIN = re.compile(r"[A-Za-z][\w+.-]*:/|file:|[^/:]+:.*@")
"""A URL may have only one slash, because `Path` removes the second."""


@overload
def open(
    path: str | os.PathLike[str],
    *,
    codec: Literal["bytes"] = "bytes",
    **options: Unpack[OpenOptions],
) -> Clerk[bytes]: ...
@overload
def open(
    path: str | os.PathLike[str], *, codec: Literal["text"], **options: Unpack[OpenOptions]
) -> Clerk[str]: ...
@overload
def open(
    path: str | os.PathLike[str],
    *,
    codec: Literal["json", "msgpack"],
    **options: Unpack[OpenOptions],
) -> Clerk[Any]: ...
@overload
def open[V](
    path: str | os.PathLike[str], *, codec: Codec[V], **options: Unpack[OpenOptions]
) -> Clerk[V]: ...
def open(
    path: str | os.PathLike[str],
    *,
    address: str | None = None,
    join: str | Iterable[str] | None = None,
    key: str | None = None,
    codec: str | Codec[Any] = "bytes",
    timeout: Duration | None = TIMEOUT_S,
) -> Clerk[Any]:
    """Return a clerk for the node in a directory, and start that node unless it is running.

    Examples:
        >>> with kvorum.open("./app-data", codec="json") as db:
        ...     db.put("greeting", "hello")

    All processes that open a directory share its node. It is restarted if it crashes, and stops
    five seconds after the last clerk was closed or its process has ended. A node without an address
    also stops when the last of these processes exits normally, which waits for that. On a host that
    is already a member of a cluster, this call does not wait for the other hosts.

    Args:
        path: The data directory. It is created if necessary.
        address: The `host` or `host:port` at which other hosts reach this one. The node listens on
            that port, 7101 by default, and on the port 100 above it. With an address, an empty
            directory never creates a cluster. Without one, the node keeps its previous address, or
            has no TCP port at all.
        join: The addresses of one or more members, as a list or separated by commas. Only an empty
            directory needs them, and they may include this host.
        key: The cluster's secret key, as printed by `kvorum key export`.
        codec: "bytes", "text", "json", "msgpack", or your own `Codec`.
        timeout: The default timeout of the clerk's requests, in seconds. None waits forever.

    Raises:
        DirectoryLocked: Something other than an embedded node is using the directory.
        DirectoryUnwritable: The directory is not writable, or belongs to another user.
        ForeignDirectory: The directory has other contents.
        WrongKey: The key is not that of the directory, or of the cluster to join.
        ClusterUnreachable: An empty directory found no cluster to join within ten seconds.
        OpenError: The node did not start for another reason. This is the base class of the above.
        UnsupportedPlatform: This is Windows, or Python was built without zstd.
        ValueError: An argument is invalid, for example a URL or an address as the path.
    """
    return _open(Clerk, path, address, join, key, codec, timeout)


@overload
def open_async(
    path: str | os.PathLike[str],
    *,
    codec: Literal["bytes"] = "bytes",
    **options: Unpack[OpenOptions],
) -> Opening[AsyncClerk[bytes]]: ...
@overload
def open_async(
    path: str | os.PathLike[str], *, codec: Literal["text"], **options: Unpack[OpenOptions]
) -> Opening[AsyncClerk[str]]: ...
@overload
def open_async(
    path: str | os.PathLike[str],
    *,
    codec: Literal["json", "msgpack"],
    **options: Unpack[OpenOptions],
) -> Opening[AsyncClerk[Any]]: ...
@overload
def open_async[V](
    path: str | os.PathLike[str], *, codec: Codec[V], **options: Unpack[OpenOptions]
) -> Opening[AsyncClerk[V]]: ...
def open_async(
    path: str | os.PathLike[str],
    *,
    address: str | None = None,
    join: str | Iterable[str] | None = None,
    key: str | None = None,
    codec: str | Codec[Any] = "bytes",
    timeout: Duration | None = TIMEOUT_S,
) -> Opening[AsyncClerk[Any]]:
    """Like `open`, but return an `AsyncClerk` without blocking the event loop.

    Examples:
        >>> db = await kvorum.open_async("./app-data")
        >>> async with kvorum.open_async("./app-data") as db:
        ...     await db.put("greeting", "hello")
    """

    async def open_on_thread() -> AsyncClerk[Any]:
        check_uwsgi_allows_threads()
        # If the caller is cancelled, the thread still opens the clerk. Nothing refers to that
        # clerk, so it is garbage-collected, which detaches it from the node.
        return await asyncio.to_thread(_open, AsyncClerk, path, address, join, key, codec, timeout)

    return Opening(open_on_thread())


def _open[C: (Clerk[Any], AsyncClerk[Any])](
    clerk_type: type[C],
    path: str | os.PathLike[str],
    address: str | None,
    join: str | Iterable[str] | None,
    key: str | None,
    codec: str | Codec[Any],
    timeout: Duration | None,
) -> C:
    check_platform()
    check_zstd()
    _check_path(path, clerk_type.__name__)
    test_cluster = os.environ.get(TEST_ENDPOINTS, "").split()
    clerk = clerk_type(Target(test_cluster), codec=resolve_codec(codec), timeout=timeout)
    link = clerk._link  # noqa: SLF001 - not for applications
    if not test_cluster:
        hosts = join if join is None or isinstance(join, str) else list(join)
        link.attach(partial(_attach, Path(path).expanduser().absolute(), address, hosts, key))
    default_links.add(link)
    return clerk


def _check_path(path: str | os.PathLike[str] | list[str], clerk_name: str) -> None:
    """Refuse what is not meant as a directory. No message quotes it, as it may have a password."""
    advice = (
        "open takes a data directory, not a URL or addresses: to connect to a cluster, pass them to"
        f" kvorum.{clerk_name}(...). If a directory has such a name, pass its absolute path"
    )
    if isinstance(path, list | tuple | set):
        raise ValueError(advice)  # noqa: TRY004 - the same mistake as in a string
    text = os.fsdecode(path)
    if not text:
        raise ValueError("the path is empty: pass the node's data directory")
    if text == ":memory:":
        raise ValueError(
            'Kvorum has no ":memory:" mode: pass a temporary directory, or use kvorum.Cluster(1),'
            " which deletes its data when it stops"
        )
    if _URL_OR_LOGIN.match(text.strip()) or _names_hosts(text):
        raise ValueError(advice)


def _names_hosts(text: str) -> bool:
    try:
        parse_endpoints(text.rstrip(","))
    except ValueError:
        return False
    return "," in text or ":" in text or is_ip_address(text)  # a single word is a directory


def _attach(
    data: Path, address: str | None, join: str | list[str] | None, key: str | None
) -> tuple[Target, Callable[[], None]]:
    attachment = attach(data, address, join, key)
    return attachment.target, attachment.close
