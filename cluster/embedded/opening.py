"""Decides whether `kvorum.open` creates a cluster, joins one, moves its node or only attaches."""

import errno
from collections.abc import Iterable
from pathlib import Path

from ...client.target import parse_endpoints
from ...concurrency.threads import check_uwsgi_allows_threads
from ...config import ConfigError, NodeAddress
from ...net.keys import ClusterKey, import_key, read_key
from ...platforms.files import make_directory
from ..files.data_directory import has_supervisor, is_attached, read_record
from ..handle import ClusterHandle, OperationError
from . import directory, joining, startup
from .attachment import Attachment
from .errors import ClusterUnreachable, DirectoryLocked, DirectoryUnwritable, OpenError, WrongKey

_UNWRITABLE = {errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOSPC, errno.EDQUOT}


def attach(
    data: Path,
    address: str | None = None,
    join: str | Iterable[str] | None = None,
    key: str | None = None,
) -> Attachment:
    """Attach to a directory's node, with the arguments and exceptions of `kvorum.open`."""
    check_uwsgi_allows_threads()
    if join is not None and (address is None or key is None):
        raise ValueError("join needs this host's address, and the key from `kvorum key export`")
    endpoint = "" if address is None else _parse_address(address)
    hosts = [] if join is None else parse_endpoints(join)
    others = [host for host in hosts if host.lower() != endpoint]
    try:
        return _attach(data.resolve(), endpoint, others, None if key is None else _parse_key(key))
    except OSError as error:
        error_type = DirectoryUnwritable if error.errno in _UNWRITABLE else OpenError
        raise error_type(f"cannot open {data}: {error}") from error
    except (ConfigError, OperationError) as error:
        raise OpenError(f"cannot open {data}: {error}") from error


def _parse_address(address: str) -> str:
    try:
        return directory.node_at(parse_endpoints([address])[0].lower()).client
    except ConfigError as error:
        raise ValueError(str(error)) from None


def _parse_key(text: str) -> ClusterKey:
    try:
        return import_key(text)
    except ConfigError as error:
        raise WrongKey(str(error)) from None


def _attach(data: Path, endpoint: str, others: list[str], key: ClusterKey | None) -> Attachment:
    directory.check(data, key)
    if not has_supervisor(data):
        startup.check_installed(data)
    must_join = bool(endpoint or key) and directory.is_empty(data)
    remote = _find_cluster(data, endpoint, others, key) if must_join else None
    make_directory(data)
    with startup.startup_lock(data):
        directory.check(data, key)  # another process may have set it up meanwhile
        if not directory.is_empty(data):
            if endpoint:
                _move(startup.load(data), endpoint, others)
        elif remote:
            remote, node = joining.register(remote, endpoint)
            directory.create_member(data, remote.key, remote.name, node, remote.members)
        elif endpoint or key:
            raise OpenError(f"{data} was deleted while it was being opened: try again")
        else:
            directory.create(data)
        attachment = Attachment(data)
    try:
        if remote:
            joining.wait_until_joined(startup.load(data))
    except BaseException:
        attachment.close()
        raise
    return attachment


def _find_cluster(
    data: Path, endpoint: str, others: list[str], key: ClusterKey | None
) -> joining.RemoteCluster:
    """Check everything that a join needs, before the directory or the cluster is changed."""
    if not (key and others):
        raise ClusterUnreachable(
            f"{data} is empty, so it can only join a cluster: pass address and key, and another"
            " host in join. If it has had data, check that its volume is mounted. To create a new"
            " cluster without any keys, run `kvorum bootstrap --embedded --data"
            f" {data}`"
        )
    node = directory.node_at(endpoint)
    startup.check_is_local(node)  # a failed lookup in `is_own_name` would not name the host
    try:
        startup.check_can_listen(node, everywhere=directory.is_own_name(node.host))
    except OpenError:
        if directory.is_empty(data):  # or else another worker has just started the node
            raise
    remote = joining.find_cluster(others, key)
    joining.check_reachable(remote, node.host)
    return remote


def _move(cluster: ClusterHandle, endpoint: str, others: list[str]) -> None:
    """Give the directory's node the address `endpoint`, unless it has that or was removed."""
    data, nodes = cluster.data, cluster.config.nodes
    old = next((node for node in nodes if node.name == cluster.embedded_node), None)
    if old is None:
        return
    if old.client.lower() == endpoint:
        if not has_supervisor(data):
            joining.check_not_a_copy(cluster, others)
        _follow_member_move(cluster, old)
        return
    if old.client_port and is_attached(data):
        raise DirectoryLocked(
            f"{data} is open with the address {old.client}: pass that, or stop the processes that"
            " use it"
        )
    key, new = read_key(data), directory.node_at(endpoint, old.node_id, old.name)
    startup.check_installed(data)
    startup.check_is_local(new)
    may_have_ports = has_supervisor(data) and new.client_port == old.client_port
    if not may_have_ports:  # otherwise they are checked once the node has stopped
        startup.check_can_listen(new, everywhere=directory.would_listen_everywhere(data, new))
    if cluster.known_members().updated:
        members = [node.client for node in nodes if node != old]
        if not members or joining.find_cluster(members, key).member_at(endpoint) != new:
            raise OpenError(
                f"the cluster knows {old.name} as {old.client}: pass that address, or first run"
                f" `kvorum member move {old.name} {endpoint}` on a running host"
            )
    joining.check_not_a_copy(cluster, others)
    _stop_and_set_address(cluster, new)


def _follow_member_move(cluster: ClusterHandle, node: NodeAddress) -> None:
    """Update embedded.yaml after `kvorum member move`, which changes only members.json."""
    data = cluster.data
    has_moved = node.host != cluster.configured[0].host
    if not (has_moved and cluster.runs(node)):
        return
    if not directory.changes_listen_address(data, node):
        directory.update_config(data, node)  # so that a later `open` does not count as a move
    elif _runs_under_kvorum_up(data):
        with startup.node_stopped(cluster):  # its supervisor already knows the new address
            startup.check_can_listen(node, everywhere=directory.would_listen_everywhere(data, node))
            directory.set_address(data, node)
    else:
        startup.check_installed(data)
        _stop_and_set_address(cluster, node)


def _runs_under_kvorum_up(data: Path) -> bool:
    record = read_record(data)
    return has_supervisor(data) and record is not None and not record.is_daemon


def _stop_and_set_address(cluster: ClusterHandle, node: NodeAddress) -> None:
    """Stop the node and record its address. If its ports are taken, leave it as it was."""
    data = cluster.data
    was_running = has_supervisor(data)
    if was_running:
        cluster.stop_supervisor()
    try:
        startup.check_can_listen(node, everywhere=directory.would_listen_everywhere(data, node))
    except OpenError:
        if was_running:
            startup.restart(cluster)
        raise
    directory.set_address(data, node)
