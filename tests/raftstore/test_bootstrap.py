"""An empty node becomes a voter only if the cluster was not bootstrapped without it."""

from random import Random

import pytest

from kvorum.messages.hello import MemberStage, MemberState, PeerHello, server_of
from kvorum.messages.peer import NOBODY
from kvorum.raftstore.bootstrap import Bootstrap

CONFIG, OTHER_CONFIG = 7, 8


class Cluster:
    """Up to three bootstrapping nodes. The test controls when their messages are delivered."""

    def __init__(self) -> None:
        self.nodes: dict[int, Bootstrap] = {}
        self.random = Random(1)
        self.in_flight: list[PeerHello] = []

    def start_empty(self, node, config=CONFIG, *, permit=True):
        """Start a node with a new, empty directory."""
        incarnation = (
            self.nodes[node].state.incarnation + 1 if node in self.nodes else 100 * node + 1
        )
        return self.start(
            node, MemberState(incarnation, MemberStage.WAITING, ()), config, permit=permit
        )

    def start_all_empty(self):
        for node in (1, 2, 3):
            self.start_empty(node)

    def start(self, node, member_state, config=CONFIG, *, permit=True):
        """Start a node from this durable state."""
        others = {1, 2, 3} - {node}
        self.nodes[node] = Bootstrap(node, others, config, member_state, self.random)
        if permit:
            self.nodes[node].permit()
        return self.nodes[node]

    def settle(self):
        """Deliver messages and save decisions until nothing is left."""
        while self.in_flight:
            hello = self.in_flight.pop(0)
            if hello.target in self.nodes:
                self.in_flight += self.nodes[hello.target].on_hello(hello)
                self.save_decisions()

    def poll(self, *nodes: int, times=1):
        """Send the requests of these nodes, and deliver everything that follows from them."""
        for _ in range(times):
            for node in nodes:
                self.in_flight += self.nodes[node].requests()
            self.settle()

    def exchange(self, source, target):
        """Deliver one request and its response."""
        for request in self.nodes[source].requests():
            if request.target == target:
                for response in self.nodes[target].on_hello(request):
                    self.nodes[source].on_hello(response)

    def save_decisions(self):
        """Make all decisions durable."""
        for node in self.nodes.values():
            if node.decision:
                node.on_saved(node.decision)

    def stages(self):
        """Return each node's stage."""
        return {item: node.state.stage.value for item, node in sorted(self.nodes.items())}


@pytest.fixture
def cluster():
    """A cluster with no nodes started yet."""
    return Cluster()


def test_a_cluster_bootstraps_when_all_nodes_have_responded(cluster):
    cluster.start_all_empty()
    cluster.poll(3)
    assert cluster.stages() == {1: "waiting", 2: "waiting", 3: "initial"}

    cluster.poll(1, 2)
    assert set(cluster.stages().values()) == {"initial"}
    assert {node.state.initial_members for node in cluster.nodes.values()} == {
        ((1, 101), (2, 201), (3, 301))
    }


def test_nodes_do_not_bootstrap_without_permission(cluster):
    """Their config may be outdated, and omit the members that have the data."""
    for node in (1, 2, 3):
        cluster.start_empty(node, permit=node == 1)
    cluster.exchange(1, 2)
    cluster.exchange(1, 3)
    cluster.nodes[1].revoke()
    cluster.poll(1, 2, 3, times=5)
    assert set(cluster.stages().values()) == {"waiting"}

    cluster.nodes[1].permit()
    assert cluster.nodes[1].decision is None, "responses from before the permission do not count"


def test_one_permitted_node_decides_the_initial_admin_for_all(cluster):
    for node in (1, 2, 3):
        cluster.start_empty(node, permit=node == 1)
    cluster.nodes[1].initial_admin = "digest"
    cluster.poll(1, 2, 3, times=2)
    assert {node.state[1:4] for node in cluster.nodes.values()} == {
        (MemberStage.INITIAL, ((1, 101), (2, 201), (3, 301)), "digest")
    }


def test_a_majority_does_not_bootstrap(cluster):
    """The third node may be all that is left of an existing cluster."""
    cluster.start_empty(1)
    cluster.start_empty(2)
    cluster.poll(1, 2, times=5)

    assert cluster.stages() == {1: "waiting", 2: "waiting"}
    assert cluster.nodes[1].silent == {3}


def test_a_single_node_bootstraps_alone():
    bootstrap = Bootstrap(4, (), CONFIG, MemberState(9, MemberStage.WAITING, ()), Random(1))
    decisions = [bootstrap.decision]
    bootstrap.permit()

    assert decisions == [None]
    assert bootstrap.requests() == []
    assert bootstrap.decision == MemberState(9, MemberStage.INITIAL, ((4, 9),))


def test_a_wiped_node_joins_as_a_new_member(cluster):
    """It may have voted, or acknowledged an entry that only one other node has."""
    cluster.start_all_empty()
    cluster.poll(1, 2, 3, times=2)
    initial_members = cluster.nodes[1].state.initial_members

    cluster.start_empty(2)
    cluster.poll(2)

    assert cluster.nodes[2].state == MemberState(202, MemberStage.NEW, initial_members)


def test_a_join_request_counts_only_in_the_same_cluster(cluster):
    initial_members = ((1, 101), (2, 201), (3, 301))
    member = cluster.start(1, MemberState(101, MemberStage.INITIAL, initial_members))
    foreign = cluster.start(
        3, MemberState(301, MemberStage.INITIAL, ((1, 102), (2, 201), (3, 301)))
    )
    member_state = MemberState(202, MemberStage.NEW, initial_members)
    cluster.start(2, member_state)

    cluster.poll(2)

    assert (member.take_join_request(), foreign.take_join_request()) == (
        server_of(2, member_state),
        NOBODY,
    )


def test_a_node_that_responded_is_polled_again(cluster):
    """Node 2 may have bootstrapped since it responded, and node 3 may never respond."""
    waiting = cluster.start_empty(1)
    cluster.start_empty(2)
    cluster.exchange(1, 2)
    assert waiting.silent == {3}
    initial_members = ((1, 101), (2, 201), (3, 301))
    cluster.start(2, MemberState(201, MemberStage.INITIAL, initial_members))

    cluster.poll(1)
    assert waiting.state == MemberState(101, MemberStage.INITIAL, initial_members)


def test_an_initial_member_polls_nobody_after_a_restart(cluster):
    node = cluster.start(1, MemberState(101, MemberStage.INITIAL, ((1, 101), (2, 201), (3, 301))))
    assert node.requests() == []
    assert node.decision is None


def test_one_round_is_not_enough(cluster):
    """After one round of polling, node 1 could bootstrap with node 3 although 3 was just wiped.

    Node 3 may have voted before the wipe. It could then vote again, and elect a second leader.
    """
    cluster.start_all_empty()
    cluster.exchange(1, 2)
    for other in (1, 3, 1, 3):
        cluster.exchange(2, other)
    cluster.save_decisions()
    cluster.exchange(3, 2)
    cluster.save_decisions()
    assert cluster.stages() == {1: "waiting", 2: "initial", 3: "initial"}

    cluster.start_empty(3)
    cluster.exchange(1, 3)
    assert cluster.nodes[1].decision is None
    cluster.exchange(1, 2)
    cluster.save_decisions()
    cluster.exchange(3, 1)
    cluster.save_decisions()
    assert cluster.stages() == {1: "initial", 2: "initial", 3: "new"}


def test_a_response_to_an_earlier_round_is_ignored(cluster):
    cluster.start_all_empty()
    source = cluster.nodes[1]
    requests = source.requests()
    responses = [
        exchange for item in requests for exchange in cluster.nodes[item.target].on_hello(item)
    ]
    for exchange in responses:
        source.on_hello(exchange)  # the first round is over

    for late in responses * 2:
        assert source.on_hello(late) == []

    assert source.decision is None
    assert source.silent == {2, 3}


def test_rounds_continue_until_two_agree(cluster):
    cluster.start_all_empty()
    cluster.exchange(1, 2)
    cluster.exchange(1, 3)
    cluster.start_empty(3)
    cluster.exchange(1, 2)
    cluster.exchange(1, 3)
    assert cluster.nodes[1].decision is None

    cluster.exchange(1, 2)
    cluster.exchange(1, 3)
    assert cluster.nodes[1].decision == MemberState(
        101, MemberStage.INITIAL, ((1, 101), (2, 201), (3, 302))
    )


def test_a_decision_is_not_revealed_before_it_is_durable(cluster):
    cluster.start_all_empty()
    for _ in range(2):
        cluster.exchange(1, 2)
        cluster.exchange(1, 3)
    decided = cluster.nodes[1]
    assert decided.decision is not None
    (request,) = (item for item in cluster.nodes[2].requests() if item.target == 1)

    assert decided.on_hello(request) == []
    assert decided.requests() == []
    decided.on_saved(decided.decision)
    (response,) = decided.on_hello(request)
    assert (response.stage, response.number, response.is_response) == (
        MemberStage.INITIAL,
        request.number,
        True,
    )


def test_nodes_with_different_configurations_do_not_bootstrap_together(cluster):
    """They would compute different quorums."""
    for node in (1, 2):
        cluster.start_empty(node)
    cluster.start_empty(3, config=OTHER_CONFIG)
    cluster.poll(1, 2, 3, times=3)
    assert set(cluster.stages().values()) == {"waiting"}
    assert cluster.nodes[1].mismatched == {3}
    assert cluster.nodes[3].mismatched == {1, 2}

    cluster.start(3, cluster.nodes[3].state)
    cluster.poll(1, 2, 3, times=2)
    assert set(cluster.stages().values()) == {"initial"}
    assert cluster.nodes[1].mismatched == set()


@pytest.mark.parametrize(
    ("incarnation", "stage"), [(101, MemberStage.INITIAL), (109, MemberStage.NEW)]
)
def test_a_joined_member_also_knows_the_initial_members(cluster, incarnation, stage):
    """Over time, every initial member's disk may be replaced."""
    cluster.start_empty(1)
    initial_members = (
        (1, cluster.nodes[1].state.incarnation if incarnation == 101 else incarnation),
        (2, 201),
        (3, 301),
    )
    cluster.start(2, MemberState(202, MemberStage.NEW, initial_members))
    cluster.exchange(1, 2)

    decided = cluster.nodes[1].decision
    assert decided is not None
    assert (decided.stage, decided.initial_members) == (stage, initial_members)


def test_initial_members_agree_on_the_incarnation_of_a_wiped_node(cluster):
    """If they disagreed, node 1 would reject the wiped node 3 forever."""
    cluster.start_all_empty()
    for other in (2, 3, 3):
        cluster.exchange(1, other)
    cluster.start_empty(3)
    for other in (1, 3, 1):
        cluster.exchange(2, other)
    cluster.exchange(1, 2)
    cluster.exchange(2, 3)
    cluster.save_decisions()

    cluster.poll(1, 2, 3)
    assert {node.state.initial_members for node in cluster.nodes.values()} == {
        ((1, 101), (2, 201), (3, 302))
    }


def test_a_late_response_from_a_wiped_initial_member_is_ignored(cluster):
    """Node 1 responds to node 3 and is then wiped. Its old incarnation must not become a member."""
    cluster.start_all_empty()
    for other in (2, 3, 2, 3):
        cluster.exchange(1, other)
    cluster.save_decisions()
    cluster.in_flight = cluster.nodes[1].on_hello(cluster.nodes[3].requests()[0])
    cluster.start_empty(1)
    for other in (1, 3, 1, 3):
        cluster.exchange(2, other)

    cluster.poll(1, 2, 3)
    assert {node.state.initial_members for node in cluster.nodes.values()} == {
        ((1, 102), (2, 201), (3, 301))
    }


def test_a_single_node_polls_an_unlisted_member_that_contacts_it(cluster):
    """The cluster started with this node alone and has grown, and the node was wiped."""
    wiped = cluster.nodes[1] = Bootstrap(
        1, (), CONFIG, MemberState(102, MemberStage.WAITING, ()), Random(1)
    )
    cluster.start(2, MemberState(201, MemberStage.NEW, ((1, 101),)), OTHER_CONFIG)

    wiped.permit()
    wiped.on_member(2)
    cluster.exchange(1, 2)
    wiped.on_member(2)

    assert wiped.decision == MemberState(102, MemberStage.NEW, ((1, 101),))


@pytest.mark.parametrize("closed", [False, True])
def test_nodes_bootstrap_only_if_they_agree_whether_the_cluster_starts_closed(cluster, closed):
    cluster.start_all_empty()
    cluster.nodes[1].permit(closed=True)
    cluster.poll(1, 2, 3, times=5)
    assert {node.state.stage for node in cluster.nodes.values()} == {MemberStage.WAITING}

    for node in cluster.nodes.values():
        node.permit(closed=closed)
    cluster.poll(1, times=5)
    for node in cluster.nodes.values():  # the command is killed once the first node has decided
        node.revoke()
    cluster.poll(2, 3)

    outcomes = {(node.state.stage, node.state.starts_closed) for node in cluster.nodes.values()}
    assert outcomes == {(MemberStage.INITIAL, closed)}
