"""Building frames, events and metrics from node responses."""

import pytest

from kvorum.actors.clerk.poller import NO_RATES, NodeReport, Rates
from kvorum.client.admin.monitor import ClusterStatus, NodeStatus
from kvorum.config import load, local_nodes
from kvorum.gateways.web.model.cluster import FIRST_RESPONSE_US, SLOW_RESPONSE_US, ClusterModel
from kvorum.messages.client import (
    RECEIVED,
    ROLE_CHANGED,
    SENT,
    ListedMember,
    NodeTimes,
    RaftView,
    Status,
)
from kvorum.messages.codec import TAGS
from kvorum.messages.health import health_of
from kvorum.messages.peer import RequestVote, RequestVoteReply
from kvorum.messages.supervisor import ChildState

SECOND = 1_000_000
LEADER, FOLLOWER = 3, 0
CLOCK = 500 * SECOND  # node2's clock; the gateway's starts at 0
NODES = local_nodes(7100, 5)
VOTERS = dict.fromkeys(("node1", "node2", "node3"), "voter")


@pytest.fixture
def model() -> ClusterModel:
    """An empty model of three nodes."""
    config = load(None)
    return ClusterModel(config, config.nodes[0], 0.0)


def view(role=FOLLOWER, term=1, applied=9, commit=9, trace=(), clock=0) -> RaftView:
    numbers = {"role": role, "term": term, "leader": 2, "voted_for": 2, "timeout_permille": 400}
    numbers |= {"first": 1, "last": 9, "commit": commit, "applied": applied, "rounds": 0}
    return RaftView(1, clock, tuple(numbers.items()), ((1, 1),), (), trace)


def up(number, now=SECOND, counters=None, rates=NO_RATES, applied=9, pid=7) -> NodeStatus:
    """Return a responding node of a cluster that node2 leads."""
    role = "leader" if number == 2 else "follower"
    status = Status(1, "kvorum", number, f"node{number}", role, 2, 1, 9, applied, 9, 0, 0, pid)
    counters = counters or {}
    report = NodeReport(status, now / SECOND, (), counters, rates, health=health_of(counters))
    return NodeStatus(NODES[number - 1], report)


def down(number) -> NodeStatus:
    return NodeStatus(NODES[number - 1])


def supervised(node: NodeStatus, state: str, pid: int = 7) -> NodeStatus:
    return NodeStatus(node.address, node.report, ChildState(state), pid)


def show(model, *nodes: NodeStatus, index=9, **kinds: str) -> None:
    """Deliver a status. `kinds` is the member list, by node name."""
    members = [ListedMember(int(name[4:]), kind, name, "", "") for name, kind in kinds.items()]
    listed = {member.node: member for member in members}
    model.on_status(ClusterStatus("kvorum", nodes, listed, {}, (), index if kinds else 0))


def all_respond(model, now, **leader: int) -> None:
    """Deliver a status and a Raft view from every node, with node2 as the leader."""
    show(model, up(1, now), up(2, now), up(3, now))
    model.on_raft_view(2, view(LEADER, **leader), now, now)
    for node in (1, 3):
        model.on_raft_view(node, view(), now, now)


def event_texts(model) -> list[str]:
    return [event.text for event in model.events.after(0)]


def test_a_frame_shows_reported_values_and_null_for_the_rest(model):
    all_respond(model, SECOND)
    first, second, third = model.next_frame(SECOND + 40_000)["nodes"]

    assert (second["role"], second["term"], second["leader"]) == ("leader", 1, "node2")
    assert (first["timeout"], first["state"], first["last_seen_ms"]) == (0.4, "up", 40)
    assert first["log"] == {"first": 1, "last": 9, "commit": 9, "applied": 9, "terms": ((1, 1),)}
    assert (first["memory"], first["writes_per_s"]) == (None, None)
    assert third["member"] == "unknown"


def test_the_number_of_keys_is_that_of_the_replica_that_has_applied_the_most(model):
    def holding(number, keys, applied=9, role="follower") -> NodeStatus:
        report = up(number, applied=applied).report
        assert report
        return NodeStatus(
            NODES[number - 1], report._replace(status=report.status._replace(keys=keys, role=role))
        )

    show(model, holding(1, keys=5, applied=8), holding(2, keys=4), down(3))
    assert model.next_frame(SECOND)["keys"] == 4
    show(model, holding(1, keys=0, role="damaged"), down(2), down(3))
    assert model.next_frame(SECOND)["keys"] is None


def test_zones_are_still_shown_when_no_node_responds(model):
    show(model, up(1), up(2), up(3), **VOTERS)
    listed = dict(model.status.listed)
    for node, zone in (1, "a"), (2, "b"):
        listed[node] = listed[node]._replace(zone=zone)
    model.on_status(model.status._replace(listed=listed))
    show(model, down(1), down(2), down(3))

    assert [node["zone"] for node in model.next_frame(SECOND)["nodes"]] == ["a", "b", None]


def test_membership_changes_are_listed_and_a_removed_node_is_shown_until_it_stops(model):
    nodes = [up(number) for number in (1, 2, 3, 4)]
    show(model, *nodes[:3], **VOTERS)
    model.next_frame(SECOND)
    for changes in {"node4": "joining"}, {"node4": "voter"}, {"node4": "voter", "node3": "removed"}:
        show(model, *nodes, **VOTERS | changes)
        assert len(model.next_frame(SECOND)["nodes"]) == 4
    show(model, up(1), up(2), down(3), up(4), **VOTERS | changes)

    assert len(model.next_frame(SECOND)["nodes"]) == 3
    assert event_texts(model) == [
        "node4 is joining; it becomes a voter once it has caught up",
        "node4 became a voter",
        "node3 was removed",
    ]


def test_the_members_stay_when_only_lagging_nodes_respond_or_none(model):
    show(model, up(1), up(2), up(3), **VOTERS)
    for older in {"node1": "voter"}, {}:
        show(model, up(1), down(2), down(3), index=8, **older)
        frame = model.next_frame(SECOND)
        assert ([node["member"] for node in frame["nodes"]], frame["quorum"]) == (["voter"] * 3, 2)


def test_a_partitioned_node_does_not_lead(model):
    leaders = []
    for state in "running", "partitioned":
        show(model, up(1), supervised(up(2), state), up(3))
        leaders.append(model.next_frame(SECOND)["leader"])

    assert leaders == ["node2", None]


def test_a_regions_frames_have_its_own_roles_and_leader():
    model = ClusterModel(load(None), None, 0.0, region=5)
    show(model, up(1), up(2), up(3))
    model.on_raft_view(1, view(LEADER, term=4), SECOND, SECOND)
    model.on_raft_view(2, view(term=4), SECOND, SECOND)
    frame = model.next_frame(SECOND)

    assert frame["leader"] == "node1"
    assert [node["role"] for node in frame["nodes"]] == ["leader", "follower", None]


def test_an_election_is_reported_with_its_votes(model):
    request_tag, reply_tag = TAGS[RequestVote], TAGS[RequestVoteReply]
    trace = (
        (CLOCK + 10, SENT, 3, request_tag, 0, 2, 9, 1, 0),
        (CLOCK + 20, RECEIVED, 3, reply_tag, 0, 2, 1),
        (CLOCK + 30, ROLE_CHANGED, LEADER, 2, 2, 2, 9, 9),
    )
    now = 5 * SECOND
    model.on_raft_view(2, view(LEADER, 2, trace=trace, clock=CLOCK + 1_000), now, now)
    model.on_raft_view(3, view(trace=((now, RECEIVED, 2, request_tag, 0, 2, 9, 1, 0),)), now, now)

    (event,) = model.events.after(0)
    assert event.text == "node2 elected in term 2; votes from node2, node3"
    assert event.at == pytest.approx(5000, abs=2)
    (message,) = model.next_frame(now)["messages"]
    assert (message["from"], message["to"], message["rpc"]) == ("node2", "node3", "RequestVote")
    assert message["fields"]["lastLogIndex"] == 9
    assert model.replay(99, now) is None

    model.on_raft_view(2, view(trace=((CLOCK + 40, ROLE_CHANGED, 0, 3, 0, 0, 9, 9),)), now, now)
    assert event_texts(model)[-1] == "node2 stepped down; term 3 has started"


def test_a_silent_node_becomes_unreachable_and_recovers(model):
    model.resume(SECOND)
    assert model.next_frame(SECOND)["nodes"][2]["state"] == "starting"
    all_respond(model, SECOND)
    model.next_frame(SECOND)
    late = SECOND + FIRST_RESPONSE_US
    show(model, up(1), up(2), down(3))
    assert model.next_frame(late)["nodes"][2]["state"] == "unreachable"
    show(model, up(1), up(2), up(3, applied=4))
    model.next_frame(late)

    assert event_texts(model) == ["node3 is unreachable", "node3 is back up; 5 entries behind"]


@pytest.mark.parametrize(
    ("third", "wait_us"),
    [
        (up(3), 100_000),
        (supervised(down(3), "killed"), 100_000),
        (down(3), FIRST_RESPONSE_US),
        (down(4), 100_000 + FIRST_RESPONSE_US),
        (NodeStatus(NODES[2], is_silent=True), SLOW_RESPONSE_US),
    ],
    ids=["up", "killed", "unreachable", "just discovered", "slow"],
)
def test_a_reopened_page_waits_only_until_the_state_of_each_node_is_known(model, third, wait_us):
    all_respond(model, 0)
    model.next_frame(0)
    model.resume(SECOND)
    show(model, down(1), down(2), down(3))
    assert model.next_frame(SECOND)["waiting"]
    show(model, up(1), up(2), third)

    times = range(100_000, 5 * SECOND, 100_000)
    assert next(at for at in times if not model.next_frame(SECOND + at)["waiting"]) == wait_us
    show(model, down(1), down(2), down(3))
    assert not model.next_frame(SECOND + wait_us + 1)["waiting"]


@pytest.mark.parametrize(
    ("state", "shown", "texts"),
    [
        ("killed", "killed", ["node3 was killed", "node3 is back up"]),
        ("paused", "paused", ["node3 was paused", "node3 was resumed"]),
        ("partitioned", "partitioned", ["node3 was partitioned", "node3 reconnected"]),
    ],
)
def test_the_supervisor_explains_why_a_node_is_down(model, state, shown, texts):
    for process in ("running", state, "running"):
        show(model, up(1), up(2), supervised(up(3), process))
        reported = model.next_frame(SECOND)["nodes"][2]["state"]
        assert reported == (shown if process == state else "up")

    assert event_texts(model) == texts


@pytest.mark.parametrize(
    ("kind", "address"),
    [("voter", NODES[3]), ("voter", NODES[2]._replace(host="127.0.0.2")), ("removed", NODES[2])],
    ids=["new", "moved", "added again"],
)
def test_a_member_is_not_back_up_when_it_first_responds(model, kind, address):
    show(model, up(1), up(2), up(3), **VOTERS | {"node3": kind})
    model.next_frame(SECOND)
    for report in None, up(address.node_id).report:
        show(model, up(1), up(2), NodeStatus(address, report), **VOTERS | {address.name: "voter"})
        model.next_frame(SECOND)

    texts = [text for text in event_texts(model) if "voter" not in text]
    assert texts == [f"{address.name} is up"]


def test_a_restarted_leader_is_not_reported_as_stepping_down(model):
    leader_view = view(LEADER, trace=((SECOND, ROLE_CHANGED, LEADER, 1, 2, 2, 9, 9),), clock=SECOND)
    model.on_raft_view(2, leader_view, SECOND, SECOND)
    restart = (up(2), "running", 7), (down(2), "killed", 0), (down(2), "running", 8)
    for step in (*restart, (up(2, pid=8), "running", 8)):
        show(model, supervised(*step))
        model.next_frame(SECOND)
    follower_trace = ((SECOND + 1, ROLE_CHANGED, FOLLOWER, 1, 0, 2, 9, 9),)
    model.on_raft_view(2, view(trace=follower_trace, clock=SECOND), SECOND, SECOND)

    assert event_texts(model) == [
        "node2 elected in term 1",
        "node2 was killed",
        "node2 is back up",
    ]


@pytest.mark.parametrize(("pid", "texts"), [(7, ["node2 stepped down"]), (8, [])])
def test_no_reason_is_guessed_for_a_leader_that_follows_in_its_own_term(model, pid, texts):
    """With another PID, it has restarted without being seen down."""
    for at, role, process in (SECOND, LEADER, 7), (2 * SECOND, FOLLOWER, pid):
        show(model, up(2, pid=process))
        trace = ((at, ROLE_CHANGED, role, 1, 0, 2, 9, 9),)
        model.on_raft_view(2, view(role, trace=trace, clock=at), at, at)

    assert event_texts(model) == ["node2 elected in term 1", *texts]


def test_a_snapshot_transfer_shows_its_progress_and_one_event(model):
    all_respond(model, SECOND)
    for sent in (100, 200):
        sending = view(LEADER)._replace(snapshots=((3, sent, 900),))
        model.on_raft_view(2, sending, 2 * SECOND, 2 * SECOND)

    _, leader, _ = model.next_frame(2 * SECOND)["nodes"]
    assert leader["snapshot"] == {"to": "node3", "sent": 200, "total": 900}
    assert event_texts(model) == [
        "node3 is receiving a snapshot; node2 has compacted the entries it needs"
    ]


def test_recent_starts_before_the_first_viewer_are_reported(model):
    now = 5_000 * SECOND
    model.resume(now)
    starts = enumerate((500, 4_900, 5_000), 1)
    nodes = [up(node, now, {"started_s": started}) for node, started in starts]
    for reported in nodes, [up(2, now)], nodes:  # a new monitor's first report may lack counters
        show(model, *reported)

    assert event_texts(model) == ["node2 was started"]


def test_writes_are_counted_at_the_leader_and_a_full_disk_is_listed(model):
    all_respond(model, SECOND)
    show(model, *(up(node, SECOND, {"disk_full": 0}) for node in (1, 2, 3)))
    all_respond(model, 3 * SECOND, commit=20)
    later = 3 * SECOND, {"disk_full": 1, "memory_bytes": 5}, Rates(100, 5, 2)
    show(model, up(1, *later), up(2, *later), up(3))
    model.on_raft_view(1, view(), 3 * SECOND + 70_000, 3 * SECOND + 70_000)

    node1, node2, _ = model.next_frame(3 * SECOND + 70_000)["nodes"]
    assert (node1["writes_per_s"], node1["reads_per_s"], node1["write_ms"]) == (0, 5, None)
    assert (node1["lag_ms"], node1["memory"], node1["disk"]) == (70, 5, None)
    assert (node2["writes_per_s"], node2["reads_per_s"], node2["write_ms"]) == (100, 5, 2)
    assert event_texts(model) == ["node1's disk is full", "node2's disk is full"]
    show(model, up(1), up(2, 4 * SECOND, {"disk_full": 0}))
    assert "node2's disk has free space again" in event_texts(model)


def test_the_sampling_rate_is_a_power_of_two_under_load(model):
    all_respond(model, SECOND)
    busy = view(LEADER)._replace(state=(*view(LEADER).state, ("last", 10_009)))
    model.on_raft_view(2, busy, 2 * SECOND, 2 * SECOND)

    assert model.sample_every == 1024


def reopen_during_outage(model, changed_at: NodeTimes, lost_at: NodeTimes) -> None:
    """Close the page at 1 s. At 100 s, node5 has replaced node2, and only node1 is running."""
    model.resume(0)
    show(model, up(1), up(2), up(3), **VOTERS)
    model.next_frame(SECOND)

    model.resume(100 * SECOND)
    kinds = VOTERS | {"node2": "removed", "node5": "voter"}
    show(model, up(1), down(2), down(3), down(5), **kinds)
    for now in 100 * SECOND, 102 * SECOND:
        latest = view(clock=CLOCK + now)._replace(changed_at=changed_at, lost_at=lost_at)
        model.on_raft_view(1, latest, now, now)
        model.next_frame(now)


def test_events_while_the_page_was_closed_keep_their_time_or_are_marked_as_undated(model):
    changed_at, lost_at = ((5, CLOCK + 40 * SECOND),), ((5, CLOCK + 60 * SECOND),)
    reopen_during_outage(model, changed_at, lost_at)
    assert {event.text: event.is_dated and event.at for event in model.events.after(0)} == {
        "node5 became a voter": 40_000,
        "node2 was removed": False,
        "node3 is unreachable": False,
        "node5 is unreachable": 60_000,
    }
