"""Names the file that holds a command's output until that is complete."""

import os
from pathlib import Path


def partial_file(path: Path) -> Path:
    """Return `path` with ".part" appended, or a name of this user's own if another user has that.

    A command that was killed under `sudo` leaves such a file. It is not deleted, because a file
    that cannot be opened cannot be checked for the lock of a command that is still writing it.
    """
    partial = path.with_name(f"{path.name}.part")
    try:
        is_foreign = os.geteuid() not in (0, partial.lstat().st_uid)
    except OSError:  # if it is not just missing, opening it reports the error
        return partial
    return path.with_name(f"{path.name}.{os.geteuid()}.part") if is_foreign else partial
