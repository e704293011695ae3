"""The records of a run, and their file format: one JSON object per line.

Times are seconds since the run began, on one monotonic clock.
"""

import time
from collections import defaultdict
from itertools import count
from pathlib import Path
from typing import Any, BinaryIO, Literal, NamedTuple

import msgspec
from msgspec import Struct

RECIPES = "recipes/"
"""The prefix of the keys that recipes write for themselves."""

BANK = "bank"
"""The `shard` of the operations on accounts, which span many shard keys."""


class Version(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A key as a read or a watch event reported it. Some reads report only the value."""

    key: str
    value: str | None  # None if the key is missing or deleted
    revision: int = 0
    version: int = 0
    created: int = 0
    lease: int = 0


class Write(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A requested change. Each put and append has a unique value, and appends start with `+`."""

    action: Literal["put", "append", "increment", "delete"]
    key: str
    value: str = ""
    ttl: float = 0
    lease: int = 0


class Record(Struct, tag=str.lower, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """One line of a history."""


class Settings(Record):
    """What to run. It is the first record."""

    seed: int
    seconds: float
    nodes: int
    workloads: tuple[str, ...]
    faults: tuple[str, ...]
    rounds: int = 0  # if set, replaces `seconds`
    sharded: bool = False
    auth: bool = False
    consistency: Literal["linearizable", "lease", "stale"] = "linearizable"


class Operation(Record):
    """One call and its result, or one batch of a watch's events.

    Every call on keys is described as a transaction: it reads `keys` and `prefix`, and then applies
    `writes` if the keys have the values in `when`.
    """

    id: int
    client: str  # the workload's name, a dash and a number
    kind: str
    start: float
    end: float
    outcome: Literal["ok", "not-applied", "unknown"]
    error: str = ""
    shard: str = ""  # the shard key, or "" in the unsharded space
    user: str = ""  # set if the user's permissions change during the run

    keys: tuple[str, ...] = ()
    prefix: str | None = None
    at: int = 0  # the past revision to read, or the one after which the watch began
    when: tuple[Version, ...] = ()
    writes: tuple[Write, ...] = ()

    revision: int = 0  # 0 if the call does not return one
    succeeded: bool = True  # False if the condition failed, or the key or lease did not exist
    reads: tuple[Version, ...] = ()
    events: tuple[Version, ...] = ()

    watch: int = 0  # stays the same when the watch resumes
    lease: int = 0  # for a write, the lease of the lock or job that fences it
    ttl: float = 0
    token: int = 0
    job: str = ""
    delay: float = 0
    limit: int = 0  # of a semaphore's holders, or of a queued job's attempts
    attempt: int = 0
    firing: int = 0  # a scheduled job's firings have consecutive numbers
    coalesced: int = 0

    @property
    def is_ok(self) -> bool:
        return self.outcome == "ok"

    @property
    def has_written(self) -> bool:
        """Whether the cluster acknowledged that it changed a key."""
        return self.is_ok and self.succeeded and bool(self.writes)

    @property
    def workload(self) -> str:
        return self.client.rpartition("-")[0]


class Fault(Record):
    """A fault, from its injection until the cluster had recovered."""

    kind: str
    start: float
    end: float
    detail: str
    outage: float = 0  # for how long after `start` it may have left no healthy majority


class Leader(Record):
    """A change of the system region's leader. The name is empty while there is none."""

    time: float
    name: str
    term: int


class End(Record):
    """The last record. `problem` says why the run did not finish."""

    time: float
    problem: str = ""


class History(NamedTuple):
    """All records of a run."""

    settings: Settings
    operations: list[Operation]
    faults: list[Fault]
    leaders: list[Leader]
    end: End


class HistoryError(Exception):
    """A file is not a complete history."""


class Recorder:
    """Writes a history, and provides its clock and its unique numbers."""

    def __init__(self, file: BinaryIO) -> None:
        self.operations = 0
        self.numbers = count(1)
        self._file = file
        self._began = time.monotonic()

    def now(self) -> float:
        return round(time.monotonic() - self._began, 6)

    def add(self, record: Record) -> None:
        self.operations += isinstance(record, Operation)
        self._file.write(msgspec.json.encode(record) + b"\n")


def read_history(path: Path) -> History:
    """Load a history, or raise `HistoryError`."""
    decoder = msgspec.json.Decoder(Settings | Operation | Fault | Leader | End)
    records: dict[type[Record], list[Any]] = defaultdict(list)
    with path.open("rb") as file:
        for number, line in enumerate(file, 1):
            try:
                if line.strip():
                    record = decoder.decode(line)
                    records[type(record)].append(record)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise HistoryError(f"{path}, line {number}: {error}") from None
    settings = records[Settings]
    ends = records[End]
    # A truncated file lacks the calls that were in flight, whose effects would look like bugs.
    if len(settings) != 1 or len(ends) != 1:
        raise HistoryError(
            f"{path} is not a complete history: it needs one `settings` and one `end` record"
        )
    return History(settings[0], records[Operation], records[Fault], records[Leader], ends[0])
