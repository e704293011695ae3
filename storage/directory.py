"""Creates, locks and opens a node's data directory.

member       the owner's identity and bootstrap state; locked while the directory is open
member.key   the node's secret key, from which this directory's ID (its incarnation) is derived
address      where the node last ran (host/markers/last_address.py)
log/         the LMDB environment of the Raft log, shared by all regions (storage/log.py)
state/       the LMDB environment of the system region's state (storage/state.py)
regions/     the states of the replicas in sharded spaces (storage/peers.py)

storage/damage.py describes the files that are added when the log or the state is damaged.
"""

import secrets
import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import lmdb

from ..messages.hello import INCARNATION_MAX, MemberStage, MemberState
from ..platforms.files import exists, make_directory, sync_directory
from .damage import check_usable
from .errors import LOG, REBUILD_HINT, REGIONS, STATE, Inaccessible, StorageUnusable
from .identity import MEMBER_FILE, Identity, MemberFile
from .lmdb_env import copy_environment, open_environment, open_log

MEMBER_KEY = "member.key"

_ENVIRONMENTS = (LOG, STATE)
_ADDRESS = "address"
_CREATING = "creating"
_SUPERVISOR_SUFFIXES = {".log", ".pid"}

IncarnationFactory = Callable[[Path], int]
"""A function that returns the ID (incarnation) of a new data directory.

It may also write the node's secret key to the directory's `MEMBER_KEY` file.
"""


class NodeDirectory(NamedTuple):
    """A node's open data directory: its log and state databases, and its locked identity file."""

    log: lmdb.Environment
    state: lmdb.Environment
    member: MemberFile

    @property
    def path(self) -> Path:
        """The location of the directory."""
        return self.member.directory

    def close(self) -> None:
        """Close the log and state databases, and unlock the data directory.

        No transaction may be open.
        """
        self.close_environments()
        self.member.close()

    def close_environments(self) -> None:
        """Close the log and state databases, but keep the data directory locked."""
        self.log.close()
        self.state.close()


def random_incarnation(_: Path) -> int:
    """Return a random ID (an incarnation) for a new data directory.

    The ID distinguishes the directory from earlier directories of the same node.
    """
    return secrets.randbelow(INCARNATION_MAX) + 1


def open_node(
    path: Path, identity: Identity, new_incarnation: IncarnationFactory = random_incarnation
) -> NodeDirectory:
    """Lock and open a node's data directory, initializing it on first use.

    The errors are those of `lock_node` and `open_environments`.
    """
    with ExitStack() as cleanup:
        member = cleanup.enter_context(closing(lock_node(path, identity, new_incarnation)))
        directory = open_environments(member)
        cleanup.pop_all()
    return directory


def lock_node(path: Path, identity: Identity, new_incarnation: IncarnationFactory) -> MemberFile:
    """Lock a node's data directory, initializing it on first use.

    Raises:
        StorageUnusable: The directory is locked or has another owner, or `member` is damaged.
        OutOfSpace: The disk is too full to initialize the directory.
    """
    try:
        make_directory(path, 0o777)
        member = MemberFile(path, identity)
    except OSError as error:
        raise Inaccessible(path, error) from error
    with ExitStack() as cleanup:
        cleanup.callback(member.close)
        if not member.load():
            _check_no_foreign_files(path)
            _create_environments(path, identity)
            for name in _ENVIRONMENTS:
                with closing(open_environment(path / name, identity)) as environment:
                    _check_unused(environment)
            incarnation = new_incarnation(path)
            sync_directory(path)  # once the member file has a line, everything else must exist
            member.create(MemberState(incarnation, MemberStage.WAITING, ()))
        cleanup.pop_all()
    return member


def open_environments(member: MemberFile) -> NodeDirectory:
    """Open the log and the state of a locked directory.

    If one of them is missing, this fails instead of creating an empty one, because the node would
    forget its votes and the entries that it acknowledged.

    Raises:
        Damaged: The log or the state is missing or damaged, or was marked as damaged.
        StorageUnusable: One of them cannot be opened, or has another owner.
        OutOfSpace: The disk is too full to open the log.
    """
    path, identity = member.directory, member.identity
    with ExitStack() as cleanup:
        log = cleanup.enter_context(closing(open_log_of(member)))
        check_usable(path / STATE)
        state = open_environment(path / STATE, identity, must_exist=True)
        cleanup.pop_all()
    return NodeDirectory(log, state, member)


def open_log_of(member: MemberFile) -> lmdb.Environment:
    """Open the Raft log of a locked data directory, without opening the state machine's data.

    Raises the same errors as `open_environments`.
    """
    check_usable(member.directory / LOG)
    return open_log(member.directory / LOG, member.identity, must_exist=True)


def set_aside(
    path: Path,
    destination: Path,
    identity: Identity,
    old: MemberState,
    new_incarnation: IncarnationFactory,
) -> None:
    """Move a stale or damaged data directory to `destination`, and create an empty one.

    The node then rejoins the cluster as a new member.

    Raises:
        StorageUnusable: The directory cannot be moved.
    """
    # A crash between the two steps leaves no directory. The node then starts empty, and
    # learns from its peers that the cluster exists.
    try:
        shutil.rmtree(destination, ignore_errors=True)
        path.rename(destination)
    except OSError as error:
        raise StorageUnusable(
            f"{path} has lost acknowledged log entries, and moving it aside failed"
            f" ({error.strerror}): check the permissions, or move its contents away yourself, and"
            " restart the node"
        ) from error
    with closing(open_node(path, identity, new_incarnation)) as directory:
        incarnation = directory.member.state.incarnation
        directory.member.advance(old._replace(incarnation=incarnation, stage=MemberStage.NEW))


def copy_node(
    source: NodeDirectory, path: Path, identity: Identity, new_incarnation: IncarnationFactory
) -> None:
    """Copy a node's log and state to `path`, under a new identity and a new incarnation.

    The incarnation is the ID of a data directory. It tells the copy apart from the original.
    """
    for name, environment in ((LOG, source.log), (STATE, source.state)):
        make_directory(path / name)
        copy_environment(environment, path / name, identity)
        sync_directory(path / name)
    state = MemberState(new_incarnation(path), MemberStage.NEW, source.member.state.initial_members)
    with closing(MemberFile(path, identity)) as member:
        member.create(state)
    sync_directory(path)


def copy_peer(environment: lmdb.Environment, node: Path, identity: Identity) -> None:
    """Copy one region replica's LMDB environment into the new data directory `node`.

    `copy_node` must already have created that directory.
    """
    path = node / REGIONS / Path(environment.path()).name
    make_directory(path.parent)
    make_directory(path)
    copy_environment(environment, path, identity)
    sync_directory(path)


def _check_no_foreign_files(path: Path) -> None:
    names = {child.name for child in path.iterdir() if child.suffix not in _SUPERVISOR_SUFFIXES}
    if foreign := names - {MEMBER_FILE, MEMBER_KEY, _ADDRESS, _CREATING, *_ENVIRONMENTS}:
        raise StorageUnusable(f"{path} is not empty: {min(foreign)} is not a Kvorum file")


def _create_environments(path: Path, identity: Identity) -> None:
    """Create the LMDB environments that are missing from a data directory.

    Each is built under a temporary name and then renamed, so a crash cannot leave a partial one.
    """
    temporary = path / _CREATING
    shutil.rmtree(temporary, ignore_errors=True)
    for name in _ENVIRONMENTS:
        if not exists(path / name):
            temporary.mkdir(exist_ok=True)
            open_environment(temporary / name, identity).close()
            sync_directory(temporary / name)
            (temporary / name).rename(path / name)
    shutil.rmtree(temporary, ignore_errors=True)


def _check_unused(environment: lmdb.Environment) -> None:
    """Raise StorageUnusable if a database contains data although the node's setup never finished.

    An interrupted setup leaves at most one record, which identifies the node.
    """
    if environment.stat()["entries"] > 1:
        raise StorageUnusable(
            f"{environment.path()} contains data, but the `{MEMBER_FILE}` file is missing or"
            f" empty: {REBUILD_HINT}"
        )
