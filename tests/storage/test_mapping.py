"""Pages that were read count as resident memory until they are unmapped."""

import re
from pathlib import Path

import pytest

from kvorum.storage.directory import open_node
from kvorum.storage.state import StateStore
from tests.storage.fakes import IDENTITY, fill, pairs, position

ROWS = {b"%05d" % number: b"%05d" % number * 100 for number in range(10_000)}

needs_maps = pytest.mark.skipif(not Path("/proc/self").exists(), reason="requires /proc")


@pytest.fixture
def state(directory):
    """A state with 10,000 keys, all of which have been read."""
    node = open_node(directory / "n1", IDENTITY)
    state = StateStore(node.state)
    fill(state, 1, ROWS)
    assert dict(pairs(state)) == ROWS
    yield state
    state.close()
    node.close()


@needs_maps
def test_unmapped_pages_can_be_read_again(state):
    file = state.disk.path / "data.mdb"
    assert resident_kb(file) > 1_000

    state.disk.unmap_pages()

    assert resident_kb(file) == 0
    assert dict(pairs(state)) == ROWS


@needs_maps
def test_a_flush_unmaps_the_pages_it_reads(state):
    for number, key in enumerate(ROWS):
        state.keyspaces[0].put(2, key, b"%d" % number)
    state.freeze(b"", position(2), {0: 0})

    state.flush()

    assert resident_kb(state.disk.path / "data.mdb") < 1_000
    state.release()
    assert [value for _, value in pairs(state)[:3]] == [b"0", b"1", b"2"]


def resident_kb(file: Path) -> int:
    """Return how much of the file is resident in this process."""
    smaps = Path("/proc/self/smaps").read_text()
    match = re.search(rf"{file}\n.*?Rss: +(\d+)", smaps, re.DOTALL)
    assert match
    return int(match[1])
