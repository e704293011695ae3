"""Sends random sequences of every declared command to a server that is in trouble.

    python -m tests.fuzz.server [--seconds 600] [--from SEED]

The arguments are boundary values. Between requests, the server becomes cold, full or throttled,
splits and seals regions, flushes and restarts. It must never raise, not even inside a boundary, and
a restart must lead to the same state. Its storage is real, and its Raft commits at once.
"""

import argparse
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, get_type_hints

from kvorum.kv.commands import COMMANDS, OPCODES, PUT, TRANSACTION
from kvorum.kv.commands import encode as encode_command
from kvorum.kv.commands.command import Bound, Key, Name, Signed, SpaceName, Value
from kvorum.kv.commands.leases import Renew
from kvorum.kv.commands.regions import CreateShardedSpace, MergeRegions, SplitRegion
from kvorum.kv.commands.sequences import StampedEntries
from kvorum.kv.commands.spec import KEY_FIELDS, Kind
from kvorum.kv.commands.transaction import COUNT, VALUE, Transaction
from kvorum.kv.commands.two_phase import RegionIds
from kvorum.kv.commands.validate import LIST_LENGTH_MAX
from kvorum.messages import client as wire
from kvorum.messages.access import USERS
from kvorum.messages.backup_list import BackupList
from kvorum.messages.client import ClientRequest, Operation
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.messages.regions import RegionState
from tests.fuzz.lone_node import LIMITS, LoneNode

STEPS = 400
SHARDED = Name(b"sharded")

SMALL = (0, 0, 0, 0, 1, 1, 1, 2, 3, 4, 8, 16, 64, 1_000)
HUGE = (2**31, 2**32, 2**53, 2**62 - 1, 2**62, 2**63 - 1, 2**63 - 1)
KEYS = (b"\0", b"a/", b"a/1", b"a/2", b"b/", b"b/1", b"c/1", b"\xff" * LIMITS.key_bytes_max)
NAMES = (b"", b"x", b"\xff" * 64, USERS, SHARDED)
LISTS = ((), (), (0,), (1,), (1, 1), (2, 3), (-1,), (2**64 - 1,))
CHOICES: dict[Any, Sequence[Any]] = {
    Signed: (0, 1, -1, 2**63 - 1, 1 - 2**63),
    Key: KEYS,
    Bound: (b"", b"", b"", b"a0", KEYS[-1] + b"\0", *KEYS),
    Value: (b"", b"1", b"%d" % (2**63 - 1), b"host:1", b"\xff" * LIMITS.value_bytes_max),
    tuple[Key, ...]: (KEYS[:1], KEYS[1:3], KEYS[-2:], (b"b/1", b"b/1")),
    tuple[Value, ...]: ((b"1",), (b"", b"1"), (b"1", b"\xff" * LIMITS.value_bytes_max)),
    Name: NAMES,
    tuple[int, ...]: LISTS,
    RegionIds: LISTS,
    BackupList: (b"", b"short", bytes(16)),
    StampedEntries: ((), ((b"", b"", b"1", 0),) * 7, ((b"a", b"b", b"", 2**63 - 1),)),
}
FIELDS = {opcode: get_type_hints(spec.command) for opcode, spec in COMMANDS.items()}

UNKNOWN = 99
"""An opcode from a future version, whose fields no validator can check."""


class Fuzzer:
    """One sequence of requests and conditions.

    Attributes:
        seen: How many requests had each opcode, and how many were sent under each condition.
    """

    def __init__(self, node: LoneNode, random: Random) -> None:
        self.seen = Counter[int | str]()
        self._node = node
        self._random = random
        self._region = SYSTEM_REGION
        # Some commands, such as BeginImport, disable most others, so each run has only a subset.
        subset = random.sample(list(COMMANDS), random.choice((5, 20, 40)))
        self._opcodes = [TRANSACTION, PUT, *subset]
        self._huge_share = random.choice((0.05, 0.2, 0.5))

    def run(self) -> None:
        if self._random.random() < 0.8:
            space = CreateShardedSpace(SHARDED, 1_000, 1_000, Bound(b"/"), 1, 1)
            self._node.write(SYSTEM_REGION, (encode_command(space),))
        for _ in range(STEPS):
            if self._random.random() < 0.15:
                self._disturb()
            self._region = self._random.choice([SYSTEM_REGION, *self._node.server.regions])
            self._count_conditions()
            self._request()
        self._node.restart()
        self._node.flush()
        self._node.restart()

    def _disturb(self) -> None:
        node = self._node
        random = self._random
        regions = list(node.server.regions)
        split = SplitRegion(SHARDED, Key(random.choice(KEYS)))
        merge = MergeRegions(random.choice(regions[-3:]), random.choice(regions[-3:]))
        actions: list[Callable[[], object]] = [
            node.flush,
            node.restart,
            lambda: node.cache.set_cold(is_cold=random.random() < 0.5),
            lambda: node.set_full(is_full=random.random() < 0.3),
            lambda: node.server.regions[random.choice(regions)].writes.limit(1_000),
            lambda: node.write(SYSTEM_REGION, (encode_command(split),)),
            lambda: node.write(SYSTEM_REGION, (encode_command(merge),)),
            lambda: node.run(turns=6, turn_ms=500),
            self._ask_about_the_node,
        ]
        random.choice(actions)()

    def _ask_about_the_node(self) -> None:
        requests = wire.StatusRequest, wire.CountersRequest, wire.HealthRequest, wire.MembersRequest
        listings = wire.ClientsRequest, wire.WorkloadRequest, wire.PeersRequest
        for build in (*requests, *listings, wire.CheckWatches):
            self._node.send(build(1))

    def _count_conditions(self) -> None:
        server = self._node.server
        region = server.regions[self._region]
        record = server.placement.catalog.regions.get(self._region)
        self.seen["cold"] += server.disk_queue.cache_if_cold is not None
        self.seen["full"] += region.storage.is_disk_full
        self.seen["throttled"] += region.writes._throttle.is_active
        self.seen["splitting"] += record is not None and record.state is RegionState.SPLITTING
        self.seen["sealed"] += region.machine.is_sealed

    def _request(self) -> None:
        choice = self._random.choice
        opcode = choice(self._opcodes)
        self.seen[opcode] += 1
        kind = COMMANDS[opcode].kind
        if opcode in (TRANSACTION, OPCODES[Renew]):
            kind = choice((Kind.READ, Kind.WRITE))
        operations = [self._operation(opcode, kind) for _ in range(choice((1, 1, 1, 1, 2, 8)))]
        if self._random.random() < (0.3 if kind is Kind.READ else 0.02):
            operations.append((UNKNOWN, self._junk()))
        if kind is Kind.WRITE:
            if opcode != TRANSACTION and self._random.random() < 0.03:  # so that sums overflow
                repeated = TRANSACTION, (), (operations[0],) * LIST_LENGTH_MAX, ()
                operations = [(TRANSACTION, (), (repeated, repeated), ())]
            self._node.write(self._region, tuple(operations))
            return
        request: ClientRequest
        request_id = choice(range(1, 9))
        if kind is Kind.WATCH:
            self._node.send(
                wire.OpenWatch(request_id, self._number(), (operations[0],), self._region)
            )
            request = wire.ContinueWatch(request_id, self._number(), self._number(), self._region)
        else:
            levels = (wire.RENEW,) if opcode == OPCODES[Renew] else (wire.LINEARIZABLE, wire.STALE)
            request = wire.ReadRequest(request_id, choice(levels), tuple(operations), self._region)
        self._node.send(request)

    def _operation(self, opcode: int, kind: Kind, depth: int = 0) -> Operation:
        if opcode == TRANSACTION:
            compares = tuple(self._compare() for _ in range(self._random.choice((0, 0, 1, 2))))
            return opcode, compares, self._branch(kind, depth), self._branch(kind, depth)[:1]
        return opcode, *[self._field(name, hint) for name, hint in FIELDS[opcode].items()]

    def _branch(self, kind: Kind, depth: int) -> tuple[Operation, ...]:
        allowed = [TRANSACTION]
        for opcode in self._opcodes:
            spec = COMMANDS[opcode]
            is_in_region = self._region == SYSTEM_REGION or spec.scope in KEY_FIELDS
            if spec.is_nestable and spec.kind in (kind, Kind.READ) and is_in_region:
                allowed.append(opcode)
        length = self._random.choice((1, 1, 2, 3, 8)) if depth < 2 else 0
        opcodes = self._random.choices(allowed, k=length)
        return tuple(self._operation(opcode, kind, depth + 1) for opcode in opcodes)

    def _field(self, name: str, hint: object) -> object:
        machine = self._node.server.regions[self._region].machine
        if hint is Transaction:
            return self._operation(TRANSACTION, Kind.WRITE)
        if hint == SpaceName:
            return SHARDED if self._region else self._random.choice((*[None] * 10, *NAMES))
        if hint is not int:
            return self._random.choice(CHOICES[hint])
        meaningful = {
            "revision": machine.revision,
            "after": machine.revision - 1,
            "lease": machine.leases.last_id,
            "epoch": machine.transactions.epoch,
            "region": max(self._node.server.regions),
        }
        if name in meaningful and self._random.random() < 0.4:
            return meaningful[name]
        return self._number()

    def _number(self) -> int:
        return self._random.choice(HUGE if self._random.random() < self._huge_share else SMALL)

    def _compare(self) -> tuple[object, ...]:
        choice = self._random.choice
        target = choice(range(COUNT + 1))
        start = choice(CHOICES[Bound])
        end = choice((start + b"\0", choice(CHOICES[Bound])))
        operand = self._field("revision", Value if target == VALUE else int)
        return target, choice(range(4)), start, end, operand, self._field("space", SpaceName)

    def _junk(self) -> object:
        """Return a table whose rows start with a key, like many valid fields and results."""
        values = b"k", 0, -1, None, "text", 1.5, ()
        row = b"k", *self._random.choices(values, k=self._random.randrange(8))
        return (row,) * self._random.choice((0, 1, 10, 100))


def run_seed(seed: int) -> Counter[int | str]:
    """Run one sequence, and return what it has covered."""
    random = Random(seed)
    with TemporaryDirectory() as directory, closing(LoneNode(Path(directory), random)) as node:
        fuzzer = Fuzzer(node, random)
        try:
            fuzzer.run()
        except Exception as error:
            error.add_note(f"replay it with: python -m tests.fuzz.server --from {seed} --seconds 0")
            raise
    return fuzzer.seen


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.server")
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--from", dest="first", type=int, default=0, metavar="SEED")
    arguments = parser.parse_args()
    deadline = time.monotonic() + arguments.seconds
    for seed in count(arguments.first):
        run_seed(seed)
        if time.monotonic() >= deadline:
            print(f"no failures in seeds {arguments.first} to {seed}")
            return


if __name__ == "__main__":
    main()
