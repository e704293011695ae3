"""Damaged data is never served or passed on, and verification finds it."""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from struct import pack, unpack_from

import pytest

from kvorum.messages.history import LATEST, CorruptRecord, position_of
from kvorum.storage.damage import CRASH_REPORT, clear_mark, damage_behind, mark_damaged
from kvorum.storage.directory import open_node
from kvorum.storage.errors import LOG, STATE, Damaged
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.log import LogStore
from kvorum.storage.state import StateStore
from tests import ROOT
from tests.storage.chunks import read
from tests.storage.damage import VALUES, alter, write_node
from tests.storage.fakes import IDENTITY, fill, pairs, put
from tests.storage.pages import BRANCH, PAGE_BYTES, hide_rows, needs_known_layout, pages_with


def flip(offset: int) -> Callable[[bytes], bytes]:
    return lambda raw: bytes(byte ^ (at == offset % len(raw)) for at, byte in enumerate(raw))


def assert_detected(state: StateStore) -> None:
    """Check that verification fails, and that no complete snapshot can be read."""
    with pytest.raises(CorruptRecord):
        state.verify(state.new_verifier(), sys.maxsize)
    with pytest.raises(CorruptRecord):
        read(state)


@pytest.mark.parametrize("table", [b"k", b"v", b"b"])
def test_a_flipped_bit_anywhere_in_a_keys_rows_is_not_served(table, state):
    fill(state, 1, {b"a": bytes(2_000)})
    for offset in range(45):
        alter(state, table, flip(offset))
        with pytest.raises(CorruptRecord):
            state.keyspaces[0].get(b"a")
        with pytest.raises(CorruptRecord):
            pairs(state)
        alter(state, table, flip(offset))
    assert pairs(state) == [(b"a", bytes(2_000))]


@pytest.mark.parametrize("change", [flip(-1), lambda _: None], ids=["altered", "missing"])
@pytest.mark.parametrize("prefix", [b"a", b"b", b"c", b"d", b"k", b"se", b"sc", b"sl", b"sw", b"v"])
def test_verification_and_snapshots_fail_on_any_damaged_row(prefix, change, state):
    for revision in range(1, 34):
        put(state, revision, {b"hot": b"", b"gone": b""})
    fill(state, 34, {b"large": bytes(2_000), b"gone": None})
    state.verify(state.new_verifier(), sys.maxsize)

    alter(state, prefix, change)

    assert_detected(state)


@pytest.mark.parametrize("length", range(4))
@pytest.mark.parametrize("prefix", [b"a", b"b", b"k", b"sl", b"v"])
def test_a_row_that_is_shorter_than_a_checksum_is_damage(prefix, length, state):
    fill(state, 1, {b"a": bytes(2_000)})
    alter(state, prefix, lambda value: value[:length])

    with pytest.raises(CorruptRecord):
        pairs(state)
    with pytest.raises(CorruptRecord):
        fill(state, 2, {b"a": None}, compacted=2)


@pytest.mark.parametrize("part", [LOG, STATE])
@pytest.mark.parametrize(
    "step",
    [
        pytest.param(101, marks=pytest.mark.slow),
        pytest.param(7, marks=pytest.mark.exhaustive),
    ],
)
def test_no_flipped_bit_causes_a_wrong_result_or_an_internal_error(part, step, directory):
    command = [sys.executable, "-m", "tests.storage.flips", part, str(directory), str(step)]

    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert result.returncode == 0, result.stdout + result.stderr


def test_a_row_under_the_wrong_key_is_not_served(state):
    """A misdirected page write leaves a row that is internally consistent."""
    fill(state, 1, {b"a": b"1", b"b": b"2"})
    with state.disk.environment.begin(db=state.slots[0][0]) as txn:
        other = txn.get(b"kb")
    alter(state, b"ka", lambda _: other)

    with pytest.raises(CorruptRecord, match="b'ka'"):
        state.keyspaces[0].get(b"a")


@pytest.mark.parametrize("change", [flip(9), lambda _: None], ids=["altered", "missing"])
def test_damaged_history_is_not_served(change, state):
    """Historical reads and watches raise, while current reads still work."""
    fill(state, 1, {b"a": b"old"})
    fill(state, 2, {b"a": b"new"})
    alter(state, b"v", change)

    assert pairs(state) == [(b"a", b"new")]
    with pytest.raises(CorruptRecord):
        pairs(state, 1)
    with pytest.raises(CorruptRecord):
        state.keyspaces[0].events(b"", b"", position_of(1, 0), LATEST)


def test_a_flush_does_not_conceal_a_missing_row(state):
    fill(state, 1, VALUES)
    alter(state, b"kkey0001", lambda _: None)

    with suppress(CorruptRecord):
        fill(state, 2, {b"key0001": b"again", b"key0002": None})

    assert_detected(state)


@needs_known_layout
def test_a_space_that_lost_all_rows_but_its_status_does_not_look_empty(state):
    fill(state, 1, {b"a": b"1"})
    hide_rows(state.disk.path / "data.mdb", b"ka", keep=1)
    state.adopt()

    with pytest.raises(CorruptRecord):
        state.keyspaces[0].get(b"a")
    assert_detected(state)


@needs_known_layout
def test_keys_hidden_by_a_bit_in_a_leaf_header_are_not_omitted(state):
    fill(state, 1, VALUES)
    hide_rows(state.disk.path / "data.mdb", b"kkey0300")
    state.adopt()

    assert_reads_are_right_or_fail(state)
    assert_detected(state)


@pytest.mark.parametrize("shift", [-1, 1])
@needs_known_layout
def test_a_damaged_branch_page_does_not_hide_keys_from_a_search(shift, state):
    """A scan still finds every key. Only a search from the root is sent to the wrong leaf."""
    fill(state, 1, VALUES)
    file = state.disk.path / "data.mdb"
    for start, page in pages_with(file, b"kkey0", BRANCH):
        separator = list(re.finditer(rb"kkey0(\d)(\d)\d", page))[2]
        moved = b"%03d" % (int(separator[0][-3:]) + 2 * shift)
        with file.open("r+b") as stream:
            os.pwrite(stream.fileno(), moved, start + separator.start(1))
    state.adopt()

    assert_reads_are_right_or_fail(state)
    assert_detected(state)


@pytest.mark.parametrize("bit", range(8))
def test_a_flipped_bit_in_a_stored_key_never_hides_it(bit, state):
    fill(state, 1, VALUES)
    file = state.disk.path / "data.mdb"
    intact = file.read_bytes()
    starts = [match.start() for match in re.finditer(b"kkey0310", intact)]
    with file.open("r+b", buffering=0) as stream:
        for index in range(8):
            for offset in (start + index for start in starts):
                os.pwrite(stream.fileno(), bytes([intact[offset] ^ 1 << bit]), offset)
            state.adopt()
            assert_reads_are_right_or_fail(state, list(VALUES)[305:315])
            for start in starts:
                os.pwrite(stream.fileno(), b"kkey0310", start)


def assert_reads_are_right_or_fail(state: StateStore, keys=VALUES) -> None:
    failures = 0
    for key in keys:
        try:
            assert state.keyspaces[0].get(key) == VALUES[key]
        except CorruptRecord:
            failures += 1
    assert failures
    with suppress(CorruptRecord):
        assert dict(pairs(state)) == VALUES


def test_a_segment_is_verified_once_for_all_missing_keys(state):
    fill(state, 1, {b"a": b"1"})
    keyspace = state.keyspaces[0]
    assert keyspace.get(b"b") is None
    keyspace._disk.live._verify = None

    assert keyspace.get(b"c") is None


def test_a_state_with_a_missing_database_is_refused(environment, state):
    """A flipped bit in a database's name makes LMDB report it as missing."""
    fill(state, 1, {b"a": b"1"})
    with environment.begin(write=True) as txn:
        txn.drop(state.slots[0][0])
    with pytest.raises(Damaged, match="the state is damaged"):
        StateStore(environment)


def test_keys_without_a_header_are_refused(environment, state):
    """Replaying the log from the start would apply entries twice."""
    fill(state, 1, {b"a": b"1"})
    with environment.begin(write=True) as txn:
        txn.delete(b"saved")
    with pytest.raises(Damaged, match="no header record"):
        StateStore(environment)
    with pytest.raises(Damaged, match="header record is missing"):
        state.verify(state.new_verifier(), 1)


@needs_known_layout
def test_entries_hidden_at_the_end_of_the_log_are_detected(directory):
    """Losing the last entries leaves no gap in the log, but they may have been acknowledged."""
    write_node(directory)
    hide_rows(directory / LOG / "data.mdb", bytes(15) + b"\x07" + bytes(7) + b"\x01")

    with pytest.raises(Damaged, match="invalid header"):
        open_node(directory, IDENTITY)
    environment = open_environment(directory / LOG, IDENTITY)  # without checking the pages
    with closing(environment), pytest.raises(Damaged, match="7 were"):
        LogStore(environment).load(0)


@needs_known_layout
def test_a_damaged_meta_page_does_not_undo_the_last_log_write(directory):
    write_node(directory)
    with (directory / LOG / "data.mdb").open("r+b") as file:
        ids = [unpack_from("=144xQ", file.read(PAGE_BYTES))[0] for _ in range(2)]
        os.pwrite(file.fileno(), pack("=Q", min(ids) + 64), ids.index(min(ids)) * PAGE_BYTES + 144)

    with pytest.raises(Damaged, match="the log is damaged: LMDB's meta pages"):
        open_node(directory, IDENTITY)


@pytest.mark.parametrize(
    "offset", [0, 4, 10, 12, 14], ids=["page number", "high", "kind", "lower", "upper"]
)
@pytest.mark.parametrize("page", ["entries", "free list"])
@needs_known_layout
def test_a_damaged_page_header_in_the_log_is_found_before_a_write_uses_it(page, offset, directory):
    """The rows may all be readable, but the next write would free or overwrite the wrong bytes."""
    write_node(directory)
    file = directory / LOG / "data.mdb"
    data = bytearray(file.read_bytes())
    _, free_root = max(
        unpack_from("=144xQ", data, at) + unpack_from("=80xQ", data, at) for at in (0, PAGE_BYTES)
    )
    starts = [start for start, _ in pages_with(file, bytes(15) + b"\x07" + bytes(7) + b"\x01")]
    for start in starts if page == "entries" else [free_root * PAGE_BYTES]:
        data[start + offset] ^= 16
    file.write_bytes(data)

    with pytest.raises(Damaged, match="the log is damaged"):
        open_node(directory, IDENTITY)


def test_a_damaged_identity_is_not_mistaken_for_another_owner(directory):
    write_node(directory)
    file = directory / STATE / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b'"node": 1', b'"node": 3'))

    with pytest.raises(Damaged, match="identity record"):
        open_node(directory, IDENTITY)


@pytest.mark.parametrize("part", [LOG, STATE])
def test_marked_data_does_not_open_until_the_mark_is_cleared(part, directory):
    write_node(directory)
    mark_damaged(directory, damage := Damaged(part, "it is wrong"))

    for _ in range(2):
        with pytest.raises(Damaged, match=f"the {part} is damaged: it is wrong"):
            open_node(directory, IDENTITY)
    clear_mark(directory, damage)
    open_node(directory, IDENTITY).close()


CRASH = """
import os, sys
from pathlib import Path
from kvorum.storage.damage import crash_reports
from kvorum.storage.directory import open_node
from kvorum.storage.identity import Identity
from kvorum.storage.log import LogStore
from kvorum.storage.state import StateStore
path, part = Path(sys.argv[1]), sys.argv[2]
with crash_reports(path, lambda *_, **__: None, lambda _: None):
    node = open_node(path, Identity("test", 1))
    log, state = LogStore(node.log), StateStore(node.state)
    if part == "other":
        os.abort()
    os.truncate(path / part / "data.mdb", 8192)
    log.load(0)
    state.verify(state.new_verifier(), 2**40)
"""


@pytest.mark.parametrize("part", [LOG, STATE, "other"])
def test_a_crash_is_blamed_on_the_environment_that_was_in_use(part, directory):
    write_node(directory)
    command = [sys.executable, "-c", CRASH, str(directory), part]

    assert subprocess.run(command, check=False).returncode < 0

    damage = damage_behind((directory / CRASH_REPORT).read_text())
    assert (damage.part if damage else "other") == part


@pytest.mark.parametrize("bit", [20, 35, 51])
@needs_known_layout
def test_a_file_that_claims_too_many_pages_is_damaged(tmp_path, bit):
    open_environment(tmp_path / STATE, IDENTITY).close()
    with (tmp_path / STATE / "data.mdb").open("r+b") as file:
        for meta_page in range(2):
            os.pwrite(file.fileno(), pack("=Q", 1 << bit), meta_page * PAGE_BYTES + 136)

    with pytest.raises(Damaged):
        open_environment(tmp_path / STATE, IDENTITY)
