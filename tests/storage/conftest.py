"""Fixtures for LMDB directories, on tmpfs where possible so that syncs are free."""

import os
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import lmdb
import pytest

from kvorum.storage import lmdb_file
from kvorum.storage.directory import NodeDirectory, open_node
from kvorum.storage.lmdb_env import free_bytes, open_environment
from kvorum.storage.state import StateStore
from tests.storage.fakes import DISK_BYTES, IDENTITY
from tests.storage.pages import ENGINE
from tests.support.smalldisk import mounted

MEMORY = Path("/dev/shm")
ENOUGH_BYTES = 1 << 30


@pytest.fixture(autouse=True, scope="module")
def _engine() -> Iterator[None]:
    with patch.object(lmdb_file, "ENGINE", ENGINE):
        yield


@pytest.fixture
def directory() -> Iterator[Path]:
    """An empty temporary directory."""
    with TemporaryDirectory(dir=fast_tmp_root()) as name:
        yield Path(name)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A small, separate file system. Mounting it requires root."""
    with mounted(tmp_path / "disk", DISK_BYTES) as disk:
        yield disk


@pytest.fixture
def opened(small_disk: Path) -> Iterator[NodeDirectory]:
    """An open node directory on the small disk."""
    node = open_node(small_disk / "n1", IDENTITY)
    yield node
    node.close()


@pytest.fixture
def environment(directory: Path) -> Iterator[lmdb.Environment]:
    opened = open_environment(directory / "state", IDENTITY)
    yield opened
    opened.close()


@pytest.fixture
def state(environment: lmdb.Environment) -> Iterator[StateStore]:
    opened = StateStore(environment)
    yield opened
    opened.close()


def fast_tmp_root() -> Path | None:
    """Return /dev/shm if it has enough space, or None for the system default."""
    is_usable = MEMORY.is_dir() and os.access(MEMORY, os.W_OK)
    return MEMORY if is_usable and free_bytes(MEMORY) > ENOUGH_BYTES else None
