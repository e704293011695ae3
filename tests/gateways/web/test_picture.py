"""gateways/web/picture/cluster.py: what the nodes tell becomes frames, events and figures."""

import pytest

from kvorum.config import load
from kvorum.gateways.web.picture.cluster import SILENT_US, ClusterPicture
from kvorum.gateways.web.picture.replay import replay
from kvorum.messages.client import RECEIVED, ROLE_CHANGED, SENT, ListedMember, RaftView, Status
from kvorum.messages.codec import TAGS
from kvorum.messages.peer import RequestVote, RequestVoteReply

SECOND = 1_000_000
LEADER, FOLLOWER = 3, 0
CLOCK = 500 * SECOND  # of node2; the gateway's begins with 0


@pytest.fixture
def picture() -> ClusterPicture:
    """Of three nodes of which nothing is known."""
    config = load(None)
    return ClusterPicture(config, config.nodes[0], 0.0)


def live(role=FOLLOWER, term=1, applied=9, commit=9, trace=(), clock=0) -> RaftView:
    """What a node says of its Raft."""
    numbers = {"role": role, "term": term, "leader": 2, "voted_for": 2, "timeout_permille": 400}
    numbers |= {"first": 1, "last": 9, "commit": commit, "applied": applied, "rounds": 0}
    return RaftView(1, clock, tuple(numbers.items()), ((1, 1),), (), trace)


def status(name="node2", pid=7) -> Status:
    """What a node says of itself."""
    return Status(1, "kvorum", 2, name, "leader", 2, 1, 9, 9, 9, 0, 0, pid)


def all_answer(picture, now, **leader: int) -> None:
    """Node2 leads."""
    picture.on_live("node2", live(LEADER, **leader), now, now)
    for name in ("node1", "node3"):
        picture.on_live(name, live(), now, now)


def told(picture) -> list[str]:
    """What happened."""
    return [event.text for event in picture.events.after(0)]


def test_a_frame_shows_what_the_nodes_have_said(picture):
    """And what nobody has said is null."""
    all_answer(picture, SECOND)
    picture.on_status("node2", status(), SECOND)
    first, second, third = picture.frame(SECOND + 40_000)["nodes"]

    assert (second["role"], second["term"], second["leader"]) == ("leader", 1, "node2")
    assert (first["timeout"], first["state"], first["heard_ms"]) == (0.4, "answers", 40)
    assert first["log"] == {"first": 1, "last": 9, "commit": 9, "applied": 9, "terms": ((1, 1),)}
    assert (first["memory"], first["writes_per_s"]) == (None, None)
    assert third["member"] == "unknown"


def test_members_come_and_go(picture):
    """The leader knows them; a node that was removed is shown until it stops."""
    founders = [ListedMember(at, "voter", "", f"127.0.0.1:710{at}", "") for at in (1, 2, 3)]
    node4 = ListedMember(4, "joining", "node4", "127.0.0.1:7104", "127.0.0.1:7204")
    all_answer(picture, SECOND)
    assert picture.on_members("node2", founders, SECOND) == []
    assert picture.on_members("node1", founders[:1], SECOND) == []
    (new,) = picture.on_members("node2", [*founders, node4], SECOND)
    assert (new.name, new.client) == ("node4", "127.0.0.1:7104")
    picture.on_members("node2", [*founders, node4._replace(kind="voter")], SECOND)
    picture.on_members("node2", [*founders[:2], founders[2]._replace(kind="removed")], SECOND)

    assert told(picture) == [
        "node4 joins; it votes when it has caught up",
        "node4 votes",
        "node3 was removed",
    ]
    assert len(picture.frame(SECOND)["nodes"]) == 4
    assert len(picture.frame(2 * SECOND)["nodes"]) == 3


def test_an_election_is_told_with_its_votes(picture):
    """In the time of this node, though node2 has another clock; and it can be seen again."""
    asks, gives = TAGS[RequestVote], TAGS[RequestVoteReply]
    trace = (
        (CLOCK + 10, SENT, 3, asks, 0, 2, 9, 1, 0),
        (CLOCK + 20, RECEIVED, 3, gives, 0, 2, 1),
        (CLOCK + 30, ROLE_CHANGED, LEADER, 2, 2, 2, 9, 9),
    )
    now = 5 * SECOND
    picture.on_live("node2", live(LEADER, 2, trace=trace, clock=CLOCK + 1_000), now, now)
    picture.on_live("node3", live(trace=((now, RECEIVED, 2, asks, 0, 2, 9, 1, 0),)), now, now)

    (event,) = picture.events.after(0)
    assert event.text == "node2 leads term 2; with the votes of node2 and node3"
    assert event.at == pytest.approx(5000, abs=2)
    (said,) = picture.frame(now)["said"]
    assert (said["from"], said["to"], said["what"]) == ("node2", "node3", "RequestVote")
    assert said["fields"]["lastLogIndex"] == 9
    again = replay(picture, event.id, now)
    assert again is not None
    question, vote = again["steps"]  # node3 has not told of its vote yet
    assert (question, again["states"][0]["role"]) == (said, "leader")
    assert (vote["from"], vote["reply"]) == ("node3", True)
    assert replay(picture, 99, now) is None

    picture.on_live("node2", live(trace=((CLOCK + 40, ROLE_CHANGED, 0, 3, 0, 0, 9, 9),)), now, now)
    assert told(picture)[-1] == "node2 stepped down; term 3 has begun"


def test_a_node_that_falls_silent_is_down_and_comes_back(picture):
    """Not before somebody has looked for as long as that takes."""
    picture.resume(SECOND)
    assert picture.frame(SECOND)["nodes"][2]["state"] == "starting"
    all_answer(picture, SECOND)
    picture.frame(SECOND)
    late = SECOND + SILENT_US
    picture.on_live("node1", live(), late, late)
    picture.on_live("node2", live(LEADER), late, late)
    assert picture.frame(late)["nodes"][2]["state"] == "silent"
    picture.on_live("node3", live(applied=4), late, late)
    picture.frame(late)

    assert told(picture) == ["node3 is down", "node3 is back; 5 entries behind"]


@pytest.mark.parametrize(
    ("state", "shown", "sentences"),
    [
        ("killed", "killed", ["node3 was killed", "node3 is back"]),
        ("paused", "paused", ["node3 is paused", "node3 goes on"]),
        ("partitioned", "cut off", ["node3 was cut off", "node3 reaches the others again"]),
    ],
)
def test_the_supervisor_knows_why_a_node_is_away(picture, state, shown, sentences):
    """Also before the node falls silent."""
    runs = {"state": "running", "pid": 7, "reason": ""}
    all_answer(picture, SECOND)
    for child in (runs, runs | {"state": state}, runs):
        picture.on_report({"node3": child})
        found = picture.frame(SECOND)["nodes"][2]["state"]
        assert found == (shown if child["state"] == state else "answers")

    assert told(picture) == sentences


def test_a_dead_leader_that_comes_back_has_not_stepped_down(picture):
    """Its new process begins as a follower."""
    leads = live(LEADER, trace=((SECOND, ROLE_CHANGED, LEADER, 1, 2, 2, 9, 9),), clock=SECOND)
    picture.on_live("node2", leads, SECOND, SECOND)
    for state in ("running", "killed", "running"):
        picture.on_report({"node2": {"state": state, "pid": 7, "reason": ""}})
        picture.frame(SECOND)
    follows = ((SECOND + 1, ROLE_CHANGED, FOLLOWER, 1, 0, 2, 9, 9),)
    picture.on_live("node2", live(trace=follows, clock=SECOND), SECOND, SECOND)

    assert told(picture) == ["node2 leads term 1", "node2 was killed", "node2 is back"]


def test_a_snapshot_is_shown_with_how_much_of_it_has_arrived(picture):
    """And is an event when it begins."""
    all_answer(picture, SECOND)
    for sent in (100, 200):
        sending = live(LEADER)._replace(snapshots=((3, sent, 900),))
        picture.on_live("node2", sending, 2 * SECOND, 2 * SECOND)

    _, leader, _ = picture.frame(2 * SECOND)["nodes"]
    assert leader["snapshot"] == {"to": "node3", "sent": 200, "of": 900}
    assert told(picture) == ["node3 gets a snapshot; node2's log does not go back so far"]


def test_who_comes_later_is_told_which_nodes_were_started(picture):
    """Lately, and while nobody looked: else it has been told already."""
    for name, started in (("node1", 500), ("node2", 4_900), ("node3", 5_000)):
        picture.resume(5_000 * SECOND)
        picture.on_counters(name, {"started_s": started}, 5_000 * SECOND)

    assert told(picture) == ["node2 was started"]


def test_figures_are_those_of_the_last_second(picture):
    """Only the leader answers writes; a node that has restarted begins anew."""
    counters = {"operations": 100, "reads": 50, "kvserver_turns": 9, "batch_answers": 10}
    later = {"operations": 300, "reads": 60, "kvserver_turns": 99, "batch_answers": 20}
    all_answer(picture, SECOND)
    for name in ("node1", "node2"):
        picture.on_counters(name, counters | {"batch_answers_ns": 0, "disk_full": 0}, SECOND)
        assert picture.news[name].rates.writes_per_s is None
        found = later | {"batch_answers_ns": 20_000_000, "disk_full": 1, "memory_bytes": 5}
        picture.on_counters(name, found, 3 * SECOND)
    all_answer(picture, 3 * SECOND, commit=20)
    picture.on_live("node1", live(), 3 * SECOND + 70_000, 3 * SECOND + 70_000)

    node1, node2, _ = picture.frame(3 * SECOND + 70_000)["nodes"]
    assert (node1["writes_per_s"], node1["reads_per_s"], node1["write_ms"]) == (0, 5, None)
    assert (node1["lag_ms"], node1["memory"], node1["disk"]) == (70, 5, None)
    assert (node2["writes_per_s"], node2["reads_per_s"], node2["write_ms"]) == (100, 5, 2)
    assert told(picture) == ["node1's disk is full", "node2's disk is full"]
    picture.on_counters("node2", counters, 4 * SECOND)
    assert picture.frame(4 * SECOND)["nodes"][1]["writes_per_s"] is None
    assert "node2's disk has room again" in told(picture)


def test_of_a_busy_cluster_only_some_messages_are_seen(picture):
    """A power of two, so that pages on several nodes ask for the same ones."""
    all_answer(picture, SECOND)
    busy = live(LEADER)._replace(state=(*live(LEADER).state, ("last", 10_009)))
    picture.on_live("node2", busy, 2 * SECOND, 2 * SECOND)

    assert picture.every == 1024
