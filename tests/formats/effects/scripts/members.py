"""Changes to the desired membership, and the checks that protect each quorum."""

# mypy: disable-error-code="arg-type"

from itertools import product
from random import Random

from kvorum.kv.commands.command import Command
from kvorum.kv.commands.members import (
    ADDRESS_BYTES_MAX,
    MoveLeader,
    RemoveMember,
    SetLearner,
    SetMember,
    SetOutage,
    SetZone,
)
from kvorum.kv.commands.regions import MovePeer
from kvorum.messages.codec import MEMBERS_MAX, REMOVED_MAX
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import NODE_ID_MAX, NODE_IDS
from kvorum.messages.meta import OUTAGE_MS
from kvorum.messages.payload import Voters
from kvorum.messages.peer import Membership
from kvorum.messages.regions import DAMAGED, VOTES
from tests.formats.effects.recorder import Log
from tests.formats.effects.scripts.common import atomically, place_space, record_of, with_nodes

AT_RISK, BUSY = ErrorCode.QUORUM_AT_RISK, ErrorCode.MEMBER_BUSY


def voters(count: int, *down: int) -> Voters:
    return tuple((node, node not in down) for node in range(1, count + 1))


def member(node: int, **fields: object) -> SetMember:
    return SetMember(node, b"node%d" % node, b"client", b"peer%d" % node)._replace(**fields)


def learner(node: int, **fields: object) -> SetLearner:
    return SetLearner(*member(node, **fields))


def addresses_and_zones(log: Log) -> None:
    operator = with_nodes(log, 1)
    log.configure(voters=voters(1))
    operator.expect(ErrorCode.LAST_VOTER, RemoveMember(1), RemoveMember(1, force=1))
    operator.expect(ErrorCode.MEMBER_EXISTS, member(1, is_new=1))
    operator.do(member(1), member(2, is_new=1), member(2, is_new=1), learner(3, is_new=1))
    taken = member(2, peer=b"other"), member(2, name=b"other"), member(4, name=b"node2")
    operator.expect(ErrorCode.MEMBER_EXISTS, *(each._replace(is_new=1) for each in taken))
    operator.do(member(4, name=b"", is_new=1), member(5, name=b"", is_new=1))
    operator.do(member(3, name=b"renamed\xff", peer=b""), member(6, peer=b""), member(3))
    operator.do(member(4, name=b"", peer=b""), SetZone(2, b"eu-1.a_b"), SetZone(3, b"z" * 63))
    operator.do(RemoveMember(2), member(2, peer=b""), member(2, is_new=1))
    operator.do(RemoveMember(3), member(3), MoveLeader(2), MoveLeader(0))
    for field in "name", "client", "peer":
        operator.expect(ErrorCode.TOO_LARGE, member(7, **{field: b"x" * (ADDRESS_BYTES_MAX + 1)}))
        operator.do(member(7, **{field: b"x" * ADDRESS_BYTES_MAX}))
    for node in 0, NODE_ID_MAX + 1:
        operator.expect(ErrorCode.TOO_LARGE, learner(node), RemoveMember(node), SetZone(node, b"z"))
    operator.do(learner(NODE_ID_MAX), SetZone(NODE_ID_MAX, b"z"), SetZone(1, b"z"))
    zones = b"", b"-a", b"a b", b"\xff", b"z" * 64
    operator.expect(ErrorCode.BAD_REQUEST, *(SetZone(1, zone) for zone in zones))


def full_list(log: Log) -> None:
    operator = with_nodes(log, 1)
    log.configure(voters=voters(1))
    operator.do_many(learner(node) for node in range(2, MEMBERS_MAX + 2))
    operator.expect(ErrorCode.TOO_LARGE, learner(100))
    operator.do(learner(2, client=b"other"))
    operator.do_many(RemoveMember(node) for node in range(100, 100 + REMOVED_MAX - MEMBERS_MAX))
    operator.expect(ErrorCode.TOO_LARGE, RemoveMember(NODE_ID_MAX))
    operator.do(RemoveMember(2))


def quorum(log: Log) -> None:
    operator = with_nodes(log, 3)
    log.configure(voters=voters(3, 3))
    operator.expect(AT_RISK, RemoveMember(1), SetOutage(1, 1), member(1), member(4))
    operator.do(learner(4), member(5, force=1), member(5), SetOutage(3, 1), SetOutage(3, 0))
    operator.expect(AT_RISK, member(4))
    log.configure(voters=voters(3))
    operator.do(SetOutage(1, 1))
    log.wait(OUTAGE_MS - 1)
    operator.expect(BUSY, SetOutage(2, 1), RemoveMember(2), member(2), member(4))
    log.wait(1)
    operator.do(SetOutage(2, 1), SetOutage(1, 1, force=1), SetOutage(1, 0))

    # A node that has been rebuilt has another server ID, which ends its outage.
    log.reconfigure(Membership((1, 3, 2 + NODE_IDS), learners=(4, 4 + NODE_IDS), removed=(2,)))
    log.configure(voters=((1, True), (3, True), (2 + NODE_IDS, True)))
    operator.do(SetOutage(4, 1), SetOutage(9, 1), RemoveMember(3), member(3, peer=b"back"))
    operator.do(RemoveMember(3), RemoveMember(2))
    operator.expect(ErrorCode.LAST_VOTER, RemoveMember(1))


def quorum_of_a_region(log: Log) -> None:
    """Tries each node's outage with each report from the replicas, while one of them is moving."""
    operator = with_nodes(log, 5)
    region = place_space(operator)
    operator.do(MovePeer(region, 0, 1, 4))
    peers = [peer.id for peer in record_of(log, region).peers]
    reports = [
        *product((VOTES, 0), repeat=len(peers)),
        (DAMAGED, VOTES, 0, 0),
        (VOTES, DAMAGED, 0, 0),
    ]
    outages = [SetOutage(node, active) for node in range(1, 6) for active in (1, 0)]
    log.configure(voters=voters(5))
    for flags in reports:
        operator.attempt(*outages, peer_flags=tuple(zip(peers, flags, strict=True)))
    log.configure(peer_flags=tuple((peer, VOTES) for peer in peers))
    operator.do(SetOutage(2, 1))
    operator.expect(BUSY, SetOutage(3, 1))


def random_changes(log: Log) -> None:
    """Tries changes while random voters and replicas are unhealthy, and a replica is moving."""
    random = Random(1)
    operator = with_nodes(log, 6)
    regions = [place_space(operator, b"a", (1, 2, 6)), place_space(operator, b"b", (2, 3, 4, 5))]
    operator.do(MovePeer(regions[0], 0, 1, 5))
    peers = [peer.id for region in regions for peer in record_of(log, region).peers]

    def change() -> Command:
        node, force = random.randint(1, 7), int(random.random() < 0.1)
        address = b"peer%d" % random.randrange(2)
        choices: list[Command] = [
            *[SetOutage(node, 1, force)] * 3,
            *[member(node, peer=address, force=force)] * 3,
            *(learner(node, peer=address), SetOutage(node, 0), RemoveMember(node, force)),
        ]
        return random.choice(choices)

    for _ in range(150):
        down = random.sample(range(1, 7), random.choice((0, 0, 1, 2)))
        health = list(voters(random.randint(2, 5), *down))
        if random.random() < 0.15:
            health[1] = 2 + NODE_IDS, True
        states = random.choice([(VOTES,), (*[VOTES] * 6, 0, DAMAGED, VOTES | DAMAGED), (0, VOTES)])
        flags = tuple(
            (peer, random.choice(states)) for peer in peers if peer % NODE_IDS not in down
        )
        operator.attempt(
            *(change() for _ in range(4)),
            voters=tuple(health),
            peer_flags=flags,
            elapsed_ms=random.choice((OUTAGE_MS // 2, OUTAGE_MS, OUTAGE_MS)),
        )
    operator.expect(ErrorCode.TOO_LARGE, atomically(MoveLeader(1), learner(0)))


SCRIPTS = addresses_and_zones, full_list, quorum, quorum_of_a_region, random_changes
