"""The state machine rejects membership changes that could cost the quorum."""

import pytest
from msgspec.structs import replace

from kvorum.kv.clerk.op import Request
from kvorum.kv.clerk.op.admin import remove_member, set_member, set_outage
from kvorum.kv.commands import encode
from kvorum.kv.commands.regions import CancelMove, MovePeer
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.codec import INTEGER_MAX
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import NODE_IDS
from kvorum.messages.meta import OUTAGE_MS
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, Entry, Membership
from kvorum.messages.regions import (
    DAMAGED,
    VOTES,
    RegionCatalog,
    RegionPeer,
    RegionRecord,
    RegionState,
    peer_id,
)

OK, RISK, BUSY = ErrorCode.OK, ErrorCode.QUORUM_AT_RISK, ErrorCode.MEMBER_BUSY
REGION, REGION_BUSY = ErrorCode.REGION_AT_RISK, ErrorCode.REGION_BUSY


def add(node, *, new=False, force=False):
    return set_member(node, f"node{node}", f"host{node}:1", f"host{node}:2", new=new, force=force)


move = add  # of a node that is a voter


def rebuild(node, *, force=False):
    return set_outage(node, active=True, force=force)


def run(machine, health, *requests: Request[bool], elapsed_ms=0, servers=range(1, 10), flags=()):
    """Apply the requests and return their codes. `health` has a + or a - for each voter."""
    voters = tuple((server, sign == "+") for server, sign in zip(servers, health, strict=False))
    session = 1_000 + machine.applied_index
    write = SessionWrite(session, 1, 1, tuple(encode(request.command) for request in requests))
    payload = Payload(1, elapsed_ms, 0, (SessionOpen(session, INTEGER_MAX), write), voters=voters)
    payload = replace(payload, peer_flags=tuple(flags))
    _, response = machine.apply(
        machine.applied_index + 1, Entry(1, COMMAND, encode_payload(payload))
    )
    return [result.code for result in response.batches[0].results]


@pytest.mark.parametrize(
    ("health", "requests", "codes"),
    [
        ("+", [add(8), add(9), move(1)], [OK, OK, OK]),
        ("+", [rebuild(1)], [RISK]),
        ("++", [add(9), move(2), remove_member(2)], [OK, RISK, OK]),
        (
            "++-",
            [add(9), set_member(9, "", "", "", learner=True), add(9, force=True)],
            [RISK, OK, OK],
        ),
        ("++-", [remove_member(2), rebuild(2), move(2), rebuild(3)], [RISK, RISK, RISK, OK]),
        ("++-", [remove_member(2, force=True), remove_member(3)], [OK, OK]),
        ("+++", [rebuild(2), rebuild(3), move(3), remove_member(3)], [OK, BUSY, BUSY, BUSY]),
        ("+++", [move(2), rebuild(3), add(9), rebuild(3, force=True)], [OK, BUSY, BUSY, OK]),
        ("+++", [remove_member(2), rebuild(3), add(2), rebuild(3)], [OK, RISK, OK, OK]),
        ("+++", [rebuild(2), set_outage(2, active=False), rebuild(3)], [OK, OK, OK]),
        ("+++-", [remove_member(2), remove_member(2), remove_member(3)], [OK, OK, RISK]),
        ("+++++", [rebuild(2), rebuild(3), rebuild(4)], [OK, OK, BUSY]),
    ],
)
def test_a_change_is_checked_together_with_those_in_progress(machine, health, requests, codes):
    assert run(machine, health, *requests) == codes


def test_a_name_without_a_peer_address_changes_neither_role_nor_membership(machine):
    learner = set_member(8, "", "", "host8:2", learner=True)
    names = [set_member(node, "name", "client", "") for node in (8, 9)]
    run(machine, "+++", learner, add(9), remove_member(9), *names)
    assert machine.catalog.members == {8: ("name", "client", "host8:2", False), 9: None}


def test_the_last_voter_cannot_be_removed_even_by_force(machine):
    requests = add(9), remove_member(2), remove_member(1), remove_member(1, force=True)
    assert run(machine, "++", *requests) == [OK, OK, ErrorCode.LAST_VOTER, ErrorCode.LAST_VOTER]
    assert 1 not in machine.catalog.members


def test_a_reservation_survives_a_restart_and_expires(machine):
    run(machine, "+++", rebuild(2))
    machine = StateMachine(machine.keyspaces, machine.applied, machine.meta())
    assert run(machine, "+++", rebuild(3), elapsed_ms=OUTAGE_MS - 1) == [BUSY]
    assert run(machine, "+++", rebuild(3), elapsed_ms=1) == [OK]


def test_a_reservation_ends_when_the_rebuilt_node_votes(machine):
    run(machine, "+++", rebuild(2))
    assert run(machine, "+++", rebuild(3), servers=(1, 2 + NODE_IDS, 3)) == [OK]


def place_region(machine, peers):
    """Put a region in the catalog, and return the flags that its replicas report.

    Each word of `peers` is a node and a state: + votes, - is down, x is damaged and ? is a learner.
    A trailing > marks a replica that is leaving.
    """
    words = {peer_id(int(word[0]), serial): word for serial, word in enumerate(peers.split(), 1)}
    listed = tuple(RegionPeer(peer, int(word[0]), word[2:] == ">") for peer, word in words.items())
    record = RegionRecord(7, b"orders", b"", b"", RegionState.ACTIVE, peers=listed)
    regions = RegionCatalog({}, {7: record}, 7, len(listed))
    machine.applied = machine.applied._replace(membership=Membership(tuple(range(1, 10))))
    machine.catalog = machine.catalog._replace(regions=regions)
    flags = {"+": VOTES, "x": DAMAGED, "?": 0}
    return [(peer, flags[word[1]]) for peer, word in words.items() if word[1] != "-"]


def cancel_move(source, failed):
    return Request(CancelMove(7, 0, source, failed), None)


def move_peer(source, target):
    return Request(MovePeer(7, 0, source, target), None)


@pytest.mark.parametrize(
    ("health", "peers", "requests", "codes"),
    [
        ("+++++", "1+ 2+ 3+", [rebuild(2), rebuild(3), rebuild(4)], [OK, BUSY, OK]),
        ("+++++", "1+ 2+ 3-", [rebuild(2), move(2), rebuild(4), move(3)], [REGION, REGION, OK, OK]),
        ("++-++", "1+ 2+ 3+", [rebuild(2), rebuild(2, force=True)], [REGION, OK]),
        ("+++++", "9x 1+ 2+", [rebuild(2), rebuild(3), remove_member(2)], [REGION, OK, OK]),
        ("+--++", "1+ 2- 3-", [rebuild(2), move(2)], [REGION, OK]),
        ("+++++", "1+", [rebuild(1), move(1), move(1, force=True)], [REGION, REGION, OK]),
        ("+++-+++", "9x 1+ 2+ 3+ 4+", [rebuild(1)], [REGION]),
        ("+++++++", "1+ 2+ 3+ 4+ 5+", [rebuild(1), rebuild(2), rebuild(3)], [OK, OK, BUSY]),
        # Nodes 8 and 9 are learners in the cluster, but vote in the region.
        ("+++", "1+ 8+ 9-", [rebuild(1), rebuild(8), rebuild(9)], [REGION, REGION, OK]),
        (
            "+++",
            "1+ 8+ 9+",
            [set_member(8, "", "", "host8:3", learner=True), rebuild(9)],
            [OK, BUSY],
        ),
        ("+++", "1+ 8+ 9+", [rebuild(8), set_outage(8, active=False), rebuild(1)], [OK, OK, OK]),
        ("+++", "8-", [rebuild(8), set_member(8, "", "", "host8:3", learner=True)], [REGION, OK]),
        # A move is in progress, so the voters before and after it both need a quorum.
        ("+++++", "1+> 2?", [rebuild(2), rebuild(1)], [REGION, REGION]),
        ("+++++", "1+ 2+ 3+> 4?", [rebuild(1), rebuild(3)], [REGION, OK]),
        ("+++++", "1+ 2+ 3x> 4?", [rebuild(1), rebuild(4)], [REGION, OK]),
        ("+++++", "1? 2? 3?> 4?", [rebuild(3)], [REGION]),
        ("+-+++", "1+ 2- 3?", [rebuild(3)], [REGION]),
        # A leader with an outdated catalog may still finish a cancelled move.
        ("+++++", "1+> 2?", [cancel_move(1, 2), rebuild(2)], [OK, REGION]),
        ("+-+++", "1+ 2- 3+> 4?", [cancel_move(3, 2), rebuild(4)], [OK, REGION]),
        # A move and an outage are checked against each other, in either order.
        ("+++++", "1+", [move_peer(1, 2), rebuild(2)], [OK, REGION]),
        ("+++++", "1+", [rebuild(2), move_peer(1, 2), move_peer(1, 3)], [OK, REGION_BUSY, OK]),
        ("+-+++", "1+ 2- 3+", [rebuild(4), move_peer(1, 4)], [OK, REGION_BUSY]),
        ("+++", "1+", [rebuild(8), move_peer(1, 8)], [OK, REGION_BUSY]),
        (
            "+++++",
            "1+ 2+ 3+",
            [rebuild(2), move_peer(3, 0), move_peer(3, 4)],
            [OK, REGION_BUSY, OK],
        ),
    ],
)
def test_an_outage_must_leave_each_region_a_quorum(machine, health, peers, requests, codes):
    assert run(machine, health, *requests, flags=place_region(machine, peers)) == codes


def test_a_report_from_before_a_rebuild_does_not_count_once_the_node_votes_again(machine):
    flags = place_region(machine, "1+ 2+ 3+")
    assert run(machine, "+++", rebuild(2), flags=flags) == [OK]

    assert run(machine, "+++", rebuild(3), servers=(1, 2 + NODE_IDS, 3), flags=flags) == [REGION]


def test_the_reservation_of_a_learner_ends_when_it_has_rejoined(machine):
    flags = place_region(machine, "1+ 2+ 8+")
    assert run(machine, "+++", rebuild(8), flags=flags) == [OK]

    members = Membership((1, 2, 3), learners=(8 + NODE_IDS,))
    machine.applied = machine.applied._replace(membership=members)

    assert run(machine, "+++", rebuild(1), flags=flags) == [REGION]
    assert run(machine, "+++", Request(MovePeer(7, 1, 8, 8), None)) == [OK]  # the repair


def test_a_region_can_move_to_a_node_once_its_reservation_has_expired(machine):
    flags = place_region(machine, "1+")
    assert run(machine, "+++", rebuild(2), flags=flags) == [OK]

    assert run(machine, "+++", move_peer(1, 2), elapsed_ms=OUTAGE_MS) == [OK]


def test_a_drained_node_that_is_being_removed_gets_no_new_peer(machine):
    flags = place_region(machine, "1+")
    requests = remove_member(2), move_peer(1, 2), add(2), move_peer(1, 2)

    assert run(machine, "+++", *requests, flags=flags) == [OK, ErrorCode.INVALID_MOVE, OK, OK]


def test_a_voter_that_raft_is_removing_gets_no_new_peer(machine):
    flags = place_region(machine, "1+")
    joint = Membership((1, 3), outgoing=(1, 2, 3), removed=(2,))
    machine.applied = machine.applied._replace(membership=joint)

    assert run(machine, "+++", move_peer(1, 2), flags=flags) == [ErrorCode.INVALID_MOVE]


def test_a_new_member_does_not_overwrite_one_that_was_added_at_the_same_time(machine):
    same_id = set_member(4, "other", "other:1", "other:2", new=True)
    same_name = set_member(5, "node4", "other:1", "other:2", new=True)
    codes = run(machine, "+++", add(4, new=True), add(4, new=True), same_id, same_name)
    assert codes == [OK, OK, ErrorCode.MEMBER_EXISTS, ErrorCode.MEMBER_EXISTS]
