"""The format of new files is Kvorum's choice, and a file of another format still works."""

import mmap
import os
import subprocess
import sys
from contextlib import closing
from unittest.mock import patch

import pytest

from kvorum.storage import lmdb_file
from kvorum.storage.directory import open_node
from kvorum.storage.errors import STATE, Damaged
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.log import LogStore
from kvorum.storage.page_cache import PageCache
from kvorum.storage.state import StateStore
from tests.storage.fakes import HARD_STATE, IDENTITY, commands, fill, pairs
from tests.storage.pages import PAGE_BYTES, needs_known_layout

CREATE = """
import sys
from pathlib import Path
from kvorum.storage.identity import Identity
from kvorum.storage.lmdb_env import open_environment
open_environment(Path(sys.argv[1]), Identity("test", 1))
"""


def test_new_files_do_not_follow_the_default_of_the_lmdb_package(directory):
    variables = os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}

    subprocess.run([sys.executable, "-c", CREATE, directory / STATE], env=variables, check=True)

    assert lmdb_file.has_known_layout(directory / STATE / "data.mdb")


def test_a_node_works_on_files_of_an_unknown_layout(directory):
    entries = tuple(commands(1, b"entry"))
    with patch.object(lmdb_file, "ENGINE", 1), closing(open_node(directory, IDENTITY)) as node:
        log = LogStore(node.log)
        log.write(0, HARD_STATE, None, 1, entries)
        with closing(StateStore(node.state)) as state:
            fill(state, 1, {b"key": b"value"})

    with closing(open_node(directory, IDENTITY)) as node, closing(StateStore(node.state)) as state:
        state.read_through(PageCache())
        assert not state.disk.has_known_layout
        assert pairs(state) == [(b"key", b"value")]
        assert LogStore(node.log).load(0).entries == entries


@needs_known_layout
@pytest.mark.parametrize("meta_page", range(lmdb_file.META_PAGES))
def test_a_damaged_format_number_is_not_taken_for_a_newer_format(meta_page, directory):
    open_environment(directory / STATE, IDENTITY).close()
    with (directory / STATE / "data.mdb").open("r+b") as file:
        os.pwrite(file.fileno(), b"\x09", meta_page * PAGE_BYTES + 20)

    with pytest.raises(Damaged):
        open_environment(directory / STATE, IDENTITY)


@needs_known_layout
@pytest.mark.skipif(sys.platform != "linux", reason="requires /proc")
def test_no_page_of_a_file_in_memory_counts_as_missing(state):
    """With large kernel pages, every second page of LMDB starts in the middle of one."""
    values = {b"%05d" % number: bytes(100) for number in range(3_000)}
    fill(state, 1, values)
    assert state.disk.usage().used_bytes > 4 * mmap.PAGESIZE
    (state.disk.path / "data.mdb").read_bytes()
    cache = PageCache()
    cache.on_disk_reads(len(values))
    state.read_through(cache)

    assert dict(cache.without_waiting(lambda: pairs(state))) == values
