"""A replay shows only states that the nodes really had, and enough of them to follow an election.

The traces of real Raft cores pass through the gateway's model and the page's JavaScript.
"""

import json
import math
import subprocess
from collections.abc import Callable, Iterator
from itertools import batched, pairwise
from random import Random
from typing import Any, NamedTuple

import pytest

from kvorum.gateways.web.model.replay.states import FRESH_US
from kvorum.messages.peer import AppendEntries, RequestVote, RequestVoteReply
from kvorum.messages.supervisor import ChildState
from kvorum.raft import core
from kvorum.raft.core import Action, Change
from kvorum.raft.state.record import RaftConfig
from tests import ROOT
from tests.gateways.node import NODE, needs_node
from tests.gateways.web.world import ADDRESSES, MS, POLL, Conditions, Node, Truth, World

pytestmark = [pytest.mark.slow, needs_node]

FAILURES = ChildState.KILLED, ChildState.PAUSED, ChildState.PARTITIONED
ELECTION = ["Timeout", "PreVote", "Granted", "RequestVote", "Vote", "Leader"]
COMMIT = ["AppendEntries", "Success", "Committed"]

type Row = dict[str, Any]


class Replay(NamedTuple):
    """A replay as the gateway sent it, and what the page shows for it."""

    world: World
    event: str  # empty for a write
    steps: list[dict[str, Any]]
    scenes: list[dict[str, Any]]  # two for each step

    @property
    def names(self) -> list[str]:
        return [scene["name"] for scene in self.scenes[::2]]

    def time(self, step: int) -> int:
        return round(float(self.steps[max(0, step)]["at"]) * MS)

    def rows(self, name: str) -> dict[str, Row]:
        """Return the rows at the end of the last step with this name."""
        scene = next(scene for scene in reversed(self.scenes) if scene["name"] == name)
        return {row["name"]: row for row in scene["rows"]}


def fetch(world: World, *, with_write: bool = False) -> list[Replay]:
    """Return the replays of all elections so far, without their scenes."""
    events = [(event.id, event.text) for event in world.model.events.after(0) if event.replay]
    wanted = [*events, (None, "")] if with_write else events
    responses = ((text, world.model.replay(number, world.now)) for number, text in wanted)
    return [
        Replay(world, text, each["steps"], []) for text, each in responses if each and each["steps"]
    ]


def show(replays: list[Replay]) -> list[Replay]:
    """Let the page's JavaScript compute the scenes."""
    command = [str(NODE), str(ROOT / "tests/gateways/page/read-replays.js")]
    data = json.dumps([{"steps": replay.steps} for replay in replays])
    result = subprocess.run(command, input=data, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    shown = zip(replays, json.loads(result.stdout), strict=True)
    return [replay._replace(scenes=scenes) for replay, scenes in shown]


# The comparison with the truth


def number_of(name: str | None) -> int:
    return 0 if name in {None, "none"} else int(str(name).removeprefix("node"))


def held(node: Node, start: float, end: float) -> Iterator[tuple[int, Truth]]:
    """Yield the states that a node had at some time in a period, with their positions."""
    ends = [*(truth.since for truth in node.history[1:]), math.inf]
    for position, (truth, until) in enumerate(zip(node.history, ends, strict=True)):
        if truth.since <= end and until >= start:
            yield position, truth


def has_role(row: Row, truth: Truth) -> bool:
    """Return whether each of the term, the vote and the role is true or unknown."""
    is_alive = truth.process is not ChildState.KILLED
    return (
        row["termText"] in {"unknown", str(truth.term)}
        and row["term"] in {None, truth.term}
        and (row["voteText"] == "unknown" or number_of(row["voteText"]) == truth.voted_for)
        and (row["role"] is None or (row["role"] == truth.role and is_alive))
        and (row["role"] != "follower" or number_of(row["leader"]) == truth.leader)
        and (not row["votes"] or (row["quorum"] or None) == truth.quorum)
    )


def has_log(row: Row, truth: Truth) -> bool:
    indexes = [row["log"][name] for name in ("first", "last", "commit", "applied")]
    return indexes == [truth.first, truth.last, truth.commit, truth.applied] and all(
        term in {None, truth.terms[index - truth.first]} for index, term in row["entries"]
    )


def first_match(
    states: Iterator[tuple[int, Truth]], after: int, row: Row, matches: Callable[[Row, Truth], bool]
) -> int:
    position = next((at for at, truth in states if at >= after and matches(row, truth)), None)
    assert position is not None, f"the node never had this state, or had it earlier: {row}"
    return position


def check_rows(replay: Replay, node: Node) -> None:
    """Check that a node had the states that are shown, in that order and at about those times."""
    conditions = replay.world.conditions
    # Two clocks can be off, and a message can be taken for its copy within that error again.
    error = 4 * conditions.clock_error_max + MS
    whole = replay.time(0) - FRESH_US - error, replay.time(len(replay.steps) - 1) + FRESH_US + error
    role_position = log_position = 0
    for scene in replay.scenes:
        (row,) = (row for row in scene["rows"] if number_of(row["name"]) == node.server_id)
        now = replay.time(scene["step"])
        # A step lasts from the previous one, and a reply that it shows may have left before that.
        step = replay.time(scene["step"] - 1) - 2 * conditions.latency_max - error, now + error
        states = held(node, *(step if row["role"] else whole))
        if (row["termText"], row["voteText"], row["role"]) != ("unknown", "unknown", None):
            role_position = first_match(states, role_position, row, has_role)
        if row["log"]:
            log_position = first_match(held(node, *whole), log_position, row, has_log)
            assert all(term is None or term <= row["term"] for _, term in row["entries"]), row
        if row["state"] == "unreachable":  # it did not respond to the next poll
            processes = {truth.process for _, truth in held(node, now, now + POLL + error)}
            assert processes & {ChildState.KILLED, ChildState.PAUSED}, row
        elif row["state"] not in {"up", "unknown"}:
            states = held(node, now - error, now + error)
            assert row["state"] in {truth.process.value for _, truth in states}, row


def check_votes(replay: Replay) -> None:
    """Check that no candidate is shown with more votes than it got, or than it needed."""
    for row in (row for scene in replay.scenes for row in scene["rows"] if row["votes"]):
        voters = {
            message.source
            for _, message in replay.world.received
            if isinstance(message, RequestVoteReply)
            and (message.target, message.term) == (number_of(row["name"]), row["term"])
            and message.vote_granted
        }
        assert row["votes"].count("granted") <= min(1 + len(voters), row["quorum"] or math.inf)


def check_election(replay: Replay) -> None:
    """Check that the replay tells of one election, its own, and of a transfer as a transfer."""
    (victory,) = (step for step in replay.steps if step["kind"] == "elected")
    winner, term = victory["node"], victory["term"]
    assert replay.event.startswith(f"{winner} elected in term {term}")
    row = replay.rows("Leader")[winner]
    assert (row["role"], row["voteText"], row["entries"][-1][1]) == ("leader", winner, term)

    requests = [
        message
        for _, message in replay.world.sent
        if isinstance(message, RequestVote)
        and (message.source, message.term) == (number_of(winner), term)
    ]
    if not requests:  # it was the only voter
        return
    voters = replay.rows("Leader")
    votes = [
        step for step in replay.steps if (step["kind"], step["node"]) == ("vote_replies", winner)
    ]
    granted = [each["from"] for each in votes[-1]["messages"] if each["fields"]["voteGranted"]]
    assert granted
    for voter in (voters[name] for name in granted):
        assert voter["term"] > term or voter["voteText"] == winner
    if requests[0].leadership_transfer:
        assert "TimeoutNow" in replay.names
        assert "Leader fails" not in replay.names


def check_commit(replay: Replay) -> None:
    """Check that the followers whose acknowledgements commit an entry are not shown without it."""
    (appends,) = (step for step in replay.steps if step["kind"] == "entries")
    index = min(
        each["fields"]["prevLogIndex"] + each["fields"]["entries"] for each in appends["messages"]
    )
    rows = replay.rows("Committed")
    for step in replay.steps:
        for message in step["messages"] if step["kind"] == "acknowledged" else ():
            log = rows[message["from"]]["log"]
            assert log is None or log["last"] >= index
    sent = {
        (message.target, message.prev_log_index, len(message.entries))
        for _, message in replay.world.sent
        if isinstance(message, AppendEntries) and message.term == appends["term"]
    }
    for each in appends["messages"]:
        fields = each["fields"]
        assert (number_of(each["to"]), fields["prevLogIndex"], fields["entries"]) in sent


def check(replay: Replay) -> None:
    times = [step["at"] for step in replay.steps]
    assert all(earlier <= later for earlier, later in pairwise(times))
    for row in replay.scenes[0]["rows"]:
        node = replay.world.nodes[number_of(row["name"])]
        error = replay.world.conditions.clock_error_max
        assert node.history[0].since <= times[-1] * MS + error, "the node did not exist yet"
        check_rows(replay, node)
    check_votes(replay)
    if replay.event:
        check_election(replay)
    if "Committed" in replay.names:
        check_commit(replay)


# Random elections


def random_conditions(random: Random) -> Conditions:
    config = RaftConfig(
        pre_vote=random.random() < 0.85,
        check_quorum=random.random() < 0.85,
        election_ticks_max=random.choice([17, 30]),  # a narrow range causes split votes
        log_trailing_entries=random.choice([0, 10_000]),
        log_behind_bytes_max=0,
    )
    return Conditions(
        nodes=random.choice([3, 5]),
        config=config,
        latency_max=random.choice([1, 1, 5, 15]) * MS,
        loss=random.choice([0, 0, 0.05]),
        clock_error_max=random.choice([0, 0, 2 * MS]),
        sample_every=random.choice([1, 1, 4]),
        is_supervised=random.random() < 0.7,
    )


def fail(world: World, leader: Node, other: Node) -> None:
    victim = world.random.choice([leader, leader, other])
    if victim.process is ChildState.RUNNING:
        victim.set_process(world.random.choice(FAILURES))


def recover(world: World, *_: Node) -> None:
    world.cut = set()
    for node in world.nodes.values():
        if node.process is not ChildState.RUNNING and world.random.random() < 0.7:
            world.recover(node)


def cut_off(world: World, leader: Node, other: Node) -> None:
    world.cut = {leader.server_id, other.server_id}


def transfer(world: World, leader: Node, other: Node) -> None:
    world.call(leader, core.transfer_leader, other.server_id)


def change_members(world: World, leader: Node, _: Node) -> None:
    """Add or promote a node, remove the leader, or do both through joint consensus."""
    added = Change(Action.ADD_LEARNER, min(len(world.nodes) + 1, len(ADDRESSES)))
    promoted = [Change(Action.PROMOTE, number) for number in leader.raft.membership.learners]
    joining = promoted or [added]
    removed = Change(Action.REMOVE, leader.server_id)
    world.change_members(*world.random.choice([joining, [removed], [*joining, removed]]))


def toggle_page(world: World, *_: Node) -> None:
    world.is_watched_elsewhere = world.random.random() < 0.5
    if world.is_open:
        world.is_open = False
    else:
        world.open_page()


DISTURBANCES: dict[Callable[[World, Node, Node], None], int] = {
    fail: 3,
    recover: 3,
    cut_off: 1,
    transfer: 1,
    change_members: 1,
    toggle_page: 1,
}
"""The disturbances, and their weights."""


def random_replays(seed: int) -> list[Replay]:
    """Run a random history. Replays are fetched along the way, and also long afterwards."""
    world = World(seed, random_conditions(Random(seed)))
    random = world.random
    world.is_watched_elsewhere = random.random() < 0.3
    if random.random() < 0.5:
        world.open_page()
    early = []
    for _ in range(14):
        for _ in range(random.choice([1, 4, 8])):
            world.run(random.randint(1, 150))
            if random.random() < 0.5:
                world.write(random.randint(1, 3))
        world.compact(random.choice(list(world.nodes.values())))
        if random.random() < 0.3:
            early += fetch(world, with_write=True)[-2:]
        nodes = list(world.nodes.values())
        (disturb,) = random.choices(list(DISTURBANCES), list(DISTURBANCES.values()))
        disturb(world, world.leader or random.choice(nodes), random.choice(nodes))
    world.open_page()
    world.run(700)
    return early + fetch(world, with_write=True)


def check_seeds(seeds: range) -> None:
    names: set[str] = set()
    for batch in batched(seeds, 20, strict=False):
        replays = {seed: random_replays(seed) for seed in batch}
        shown = iter(show([replay for each in replays.values() for replay in each]))
        for seed, fetched in replays.items():
            for replay in (next(shown) for _ in fetched):
                names.update(replay.names)
                try:
                    check(replay)
                except AssertionError as error:
                    error.add_note(f"seed {seed}: {replay.event or 'a write'}, {replay.names}")
                    raise
    assert names == {"Heartbeat", "Leader fails", "TimeoutNow", "Refused", *ELECTION, *COMMIT}


def test_random_elections_are_replayed_truthfully():
    check_seeds(range(40))


@pytest.mark.exhaustive
def test_many_random_elections_are_replayed_truthfully(request):
    check_seeds(range(40, 40 + request.config.getoption("--seeds")))


# What ordinary replays must show


@pytest.fixture
def world() -> World:
    """Three nodes that have elected a leader, before any page was opened."""
    world = World(0, Conditions(sample_every=2))  # as the gateway samples an idle cluster
    world.run(1_000)
    return world


def last_replay(world: World) -> Replay:
    world.open_page()
    world.run(700)
    (replay,) = show(fetch(world)[-1:])
    check(replay)
    return replay


def kill_leader(world: World) -> Node:
    world.run(200)
    world.write(2)
    world.run(500)
    leader = world.leader
    assert leader is not None
    leader.set_process(ChildState.KILLED)
    return leader


def assert_everything_is_known(replay: Replay, *, except_node: str = "") -> None:
    for scene in replay.scenes:
        for row in (row for row in scene["rows"] if row["name"] != except_node):
            assert "unknown" not in {row["state"], row["termText"], row["voteText"]}, scene
            assert row["role"] or row["state"] == "killed", scene
            assert row["log"], scene
            assert all(term for _, term in row["entries"]), scene


@pytest.mark.parametrize("earlier_entries", [0, 1])
def test_a_watched_failover_shows_every_state(world, earlier_entries):
    """The new leader's first entry is shown, whether or not its index is in the sample."""
    world.open_page()
    world.write(earlier_entries)
    old = f"node{kill_leader(world).server_id}"

    replay = last_replay(world)

    assert replay.names == ["Heartbeat", "Leader fails", *ELECTION, *COMMIT]
    assert_everything_is_known(replay)
    winner = replay.steps[-1]["node"]
    assert replay.rows("Heartbeat")[old]["role"] == "leader"
    assert replay.scenes[-1]["caption"] == f"{old} was killed; the entries are committed"
    assert sorted(replay.rows("Vote")[winner]["votes"]) == ["granted", "granted", "pending"]
    survivors = [row for name, row in replay.rows("Committed").items() if name != old]
    assert [row["entries"][-1][1] for row in survivors] == [2, 2]


def test_the_page_of_another_node_replays_the_kill_without_the_dead_leaders_log(world):
    world.open_page()
    world.run(300)
    world.is_open, world.is_watched_elsewhere = False, True  # what this gateway saw is now too old
    old = f"node{kill_leader(world).server_id}"

    replay = last_replay(world)

    assert replay.names == ["Heartbeat", "Leader fails", *ELECTION, *COMMIT]
    assert_everything_is_known(replay, except_node=old)
    row = replay.rows("Heartbeat")[old]
    assert (row["role"], row["term"], row["voteText"], row["log"]) == ("leader", 1, old, None)


def test_without_a_supervisor_a_dead_leader_is_unreachable():
    world = World(0, Conditions(is_supervised=False))
    world.open_page()
    world.run(1_000)
    old = f"node{kill_leader(world).server_id}"

    assert last_replay(world).scenes[2]["caption"] == f"{old} became unreachable"


def test_the_first_election_of_a_cluster_starts_in_term_0(world):
    replay = last_replay(world)

    assert replay.names == ELECTION
    assert_everything_is_known(replay)
    assert [row["termText"] for row in replay.rows("PreVote").values()] == ["0"] * 3


@pytest.mark.parametrize("is_removal", [False, True])
def test_a_handover_is_replayed_as_one(world, is_removal):
    world.open_page()
    world.run(500)
    leader = world.leader
    if is_removal:
        world.change_members(Change(Action.REMOVE, leader.server_id))
    else:
        world.call(leader, core.transfer_leader, leader.server_id % 3 + 1)

    replay = last_replay(world)

    assert replay.names == ["Heartbeat", "TimeoutNow", "RequestVote", "Vote", "Leader", *COMMIT]
    assert_everything_is_known(replay)


def test_a_write_is_replayed_with_its_own_index(world):
    world.open_page()
    world.run(500)
    world.write(1)
    world.run(500)

    (replay,) = show(fetch(world, with_write=True)[-1:])

    check(replay)
    assert replay.names == COMMIT
    assert_everything_is_known(replay)
    leader = replay.rows("Committed")[replay.steps[-1]["node"]]
    assert leader["log"]["commit"] == leader["log"]["last"] == world.leader.raft.log.last_index
