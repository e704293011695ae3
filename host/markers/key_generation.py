"""Records the newest generation of cluster.key that the nodes of a data directory have used.

Otherwise a restored file or a rolled-back secret would bring a retired key back at the next start.
"""

from contextlib import suppress
from pathlib import Path

from ...config import ConfigError
from ...net import keys
from . import KEY_GENERATION


def check_generation(data: Path, key: keys.ClusterKey) -> None:
    """Raise `ConfigError` if a node has used a newer key in this directory."""
    if key.generation < (newest := _recorded(data, key.cluster)):
        raise ConfigError(
            f"{data / keys.FILE} is outdated: it has generation {key.generation}, and this host has"
            f" used generation {newest}. Install the current file with `kvorum key install`"
        )


def record_generation(data: Path, key: keys.ClusterKey) -> None:
    """Record that a node uses this key. Call it repeatedly, because the disk may be full."""
    if key.generation and key.generation > _recorded(data, key.cluster):
        with suppress(OSError):
            KEY_GENERATION.write(data, f"{key.cluster} {key.generation}\n")


def _recorded(data: Path, cluster: str) -> int:
    try:
        recorded_cluster, generation = KEY_GENERATION.read(data).split()
        return int(generation) if recorded_cluster == cluster else 0
    except OSError, ValueError:
        return 0
