"""Builds a container's file system in a new mount namespace, and executes its command there.

The argument is a JSON object; see `Container.spawn` in containers.py.
"""

import ctypes
import json
import os
import sys
from pathlib import Path

READ_ONLY, REMOUNT, BIND, RECURSIVE = 1, 32, 4096, 16384

libc = ctypes.CDLL(None, use_errno=True)


def mount(source: str, target: Path, flags: int, kind: bytes | None = None) -> None:
    if libc.mount(source.encode(), bytes(target), kind, ctypes.c_ulong(flags), None):
        raise OSError(ctypes.get_errno(), f"cannot mount {source} on {target}")


def main(
    root: str,
    mounts: list[tuple[str, str, bool]],
    read_only: bool,
    command: list[str],
    environment: dict[str, str],
) -> None:
    os.umask(0o022)
    mount("root", Path(root), 0, b"tmpfs")
    for source, path, is_read_only in mounts:
        target = Path(root + path)
        if not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            (target.mkdir if Path(source).is_dir() else target.touch)()
        mount(source, target, BIND | RECURSIVE)
        if is_read_only:
            mount("", target, REMOUNT | BIND | READ_ONLY)
    if read_only:
        mount("", Path(root), REMOUNT | BIND | READ_ONLY)
    os.chroot(root)
    os.chdir("/")
    os.execvpe(command[0], command, environment)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
