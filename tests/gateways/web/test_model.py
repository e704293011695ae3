"""Building frames, events and metrics from node responses."""

from typing import Any

import pytest

from kvorum.config import load
from kvorum.gateways.web.model.cluster import UNREACHABLE_US, ClusterModel
from kvorum.messages.client import RECEIVED, ROLE_CHANGED, SENT, ListedMember, RaftView, Status
from kvorum.messages.codec import TAGS
from kvorum.messages.peer import RequestVote, RequestVoteReply

SECOND = 1_000_000
LEADER, FOLLOWER = 3, 0
CLOCK = 500 * SECOND  # node2's clock; the gateway's starts at 0


@pytest.fixture
def model() -> ClusterModel:
    """An empty model of three nodes."""
    config = load(None)
    return ClusterModel(config, config.nodes[0], 0.0)


def view(role=FOLLOWER, term=1, applied=9, commit=9, trace=(), clock=0) -> RaftView:
    numbers = {"role": role, "term": term, "leader": 2, "voted_for": 2, "timeout_permille": 400}
    numbers |= {"first": 1, "last": 9, "commit": commit, "applied": applied, "rounds": 0}
    return RaftView(1, clock, tuple(numbers.items()), ((1, 1),), (), trace)


def status(name="node2", pid=7) -> Status:
    return Status(1, "kvorum", 2, name, "leader", 2, 1, 9, 9, 9, 0, 0, pid)


def all_respond(model, now, **leader: int) -> None:
    """Deliver a Raft view from every node, with node2 as the leader."""
    model.on_raft_view("node2", view(LEADER, **leader), now, now)
    for name in ("node1", "node3"):
        model.on_raft_view(name, view(), now, now)


def event_texts(model) -> list[str]:
    return [event.text for event in model.events.after(0)]


def test_a_frame_shows_reported_values_and_null_for_the_rest(model):
    all_respond(model, SECOND)
    model.on_status("node2", status(), SECOND)
    first, second, third = model.next_frame(SECOND + 40_000)["nodes"]

    assert (second["role"], second["term"], second["leader"]) == ("leader", 1, "node2")
    assert (first["timeout"], first["state"], first["last_seen_ms"]) == (0.4, "up", 40)
    assert first["log"] == {"first": 1, "last": 9, "commit": 9, "applied": 9, "terms": ((1, 1),)}
    assert (first["memory"], first["writes_per_s"]) == (None, None)
    assert third["member"] == "unknown"


def test_membership_follows_the_leaders_list(model):
    """A removed node is shown until it stops."""
    initial = [
        ListedMember(node_id, "voter", "", f"127.0.0.1:710{node_id}", "") for node_id in (1, 2, 3)
    ]
    node4 = ListedMember(4, "joining", "node4", "127.0.0.1:7104", "127.0.0.1:7204")
    all_respond(model, SECOND)
    assert model.on_members("node2", initial, SECOND) == []
    assert model.on_members("node1", initial[:1], SECOND) == []
    (new,) = model.on_members("node2", [*initial, node4], SECOND)
    assert (new.name, new.client) == ("node4", "127.0.0.1:7104")
    model.on_members("node2", [*initial, node4._replace(kind="voter")], SECOND)
    model.on_members("node2", [*initial[:2], initial[2]._replace(kind="removed")], SECOND)

    assert event_texts(model) == [
        "node4 is joining; it becomes a voter once it has caught up",
        "node4 became a voter",
        "node3 was removed",
    ]
    assert len(model.next_frame(SECOND)["nodes"]) == 4
    assert len(model.next_frame(2 * SECOND)["nodes"]) == 3


def test_an_election_is_reported_with_its_votes_and_can_be_replayed(model):
    request_tag, reply_tag = TAGS[RequestVote], TAGS[RequestVoteReply]
    trace = (
        (CLOCK + 10, SENT, 3, request_tag, 0, 2, 9, 1, 0),
        (CLOCK + 20, RECEIVED, 3, reply_tag, 0, 2, 1),
        (CLOCK + 30, ROLE_CHANGED, LEADER, 2, 2, 2, 9, 9),
    )
    now = 5 * SECOND
    model.on_raft_view("node2", view(LEADER, 2, trace=trace, clock=CLOCK + 1_000), now, now)
    model.on_raft_view(
        "node3", view(trace=((now, RECEIVED, 2, request_tag, 0, 2, 9, 1, 0),)), now, now
    )

    (event,) = model.events.after(0)
    assert event.text == "node2 elected in term 2; votes from node2, node3"
    assert event.at == pytest.approx(5000, abs=2)
    (message,) = model.next_frame(now)["messages"]
    assert (message["from"], message["to"], message["rpc"]) == ("node2", "node3", "RequestVote")
    assert message["fields"]["lastLogIndex"] == 9
    replay = model.replay(event.id, now)
    assert replay is not None
    request, vote = replay["messages"]  # node3 has not reported its vote yet
    assert (request, replay["states"][0]["role"]) == (message, "leader")
    assert (vote["from"], vote["reply"]) == ("node3", True)
    assert model.replay(99, now) is None

    model.on_raft_view(
        "node2", view(trace=((CLOCK + 40, ROLE_CHANGED, 0, 3, 0, 0, 9, 9),)), now, now
    )
    assert event_texts(model)[-1] == "node2 stepped down; term 3 has started"


def test_a_silent_node_becomes_unreachable_and_recovers(model):
    model.resume(SECOND)
    assert model.next_frame(SECOND)["nodes"][2]["state"] == "starting"
    all_respond(model, SECOND)
    model.next_frame(SECOND)
    late = SECOND + UNREACHABLE_US
    model.on_raft_view("node1", view(), late, late)
    model.on_raft_view("node2", view(LEADER), late, late)
    assert model.next_frame(late)["nodes"][2]["state"] == "unreachable"
    model.on_raft_view("node3", view(applied=4), late, late)
    model.next_frame(late)

    assert event_texts(model) == ["node3 is unreachable", "node3 is back up; 5 entries behind"]


def test_a_slow_node_stays_up_until_it_is_silent_for_much_longer(model):
    now = SECOND
    for silence_ms in (0, 300, 800, 100, 2_000, 100, 1_500):
        now += 1_000 * silence_ms
        model.next_frame(now)
        all_respond(model, now)
    assert not [text for text in event_texts(model) if "unreachable" in text]
    assert model.next_frame(now + 6 * SECOND)["nodes"][2]["state"] == "unreachable"

    for at in range(now, now + 40 * SECOND, SECOND // 10):
        all_respond(model, at)
    assert model.next_frame(now + 41 * SECOND)["nodes"][2]["state"] == "unreachable"


@pytest.mark.parametrize(
    ("state", "shown", "texts"),
    [
        ("killed", "killed", ["node3 was killed", "node3 is back up"]),
        ("paused", "paused", ["node3 was paused", "node3 was resumed"]),
        ("partitioned", "partitioned", ["node3 was partitioned", "node3 reconnected"]),
    ],
)
def test_the_supervisor_explains_why_a_node_is_down(model, state, shown, texts):
    running = {"state": "running", "pid": 7, "reason": ""}
    all_respond(model, SECOND)
    for process in (running, running | {"state": state}, running):
        model.on_report({"node3": process})
        reported = model.next_frame(SECOND)["nodes"][2]["state"]
        assert reported == (shown if process["state"] == state else "up")

    assert event_texts(model) == texts


def test_a_restarted_leader_is_not_reported_as_stepping_down(model):
    leader_view = view(LEADER, trace=((SECOND, ROLE_CHANGED, LEADER, 1, 2, 2, 9, 9),), clock=SECOND)
    model.on_raft_view("node2", leader_view, SECOND, SECOND)
    for state in ("running", "killed", "running"):
        model.on_report({"node2": {"state": state, "pid": 7, "reason": ""}})
        model.next_frame(SECOND)
    follower_trace = ((SECOND + 1, ROLE_CHANGED, FOLLOWER, 1, 0, 2, 9, 9),)
    model.on_raft_view("node2", view(trace=follower_trace, clock=SECOND), SECOND, SECOND)

    assert event_texts(model) == [
        "node2 elected in term 1",
        "node2 was killed",
        "node2 is back up",
    ]


def test_a_snapshot_transfer_shows_its_progress_and_one_event(model):
    all_respond(model, SECOND)
    for sent in (100, 200):
        sending = view(LEADER)._replace(snapshots=((3, sent, 900),))
        model.on_raft_view("node2", sending, 2 * SECOND, 2 * SECOND)

    _, leader, _ = model.next_frame(2 * SECOND)["nodes"]
    assert leader["snapshot"] == {"to": "node3", "sent": 200, "total": 900}
    assert event_texts(model) == [
        "node3 is receiving a snapshot; node2 has compacted the entries it needs"
    ]


def test_recent_starts_before_the_first_viewer_are_reported(model):
    for name, started in (("node1", 500), ("node2", 4_900), ("node3", 5_000)):
        model.resume(5_000 * SECOND)
        model.on_counters(name, {"started_s": started}, 5_000 * SECOND)

    assert event_texts(model) == ["node2 was started"]


def test_rates_come_from_counter_deltas_and_reset_on_restart(model):
    counters = {"operations": 100, "reads": 50, "kvserver_turns": 9, "batch_answers": 10}
    later = {"operations": 300, "reads": 60, "kvserver_turns": 99, "batch_answers": 20}
    all_respond(model, SECOND)
    for name in ("node1", "node2"):
        model.on_counters(name, counters | {"batch_answers_ns": 0, "disk_full": 0}, SECOND)
        assert model.next_frame(SECOND)["nodes"][int(name[-1]) - 1]["writes_per_s"] is None
        reported = later | {"batch_answers_ns": 20_000_000, "disk_full": 1, "memory_bytes": 5}
        model.on_counters(name, reported, 3 * SECOND)
    all_respond(model, 3 * SECOND, commit=20)
    model.on_raft_view("node1", view(), 3 * SECOND + 70_000, 3 * SECOND + 70_000)

    node1, node2, _ = model.next_frame(3 * SECOND + 70_000)["nodes"]
    assert (node1["writes_per_s"], node1["reads_per_s"], node1["write_ms"]) == (0, 5, None)
    assert (node1["lag_ms"], node1["memory"], node1["disk"]) == (70, 5, None)
    assert (node2["writes_per_s"], node2["reads_per_s"], node2["write_ms"]) == (100, 5, 2)
    assert event_texts(model) == ["node1's disk is full", "node2's disk is full"]
    model.on_counters("node2", counters, 4 * SECOND)
    assert model.next_frame(4 * SECOND)["nodes"][1]["writes_per_s"] is None
    assert "node2's disk has free space again" in event_texts(model)


def test_the_sampling_rate_is_a_power_of_two_under_load(model):
    all_respond(model, SECOND)
    busy = view(LEADER)._replace(state=(*view(LEADER).state, ("last", 10_009)))
    model.on_raft_view("node2", busy, 2 * SECOND, 2 * SECOND)

    assert model.sample_every == 1024


def reopen_during_outage(model, *times: tuple[str, int]) -> dict[str, Any]:
    """Close the page at 1 s. At 100 s, node5 has replaced node2, and only node1 is running."""
    listed = [ListedMember(node, "voter", "", f"127.0.0.1:710{node}", "") for node in (1, 2, 3)]
    model.resume(0)
    all_respond(model, SECOND)
    model.on_status("node2", status(), SECOND)
    model.on_members("node2", listed, SECOND)
    model.next_frame(SECOND)

    listed[1] = listed[1]._replace(kind="removed")
    listed.append(ListedMember(5, "voter", "node5", "127.0.0.1:7105", "127.0.0.1:7205"))
    model.resume(100 * SECOND)
    model.on_status("node1", status("node1")._replace(applied_index=20), 100 * SECOND)
    model.on_members("node1", listed, 100 * SECOND)
    frame: dict[str, Any] = {}
    for now in 100 * SECOND, 102 * SECOND:
        latest = view(clock=CLOCK + now)
        model.on_raft_view("node1", latest._replace(state=(*latest.state, *times)), now, now)
        frame = model.next_frame(now)
    return frame


def test_without_a_leader_the_members_come_from_the_most_up_to_date_node(model):
    nodes = reopen_during_outage(model)["nodes"]
    assert [(node["name"], node["member"]) for node in nodes] == [
        (name, "voter") for name in ("node1", "node3", "node5")
    ]


def test_events_while_the_page_was_closed_keep_their_time_or_are_marked_as_undated(model):
    times = ("member_5", CLOCK + 40 * SECOND), ("lost_5", CLOCK + 60 * SECOND)
    reopen_during_outage(model, *times)
    assert {event.text: event.is_dated and event.at for event in model.events.after(0)} == {
        "node5 became a voter": 40_000,
        "node2 was removed": False,
        "node3 is unreachable": False,
        "node5 is unreachable": 60_000,
    }


def test_a_member_that_has_moved_is_polled_at_its_new_address(model):
    model.on_members("node1", [ListedMember(2, "voter", "node2", "new:1", "new:2")], SECOND)
    assert model.address("node2").client == "new:1"
