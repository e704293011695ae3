"""Runs an embedded node for a command, such as `clerk get`, while its application is stopped."""

from contextlib import AbstractContextManager, closing, nullcontext
from pathlib import Path

from ...host.markers import CLOSED, DOWN, FIRST_START
from ...platforms.files import make_directory
from ..files.data_directory import check_format, is_attached
from ..handle import ClusterHandle
from . import directory
from .attachment import Attachment
from .errors import OpenError
from .startup import startup_lock


def keep_running(
    cluster: ClusterHandle, *, any_member: bool = False
) -> AbstractContextManager[object]:
    """Attach to an embedded single node until the `with` block ends, and start it if necessary.

    This does nothing for other clusters. A member of a larger embedded cluster may be stopped on
    purpose while the others serve, so it is started only with `any_member`.

    Raises:
        OpenError: The node did not start, or `kvorum down` has stopped it while its application
            has it open.
        ConfigError: The data has another format.
    """
    is_single = len(cluster.config.nodes) == 1
    if not (cluster.embedded_node and (is_single or any_member)):
        return nullcontext()
    data = cluster.data
    check_format(data)
    with startup_lock(data):
        if DOWN.exists(data) and is_attached(data):
            raise OpenError(
                f"the node in {data} is not running, because `kvorum down` stopped it while its"
                " application has it open: run `kvorum node restart`, or stop the application"
            )
        return closing(Attachment(data))


def create_closed(data: Path) -> None:
    """Set up a directory, if it is empty, so that whoever starts its node creates a closed cluster.

    The directory may contain a saved cluster.key, which the cluster then uses.
    """
    directory.check(data, None)
    make_directory(data)
    with startup_lock(data):
        if directory.is_empty(data):
            FIRST_START.write(data, CLOSED)
            directory.create(data)
