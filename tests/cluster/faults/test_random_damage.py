"""A cluster recovers from random damage to its files, and loses no acknowledged write.

Each case flips a bit, zeroes a page or truncates the log or the state of one of three nodes. The
node is stopped or killed first, except in some cases that damage the state while it is in use.
Crashed nodes are restarted, as a supervisor would. Harmless damage stays in the files.

`DAMAGE_CASES=1000` makes the run longer.
"""

import os
from itertools import cycle, islice, product
from pathlib import Path
from random import Random
from struct import Struct

import pytest

from kvorum.actors.clerk.poller import poll_once
from kvorum.client import Clerk, KvorumError, op
from kvorum.cluster.testing import Cluster
from kvorum.messages.client import Status
from kvorum.storage.errors import LOG, STATE
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

CASES = int(os.environ.get("DAMAGE_CASES", "16"))
KEYS = 5_000

CONFIG = """
storage: {flush_ms: 300, verify_interval_ms: 500, history_ms: 5000, disk_reserve_bytes: 1048576}
replication: {log_trailing_entries: 50}
web: {access: none}
"""

KINDS = ("bit", "header bit", "zeroed page", "truncation")
"""The kinds of file corruption to inject.

"header bit" flips a bit in an LMDB page header, which a flip at a random offset would rarely hit.
"""

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
HEADER_BYTES = 48  # LMDB's page header and the first few offsets of rows
STATUS_TIMEOUT_S = 2.0
READ_TIMEOUT_S = 2.0

_LAST_PAGE = Struct("=136xQ")  # in an LMDB meta page


def test_nodes_recover_from_random_damage_without_losing_a_write(tmp_path):
    config = tmp_path / "config.yaml"
    config.write_text(CONFIG)
    with Cluster(3, config=config) as cluster, cluster.clerk(DEADLINE_S) as clerk:
        experiment = Experiment(cluster, clerk, Random(1))

        for part, kind in islice(cycle(product((LOG, STATE), KINDS)), CASES):
            experiment.run_case(part, kind)

        assert {item.key: item.value for item in clerk.scan()} == experiment.acknowledged


def damage_file(file: Path, kind: str, random: Random) -> str:
    """Corrupt a random used page of an LMDB file, and return a description of the damage.

    `kind` selects whether to flip a bit, zero the page or truncate the file there.
    """
    with file.open("r+b", buffering=0) as stream:
        last_page = max(_LAST_PAGE.unpack_from(stream.read(PAGE_BYTES))[0] for _ in range(2))
        start = PAGE_BYTES * random.randrange(min(last_page + 1, file.stat().st_size // PAGE_BYTES))
        if kind == "truncation":
            stream.truncate(size := start + random.choice((0, random.randrange(PAGE_BYTES))))
            return f"truncated to {size} bytes"
        if kind == "zeroed page":
            os.pwrite(stream.fileno(), bytes(PAGE_BYTES), start)
            return f"zeroed the page at {start}"
        offset = start + random.randrange(HEADER_BYTES if kind == "header bit" else PAGE_BYTES)
        bit, (byte,) = random.randrange(8), os.pread(stream.fileno(), 1, offset)
        os.pwrite(stream.fileno(), bytes([byte ^ 1 << bit]), offset)
        return f"flipped bit {bit} at {offset}"


class Experiment:
    """Corrupts a cluster's files, and checks its data against a record of acknowledged writes."""

    def __init__(self, cluster: Cluster, clerk: Clerk, random: Random) -> None:
        self._cluster = cluster
        self._clerk = clerk
        self._random = random
        self._keys = [b"key/%07d" % number for number in range(KEYS)]
        self.acknowledged: dict[bytes, bytes] = {}
        self._endpoints = dict(zip(cluster.names, cluster.endpoints, strict=True))
        for start in range(0, KEYS, 50):
            self._write(self._keys[start : start + 50])

    def run_case(self, part: str, kind: str) -> None:
        """Corrupt a random node's file, and wait until the node recovers or verifies its data.

        `part` selects the file (the Raft log or the key-value state), and `kind` the type of
        damage, such as "truncation".
        """
        cluster, random = self._cluster, self._random
        name = random.choice(cluster.names)
        for _ in range(3):
            self._write(random.sample(self._keys, 5))
        until(lambda: len({status.applied_index for status in self._statuses()}) == 1)
        stop = random.choice((cluster.kill, cluster.stop_node, *[None] * (part == STATE)))
        if stop:
            stop(name)
        detail = damage_file(cluster.directory / name / part / "data.mdb", kind, random)
        logged = len(cluster.log(name))
        passes = 1 if stop else 2  # a pass that is under way may be past the damage

        def has_recovered() -> bool:
            cluster.start(name)
            _, has_started, since_start = cluster.log(name)[logged:].rpartition(" starting ")
            is_verified = since_start.count("state verified") >= (1 if has_started else passes)
            # A client fails over to other nodes, so each attempt needs a new one.
            with Clerk([self._endpoints[name]], timeout=READ_TIMEOUT_S) as reader:
                return self._serves_all_keys(reader) and is_verified and self._is_whole()

        until(has_recovered, what=f"{name} recovers from damage to its {part}: {detail}")

    def _write(self, keys: list[bytes]) -> None:
        sizes = self._random.choices((0, 20, 200, 5_000), (1, 10, 10, 1), k=len(keys))
        values = dict(zip(keys, map(self._random.randbytes, sizes), strict=True))
        self._clerk.txn(then=[op.put(k, v) if v else op.delete(k) for k, v in values.items()])
        merged = self.acknowledged | values
        self.acknowledged = {key: value for key, value in merged.items() if value}

    def _serves_all_keys(self, reader: Clerk) -> bool:
        """Return whether one node's stale reads match the acknowledged writes."""
        keys, expected = self._random.sample(self._keys, 50), self.acknowledged
        try:
            gets = [reader.submit(op.get(key, consistency="stale")) for key in keys]
            return (
                [get.result() or None for get in gets] == list(map(expected.get, keys))
                and reader.count(consistency="stale") == len(expected)
                and {item.key: item.value for item in reader.scan(consistency="stale")} == expected
            )
        except KvorumError:
            return False

    def _is_whole(self) -> bool:
        active = [status for status in self._statuses() if status.leader and not status.reason]
        return len(active) == len(self._endpoints)

    def _statuses(self) -> list[Status]:
        return [report.status for report in poll_once(self._endpoints, STATUS_TIMEOUT_S).values()]
