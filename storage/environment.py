"""Open a node's directory, check and lock it, and distinguish a full disk from a failed one.

The directory of a node:
    member       the node that owns it, and whether that may vote; locked while it is open
    member.key   the node's secret key, from which its birth number follows
    log/         the LMDB environment of storage/log.py
    state/       the LMDB environment of storage/state.py
"""

import errno
import fcntl
import json
import os
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple
from zlib import crc32

import lmdb

from ..messages.codec import CodecError
from ..messages.hello import BIRTH_MAX, Life, LifeStage, read_births
from ..messages.meta import SPACES_MAX
from .mapping import Mapping
from .tail import sync_meta_pages, write_lost_again

FORMAT = 3
"""The format of everything in a node's directory; a program refuses any other format."""

MAP_BYTES = 1 << 40
"""Address space, not disk: the files are sparse and grow as they are filled."""

MAP_BYTES_MIN = 1 << 30
"""If the system gives less address space than this, the node refuses to start."""

READERS_MAX = 126
DATABASES_MAX = 2 * SPACES_MAX + 8

RESERVE_BYTES = 64 * 1024 * 1024
"""With less free space, commands are refused, so that terms, votes and memberships still fit."""

FULL_BYTES = 1024 * 1024
"""LMDB reports a full disk as an input/output error; with less free than this, it means that."""

UNWRITTEN_PAGES_MAX = 64
"""This many pages at the end of a file may be missing without harm (see _check_length)."""

META_PAGES = 2
BLOCK_BYTES = 512
"""The unit in which a system counts what a file takes on the disk."""

RESERVE = "reserve"
"""The file beside the log that reserves space for a full disk (storage/reserve.py)."""

MEMBER_KEY = "member.key"

_MEMBER = "member"
_CREATING = "creating"
_LAUNCHER_SUFFIXES = {".log", ".pid"}
"""The launcher may put files with these endings into the directory."""

_IDENTITY = b"identity"
_FULL = tuple(os.strerror(code) for code in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG))
_DAMAGED = (
    *(lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.NotFoundError),
    *(lmdb.InvalidError, lmdb.BadTxnError),
)
_TOO_LARGE = tuple(os.strerror(code) for code in (errno.ENOMEM, errno.EFBIG, errno.EOVERFLOW))


REBUILD = "`kvorum rebuild` lets the node begin anew, with the data of the others"
"""What helps a node whose data is damaged, as long as a majority has its own."""


class StorageRefused(Exception):
    """The data on disk cannot be used; the message tells the user why, and what would help."""


class OutOfSpace(Exception):
    """Nothing was written; a new transaction works as soon as there is space."""


class DiskFailed(Exception):
    """A write or a sync failed, so the content of the disk is unknown: the node must stop (D5)."""


ReadFailed = lmdb.Error
"""What LMDB raises where its own pages are damaged; writes raise the three above instead."""


class Identity(NamedTuple):
    """The cluster and the node that own the data."""

    cluster: str  # its random id: two clusters may have the same name (K2)
    node: int
    format: int = FORMAT


class Member:
    """The file `member`, locked by this process: one line for each stage; the last line counts."""

    def __init__(self, file: BinaryIO, identity: Identity, life: Life) -> None:
        self.life = life
        self._file = file
        self._identity = identity

    def become(self, life: Life) -> None:
        """Enter the next stage; it is durable when this returns."""
        assert self.life.stage is LifeStage.WAITING, "a stage is left once, and for good (K1)"
        _add_line(self._file, self._identity, life)
        self.life = life

    def give_up(self, reason: str) -> None:
        """Mark the data as wrong: every later start is refused with this reason (S6)."""
        _add_line(self._file, self._identity, self.life, reason)

    def close(self) -> None:
        """Unlock the directory."""
        self._file.close()


class Opened(NamedTuple):
    """A node's two environments, and the locked file `member`."""

    log: lmdb.Environment
    state: lmdb.Environment
    member: Member

    @property
    def directory(self) -> Path:
        """The node's directory."""
        return Path(self.log.path()).parent

    def close(self) -> None:
        """Close them and unlock the directory; no transaction may be open."""
        self.log.close()
        self.state.close()
        self.member.close()


class Disk:
    """One environment's durable transactions; after a failed one there is no other (D5)."""

    def __init__(self, environment: lmdb.Environment, reserve_bytes: int = RESERVE_BYTES) -> None:
        self.environment = environment
        self.path = Path(environment.path())
        self._directory = environment.path()  # for the check of each write: a Path is slower
        self._reserve_bytes = reserve_bytes
        self._failed = self._is_busy = False
        self._mapping = Mapping(self.path / "data.mdb")
        self._page_bytes = environment.stat()["psize"]
        self._always_syncs_meta_page = environment.flags()["metasync"]
        self.databases: tuple[lmdb._Database, ...] = ()  # all but the root; their owner fills it

    def check_space(self) -> None:
        """Raise OutOfSpace while less than the reserve is free, on the disk and inside the file."""
        if not self.has_room(self._reserve_bytes):
            raise OutOfSpace(f"{self.path}: less than {self._reserve_bytes} bytes are free")

    def has_room(self, size: int) -> bool:
        """Whether so many bytes are free, on the disk and inside the file."""
        free = free_bytes(self._directory)
        return free >= size or free + self.unused_bytes() >= size

    def grow_ahead(self, size: int) -> None:
        """Preallocate `size` bytes at the end of the file, so that no other process takes them.

        Call it between two transactions. A nearly full disk is left as it is.
        """
        if free_bytes(self._directory) >= 4 * size:
            end = (self.environment.info()["last_pgno"] + 1) * self._page_bytes
            with suppress(OSError), (self.path / "data.mdb").open("r+b") as file:
                os.posix_fallocate(file.fileno(), end, size)

    def unused_bytes(self) -> int:
        """The part of the file that holds nothing: LMDB reuses it, and never gives it back.

        The free list itself counts as unused; it takes a page for each 500 that it names.
        """
        with self.environment.begin() as txn:
            found = [txn.stat(), *(txn.stat(database) for database in self.databases)]
        pages = META_PAGES + sum(
            one["branch_pages"] + one["leaf_pages"] + one["overflow_pages"] for one in found
        )
        allocated = (self.path / "data.mdb").stat().st_blocks * BLOCK_BYTES
        return max(0, allocated - pages * self._page_bytes)

    def let_pages_go(self) -> None:
        """Unmap the pages that were read, so that they no longer count as this process's memory."""
        pages = self.environment.info()["last_pgno"] + 1
        self._mapping.let_go(pages * self._page_bytes)

    @contextmanager
    def transaction(
        self, *, meta_page_can_wait: bool = False
    ) -> Iterator["lmdb.Transaction[bytes]"]:
        """A transaction that is durable when the block ends; else OutOfSpace or DiskFailed.

        If the meta page can wait, the next transaction syncs it (storage/tail.py).
        """
        if self._failed:
            raise DiskFailed(f"{self.path}: an earlier write failed")
        assert not self._is_busy, "two threads write at a time"
        self._is_busy = True
        is_committed = False
        try:
            with self.environment.begin(write=True) as txn:
                yield txn
            is_committed = True
            if not (meta_page_can_wait or self._always_syncs_meta_page):
                self.environment.sync(True)  # noqa: FBT003 - before lmdb 3.0 it takes no keyword
        except lmdb.Error as error:
            if not is_committed and _is_full(error, self.path):
                raise OutOfSpace(f"{self.path}: {error}") from error
            self._failed = True
            if isinstance(error, _DAMAGED):
                raise StorageRefused(f"{self.path} is damaged: {error}: {REBUILD}") from error
            raise DiskFailed(f"{self.path}: {error}") from error
        finally:
            self._is_busy = False


def free_bytes(path: Path | str) -> int:
    """How many bytes this process may still write there."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize


MakeBirth = Callable[[Path], int]
"""A function that returns the birth number of a new directory, and may write MEMBER_KEY there."""


def random_birth(_: Path) -> int:
    """The birth number of a directory without a key."""
    return secrets.randbelow(BIRTH_MAX) + 1


def open_node(directory: Path, identity: Identity, make_birth: MakeBirth = random_birth) -> Opened:
    """Open a node's log and state; a directory that a member used never opens as empty (D12)."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
        lock = _lock(directory)
    except OSError as error:
        raise StorageRefused(f"cannot use {directory}: {error.strerror}") from error
    with ExitStack() as undo:
        undo.callback(lock.close)
        life = _read_member(directory, lock, identity)
        is_member = life is not None
        if not is_member:
            _create(directory, identity)
        log = open_log(directory / "log", identity, must_exist=is_member)
        undo.callback(log.close)
        state = open_environment(directory / "state", identity, must_exist=is_member)
        undo.callback(state.close)
        if life is None:
            _check_unused(log)
            _check_unused(state)
            life = _become_member(directory, lock, identity, make_birth(directory))
        undo.pop_all()
    return Opened(log, state, Member(lock, identity, life))


def set_aside(
    directory: Path, aside: Path, identity: Identity, life: Life, make_birth: MakeBirth
) -> None:
    """Move a node's data away, as it is older than what the node has acknowledged.

    The node begins anew, as one that joins: the cluster that it belongs to exists. After a crash in
    between its directory is empty, and the node asks the others.
    """
    try:
        shutil.rmtree(aside, ignore_errors=True)
        directory.rename(aside)
    except OSError as error:
        raise StorageRefused(
            f"{directory} is older than what its node has acknowledged, and cannot be moved away"
            f" ({error.strerror}): remove what is in it, and start the node again"
        ) from error
    with closing(open_node(directory, identity, make_birth)) as opened:
        opened.member.become(opened.member.life._replace(stage=LifeStage.NEW, births=life.births))


def copy_node(source: Opened, directory: Path, identity: Identity, make_birth: MakeBirth) -> None:
    """Copy a node's data into a new directory, as a new member of another cluster."""
    for name, environment in (("log", source.log), ("state", source.state)):
        path = directory / name
        path.mkdir(parents=True)
        environment.copy(str(path), compact=True)
        copy = _open(path, READERS_MAX, metasync=True)
        with closing(copy), Disk(copy).transaction() as txn:
            txn.put(_IDENTITY, _encode(identity))
        sync_directory(path)
    life = Life(make_birth(directory), LifeStage.NEW, source.member.life.births)
    with _lock(directory) as member:
        _add_line(member, identity, life)
    sync_directory(directory)


def open_log(path: Path, identity: Identity, *, must_exist: bool = False) -> lmdb.Environment:
    """As open_environment, and restore an append that a power cut has hidden (storage/tail.py)."""
    environment = open_environment(path, identity, must_exist=must_exist, metasync=False)
    try:
        sync_meta_pages(environment)
        _write_lost_again(environment, path / RESERVE)
    except (ValueError, OSError, lmdb.Error) as error:
        environment.close()
        if _is_full(error, path):
            raise OutOfSpace(f"{path}: {error}") from error
        raise StorageRefused(f"{path} is damaged, or cannot be written: {error}") from error
    return environment


def _write_lost_again(environment: lmdb.Environment, reserve: Path) -> None:
    """On a full disk, use the reserved space (storage/reserve.py)."""
    try:
        write_lost_again(environment)
    except (OSError, lmdb.Error) as error:
        if not (_is_full(error, reserve.parent) and reserve.exists()):
            raise
        os.truncate(reserve, 0)
        write_lost_again(environment)


def open_environment(
    path: Path,
    identity: Identity,
    *,
    readers_max: int = READERS_MAX,
    must_exist: bool = False,
    metasync: bool = True,
) -> lmdb.Environment:
    """Open this environment, or create it unless must_exist; refuse another node's."""
    try:
        path.mkdir(exist_ok=True)
        is_foreign = not (path / "data.mdb").exists() and any(path.iterdir())
    except OSError as error:
        raise StorageRefused(f"cannot use {path}: {error.strerror}") from error
    if is_foreign:
        raise StorageRefused(f"{path} is not empty, and what it holds is not Kvorum's")
    environment = _open(path, readers_max, metasync=metasync)
    try:
        _check_length(environment)
        environment.reader_check()  # a killed reader would keep its pages for ever
        _check_identity(environment, identity, must_exist)
    except BaseException:
        environment.close()
        raise
    return environment


def _lock(directory: Path) -> BinaryIO:
    lock = (directory / _MEMBER).open("a+b")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        lock.close()
        raise StorageRefused(f"{directory} is in use by another process") from error
    return lock


def _read_member(directory: Path, lock: BinaryIO, identity: Identity) -> Life | None:
    """The stage that this node has reached here, if any; refuse another node's or lost data."""
    lines = _whole_lines(lock).splitlines()
    names = {path.name for path in directory.iterdir() if path.suffix not in _LAUNCHER_SUFFIXES}
    if not lines:  # a new directory, or a crash cut the first line short
        if foreign := names - {_MEMBER, MEMBER_KEY, _CREATING, "log", "state"}:
            raise StorageRefused(f"{directory} is not empty: {min(foreign)} is not Kvorum's")
        return None
    life = _decode_member(directory, lines[-1], identity)
    if missing := [name for name in ("log", "state") if not _has_data(directory / name)]:
        raise StorageRefused(
            f"{directory} belongs to a member, but its {missing[0]}/ is gone: "
            f"put it back, or {REBUILD}"
        )
    return life


def _whole_lines(lock: BinaryIO) -> bytes:
    """All lines but a last one that a crash cut short."""
    lock.seek(0)
    written = lock.read()
    end = written.rfind(b"\n") + 1
    if b"}" in written[end:-1]:
        raise StorageRefused(f"the end of {lock.name!r} is damaged: {REBUILD}")
    return written[:end]


def _has_data(path: Path) -> bool:
    """Whether both meta pages are there: else LMDB would create a new environment."""
    file = path / "data.mdb"
    return file.exists() and file.stat().st_size >= 2 * os.sysconf("SC_PAGE_SIZE")


def _create(directory: Path, identity: Identity) -> None:
    """Finish each missing environment before it gets its name, so that a crash does no harm."""
    creating = directory / _CREATING
    shutil.rmtree(creating, ignore_errors=True)
    for name in ("log", "state"):
        if not (directory / name).exists():
            creating.mkdir(exist_ok=True)
            open_environment(creating / name, identity).close()
            sync_directory(creating / name)
            (creating / name).rename(directory / name)
    shutil.rmtree(creating, ignore_errors=True)


def _check_unused(environment: lmdb.Environment) -> None:
    """Until the file `member` is written, an environment holds nothing but its identity."""
    if environment.stat()["entries"] > 1:
        raise StorageRefused(
            f"{environment.path()} holds data, but no file `{_MEMBER}` beside it says whose: "
            f"put all of it back, or {REBUILD}"
        )


def _become_member(directory: Path, lock: BinaryIO, identity: Identity, birth: int) -> Life:
    """From now on this directory never opens as empty; the node may not vote yet."""
    sync_directory(directory)
    life = Life(birth, LifeStage.WAITING, ())
    _add_line(lock, identity, life)
    sync_directory(directory.parent)
    return life


def _add_line(lock: BinaryIO, identity: Identity, life: Life, given_up: str = "") -> None:
    """Append, never overwrite: after a crash the last whole line is this one or the one before."""
    lock.truncate(len(_whole_lines(lock)))
    line = identity._asdict() | life._asdict() | {"given_up": given_up}
    lock.write(json.dumps(line | {"crc": _crc(line)}).encode() + b"\n")
    lock.flush()
    os.fsync(lock.fileno())


def _open(path: Path, readers_max: int, *, metasync: bool) -> lmdb.Environment:
    """Open it with as much address space as the system gives."""
    map_bytes = MAP_BYTES
    while True:
        try:
            return lmdb.open(
                str(path),
                map_size=map_bytes,
                subdir=True,
                mode=0o700,  # by default every user of the machine could read all values
                max_readers=readers_max,
                max_dbs=DATABASES_MAX,
                metasync=metasync,  # if false, a power cut may undo the last commit
                sync=True,  # if false, a power cut may mix old and new pages
                writemap=False,  # if true, a full disk would raise SIGBUS
            )
        except lmdb.Error as error:
            if _is_full(error, path) and map_bytes == MAP_BYTES:
                raise OutOfSpace(f"{path}: {error}") from error
            if not _names(error, _TOO_LARGE) or map_bytes <= MAP_BYTES_MIN:
                raise StorageRefused(f"cannot open {path}: {error}") from error
            map_bytes //= 2


def _check_length(environment: lmdb.Environment) -> None:
    """Refuse a file that was cut short: reading a missing page would raise SIGBUS.

    A transaction may allocate the last pages and free them again without writing them. LMDB reuses
    freed pages first, so few pages are missing for that reason.
    """
    file = Path(environment.path()) / "data.mdb"
    size, page = file.stat().st_size, environment.stat()["psize"]
    missing = (environment.info()["last_pgno"] + 1) * page - size
    if missing > UNWRITTEN_PAGES_MAX * page or (missing > 0 and size % page):
        raise StorageRefused(f"{file} was cut short, {missing} bytes are missing: {REBUILD}")


def _check_identity(
    environment: lmdb.Environment,
    identity: Identity,
    must_exist: bool,  # noqa: FBT001 passed on
) -> None:
    path = Path(environment.path())
    try:
        with environment.begin() as txn:
            found = txn.get(_IDENTITY)
            is_empty = txn.stat()["entries"] == 0
    except lmdb.Error as error:
        raise StorageRefused(f"{path} is damaged: {error}: {REBUILD}") from error
    if found is not None:
        _compare(path, _decode(path, found), identity)
    elif is_empty and not must_exist:  # an empty one that must exist was cut to almost nothing
        with Disk(environment).transaction() as txn:
            txn.put(_IDENTITY, _encode(identity))
    else:
        raise StorageRefused(f"{path} holds no data of Kvorum's, or it is damaged")


def _decode_member(directory: Path, line: bytes, identity: Identity) -> Life:
    """The stage in this line; refuse another node's."""
    try:
        found = _checked(json.loads(line))
        owner = Identity(*(found[name] for name in Identity._fields))
        _compare(directory, owner, identity)
        if found["given_up"]:
            raise StorageRefused(f"{directory} is not used any more: {found['given_up']}")
        return Life(found["birth"], LifeStage(found["stage"]), read_births(found["births"]))
    except (
        ValueError,
        TypeError,
        LookupError,
        AttributeError,
        RecursionError,
        CodecError,
    ) as error:
        raise StorageRefused(f"{directory} does not say whose it is: that is damaged") from error


def _crc(line: dict[str, Any]) -> int:
    return crc32(json.dumps(line).encode())


def _checked(line: dict[str, Any]) -> dict[str, Any]:
    """The line without its checksum, which must be right; earlier versions wrote none."""
    if line.pop("crc", None) not in (None, _crc(line)):
        raise ValueError("another checksum")
    return line


def _compare(path: Path, found: Identity, wanted: Identity) -> None:
    if found.format != wanted.format:
        raise StorageRefused(
            f"{path} is written in format {found.format}; this program reads {wanted.format}"
        )
    if found.cluster != wanted.cluster:
        raise StorageRefused(f"{path} belongs to cluster {found.cluster}, not to {wanted.cluster}")
    if found.node != wanted.node:
        raise StorageRefused(f"{path} belongs to node {found.node}, not to node {wanted.node}")


def _encode(identity: Identity) -> bytes:
    return json.dumps(identity._asdict()).encode()


def _decode(path: Path, written: bytes) -> Identity:
    try:
        return Identity(**json.loads(written))
    except (ValueError, TypeError) as error:
        raise StorageRefused(f"{path} does not say whose it is: that is damaged") from error


def _is_full(error: Exception, path: Path) -> bool:
    if isinstance(error, lmdb.MapFullError) or _names(error, _FULL):
        return True
    return os.strerror(errno.EIO) in str(error) and free_bytes(path) < FULL_BYTES


def _names(error: Exception, reasons: tuple[str, ...]) -> bool:
    return any(reason in str(error) for reason in reasons)


def sync_directory(path: Path) -> None:
    """Make the names in it durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
