"""The directory into which `kvorum recover` writes the new cluster.

Until the data is complete, a marker file keeps other commands from using the directory. The marker
names the new cluster and its node, so that the next attempt deletes only what this one wrote.
"""

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ...config import EMBEDDED_CONFIG, ConfigError
from ...host import members_file
from ...host.audit import audit_files
from ...net import keys
from ...platforms.files import exists, make_directory, sync, sync_directory
from ..files import deletion
from ..files.data_directory import RECOVERY_MARKER, make_private, try_lock


def check_recovery_target(data: Path) -> None:
    """Raise `ConfigError` unless `data` is missing, empty or left by an unfinished recovery."""
    if not exists(data) or exists(data / RECOVERY_MARKER):
        return
    if not data.is_dir() or any(path.name != "lost+found" for path in data.iterdir()):
        raise ConfigError(f"{data} already exists: choose another directory with --into")


@contextmanager
def recovery_target(data: Path, name: str) -> Iterator[None]:
    """Create a data directory with a new key, into which the `with` block copies the node `name`.

    Raises:
        ConfigError: The directory has other contents, or is in use.
    """
    check_recovery_target(data)
    make_directory(data)
    with (data / RECOVERY_MARKER).open("a+") as marker:
        if not try_lock(marker.fileno(), fcntl.LOCK_EX):
            raise ConfigError(f"another recovery into {data} is running: wait for it to finish")
        marker.seek(0)
        if earlier := marker.read().strip():
            earlier_cluster, _, earlier_name = earlier.partition(" ")
            _delete_attempt(data, earlier_cluster, earlier_name)
        for path in _files_of_attempt(data, name):
            if exists(path):
                raise _not_ours(path)
        key = keys.new_key()
        marker.truncate(0)
        marker.write(f"{key.cluster} {name}\n")
        marker.flush()
        sync(marker.fileno())
        sync_directory(data)
        try:
            make_private(data)
            keys.install_key(data, key)
            yield
        except BaseException:
            # The marker stays, or `kvorum up` would create an empty cluster.
            _delete_attempt(data, key.cluster, name)
            raise
        sync_directory(data)
        (data / RECOVERY_MARKER).unlink()
        sync_directory(data)


def _files_of_attempt(data: Path, name: str) -> list[Path]:
    names = (name, members_file.FILE, EMBEDDED_CONFIG, keys.FILE)
    return [*audit_files(data, name), *(data / each for each in names)]


def _delete_attempt(data: Path, cluster_id: str, name: str) -> None:
    node = data / name
    if exists(data / keys.FILE) and keys.read_cluster_id(data) != cluster_id:
        raise _not_ours(data / keys.FILE)
    if exists(node) and not deletion.is_node_directory(node):
        raise _not_ours(node)
    deletion.check_cluster([node], cluster_id)
    deletion.delete(_files_of_attempt(data, name))
    sync_directory(data)


def _not_ours(path: Path) -> ConfigError:
    return ConfigError(
        f"{path} is in the way, and the unfinished recovery may not have written it: move it away,"
        " or choose another directory with --into"
    )
