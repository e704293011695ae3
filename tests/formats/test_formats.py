"""This version reads the samples of every feature level, and writes records as they were."""

import fcntl
import json
import tarfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, get_args

import msgpack
import pytest

import kvorum
from kvorum.backup.file import BackupReader
from kvorum.backup.merge import merge_backup
from kvorum.cluster.files.data_directory import ATTACH_LOCK, has_supervisor
from kvorum.host.members_file import read_members_file
from kvorum.kv.commands import COMMANDS, FEATURE_LEVEL
from kvorum.messages import client_codec, codec
from kvorum.messages.client import Counters
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import decode_meta, encode_meta
from kvorum.messages.payload import LogRequest
from kvorum.messages.peer import Membership, Snapshot
from kvorum.net.keys import read_key
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.snapshot import SnapshotWriter
from kvorum.storage.state import StateStore
from tests.cluster.embedded.processes import run
from tests.formats import application
from tests.formats.contents import contents_of, opened_node
from tests.formats.records import CODECS, describe, restricted
from tests.storage.fakes import IDENTITY, pairs
from tests.support.waiting import until

LEVELS = [Path(__file__).with_name(f"level{level}") for level in range(1, FEATURE_LEVEL + 1)]

each_level = pytest.mark.parametrize("level", LEVELS, ids=lambda level: level.name)


def records_of(level: Path) -> list[Any]:
    """Return a level's samples, and those that were added later and need no feature level."""
    files = level / "records.json", level.with_name("additions.json")
    return [record for file in files for record in json.loads(file.read_text())]


@each_level
@pytest.mark.parametrize("kind", CODECS)
def test_records_keep_their_meaning_and_their_bytes(level, kind):
    """An older node must be able to read what this one writes, after a rollback or as its peer."""
    samples = [sample for each, *sample in records_of(level) if each == kind]
    assert samples
    for data, meaning in samples:
        record = CODECS[kind].decode(bytes.fromhex(data))
        assert restricted(describe(record), meaning) == meaning
        encoded = CODECS[kind].encode(record)
        if kind == "reply" and not isinstance(record, Counters):  # the others may grow
            fields = msgpack.unpackb(encoded)
            encoded = msgpack.packb(without_appended(fields, msgpack.unpackb(bytes.fromhex(data))))
        assert encoded.hex() == data


def test_a_state_with_a_ban_from_before_the_first_release_loads():
    sample = next(data for kind, data, _ in records_of(LEVELS[0]) if kind == "state")
    meta = decode_meta(bytes.fromhex(sample))
    ban = b"ann", ((((b"a", b"b"),), (), False), 5)
    tables = (7, 5, 0, (), (), (), (), ())
    stored = encode_meta(meta._replace(transactions=(*tables, (ban,))))

    assert CODECS["state"].decode(stored).meta.transactions == (*tables, ())


def without_appended(value: object, sample: object) -> object:
    """Cut each array in `value` to the length that it has in `sample`."""
    if isinstance(value, list) and isinstance(sample, list):
        return list(map(without_appended, value, sample))
    return value


def test_every_message_command_and_error_code_has_a_sample():
    types = *codec.TAGS, *client_codec.TAGS, *get_args(LogRequest)
    names = [each.__name__ for each in (*types, *(spec.command for spec in COMMANDS.values()))]
    text = json.dumps([records_of(level) for level in LEVELS])

    assert [name for name in names if f'"": "{name}"' not in text] == []
    assert [code for code in ErrorCode if f'"{code.name}"' not in text] == []


@each_level
def test_a_node_opens_with_its_state_and_replays_its_log(level, tmp_path):
    expected = json.loads(unpack(level / "node.tar.xz", tmp_path)["expected.json"])

    for _ in "as it was stored", "after it has been opened once":
        with opened_node(tmp_path, expected["cluster"]) as machine:
            assert contents_of(machine) == expected["contents"]


@each_level
def test_a_snapshot_from_a_leader_of_that_level_is_installed(level, tmp_path):
    sample = json.loads(unpack(level / "node.tar.xz", tmp_path / "unused")["expected.json"])
    index, term, membership = sample["snapshot"]["position"]
    environment = open_environment(tmp_path / "state", IDENTITY)
    state, offset, chunks = StateStore(environment), 0, sample["snapshot"]["chunks"]
    writer = SnapshotWriter(state, Snapshot(index, term, Membership(*map(tuple, membership))))
    for chunk in chunks:
        writer.stage(offset, bytes.fromhex(chunk), chunk is chunks[-1])
        offset += len(chunk) // 2
    writer.install()
    environment.close()

    environment = open_environment(tmp_path / "state", IDENTITY)
    assert describe(pairs(StateStore(environment))) == sample["snapshot"]["keys"]
    environment.close()


@pytest.mark.slow
@each_level
@pytest.mark.parametrize("source", ["directory", "backup"])
def test_an_application_continues_with_its_data(level, source, tmp_path):
    with ExitStack() as stack:
        if source == "directory":
            unpack(level / "application.tar.xz", tmp_path)
            assert read_members_file(tmp_path).removed == (application.REMOVED,)
            # Unless a process is attached when the node starts, the sample's leases run out.
            attachment = stack.enter_context((tmp_path / ATTACH_LOCK).open("w"))
            fcntl.flock(attachment, fcntl.LOCK_SH)
        db = stack.enter_context(kvorum.open(tmp_path, timeout=30))
        if source == "backup":
            with (level / "application.backup").open("rb") as file:
                merge_backup(db, BackupReader(file))
        application.check(db)
    until(lambda: not has_supervisor(tmp_path))

    (log,) = tmp_path.glob("*/log")
    with opened_node(log.parent, read_key(tmp_path).cluster) as machine:
        assert machine.feature_level == FEATURE_LEVEL


@pytest.mark.slow
def test_a_backup_from_before_the_first_release_restores(tmp_path):
    """Commit ec7adc9f wrote it. It is the only way for data of that time into this version."""
    backup = Path(__file__).with_name("prerelease.backup")
    run(tmp_path, "kvorum", "bootstrap", "--embedded", f"--from={backup}")

    with kvorum.open(tmp_path, timeout=30) as db:
        application.check(db)
    until(lambda: not has_supervisor(tmp_path))


def unpack(archive: Path, directory: Path) -> dict[str, bytes]:
    """Extract an archive into `directory`, and return its files."""
    files = {}
    with tarfile.open(archive) as tar:
        for member in tar:
            file = tar.extractfile(member)
            assert file is not None, f"{member.name} is not a file"
            files[member.name] = file.read()
            (path := directory / member.name).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(files[member.name])
            path.chmod(0o600)
    return files
