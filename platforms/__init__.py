"""The system calls that differ between Linux, macOS and other Unix systems.

Each function tests for the feature that it needs, not for the name of the system. This module can
be imported anywhere, but only `check_platform` works on Windows. It is not called `platform`,
because that would hide the standard module when launcher.py runs from a checkout.
"""

import ctypes
import errno
import mmap
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from itertools import takewhile
from pathlib import Path
from typing import Any

try:
    import fcntl
    import resource
except ImportError:
    _IS_UNIX = False
else:
    _IS_UNIX = True

PROC = Path("/proc")

PARENT_POLL_S = 0.1
ZEROS_BYTES = 1_048_576
RETAINED_HEAP_BYTES = 16_777_216

ADDRESS_SPACE_BYTES_MAX = 1 << 47
"""The address space of a process on x86-64, and on most other 64-bit systems."""

UNLIMITED_DESCRIPTORS = 131_072
"""The number that stands in for an infinite limit on open files."""

DESCRIPTOR_GAP_MAX = 1_024
"""A search for open descriptors ends after this many closed ones in a row."""

SOCKET_PATH_MAX = 103
"""The longest path of a Unix socket on macOS. Linux allows 107 bytes."""

_UNSUPPORTED = {errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.ENOTTY, errno.EOPNOTSUPP}
_NOT_WRITABLE = {errno.EROFS, errno.EPERM, *_UNSUPPORTED}

_DAEMON_NAME = "kvorum-embedded"

_PR_SET_PDEATHSIG, _PR_GET_PDEATHSIG = 1, 2
_PR_SET_CHILD_SUBREAPER = 36
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_MADV_POPULATE_READ = 22
_PROC_PIDTASKINFO = 4
_RESIDENT_SIZE = struct.Struct("8xQ80x")  # proc_taskinfo.pti_resident_size
_SIZE_IN_USE = struct.Struct("8xQ16x")  # malloc_statistics_t.size_in_use

_SO_PEEK_OFF = 42
_PEEK_OFFSET_MAX = 2**31 - 1

_BYTES_RECEIVED = {
    "TCP_CONNECTION_INFO": struct.Struct("88xQ"),  # macOS: tcp_connection_info.tcpi_rxbytes
    "TCP_INFO": struct.Struct("128xQ"),  # Linux: tcp_info.tcpi_bytes_received
}

_MONOTONIC_CLOCK = getattr(time, "CLOCK_UPTIME_RAW", getattr(time, "CLOCK_MONOTONIC", None))

monotonic: Callable[[], float] = (
    time.monotonic if _MONOTONIC_CLOCK is None else partial(time.clock_gettime, _MONOTONIC_CLOCK)
)
"""Reads the clock of `time.monotonic`, even while freezegun has replaced that function.

The client uses this, because an application's tests cannot freeze the cluster's time.
"""


class UnsupportedPlatform(RuntimeError):  # noqa: N818 - a public name
    """Kvorum cannot run on this operating system."""


def check_platform() -> None:
    """Raise `UnsupportedPlatform` on Windows. Call this before importing a node's modules."""
    if not _IS_UNIX or sys.platform == "win32":
        raise UnsupportedPlatform(
            "Windows is not supported, because Kvorum needs the file locks and signals of Linux or"
            " macOS: run it in WSL 2 or in a Linux container"
        ) from None  # hides the ImportError that a caller may be handling


# Files


def sync(descriptor: int) -> None:
    """Make a file or directory durable. On macOS, fsync leaves the data in the drive's cache."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise  # a second sync could succeed although the data is lost
        else:
            return
    os.fsync(descriptor)


def sync_directory(path: Path) -> None:
    """Make the creation and renaming of a directory's files durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


def make_directory(path: Path, mode: int = 0o700) -> None:
    """Durably create a directory and its missing parents, which get the default mode.

    An existing directory is made durable too, because whoever created it may not have done that.
    """
    path = path.resolve()
    if not path.parent.exists():
        make_directory(path.parent, 0o777)
    is_new = not path.exists()
    path.mkdir(mode, exist_ok=True)
    try:
        sync_directory(path.parent)
    except OSError as error:
        # The parent may be unreadable, or on a read-only file system that has a volume mounted.
        if error.errno != errno.EACCES and (is_new or error.errno not in _NOT_WRITABLE):
            raise


def allocate(descriptor: int, offset: int, size: int) -> None:
    """Allocate disk space for `size` bytes at the end of a file's data, which is at `offset`.

    Existing bytes do not change. Nothing else may write to the file during the call.
    """
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(descriptor, offset, size)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    _extend_with_zeros(descriptor, offset + size)


def _extend_with_zeros(descriptor: int, end: int) -> None:
    position = original_size = os.fstat(descriptor).st_size
    try:
        while position < end:
            position += os.pwrite(descriptor, bytes(min(ZEROS_BYTES, end - position)), position)
    except OSError:
        os.ftruncate(descriptor, original_size)  # or the attempt would leave the disk full
        raise


def file_size_limit() -> int | None:
    """Return the size of the largest file that this process may write, or None if it has none."""
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    return None if limit == resource.RLIM_INFINITY else limit


def drop_cached_pages(descriptor: int) -> None:
    """Make the next reads of a synced file come from the disk, if the system allows that."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


# File descriptors


def descriptor_limit() -> int:
    """Return how many files this process may have open."""
    return _finite(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def hard_descriptor_limit() -> int:
    """Return the limit on open files that `raise_descriptor_limit` asks for."""
    return _finite(resource.getrlimit(resource.RLIMIT_NOFILE)[1])


def _finite(limit: int) -> int:
    return UNLIMITED_DESCRIPTORS if limit == resource.RLIM_INFINITY else limit


def raise_descriptor_limit() -> None:
    """Raise the soft limit on open files, usually 1,024 or 256, towards the hard limit."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _finite(hard_limit)
    while wanted > descriptor_limit():
        with suppress(OSError, ValueError):  # macOS has a lower limit than the one it reports
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard_limit))
            return
        wanted //= 2


def descriptor_limit_of(pid: int) -> int | None:
    """Return how many files another process may have open, or None if that is unknown."""
    with suppress(OSError):
        for line in (PROC / f"{pid}/limits").read_text().splitlines():
            if line.startswith("Max open files"):
                return int(line.split()[3])
    return None


def open_descriptors() -> list[int]:
    """Return this process's file descriptors. Some may be closed by the time they are used."""
    with suppress(OSError):
        return list(map(int, os.listdir("/dev/fd")))  # noqa: PTH208 - twice as fast
    found, descriptor, end = [], 0, DESCRIPTOR_GAP_MAX
    while descriptor <= end:
        with suppress(OSError):
            os.get_inheritable(descriptor)  # fails if the descriptor is closed
            found.append(descriptor)
            end = descriptor + DESCRIPTOR_GAP_MAX
        descriptor += 1
    return found


# Sockets


@contextmanager
def short_path(directory: Path) -> Iterator[Path]:
    """Yield a short, absolute name for a directory, so that its sockets' names fit an address.

    On Linux, the name stays with the directory if that is moved or replaced.
    """
    descriptor = os.open(directory, getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY)
    with ExitStack() as stack:
        stack.callback(os.close, descriptor)
        name = PROC / f"self/fd/{descriptor}"
        if not name.is_dir():
            name = directory.absolute()
            if len(bytes(name)) > SOCKET_PATH_MAX // 4:
                name = Path(tempfile.mkdtemp(prefix="kvorum-", dir="/tmp"), "d")  # TMPDIR is long
                # A finalizer also runs at exit, when a clerk may still be open.
                stack.callback(weakref.finalize(stack, _remove_own, name.parent, os.getpid()))
                name.symlink_to(directory.absolute())
        yield name


def _remove_own(directory: Path, owner: int) -> None:
    if os.getpid() == owner:
        shutil.rmtree(directory, ignore_errors=True)


def start_counting(descriptor: int, name: str) -> bool:
    """Make `bytes_received` count the next 2 GiB, if this is a Unix socket with that name.

    Linux keeps no statistics for Unix sockets, but it lowers a socket's offset for MSG_PEEK by
    the size of each read. This sets the offset to its maximum, so that it counts down.
    """
    with suppress(OSError), _borrow(descriptor) as connection:
        if sys.platform == "linux" and connection.getsockname() == name:
            connection.setsockopt(socket.SOL_SOCKET, _SO_PEEK_OFF, _PEEK_OFFSET_MAX)
            return True
    return False


def bytes_received(descriptor: int) -> int | None:
    """Return how many bytes a TCP socket has received, or a Unix socket since `start_counting`.

    Return None for any other descriptor, or if the system does not count the bytes.
    """
    with suppress(OSError), _borrow(descriptor) as connection:
        if sys.platform == "linux" and connection.family == socket.AF_UNIX:
            offset = connection.getsockopt(socket.SOL_SOCKET, _SO_PEEK_OFF)
            return _PEEK_OFFSET_MAX - offset if offset > 0 else None
        for name, field in _BYTES_RECEIVED.items():
            if option := getattr(socket, name, None):
                with suppress(OSError, struct.error):
                    info = connection.getsockopt(socket.IPPROTO_TCP, option, field.size)
                    return int(field.unpack(info)[0])
    return None


@contextmanager
def _borrow(descriptor: int) -> Iterator[socket.socket]:
    connection = socket.socket(fileno=descriptor)
    try:
        yield connection
    finally:
        connection.detach()


def keep_alive(connection: socket.socket, idle_s: int, interval_s: int, probes: int) -> None:
    """Make the kernel probe an idle TCP connection, and close it if its peer does not respond."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {
        "TCP_KEEPIDLE": idle_s,
        "TCP_KEEPALIVE": idle_s,  # the same option on macOS
        "TCP_KEEPINTVL": interval_s,
        "TCP_KEEPCNT": probes,
        "TCP_USER_TIMEOUT": 1_000 * (idle_s + probes * interval_s),  # for unacknowledged data
    }
    for name, value in options.items():
        if option := getattr(socket, name, None):
            connection.setsockopt(socket.IPPROTO_TCP, option, value)


# Processes and clocks


def child_options() -> dict[str, Any]:
    """Return the `Popen` options for a child that will call `exit_with_parent`.

    The child leads a process group of its own, so Ctrl-C does not reach it.
    """
    prctl = _libc("prctl")
    if prctl and prctl(_PR_GET_PDEATHSIG, ctypes.byref(ctypes.c_int())) == 0:
        return {"start_new_session": True}  # Linux shares the CPU fairly between sessions
    # A paused child cannot poll its parent. The kernel resumes a process group when it is orphaned,
    # but only if it is in the parent's session.
    return {"process_group": 0}


def exit_with_parent(parent: int) -> None:
    """Arrange for this process to be killed when the process `parent` exits, even while paused."""
    prctl = _libc("prctl")
    if not prctl or prctl(_PR_SET_PDEATHSIG, signal.SIGKILL) != 0:
        threading.Thread(target=_poll_parent, args=(parent,), daemon=True).start()
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)  # the parent had already exited


def _poll_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(PARENT_POLL_S)
    os.kill(os.getpid(), signal.SIGKILL)


def _parents_in_proc() -> Iterator[tuple[int, int]]:
    if (PROC / "self").resolve().name != str(os.getpid()):
        return  # /proc shows the IDs of an outer namespace
    for directory in PROC.glob("[0-9]*"):
        with suppress(OSError, ValueError):  # the process has exited
            _, _, after_name = (directory / "stat").read_bytes().rpartition(b")")
            _state, parent, *_ = after_name.split()
            yield int(directory.name), int(parent)


def _parents() -> dict[int, int]:
    """Return the parent of each process, or nothing if that is unknown."""
    if (PROC / "self").exists():
        return dict(_parents_in_proc())
    with suppress(OSError, subprocess.CalledProcessError):
        command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid="]
        output = subprocess.check_output(command, stderr=subprocess.DEVNULL)  # noqa: S603 - no shell
        return {int(pid): int(parent) for pid, parent in map(bytes.split, output.splitlines())}
    return {}


def descendants(*pids: int) -> list[int]:
    """Return the children of these processes, then their children, and so on."""
    children: dict[int, list[int]] = {}
    for pid, parent in _parents().items():
        children.setdefault(parent, []).append(pid)
    found = [child for pid in pids for child in children.pop(pid, [])]
    for each in found:
        found += children.pop(each, [])
    return found


@contextmanager
def adopting_orphans() -> Iterator[None]:
    """On Linux, become the parent of each descendant whose own parent exits during the block."""
    with ExitStack() as stack:
        if prctl := _libc("prctl"):
            prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
            stack.callback(prctl, _PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))
        yield


def reap_orphans(own_child: int) -> None:
    """Reap the children that have exited, but leave `own_child` for the caller to wait for."""
    if not hasattr(os, "waitid"):
        return
    with suppress(ChildProcessError):
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if exited.si_pid == own_child:
                return
            os.waitpid(exited.si_pid, 0)


def pid_namespace() -> str:
    """Return a name that is equal in two running processes if they see the same process IDs."""
    with suppress(OSError):
        return str((PROC / "self/ns/pid").readlink())
    return ""


def mark_as_daemon() -> None:
    """Let `reap_daemons` recognize this process after it has exited, when only its name is left."""
    with suppress(OSError):
        (PROC / "self/comm").write_text(_DAEMON_NAME)


def reap_daemons() -> None:
    """If this is a container's first process, reap the daemons that it has inherited as orphans.

    The application's own children are left for it to wait for.
    """
    if os.getpid() != 1:
        return
    with suppress(OSError):
        if not os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            return
        own = (PROC / "self").readlink()  # /proc may show the IDs of an outer namespace
        zombie = rf"(?s)Name:\t{_DAEMON_NAME}\n.*State:\tZ.*PPid:\t{own}\n.*NSpid:[^\n]*\t(\d+)\n"
        for file in PROC.glob("[0-9]*/status"):
            with suppress(OSError):
                if match := re.match(zombie, file.read_text(errors="replace")):
                    (pid,) = match.groups()
                    os.waitpid(int(pid), os.WNOHANG)


def command_line(pid: int) -> list[str]:
    """Return a process's arguments, or `[]` if unknown. Without /proc, they are split at spaces."""
    with suppress(OSError):
        return os.fsdecode((PROC / f"{pid}/cmdline").read_bytes()).split("\0")[:-1]
    with suppress(OSError, subprocess.CalledProcessError):
        command = ["/bin/ps", "-ww", "-o", "args=", "-p", str(pid)]
        output = subprocess.check_output(command, stderr=subprocess.DEVNULL)  # noqa: S603 - no shell
        return os.fsdecode(output).split()
    return []


def continuous_clock() -> int:
    """Return the ID of a monotonic clock that keeps running while the machine is suspended."""
    return getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # the latter does so on macOS


def continuous_time() -> float:
    """Read the `continuous_clock`. The cluster expires a lease even while its holder sleeps."""
    return time.clock_gettime(continuous_clock())


# Memory


class _Mallinfo(ctypes.Structure):
    """glibc's struct mallinfo2."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


def resident_bytes() -> int:
    """Return this process's resident memory, including mapped files, or else its peak so far."""
    with suppress(OSError):
        return int((PROC / "self/statm").read_text().split()[1]) * mmap.PAGESIZE
    if pidinfo := _libc("proc_pidinfo"):
        info = ctypes.create_string_buffer(_RESIDENT_SIZE.size)
        pidinfo(os.getpid(), _PROC_PIDTASKINFO, ctypes.c_uint64(0), info, len(info))
        return int(_RESIDENT_SIZE.unpack(info.raw)[0])
    # The unit is KiB everywhere but on macOS, which has proc_pidinfo.
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1_024


def allocated_bytes() -> int:
    """Return how many bytes malloc has allocated, including libzmq's buffers, or 0 if unknown.

    Unlike the resident set size, this excludes LMDB's mapped pages and memory that has been freed.
    """
    if mallinfo := _libc("mallinfo2", _Mallinfo):
        info = mallinfo()
        return int(info.uordblks + info.hblkhd)
    if zone_statistics := _libc("malloc_zone_statistics"):
        statistics = ctypes.create_string_buffer(_SIZE_IN_USE.size)
        zone_statistics(None, statistics)  # None selects all zones
        return int(_SIZE_IN_USE.unpack(statistics.raw)[0])
    return 0


def trim_heap() -> None:
    """Return the heap's free pages to the operating system, which glibc rarely does by itself."""
    if malloc_trim := _libc("malloc_trim"):
        malloc_trim(ctypes.c_size_t(0))


def retain_heap() -> None:
    """Make glibc keep a few megabytes of freed memory for reuse.

    By default, glibc returns that memory to the operating system after each large response, so the
    next large response causes page faults.
    """
    if mallopt := _libc("mallopt"):
        mallopt(_M_MMAP_THRESHOLD, RETAINED_HEAP_BYTES // 4)
        mallopt(_M_TRIM_THRESHOLD, RETAINED_HEAP_BYTES)


def address_space_bytes() -> int:
    """Return the size of this process's address space, including the part that is in use."""
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if 0 <= limit < ADDRESS_SPACE_BYTES_MAX:  # no limit is -1 on Linux, and huge on macOS
        return limit
    size = ADDRESS_SPACE_BYTES_MAX
    # The program lies in the middle of its address space, so only half of that is in one piece.
    while not _can_reserve(size // 2):
        size //= 2
    return size


def _can_reserve(size: int) -> bool:
    try:
        mmap.mmap(-1, size, mmap.MAP_PRIVATE, prot=0).close()  # without access, it takes no memory
    except OSError:
        return False
    return True


def mapped_addresses(file: Path) -> range:
    """Return the addresses at which this process has mapped `file`. It is empty if unknown.

    The mapping is found by inode, because the kernel may list the file under a different path.
    """
    inode = file.stat().st_ino
    with suppress(OSError):
        for line in (PROC / "self/maps").read_text(errors="replace").splitlines():
            addresses, _, _, _, mapped_inode, *path = line.split(maxsplit=5)
            if int(mapped_inode) == inode and path and path[0].endswith(file.name):
                start, end = addresses.split("-")
                return range(int(start, 16), int(end, 16))
    return range(0)


def unmap(addresses: range) -> None:
    """Drop pages of a mapped file from this process's resident memory, if the system allows that.

    The addresses stay valid: the kernel maps a page again when it is next read.
    """
    madvise = _libc("madvise")
    if addresses and madvise and hasattr(mmap, "MADV_DONTNEED"):
        start, length = ctypes.c_void_p(addresses.start), ctypes.c_size_t(len(addresses))
        if madvise(start, length, mmap.MADV_DONTNEED):
            raise OSError(ctypes.get_errno(), "madvise failed to unmap the database pages")


def major_faults(*, this_thread: bool = False) -> int:
    """Return how often this process, or this thread, has waited for the disk to read a page."""
    who = resource.RUSAGE_SELF
    if this_thread:
        who = getattr(resource, "RUSAGE_THREAD", who)
    return resource.getrusage(who).ru_majflt


def is_in_memory(addresses: range) -> bool:
    """Return whether these mapped pages can be read without the disk.

    The result is False if that is unknown, because the addresses may not be mapped at all.
    """
    start, size = _from_page_start(addresses)
    pages = (ctypes.c_char * -(-size // mmap.PAGESIZE))()
    has_failed = _mincore()(start, size, pages)
    return not has_failed and 0 not in pages.raw


def read_memory(addresses: range) -> bytes:
    """Return a copy of this process's memory at these addresses, which must be mapped."""
    return ctypes.string_at(addresses.start, len(addresses))


def start_reading(addresses: range) -> None:
    """Ask the kernel to read exactly these mapped pages from the disk, in the background."""
    _advise(addresses, mmap.MADV_WILLNEED)


def wait_for_reading(addresses: range) -> None:
    """Wait until these mapped pages are in memory. Before Linux 5.14, return at once."""
    _advise(addresses, _MADV_POPULATE_READ)


def _advise(addresses: range, advice: int) -> None:
    if madvise := _libc("madvise"):
        start, size = _from_page_start(addresses)
        madvise(ctypes.c_void_p(start), ctypes.c_size_t(size), advice)


def _from_page_start(addresses: range) -> tuple[int, int]:
    """Return an aligned start and a size. LMDB's pages may be smaller than the kernel's."""
    offset = addresses.start % mmap.PAGESIZE
    return addresses.start - offset, offset + len(addresses)


@cache
def _mincore() -> Any:  # noqa: ANN401 - C functions are untyped
    # PyDLL keeps the GIL. Getting that back would take much longer than this call does.
    function = ctypes.PyDLL(None).mincore
    function.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_void_p
    return function


@cache
def _libc(name: str, result: type = ctypes.c_int) -> Any:  # noqa: ANN401 - C functions are untyped
    """Return a function of the C library, or None if this system does not have it."""
    try:
        function = getattr(ctypes.CDLL(None, use_errno=True), name)
    except (AttributeError, OSError):
        return None
    function.restype = result
    return function


# Encryption

SODIUM_NAMES = "libsodium.so.26", "libsodium.so.23"

SODIUM_VERSION_MAX = 1, 0, 21
"""Some builds of the next version encrypt with AVX-512."""

SODIUM_FUNCTIONS = (
    *("crypto_box", "crypto_box_afternm", "crypto_box_beforenm", "crypto_box_easy_afternm"),
    *("crypto_box_open", "crypto_box_open_afternm", "crypto_box_open_easy_afternm"),
    *("crypto_box_keypair", "crypto_scalarmult_base", "crypto_secretbox", "crypto_secretbox_open"),
    *("randombytes", "sodium_allocarray", "sodium_free", "sodium_init"),
)
"""What libzmq calls. All of them must come from one library, because it initializes only one."""


def avoid_slow_encryption() -> None:
    """Make libzmq use the system's libsodium, if the one in pyzmq would slow this processor.

    This affects all libraries that the process loads later, so never call it in an application.
    """
    if "zmq" not in sys.modules and is_slowed_by_avx512() and (name := sodium_without_avx512()):
        with suppress(OSError):
            ctypes.CDLL(name, ctypes.RTLD_GLOBAL)


def is_slowed_by_avx512() -> bool:
    """Return whether this is a Skylake or Cascade Lake Xeon, which lowers its clock for AVX-512."""
    with suppress(OSError), (PROC / "cpuinfo").open("rb") as file:
        first_core = b"".join(takewhile(lambda line: line != b"\n", file))
        marks = b"GenuineIntel", b"cpu family\t: 6\n", b"model\t\t: 85\n", b" avx512f"
        return all(mark in first_core for mark in marks)
    return False


def sodium_without_avx512() -> str | None:
    """Return the name of a suitable libsodium on this system, if there is one."""
    for name in SODIUM_NAMES:
        with suppress(OSError, AttributeError, ValueError):
            library = ctypes.CDLL(name, ctypes.RTLD_LOCAL)
            library.sodium_version_string.restype = ctypes.c_char_p
            version = tuple(map(int, library.sodium_version_string().split(b".")))
            is_complete = all(hasattr(library, function) for function in SODIUM_FUNCTIONS)
            if is_complete and version <= SODIUM_VERSION_MAX:
                return name
    return None
