"""The exceptions of `kvorum.open`."""

from ...client.errors import KvorumError


class OpenError(KvorumError):
    """An embedded node could not be started, for example because its address is in use."""


class DirectoryLocked(OpenError):
    """The directory is in use by a process that the application cannot attach to."""


class DirectoryUnwritable(OpenError):
    """The directory cannot be created or written to, or its node belongs to another user."""


class ForeignDirectory(OpenError):
    """The directory holds something other than this host's embedded node."""


class WrongKey(OpenError):
    """The key is malformed, or is not that of the directory or of the cluster to join."""


class ClusterUnreachable(OpenError):
    """An empty directory could not join, because no other host or no leader responded."""
