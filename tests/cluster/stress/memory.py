"""Limits the memory of a node, including its page cache, with a Linux cgroup."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

CGROUPS = Path("/sys/fs/cgroup")


@contextmanager
def memory_limit(limit_bytes: int) -> Iterator[list[str]]:
    """Yield a command prefix that limits a process, which must exit before the block does."""
    if not limit_bytes:
        yield []
        return
    parent, limit_file = CGROUPS, "memory.max"
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == "memory":  # version 1
            parent, limit_file = CGROUPS / f"memory{path}", "memory.limit_in_bytes"
    try:
        group = Path(mkdtemp(prefix="kvorum-", dir=parent))
    except OSError as error:
        sys.exit(f"cannot limit memory ({error}): run as root, or pass --memory-mib 0")
    try:
        (group / limit_file).write_text(str(limit_bytes))
        yield ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()
