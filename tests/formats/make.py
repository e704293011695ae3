"""Makes the samples of the current feature level: `python -m tests.formats.make`.

It never replaces one; "Changing a format" in CONTRIBUTING.md explains why. To a level that has its
samples, it adds only the logs of new scripts in effects/scripts/.
"""

import json
import os
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgpack

from kvorum.config import TESTING
from kvorum.jobs.apscheduler.record import Record
from kvorum.jobs.celery import _EntryState
from kvorum.jobs.queue.keys import Ticket
from kvorum.jobs.scheduler.firings import Attempt, Firing, JobState, OpenAttempt
from kvorum.kv.commands import FEATURE_LEVEL
from kvorum.kv.state.headroom import Allocation
from kvorum.kv.state.leases import LeaseState
from kvorum.kv.state.machine import StateMachine
from kvorum.messages import envelope
from kvorum.messages.access import READ, WRITE, Permission, User
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import QUOTA_ALARM, decode_meta, encode_meta
from kvorum.messages.notices import Notice, NoticeKind
from kvorum.messages.payload import AuditedWrite, Payload
from kvorum.messages.regions import PeerReport, StoreStatus
from kvorum.sim.regions.simulation import RegionSimulation
from kvorum.sim.transcript import Transcript
from tests.formats import application, node
from tests.formats.effects.recorder import record
from tests.formats.effects.sample import write_sample
from tests.formats.effects.scripts import SCRIPTS
from tests.formats.records import CODECS, describe
from tests.kv.commands.examples import GOLDEN
from tests.messages.examples import (
    CLOSED_HELLO,
    HELLO_REQUEST,
    HELLO_RESPONSE,
    MESSAGES,
    PAYLOADS,
    REPLIES,
    REQUESTS,
)

SEEDS = range(30)
TIME = datetime(2027, 1, 2, 3, 4, 5, tzinfo=UTC)


def examples() -> dict[str, list[Any]]:
    """Return records of each kind. Neighbouring fields differ, so that a swap is noticed."""
    audited = AuditedWrite(7, 2, 1, ((3, b"k", None),), b"ann", 5, "10.0.0.1")
    frame, *_ = envelope.pack_messages("cluster", 1, 2, (3, 4), MESSAGES[:1])
    attempt = Attempt(1, TIME, 2, 3, is_manual=True, holder="host:4", started_at=TIME, error="no")
    claims, retries = {"claim": OpenAttempt(attempt, may_retry=True)}, [Firing(TIME, 2, 3)]
    return {
        "peer message": MESSAGES,
        "hello": [HELLO_REQUEST, HELLO_RESPONSE, CLOSED_HELLO],
        "envelope": [envelope.unpack_envelope(frame)],
        "notices": [[(5, Notice(kind, 6, 7, 8)) for kind in NoticeKind]],
        "store status": [StoreStatus(9, (PeerReport._make([*range(1, 12), (12,), b"k", 13, 14]),))],
        "request": REQUESTS,
        "reply": REPLIES,
        "error code": list(ErrorCode),
        "command": [example.command for example, _ in GOLDEN],
        "log payload": [*(each for each, _ in PAYLOADS), Payload(1, 2, 3, (audited,))],
        "state": list(simulated_states()),
        "lease": [
            LeaseState(1, 2, None),
            LeaseState(1, 2, b"ann", 3, ((b"s", b"a", b"z"),), ((4, 5),)),
        ],
        "user": [User("ab" * 16, (bytes(32),), (b"reader",), b"hash")],
        "role": [(Permission(READ, b"s", b"a", b"z"), Permission(WRITE, None))],
        "queued job": [Ticket(1, 2, 3, 4, 5, was_lost=True, asked_ms=6, id=b"own")],
        "scheduled job": [JobState("@daily", 1, 2, 3, 4, 5, claims, retries, attempt)],
        "scheduled attempt": [attempt],
        "celery entry": [_EntryState(TIME, 3)],
        "apscheduler job": [Record(b"job", "digest", TIME, None, 60, b"claim", TIME)],
    }


def simulated_states() -> Iterator[Any]:
    """Yield the metadata of simulated regions, whenever it is the first to fill some table."""
    seen, found, apply = set[Any](), list[Any](), StateMachine.apply_in_slices

    def apply_and_look(machine: StateMachine, *arguments: Any) -> Any:  # noqa: ANN401
        responses = yield from apply(machine, *arguments)
        data = machine.meta()
        filled = set(_filled(msgpack.unpackb(data, use_list=False, strict_map_key=False)))
        if len(data) < 2_000 and not filled <= seen:
            seen.update(filled)
            found.append(data)
        return responses

    with patch.object(StateMachine, "apply_in_slices", apply_and_look):
        for seed in SEEDS:
            RegionSimulation(seed, Transcript()).run()
    yield from map(CODECS["state"].decode, found)
    meta = next(each for each in map(decode_meta, found) if each.transactions)
    meta = meta._replace(  # the simulation has none of these
        zones={4: "eu-1a"},
        alarms=(QUOTA_ALARM,),
        headroom=(True, ((b"row", Allocation(1, 2, 3, b"ann")),)),
    )
    yield CODECS["state"].decode(encode_meta(meta))


def _filled(fields: tuple[Any, ...]) -> Iterator[tuple[int, ...]]:
    for index, field in enumerate(fields):
        if field:
            yield (index,)
        if isinstance(field, tuple):
            yield from (
                (index, at) for at, part in enumerate(field[:9]) if part and _is_table(part)
            )


def _is_table(value: object) -> bool:
    return isinstance(value, tuple | dict)


def main() -> None:
    directory = Path(__file__).with_name(f"level{FEATURE_LEVEL}")
    if not directory.exists():
        make_formats(directory)
    if not record_logs(directory / "effects"):
        sys.exit(f"{directory} already has all samples; add a script, or raise the feature level")


def record_logs(directory: Path) -> int:
    """Record the scripts that have no sample yet, and return how many there were."""
    directory.mkdir(exist_ok=True)
    files = {directory / f"{name}.xz": script for name, script in SCRIPTS.items()}
    missing = [file for file in files if not file.exists()]
    for file in missing:
        write_sample(file, record(files[file]))
        print(f"recorded {file}")
    return len(missing)


def make_formats(directory: Path) -> None:
    directory.mkdir()
    lines = [
        json.dumps([kind, data.hex(), describe(CODECS[kind].decode(data))])
        for kind, records in examples().items()
        for data in map(CODECS[kind].encode, records)
    ]
    (directory / "records.json").write_text("[\n" + ",\n".join(lines) + "\n]\n")
    os.environ[TESTING] = "1"
    node.make(directory / "node.tar.xz")
    application.make(directory / "application.tar.xz", directory / "application.backup")


if __name__ == "__main__":
    main()
