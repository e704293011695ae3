"""The catalog of regions, and the states with which split, merged and recovered regions start."""

# mypy: disable-error-code="arg-type"

from random import Random

from kvorum.kv.commands import encode
from kvorum.kv.commands.backups import SKIP_MAX, RecordRestore
from kvorum.kv.commands.command import Command
from kvorum.kv.commands.compact import REVISION_MAX, Compact, RaiseRevision
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.leases import Grant
from kvorum.kv.commands.members import RemoveMember, SetOutage
from kvorum.kv.commands.pins import DeletePinned, ListPinned, PinLease, PutPinned
from kvorum.kv.commands.put import Put
from kvorum.kv.commands.regions import (
    AdvanceRegion,
    CancelMove,
    CreateShardedSpace,
    DropPeer,
    DropRegion,
    MergeRegions,
    MovePeer,
    PlaceRegion,
    RecoverRegion,
    Seal,
    SetClosed,
    SetRegionLeader,
    SetSpaceFull,
    SplitRegion,
    StartMerge,
)
from kvorum.kv.commands.spaces import CreateSpace, DropSpace, ListSpaces
from kvorum.kv.commands.transaction import UNCHANGED, Compare, Transaction
from kvorum.kv.state.hash import SCRUB_INTERVAL_MS
from kvorum.kv.state.sharded.region_catalog import DRIFT_MS_MAX
from kvorum.kv.state.view import LAG_REVISIONS_MAX
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import NODE_IDS
from kvorum.messages.meta import OUTAGE_MS
from kvorum.messages.peer import Membership
from kvorum.messages.regions import (
    REPLICAS_MAX,
    SEPARATOR_BYTES_MAX,
    STORE_PEERS_MAX,
    RegionState,
)
from tests.formats.effects.recorder import Client, Log
from tests.formats.effects.scripts.common import (
    MUCH,
    SHARDED,
    atomically,
    numbered,
    place_space,
    put_expiring,
    record_of,
    sharded_space,
    with_nodes,
)

PENDING, ACTIVE, SPLITTING, SEALING, SEALED = map(int, RegionState)
BUSY, GONE, INVALID = ErrorCode.REGION_BUSY, ErrorCode.REGION_GONE, ErrorCode.INVALID_MOVE


def finish_copy(operator: Client, region: int) -> tuple[int, ...]:
    """Record that a split or a merge has finished, and return the children."""
    operator.do(AdvanceRegion(region, 0, SEALING), AdvanceRegion(region, 0, SEALED))
    return record_of(operator.log, region).children


def split(operator: Client, region: int, key: bytes, space: bytes = SHARDED) -> tuple[int, ...]:
    operator.do(SplitRegion(space, key))
    return finish_copy(operator, region)


def spaces(log: Log) -> None:
    operator = log.connect()
    space = CreateShardedSpace(b"a", 5, 100, b"/" * SEPARATOR_BYTES_MAX, REPLICAS_MAX, 0)
    invalid = {"replicas": 0}, {"replicas": REPLICAS_MAX + 1}, {"separator": space.separator + b"/"}
    operator.expect(ErrorCode.BAD_REQUEST, *(space._replace(**fields) for fields in invalid))
    operator.do(CreateSpace(b"plain", 1, 1), Put(b"k", b"v"), space, space._replace(replicas=1))
    operator.do(sharded_space(b"plain"), CreateSpace(b"a", 1, 1), atomically(ListSpaces()))
    operator.do(SetSpaceFull(b"a", 1), SetSpaceFull(b"a", 0), SetSpaceFull(b"missing", 1))
    operator.expect(ErrorCode.SHARDED, Put(b"k", b"v", b"a"))
    operator.expect(ErrorCode.NOT_SPLITTABLE, SplitRegion(b"a", b"k"), SplitRegion(b"plain", b"k"))
    operator.expect(ErrorCode.WRONG_REGION, Seal(), SetClosed(1, 1))
    operator.expect(BUSY, DropRegion(1))

    # A space starts above the revisions of any earlier one, unless a restore knows better.
    operator.do(sharded_space(b"b", revision=7), RecordRestore(1, log.machine.revision, 1))
    operator.do(sharded_space(b"c"), RecordRestore(1, log.machine.revision + 1, 1))
    operator.do(sharded_space(b"d"), sharded_space(b"e", revision=2))
    operator.do(DropSpace(b"a"), DropSpace(b"a"))
    missing = Put(b"k", b"v", b"a"), SplitRegion(b"a", b"k"), SplitRegion(b"missing", b"k")
    operator.expect(ErrorCode.SPACE_NOT_FOUND, *missing)
    operator.do(DropRegion(1), sharded_space(b"f", revision=7))
    operator.do(RaiseRevision(2**50), sharded_space(b"g"))
    operator.expect(ErrorCode.FUTURE_REVISION, sharded_space(b"h", REVISION_MAX + 1))
    operator.do(sharded_space(b"h", REVISION_MAX))


def placement(log: Log) -> None:
    operator = log.connect()
    operator.do(sharded_space(), sharded_space(b"other"))
    operator.expect(BUSY, PlaceRegion(1, ()), PlaceRegion(1, (1, 1), (1, 2, 3)))
    operator.expect(INVALID, PlaceRegion(1, (1,)), PlaceRegion(1, (4,), (1, 2, 3)))
    operator.do(PlaceRegion(1, (2, 1, 3), (1, 2, 3)), PlaceRegion(2, (3,), (1, 2)))
    operator.expect(BUSY, PlaceRegion(1, (1,)))
    operator.expect(GONE, PlaceRegion(9, (1,)))

    log.reconfigure(Membership((1, 2, 3, 4, 5), (1, 8), (6, 7, 6 + NODE_IDS), (), (8,)))
    operator.do(RemoveMember(7), RemoveMember(1), SetOutage(4, 1, force=1))
    operator.expect(INVALID, *(MovePeer(1, 0, 2, target) for target in (7, 8, 9, 2)))
    operator.expect(INVALID, MovePeer(1, 0, 5, 4), MovePeer(2, 0, 3, 0), SetRegionLeader(1, 0, 4))
    log.wait(OUTAGE_MS - 1)
    operator.expect(BUSY, MovePeer(1, 0, 2, 4), MovePeer(1, 0, 2, 6), MovePeer(1, 99, 2, 5))
    log.wait(1)
    operator.do(MovePeer(2, 0, 0, 1), MovePeer(1, 0, 2, 4), MovePeer(1, 0, 2, 4))
    operator.expect(BUSY, MovePeer(1, 0, 1, 5), SplitRegion(SHARDED, b"k"))
    operator.expect(INVALID, CancelMove(1, 0, 1, 4), CancelMove(1, 0, 2, 5))
    operator.do(CancelMove(1, 0, 2, 4), DropPeer(1, record_of(log, 1).peers[-1].id))
    operator.do(SetRegionLeader(1, 0, 3), SetOutage(1, 1, force=1))
    operator.expect(BUSY, MovePeer(2, 0, 3, 0))
    operator.do(MovePeer(2, 0, 1, 0), SetOutage(1, 0))
    log.propose(DropRegion(1), DropPeer(2, record_of(log, 2).peers[-1].id))
    operator.expect(BUSY, DropPeer(2, record_of(log, 2).peers[0].id))
    operator.do(DropPeer(1, record_of(log, 1).peers[0].id), MovePeer(1, 0, 0, 5))
    operator.do(MovePeer(1, 0, 3, 0))


def cancelled_moves(log: Log) -> None:
    """If Raft has removed a replica that was to stay, one that was leaving takes its place."""
    operator = with_nodes(log, 5)
    region = place_space(operator)
    operator.do(MovePeer(region, 0, 1, 4))
    operator.do(MovePeer(region, record_of(log, region).generation, 2, 5))
    operator.do(CancelMove(region, 0, 1, 4))
    operator.do(DropPeer(region, record_of(log, region).peers[-1].id))

    # Only a repair may replace a replica on the same node.
    operator.do(MovePeer(region, record_of(log, region).generation, 3, 3))
    operator.expect(INVALID, CancelMove(region, 0, 3, 3))


def full_store(log: Log) -> None:
    operator = with_nodes(log, 2)
    with log.filling():
        operator.do_many(map(sharded_space, numbered(b"s", STORE_PEERS_MAX + 1)))
        operator.do_many(PlaceRegion(region, (1,)) for region in range(1, STORE_PEERS_MAX + 1))
    operator.expect(ErrorCode.TOO_MANY_PEERS, PlaceRegion(STORE_PEERS_MAX + 1, (2, 1)))


def splits(system: Log) -> None:
    operator = with_nodes(system, 3)
    parent = system.start(place_space(operator))
    client = parent.connect()
    for prefix in b"a/", b"m/":
        client.do(Put(prefix, b"1", SHARDED), Increment(prefix, 1, 0, SHARDED))
        client.do(put_expiring(prefix + b"ttl", 100, SHARDED))
        client.do(PutPinned(prefix + b"leased", b"v", 1, 5, 0, SHARDED))
    client.do(Compact(parent.machine.revision, SHARDED))
    parent.wait(40)
    operator.do(SplitRegion(SHARDED, b"m/key", 0, 1), AdvanceRegion(1, 0, ACTIVE))
    operator.do(SplitRegion(SHARDED, b"m/key", 0, 1), SplitRegion(SHARDED, b"m/", 0, 1))
    operator.expect(BUSY, SplitRegion(SHARDED, b"x/"), AdvanceRegion(1, 0, SEALED))
    operator.do(
        SplitRegion(SHARDED, b"m/"), *(AdvanceRegion(1, 0, SPLITTING, on) for on in (1, 0, 1))
    )

    write = Increment(b"m/", 1, 0, SHARDED)
    parent.append(client.request(write), operations=(encode(Seal()),))
    unknown = Client(parent, 99, None)
    parent.append(
        client.request(write), unknown.request(write), parent.opening(9, None), elapsed_ms=500
    )
    for region, prefix in zip(finish_copy(operator, 1), (b"a/", b"m/"), strict=True):
        child = system.start(region)
        client = child.connect()
        client.do(Increment(prefix, 1, 0, SHARDED))
        client.do(atomically(ListPinned(prefix, b"z", 1, 5, SHARDED)), DeletePinned(1, 5))
        client.do(atomically(ListPinned(prefix, b"m/", 1, 5, SHARDED)))
        child.wait(60, 1, SCRUB_INTERVAL_MS)
        client.do(Seal())

    left, right = record_of(system, 1).children
    operator.expect(GONE, AdvanceRegion(1, 0, ACTIVE), MovePeer(1, 0, 1, 0))
    operator.expect(BUSY, AdvanceRegion(left, 0, SEALING))
    operator.do(DropSpace(SHARDED))
    finish_copy(operator, left)
    finish_copy(operator, right)
    operator.expect(BUSY, DropRegion(left))
    operator.do(DropRegion(1), DropRegion(left), DropRegion(right))


def merges(system: Log) -> None:
    """The child's clock depends on which parents have TTLs, and on how far their clocks drifted."""
    operator = with_nodes(system, 3)
    cases = [
        ((), 0),
        ((b"a",), 0),
        ((b"x",), 0),
        ((b"a", b"x"), DRIFT_MS_MAX),
        ((b"a", b"x"), DRIFT_MS_MAX + 1),
        ((b"a", b"x"), -DRIFT_MS_MAX),
    ]
    for number, (expiring, drift_ms) in enumerate(cases):
        space = b"space%d" % number
        first = system.start(place_space(operator, space))
        first.propose(Seal())
        left, right = map(system.start, split(operator, first.region, b"m", space))
        ahead_ms = 300 if number % 2 else -300
        for parent, key, count, clock_ms in (
            (left, b"a", 1, 5_000 + ahead_ms + drift_ms),
            (right, b"x", 3, 5_000),
        ):
            parent.wait(clock_ms)
            put = put_expiring(key, 100, space) if key in expiring else Put(key, b"v", space)
            parent.propose(*[put] * count, Seal())
        operator.do(MergeRegions(right.region, left.region))
        operator.do(StartMerge(left.region, 0, right.region, 0, -2, ahead_ms))
        child = system.start(*finish_copy(operator, left.region))
        if not number:
            check_merged_history(child.connect(), space, left.machine.revision)
        child.wait(100, 1, DRIFT_MS_MAX)


def check_merged_history(client: Client, space: bytes, oldest: int) -> None:
    """A transaction that read from a parent can commit if that parent wrote nothing later."""
    newest = client.log.machine.revision
    far = newest + LAG_REVISIONS_MAX
    for keys in (b"a", b"b"), (b"x", b"y"), (b"a", b"y"):
        for revision in *range(oldest - 1, newest + 2), far, far + 1:
            client.attempt(Transaction((Compare(UNCHANGED, 0, *keys, revision, space),), (), ()))


def recoveries(system: Log) -> None:
    operator = with_nodes(system, 4)
    lost = system.start(place_space(operator))
    lost.propose(put_expiring(b"k", 100, SHARDED), Seal())
    operator.expect(INVALID, RecoverRegion(1, 4))
    operator.expect(ErrorCode.FUTURE_REVISION, RecoverRegion(1, 2, skip=SKIP_MAX + 1))
    child = operator.do(RecoverRegion(1, 2, skip=SKIP_MAX))
    operator.do(AdvanceRegion(1, 0, SEALED), DropPeer(1, 0))
    system.start(child).wait(101)

    # A lease gets a new ID if it may have keys in the region.
    left, right = split(operator, child, b"m")
    operator.do(sharded_space(b"other"))
    for key, space in (b"a", SHARDED), (b"m", SHARDED), (b"x", SHARDED), (b"a", b"other"):
        operator.do(PinLease(operator.do(Grant(0, MUCH)), key, space))
    system.start(operator.do(RecoverRegion(left, 4, is_empty=1)))
    operator.expect(GONE, RecoverRegion(left, 2), RecoverRegion(child, 2, is_empty=1))
    operator.do(RecoverRegion(right, 2))
    system.reconfigure(Membership((1, 3, 4, 2 + NODE_IDS)))
    operator.expect(GONE, RecoverRegion(child, 2))
    operator.do(RecoverRegion(child, 2, is_copy=1))


def recoveries_of_merges(system: Log) -> None:
    """Recovering a parent, or the region before it, discards a merge in any of its states."""
    operator = with_nodes(system, 3)
    for steps in (), (SEALING,), (SEALING, SEALED):
        for lost in "origin", "left", "right":
            space = b"%s %d" % (lost.encode(), len(steps))
            origin = place_space(operator, space)
            middle, right = split(operator, origin, b"m", space)
            first, left = split(operator, middle, b"c", space)
            operator.expect(ErrorCode.NOT_ADJACENT, MergeRegions(first, right))
            operator.do(StartMerge(left, 0, right, 0, 5, 7))
            operator.do_many(AdvanceRegion(right, 0, state) for state in steps)
            operator.do(MergeRegions(left, right))
            region = {"origin": middle, "left": left, "right": right}[lost]
            operator.do(RecoverRegion(region, 1), DropSpace(space))


def random_changes(system: Log) -> None:
    random = Random(1)
    operator = with_nodes(system, 5)
    for space in b"a", b"b", b"c":
        split(operator, place_space(operator, space), b"m", space)
    for _ in range(120):
        operator.attempt(*(random_change(system, random) for _ in range(4)))


def random_change(system: Log, random: Random) -> Command:
    records = list(system.machine.catalog.regions.regions.values())
    record = random.choice(records)
    region = record.id
    generation = random.choice((0, 0, record.generation, record.generation, record.generation + 1))
    neighbors = [
        each.id for each in records if (each.space, each.start) == (record.space, record.end)
    ]
    neighbor = random.choice(neighbors or [random.choice(records).id])
    peer = random.choice(record.peers).id if record.peers else 0
    own, other = peer % NODE_IDS, random.randrange(6)
    key = random.choice((b"c", b"f/1", b"m", b"t"))
    choices: list[tuple[Command, int]] = [
        (SplitRegion(record.space, key, generation, random.randrange(2)), 2),
        (MergeRegions(region, neighbor), 2),
        (StartMerge(region, generation, neighbor, 0, random.randint(-3, 3), 9), 4),
        (AdvanceRegion(region, generation, min(record.state + 1, SEALED)), 8),
        (AdvanceRegion(region, generation, random.randrange(5), random.randrange(2)), 2),
        (MovePeer(region, generation, random.choice((0, own, own, other)), other), 4),
        (CancelMove(region, generation, own, other), 4),
        (DropPeer(region, peer), 3),
        (SetRegionLeader(region, generation, random.choice((own, other))), 2),
        (RecoverRegion(region, own, int(random.random() < 0.3)), 1),
        (DropRegion(region), 4),
    ]
    commands, weights = zip(*choices, strict=True)
    command: Command = random.choices(commands, weights)[0]
    return command


SCRIPTS = (
    spaces,
    placement,
    cancelled_moves,
    full_store,
    splits,
    merges,
    recoveries,
    recoveries_of_merges,
    random_changes,
)
