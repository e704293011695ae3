"""The errors that the storage layer raises."""

from pathlib import Path

REBUILD_HINT = (
    "check that the right volume is mounted, and that no file was moved. Otherwise run `kvorum"
    " member rebuild`, which sets the node's data aside and resyncs it. That loses nothing if the"
    " other nodes have a quorum"
)
"""The advice in errors about damage that a node cannot repair by itself."""

LOG, STATE = "log", "state"
"""The two parts of a node's data. Each is an LMDB environment in the directory of that name."""

REGIONS = "regions"
"""The directory that holds an LMDB environment for each of a node's replicas in sharded spaces."""


class StorageUnusable(Exception):
    """The data on disk cannot be used. The message tells the user why, and what to do."""


class Inaccessible(StorageUnusable):
    """The system refused access to a file, which says nothing about its contents."""

    def __init__(self, path: Path, error: OSError) -> None:
        super().__init__(
            f"cannot use {path}: {error.strerror}. Check the volume, and that the node's user is"
            " the owner of all its files (`chown -R`)"
        )


class Damaged(StorageUnusable):
    """Stored data is damaged, so the node has to replace it with data from the other nodes.

    Attributes:
        part: What is damaged: "log" (the Raft log), "state" (the key-value data), or the directory
            name of one region replica's data.
        detail: What is wrong with it.
    """

    def __init__(self, part: str, detail: object) -> None:
        super().__init__(f"the {part} is damaged: {detail}")
        self.part = part
        self.detail = str(detail)


class OutOfAddressSpace(StorageUnusable):
    """The process may not map another file."""


class OutOfSpace(Exception):
    """The disk is full and nothing was written. The write may be retried once there is space."""


class DiskFailed(Exception):
    """A write or sync failed, so the disk's contents are unknown and the node must stop."""


class CopyFailed(Exception):
    """The compact copy of a file could not be written. The file itself is unchanged."""

    def __init__(self, directory: Path, reason: object) -> None:
        super().__init__(f"cannot defragment {directory.name}/data.mdb: {reason}")
