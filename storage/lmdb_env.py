"""Opens LMDB environments and commits to them, telling a full disk from a failed one."""

import errno
import os
import shutil
import socket
import time
from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import lmdb

from ..messages.meta import DATABASES
from ..platforms.files import allocate, exists, sync, sync_directory
from ..platforms.pages import mapped_addresses, unmap
from . import lmdb_file
from .address_space import RAISE_LIMIT_HINT, REGION_MAP_BYTES_MIN, map_sizes
from .errors import Damaged, DiskFailed, OutOfAddressSpace, OutOfSpace, StorageUnusable
from .identity import Identity
from .lmdb_file import META_PAGES
from .page_finder import PageFinder
from .progress import report_progress

READERS_MAX = 126
LOCK_BYTES = 128 + 64 * READERS_MAX
"""The size of LMDB's lock file: a header, and a cache line for each reader."""

DATABASES_MAX = 2 * DATABASES + 8

RESERVE_BYTES = 64 * 1024 * 1024
"""The disk space reserved for persisting Raft terms and votes when the disk is nearly full.

Client commands are refused when less than this is free.
"""

FULL_BYTES = 1024 * 1024
"""The free space below which an LMDB I/O error is interpreted as a full disk."""

UNMAP_INTERVAL_S = 0.1

BLOCK_BYTES = 512
"""The size of the blocks that `os.stat` counts in `st_blocks`."""

RESERVE = "reserve"
"""The name of the file in log/ that holds reserved disk space (see storage/reserve.py)."""

COPY = "copy"
"""The subdirectory of an environment in which a compact copy of its file is written."""

COPY_STEP_BYTES = 8 * 1024 * 1024
"""How much of a copy is synced at a time. One sync of gigabytes would look like a hung disk."""

IDENTITY_KEY = b"identity"

_FULL_MESSAGES = tuple(os.strerror(code) for code in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG))
_NOT_DAMAGE = (lmdb.MapFullError, lmdb.ReadersFullError, lmdb.TlsFullError, lmdb.BadValsizeError)
_MAP_TOO_LARGE_MESSAGES = tuple(
    os.strerror(code) for code in (errno.ENOMEM, errno.EFBIG, errno.EOVERFLOW)
)


ReadFailed = lmdb.Error
"""Raised by a read that encounters damaged LMDB pages."""


class Usage(NamedTuple):
    """How much of an LMDB file is in use."""

    used_bytes: int
    file_bytes: int  # without the space that is preallocated at its end


class Disk:
    """Runs durable write transactions on one LMDB environment.

    After an I/O error, all further transactions are refused.

    Attributes:
        has_known_layout: Whether storage/lmdb_file.py can read the file. If not, `check_pages`
            checks nothing, and `find_large_value` and `page_finder` must not be called.
        map_bytes: The size that the file cannot exceed.
        reserve_bytes: The free space that this file leaves for emergencies.
    """

    _delay_s = 0.0

    @classmethod
    def simulate_delay(cls, delay_s: float) -> None:
        """Make every commit in this process take `delay_s` longer, for `kvorum torture`."""
        cls._delay_s = delay_s

    def __init__(self, environment: lmdb.Environment, reserve_bytes: int = RESERVE_BYTES) -> None:
        self.environment = environment
        self.path = Path(environment.path())
        self.has_known_layout = lmdb_file.has_known_layout(self.path / "data.mdb")
        self.map_bytes = environment.info()["map_size"]
        self._directory = environment.path()  # checked on every write, and a Path is slower
        self.reserve_bytes = reserve_bytes
        self._failed = self._is_busy = False
        self._unmap_at = 0.0
        self._addresses = mapped_addresses(self.path / "data.mdb")  # until it is reopened
        self._page_bytes = environment.stat()["psize"]
        self._lmdb_syncs_meta_page = environment.flags()["metasync"]
        self._databases: tuple[lmdb._Database, ...] = ()  # the named databases, counted as in use

    def track_databases(self, databases: Iterable[lmdb._Database]) -> None:
        """Register the file's named LMDB databases, so that their pages are counted as in use.

        `unused_bytes` would otherwise report those pages as free space.
        """
        self._databases = tuple(databases)

    def check_space(self) -> None:
        """Raise `OutOfSpace` if free disk space is below the amount reserved for emergencies."""
        if not self.has_space(self.reserve_bytes):
            raise OutOfSpace(f"{self.path}: less than {self.reserve_bytes} bytes are free")

    def has_space(self, size: int) -> bool:
        """Return whether `size` bytes are available, counting reusable pages inside the file."""
        free = free_bytes(self._directory)
        return free >= size or free + self.unused_bytes() >= size

    def preallocate(self, size: int) -> None:
        """Preallocate `size` bytes at the end of the database file, to reserve that disk space.

        Call this between transactions. It does nothing if the disk is nearly full.
        """
        if size and free_bytes(self._directory) >= 4 * size:
            end = (self.environment.info()["last_pgno"] + 1) * self._page_bytes
            with suppress(OSError), (self.path / "data.mdb").open("r+b") as file:
                allocate(file.fileno(), end, size)

    def unused_bytes(self) -> int:
        """Return the total size of the free pages inside the database file.

        LMDB reuses these pages but never shrinks the file. The result includes LMDB's list of free
        pages, which takes one page per 500 free pages.
        """
        allocated = (self.path / "data.mdb").stat().st_blocks * BLOCK_BYTES
        return max(0, allocated - self.usage().used_bytes)

    def begin_read(self) -> lmdb.Transaction[bytes]:
        """Begin a read transaction. A frozen file system blocks only the calling thread.

        LMDB registers a reader by writing to its mapped lock file, and py-lmdb holds the GIL
        meanwhile. After `fsfreeze`, that would stop every thread, so none could report the hung
        disk. An empty write changes nothing, but waits for the file system without the GIL.
        """
        with suppress(OSError), (self.path / "data.mdb").open("r+b", buffering=0) as file:
            file.write(b"")
        return self.environment.begin()

    def usage(self) -> Usage:
        """Return the size of the pages that hold data, and of all pages."""
        with self.begin_read() as txn:
            stats = [txn.stat(), *(txn.stat(database) for database in self._databases)]
        pages = META_PAGES + sum(
            stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in stats
        )
        all_pages = self.environment.info()["last_pgno"] + 1
        return Usage(pages * self._page_bytes, all_pages * self._page_bytes)

    def write_copy(self) -> None:
        """Durably write a copy of the file without its free pages. Other threads may keep reading.

        Call `remove_copy` afterwards, whether or not the copy has replaced the file.
        """
        (self.path / COPY).mkdir(exist_ok=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        descriptor = os.open(self.path / COPY / "data.mdb", flags, 0o600)
        with os.fdopen(descriptor, "wb") as file, closing(_compact(self.environment)) as parts:
            for part in parts:
                file.write(part)
                file.flush()
                sync(descriptor)
                self.unmap_pages_if_due()
                report_progress()

    def switch_to_copy(self) -> None:
        """Atomically replace the file with its copy, and open that as the new `environment`.

        Nothing may have been written since `write_copy`, so a crash leaves the same data with
        either file. All transactions and database handles become invalid.

        Raises:
            DiskFailed: The file cannot be replaced or opened.
        """
        with self._closed("replace"):
            # The lock file has the old file's transaction ID. LMDB would keep using that if another
            # process, such as mdb_stat, had the environment open.
            (self.path / "lock.mdb").unlink(missing_ok=True)
            (self.path / COPY / "data.mdb").replace(self.path / "data.mdb")
            sync_directory(self.path)

    def reopen(self) -> None:
        """Close the file and open it as the new `environment`, which frees LMDB's page buffers.

        All transactions and database handles become invalid.

        Raises:
            DiskFailed: The file cannot be opened.
        """
        with self._closed("reopen"):
            pass

    @contextmanager
    def _closed(self, action: str) -> Iterator[None]:
        info = self.environment.info()
        self._addresses = range(0)
        self.environment.close()
        try:
            yield
            self.environment = _open(
                self.path, info["map_size"], metasync=self._lmdb_syncs_meta_page
            )
        except (OSError, OutOfSpace, StorageUnusable) as error:
            self._failed = True
            raise DiskFailed(f"cannot {action} the file in {self.path}: {error}") from error
        self._addresses = mapped_addresses(self.path / "data.mdb")

    def remove_copy(self) -> None:
        """Delete whatever is left of `write_copy`."""
        shutil.rmtree(self.path / COPY, ignore_errors=True)

    def check_pages(self) -> None:
        """Raise ValueError if LMDB's page headers or its list of free pages are damaged."""
        if self.has_known_layout:
            lmdb_file.check_pages(self.path / "data.mdb", self._page_bytes)

    def find_large_value(self, key: bytes) -> int:
        """Return the file offset of a value in the root database that is larger than a page."""
        assert self.has_known_layout
        try:
            return lmdb_file.find_large_value(self.path / "data.mdb", self._page_bytes, key)
        except (ValueError, *lmdb_file.DECODE_ERRORS) as error:
            raise Damaged(self.path.name, error) from error

    def page_finder(self, name: bytes) -> PageFinder:
        """Return a `PageFinder` for a named database. It is valid until the file is closed."""
        assert self.has_known_layout
        return PageFinder(self._addresses, self._page_bytes, name)

    def unmap_pages(self) -> None:
        """Unmap the pages that were read, so that they no longer count as resident memory.

        The kernel could reclaim them under memory pressure. However, a flush reads pages all over
        the file, and Linux maps 15 neighboring pages with each one, so a node would appear to need
        as much memory as it has data.
        """
        pages = self.environment.info()["last_pgno"] + 1
        unmap(self._addresses[: pages * self._page_bytes])

    def unmap_pages_if_due(self) -> None:
        """Call `unmap_pages`, but at most once per `UNMAP_INTERVAL_S`.

        The rate is limited because later reads have to map the pages again, which is slow.
        """
        if time.monotonic() >= self._unmap_at:
            self.unmap_pages()
            self._unmap_at = time.monotonic() + UNMAP_INTERVAL_S

    @contextmanager
    def transaction(self, *, can_redo: bool = False) -> Iterator[lmdb.Transaction[bytes]]:
        """Run a write transaction that is durable when the block exits.

        With `can_redo`, the log's meta page is not synced. A power failure may then undo the
        commit, so the block must write a redo record (see storage/redo.py).

        Raises:
            OutOfSpace: The disk is full, and nothing was written.
            Damaged: The environment is damaged.
            DiskFailed: This write or an earlier one failed.
        """
        if self._failed:
            raise DiskFailed(f"cannot write to {self.path}, because an earlier write to it failed")
        assert not self._is_busy, "two threads are writing at once"
        self._is_busy = True
        is_committed = False
        try:
            with self.environment.begin(write=True) as txn:
                yield txn
                if self._delay_s:
                    time.sleep(self._delay_s)
            is_committed = True
            if not (can_redo or self._lmdb_syncs_meta_page):
                self.environment.sync(force=True)
        except (lmdb.Error, OSError, SystemError) as raised:
            # If LMDB fails right after `Cursor.delete`, py-lmdb wraps its error in a SystemError.
            error = raised.__cause__ if isinstance(raised, SystemError) else raised
            if not isinstance(error, (lmdb.Error, OSError)):
                raise
            if not is_committed and _is_full(error, self.path):
                raise OutOfSpace(
                    f"not enough disk space to write to {self.path}: {error}"
                ) from error
            self._failed = True
            if _is_damage(error):
                raise Damaged(self.path.name, error) from error
            self._rule_out_damage()
            raise DiskFailed(f"cannot write to {self.path}: {error}") from error
        finally:
            self._is_busy = False

    def _rule_out_damage(self) -> None:
        """Raise `Damaged` if a page header is invalid, which LMDB may report as an I/O error."""
        try:
            with suppress(OSError, lmdb.Error):
                if self.environment.info()["last_txnid"]:  # a new file has nothing to check
                    self.check_pages()
        except ValueError as error:
            raise Damaged(self.path.name, error) from error


def _compact(environment: lmdb.Environment) -> Generator[bytes]:
    """Yield a compact copy in parts. LMDB can only write all of it to a descriptor, in one call."""
    receiver, sender = socket.socketpair()  # unlike a pipe, it fills a large buffer without the GIL

    def send() -> None:
        with sender:
            environment.copyfd(sender.fileno(), compact=True)

    with ThreadPoolExecutor(1) as pool, receiver:  # closing the receiver interrupts the thread
        sending = pool.submit(send)
        while part := receiver.recv(COPY_STEP_BYTES, socket.MSG_WAITALL):
            yield part
        sending.result()


def is_unused(txn: lmdb.Transaction[bytes]) -> bool:
    """Return whether an environment has nothing but its identity.

    Only then may databases be created. If damage hides one, an empty one must not take its place.
    """
    return txn.stat()["entries"] <= 1


def free_bytes(path: Path | str) -> int:
    """Return how many bytes this process may still write to the file system at `path`."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize


def open_log(path: Path, identity: Identity, *, must_exist: bool = False) -> lmdb.Environment:
    """Open the Raft log's LMDB environment, and check its pages.

    The arguments and errors are those of `open_environment`.
    """
    environment = open_environment(path, identity, must_exist=must_exist, metasync=False)
    try:
        Disk(environment).check_pages()
        _sync_meta_pages(environment)
    except (ValueError, OSError, lmdb.Error) as error:
        environment.close()
        if _is_full(error, path):
            raise OutOfSpace(f"not enough disk space to open {path}: {error}") from error
        if isinstance(error, ValueError) or _is_damage(error):
            raise Damaged(path.name, error) from error
        raise StorageUnusable(f"cannot write to {path}: {error}") from error
    return environment


def _sync_meta_pages(environment: lmdb.Environment) -> None:
    """Make sure that LMDB's two meta pages are on disk, by rewriting and syncing them.

    A sync alone is not enough. After an earlier sync has failed, the kernel may keep a page in its
    cache without ever writing the page to disk.
    """
    with (Path(environment.path()) / "data.mdb").open("r+b", buffering=0) as file:
        meta_pages = os.pread(file.fileno(), META_PAGES * environment.stat()["psize"], 0)
        os.pwrite(file.fileno(), meta_pages, 0)
        sync(file.fileno())


def open_environment(
    path: Path,
    identity: Identity,
    *,
    must_exist: bool = False,
    map_bytes: int | None = None,
    metasync: bool = True,
) -> lmdb.Environment:
    """Open an LMDB environment and check its owner, or create it.

    Args:
        path: The environment's directory.
        identity: The expected owner.
        must_exist: Fail instead of initializing an empty environment.
        map_bytes: The address space to reserve, which limits the size of the file. The default is
            the share of the log or the system region's state.
        metasync: Whether LMDB syncs the meta page in every commit. If not, `Disk.transaction`
            decides when to sync it.

    Raises:
        Damaged: The environment is damaged.
        StorageUnusable: It cannot be opened, or has another owner or format.
        OutOfSpace: The disk is too full to create it.
    """
    map_bytes = map_bytes or map_sizes().map_bytes
    try:
        path.mkdir(exist_ok=True)
        is_foreign = not exists(path / "data.mdb") and any(path.iterdir())
        if not is_foreign:
            _remove_interrupted_copy(path)
    except OSError as error:
        raise StorageUnusable(f"cannot use {path}: {error.strerror}") from error
    if is_foreign:
        raise StorageUnusable(f"{path} is not empty, and does not contain Kvorum data")
    environment = _open(path, map_bytes, metasync=metasync)
    try:
        _check_length(environment)
        environment.reader_check()  # a killed reader would pin its pages forever
        _check_identity(environment, identity, must_exist=must_exist)
    except BaseException:
        environment.close()
        raise
    return environment


def _remove_interrupted_copy(path: Path) -> None:
    if exists(path / COPY):
        # The process may have died just after renaming the copy. Without this sync, a power cut
        # could bring the old file back, and lose everything that is written from now on.
        sync_directory(path)
        shutil.rmtree(path / COPY)


def copy_environment(source: lmdb.Environment, path: Path, identity: Identity) -> None:
    """Write a compacted copy of an environment into the directory `path`, under a new identity.

    Raises:
        StorageUnusable: The copy cannot be written, for example because the disk is full.
    """
    try:
        source.copy(str(path), compact=True)
    except lmdb.Error as error:
        raise StorageUnusable(f"cannot copy {source.path()} to {path}: {error}") from error
    copy = _open(path, source.info()["map_size"], metasync=True)
    with closing(copy), Disk(copy).transaction() as txn:
        txn.put(IDENTITY_KEY, identity.encode())


def _open(path: Path, map_bytes_max: int, *, metasync: bool) -> lmdb.Environment:
    """Open the environment with the largest memory map that the system allows."""
    file = path / "data.mdb"
    # An existing file is opened by the LMDB that wrote it.
    options: dict[str, Any] = {} if exists(file) else lmdb_file.new_file_options()
    _allocate_lock_file(path)
    map_bytes = map_bytes_max
    while True:
        try:
            return lmdb.open(
                str(path),
                map_size=map_bytes,
                subdir=True,
                mode=0o700,  # by default every user of the machine could read all values
                max_readers=READERS_MAX,
                max_dbs=DATABASES_MAX,
                metasync=metasync,
                sync=True,  # if false, a power cut may mix old and new pages
                writemap=False,  # if true, a full disk would raise SIGBUS
                **options,
            )
        except lmdb.Error as error:
            if _is_full(error, path) and map_bytes == map_bytes_max:
                raise OutOfSpace(f"not enough disk space to open {path}: {error}") from error
            if _is_damage(error):
                raise Damaged(path.name, error) from error
            if lmdb_file.has_damaged_meta_page(file):
                raise Damaged(path.name, f"the header of {file} is invalid") from error
            if not _mentions(error, _MAP_TOO_LARGE_MESSAGES):
                raise StorageUnusable(f"cannot open {path}: {error}") from error
            if map_bytes <= REGION_MAP_BYTES_MIN:
                raise OutOfAddressSpace(
                    f"not enough address space to open {path}: {RAISE_LIMIT_HINT}"
                ) from error
            map_bytes //= 2


def _allocate_lock_file(path: Path) -> None:
    """Give a new lock file its disk space, or raise `OutOfSpace`.

    LMDB would create a sparse file and write to it through a map, which raises SIGBUS if the disk
    is full. A file that has been used is left alone, because closing it would release LMDB's locks.
    """
    file = path / "lock.mdb"
    try:
        if exists(file) and file.stat().st_blocks:
            return
        descriptor = os.open(file, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            allocate(descriptor, 0, LOCK_BYTES)
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            return  # LMDB reports any problem that keeps it from using the file
        file.unlink(missing_ok=True)  # without data.mdb, it would look like another program's file
        raise OutOfSpace(f"not enough disk space to open {path}: {error.strerror}") from error


def _check_length(environment: lmdb.Environment) -> None:
    file = Path(environment.path()) / "data.mdb"
    last_page = environment.info()["last_pgno"]
    if lmdb_file.is_truncated(file, last_page, environment.stat()["psize"]):
        raise Damaged(file.parent.name, f"{file} is truncated: it should end with page {last_page}")


def _check_identity(
    environment: lmdb.Environment,
    identity: Identity,
    *,
    must_exist: bool,
) -> None:
    path = Path(environment.path())
    try:
        with environment.begin() as txn:
            stored = txn.get(IDENTITY_KEY)
            is_empty = txn.stat()["entries"] == 0
    except lmdb.Error as error:
        raise Damaged(path.name, error) from error
    if stored is not None:
        identity.verify(path, stored)
    elif is_empty and not must_exist:  # otherwise it was truncated to almost nothing
        with Disk(environment).transaction() as txn:
            txn.put(IDENTITY_KEY, identity.encode())
    else:
        raise Damaged(path.name, f"{path} has no identity record")


def _is_damage(error: Exception) -> bool:
    """Return whether an LMDB error means a corrupt file rather than a failed system call."""
    return "MDB_" in str(error) and not isinstance(error, _NOT_DAMAGE)


def _is_full(error: Exception, path: Path) -> bool:
    if isinstance(error, lmdb.MapFullError) or _mentions(error, _FULL_MESSAGES):
        return True
    return os.strerror(errno.EIO) in str(error) and free_bytes(path) < FULL_BYTES


def _mentions(error: Exception, reasons: tuple[str, ...]) -> bool:
    return any(reason in str(error) for reason in reasons)
