"""Fuzzes one server with forged messages from any sender, in any state it can reach."""

from collections.abc import Callable
from random import Random
from typing import Any, cast, get_args, get_type_hints

import pytest

from kvorum.messages.codec import CodecError, decode, encode, encode_membership
from kvorum.messages.peer import COMMAND, MEMBERSHIP, Entry, Heartbeat, Membership, Message
from kvorum.raft import core
from kvorum.raft.election import campaign
from kvorum.raft.replication import LogRegressionError
from kvorum.raft.state.record import Raft, RaftConfig
from tests.support.network import Server

EVENTS = 400
MEMBERSHIPS = (
    Membership((1, 2, 3)),
    Membership((1, 2)),
    Membership((1, 2, 3), learners=(4,)),
    Membership((2, 3), (1, 2, 3)),
    Membership((2, 3), removed=(1,)),
)


@pytest.mark.parametrize("seed", range(40))
def test_only_a_second_leader_in_a_term_stops_a_server(seed):
    """§5.2: two leaders prove that safety is broken. No other forgery may trip an assertion."""
    random = Random(seed)
    config = RaftConfig(
        log_trailing_entries=0,
        inflight_messages_max=2,
        snapshot_retry_ticks=3,
        disk_stall_ticks_max=30,
        pre_vote=seed % 2 == 0,
        check_quorum=seed % 3 > 0,
    )
    server = Server(1, config=config)
    server.chunk_bytes = 3
    try:
        for _ in range(EVENTS):
            run_random_event(server, random)
    except AssertionError as failure:
        assert "two leaders in one term" in str(failure)  # noqa: PT017 (most seeds raise none)


def run_random_event(server: Server, random: Random) -> None:
    """Usually deliver a forged message, and otherwise change the server's state."""
    events: dict[Callable[[], object], int] = {
        lambda: deliver(server, forge(server.raft, random)): 70,
        lambda: server.tick(random.choice((1, 5, 20))): 10,
        lambda: server.call(core.propose, (b"p",)): 4,
        lambda: server.call(core.read, 1): 3,
        lambda: setattr(server, "disk_paused", True): 2,
        lambda: resume_disk(server): 6,
        server.save: 2,
        lambda: server.call(campaign): 1,
        lambda: server.call(core.transfer_leader, random.choice((1, 2, 3))): 1,
        lambda: server.call(core.unreachable, 2): 1,
        server.restart: 1,
    }
    (event,) = random.choices([*events], [*events.values()])
    event()


def deliver(server: Server, message: Message) -> None:
    """Deliver the message if the codec accepts it."""
    try:
        decoded = cast("Message", decode(encode(message)))
    except CodecError:
        return
    try:
        server.call(core.step, decoded)
    except LogRegressionError:  # expected: a real node rejoins as a new member (decision 0053)
        assert isinstance(decoded, Heartbeat) and decoded.leader_commit > server.raft.log.last_index
        server.restart()


def resume_disk(server: Server) -> None:
    server.disk_paused = False
    if server.writing:
        server.finish_write()


def forge(raft: Raft, random: Random) -> Message:
    """Return a message of a random type, with fields close to the server's own values."""
    kind: Callable[..., Message] = random.choice(get_args(Message))
    fields: dict[str, Any] = {}
    for name, hint in get_type_hints(kind).items():
        fields[name] = field_value(raft, random, name, hint, fields.get("term", 0))
    return kind(**fields)


def field_value(raft: Raft, random: Random, name: str, hint: object, term: int) -> object:
    indexes = (raft.log.truncated_index, raft.commit_index, raft.log.last_index, 10**12)
    by_name: dict[str, Callable[[], object]] = {
        "group": lambda: raft.group,
        "source": lambda: random.choice((2, 3, 4, 9)),
        "target": lambda: raft.server_id,
        "term": lambda: max(0, raft.current_term + random.choice((-1, 0, 0, 0, 0, 0, 1))),
        "entries": lambda: random_entries(random, term),
        "membership": lambda: random.choice(MEMBERSHIPS),
        "data": lambda: random.choice((b"", b"ab")),
        "transferee": lambda: random.choice((1, 2, 3, 4, 9)),
        "read_round": lambda: random.choice((0, 5, raft.round_number)),
        "read_id": lambda: random.choice((5, raft.read_number)),
        "offset": lambda: random.choice((0, 2, 4, 10**9)),
        "next_offset": lambda: random.choice((0, 2, 4, 10**9)),
    }
    if name in by_name:
        return by_name[name]()
    if hint is bool:
        return random.random() < 0.6
    if name.endswith("_term"):
        return random.randint(0, raft.current_term + 1)
    return max(0, random.choice(indexes) + random.randint(-1, 2))


def random_entries(random: Random, term: int) -> tuple[Entry, ...]:
    """Return a few entries with non-decreasing terms, some of them membership changes."""
    terms = sorted(random.randint(1, max(1, term)) for _ in range(random.randrange(4)))
    payloads = [
        (MEMBERSHIP, encode_membership(random.choice(MEMBERSHIPS)))
        if random.random() < 0.2
        else (COMMAND, b"x")
        for _ in terms
    ]
    return tuple(
        Entry(entry_term, *payload) for entry_term, payload in zip(terms, payloads, strict=True)
    )
