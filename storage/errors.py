"""The errors that the storage layer raises."""

REBUILD_HINT = "run `kvorum member rebuild` to wipe the node and resync it from its peers"
"""The advice in every error about damaged data. It works as long as a quorum has its data."""


class StorageUnusable(Exception):
    """The data on disk cannot be used. The message tells the user why, and what to do."""


class OutOfSpace(Exception):
    """The disk is full and nothing was written. The write may be retried once there is space."""


class DiskFailed(Exception):
    """A write or sync failed, so the disk's contents are unknown and the node must stop."""
