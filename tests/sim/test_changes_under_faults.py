"""The keys stay available under any one lasting problem, in every phase of every change.

A change is a generator, which starts it and then yields at the beginning of each phase. The first
phase is the time before the change. A problem is a function that begins it, and it never ends.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import combinations, permutations
from typing import Any, NamedTuple

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.outcomes import Failed, Ok
from kvorum.kv.commands.command import Key, Name
from kvorum.kv.commands.members import RemoveMember
from kvorum.kv.commands.regions import MergeRegions, MovePeer, SetRegionLeader, SplitRegion
from kvorum.kv.placement import change_policy
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import node_of
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.messages.regions import RegionState
from kvorum.raft.state.record import RaftConfig
from kvorum.sim.invariants.keys import SPACE, ShardCall
from kvorum.sim.nodes.liveness import DIRECTIONS, STALLED_TICKS, isolating_links
from kvorum.sim.transcript import TICK
from tests.sim.scenario import FIRST_REGION, Scenario

pytestmark = pytest.mark.exhaustive

KEYS = "a/n", "c/n"
LEFT, RIGHT = 2, 3

STEP = TICK // 10
"""Shorter than any phase."""

WRITE_TICKS = 25

OUTAGE_TICKS_MAX = 250
"""Enough to notice a stalled disk, which takes a second, and to elect another leader."""

FULL_DISK_OUTAGE_TICKS_MAX = 500
"""The clerks' default timeout. A leader with a full disk takes most of that to hand over."""

WATCH_TICKS = 900
"""For how long a change that waits is watched. Nodes notice any problem well within that time."""

LEAD_TICKS = 50
"""How long before a change the earliest problems begin. Followers time out within that."""

STEP_TICKS_MAX = 1_500


class Site(Scenario):
    """A cluster with the timeouts of production, whose system region node 1 leads."""

    def __init__(self, monkeypatch, nodes, replicas=3) -> None:
        super().__init__(
            monkeypatch, nodes, replicas, config=RaftConfig(), report_ms=1_000, timeouts_s=(5.0,)
        )
        self.leader(SYSTEM_REGION).transfer_leadership(1)
        self.until(lambda: self.leads(1, SYSTEM_REGION))

    def record(self, region=FIRST_REGION):
        return self.invariants.records[region]

    def leads(self, node, region):
        return self.cluster.servers[node].server.regions[region].replica.is_leader

    def move_leader(self, region, node):
        self.succeed(self.other.call(SetRegionLeader(region, 0, node)))
        self.until(lambda: self.leads(node, region))

    def learners(self, region):
        return self.invariants.shards[region].membership.learners

    def until(self, condition):
        for _ in range(STEP_TICKS_MAX * TICK // STEP):
            if condition():
                return
            self.timeline.run(STEP)
        pytest.fail("a change has stalled without a fault")

    def longest_outage(self, is_done, ticks_max=WATCH_TICKS):
        """Keep writing the keys, and return the most ticks for which one could not be written."""
        timeline, clerks = self.timeline, dict(zip(KEYS, (self.user, self.other), strict=True))
        started = timeline.now
        written_at = dict.fromkeys(KEYS, started)
        calls: dict[str, tuple[ShardCall, int]] = {}  # each with the time at which it was sent
        longest = 0
        done_at = None
        while longest <= FULL_DISK_OUTAGE_TICKS_MAX:
            for key, clerk in clerks.items():
                call, sent_at = calls.get(key, (None, 0))
                if call and isinstance(call.outcome, Ok):
                    written_at[key] = sent_at
                if not call or call.outcome:
                    calls[key] = clerk.write(op.increment(key)), timeline.now
            if done_at is None and (is_done() or timeline.now - started > ticks_max * TICK):
                done_at = timeline.now
            if done_at is not None and min(written_at.values()) > done_at:
                break
            timeline.run(WRITE_TICKS * TICK)
            longest = max(longest, (timeline.now - min(written_at.values())) // TICK)
        return longest


Phases = Iterator[Callable[[], object]]
"""Each item returns whether the whole change has finished."""


def copy_phases(site, parent, command) -> Phases:
    def is_done():
        return site.record(parent).state is RegionState.SEALED

    yield is_done
    site.other.call(command)
    yield is_done
    site.until(lambda: site.record(parent).state is RegionState.SPLITTING)
    yield is_done
    site.until(lambda: site.record(parent).is_closing)
    yield is_done
    site.until(lambda: site.record(parent).state is RegionState.SEALING)
    yield is_done
    site.until(lambda: site.invariants.shards[parent].is_sealed)
    yield is_done
    site.until(is_done)
    yield is_done


def split(site) -> Phases:
    site.move_leader(FIRST_REGION, 2)
    return copy_phases(site, FIRST_REGION, SplitRegion(Name(SPACE), Key(b"b/")))


def merge(site) -> Phases:
    site.split(b"b/")
    site.move_leader(LEFT, 2)
    site.move_leader(RIGHT, 3)
    return copy_phases(site, LEFT, MergeRegions(LEFT, RIGHT))


def replacement_phases(site, old_node, start) -> Phases:
    """The phases in which a replica of the first region is replaced."""
    (old,) = (peer.id for peer in site.record().peers if peer.node == old_node)

    def is_done():
        return old not in [peer.id for peer in site.record().peers]

    yield is_done
    start()
    yield is_done
    site.until(lambda: site.record().is_changing)
    yield is_done
    site.until(lambda: site.learners(FIRST_REGION))
    yield is_done
    site.until(lambda: not site.learners(FIRST_REGION))
    yield is_done


def move(site) -> Phases:
    """The leader moves, which includes everything that the move of a follower does."""
    source = max(peer.node for peer in site.record().peers)
    (target,) = set(site.cluster.disks) - site.invariants.catalog.regions.nodes()
    site.move_leader(FIRST_REGION, source)
    command = MovePeer(FIRST_REGION, 0, source, target)
    return replacement_phases(site, source, partial(site.other.call, command))


def repair(site) -> Phases:
    """The region has five replicas, because three would not survive a second failure."""
    site.move_leader(FIRST_REGION, 2)
    node = site.cluster.servers[3]

    def damage():
        peer = node.raft_store.peers[FIRST_REGION].log_id
        node.disk.damage(peer)
        if node.is_alive:
            node.report_damage(FIRST_REGION, peer)

    return replacement_phases(site, node.number, damage)


def remove_node(site) -> Phases:
    node = max(peer.node for peer in site.record().peers)
    site.move_leader(FIRST_REGION, node)

    def is_done():
        return node in map(node_of, site.invariants.membership.removed)

    for _ in replacement_phases(site, node, partial(site.simulation.operator.remove, node)):
        yield is_done
    site.until(lambda: node not in site.invariants.catalog.regions.nodes())
    yield is_done


def add_node(site) -> Phases:
    """The operator adds a node again as soon as it has been removed and wiped."""
    (node,) = set(site.cluster.disks) - site.invariants.catalog.regions.nodes()
    site.move_leader(FIRST_REGION, 2)
    old_disk = site.cluster.disks[node]
    site.simulation.operator.remove(node)
    site.until(lambda: site.cluster.disks[node] is not old_disk)
    is_done = partial(site.cluster.roster.is_voter, node)

    yield is_done
    site.until(lambda: site.invariants.members[node])
    yield is_done
    site.until(lambda: site.invariants.membership.learners)
    yield is_done
    site.until(lambda: not site.invariants.membership.learners)
    yield is_done


class Change(NamedTuple):
    start: Callable[[Site], Phases]
    phases: tuple[str, ...]
    nodes: int
    replicas: int = 3
    pairs: tuple[tuple[int, int], ...] = ()  # the minorities of two nodes that fail together


COPY = "before", "requested", "copying", "closing", "sealing", "seal applied", "sealed"
REPLACEMENT = "before", "requested", "planned", "learner", "promoted"

CHANGES = {
    "split": Change(split, COPY, nodes=3),
    "merge": Change(merge, COPY, nodes=3),
    "move": Change(move, REPLACEMENT, nodes=4),
    # Each pair includes the damaged replica, because the region needs three of the other four.
    "repair": Change(repair, REPLACEMENT, nodes=5, replicas=5, pairs=((1, 3), (2, 3), (3, 4))),
    "remove": Change(remove_node, (*REPLACEMENT, "drained"), nodes=4),
    "add": Change(add_node, ("before", "listed", "learner", "promoted"), nodes=4),
}


def minority_problems(minority, nodes):
    """Return each way in which a minority can be down or cut off, by its name."""
    subject = " with ".join(map(str, minority))
    found = {f"{subject} is down": lambda cluster: cluster.keep_down(*minority)}
    for direction in DIRECTIONS:
        links = isolating_links(minority, range(1, nodes + 1), direction)
        found[f"{subject} is isolated {direction}"] = partial(break_links, links)
    return found


def problems(change):
    """Return each single problem of a change's cluster, by its name."""
    numbers = range(1, change.nodes + 1)
    found: dict[str, Any] = {}
    for pair in change.pairs:
        found |= minority_problems(pair, change.nodes)
    for n in numbers:
        found |= minority_problems([n], change.nodes)
        found[f"{n} is stalled"] = lambda cluster, n=n: cluster.disks[n].slow_down(
            STALLED_TICKS * TICK
        )
        found[f"{n} is full"] = lambda cluster, n=n: cluster.disks[n].fill(including_reserve=False)
    for a, b in permutations(numbers, 2):
        found[f"{a} cannot send to {b}"] = partial(break_links, [(a, b)])
    for a, b in combinations(numbers, 2):
        found[f"{a} is cut off from {b}"] = partial(break_links, [(a, b), (b, a)])
    return found


def break_links(links, cluster):
    cluster.network.degrade(links, None)


CASES = [
    (name, phase, problem)
    for name, change in CHANGES.items()
    for phase in change.phases
    for problem in problems(change)
]


@pytest.mark.parametrize(("name", "phase", "problem"), CASES)
def test_the_keys_stay_available(monkeypatch, name, phase, problem):
    assert_available(monkeypatch, CHANGES[name], phase, problem)


LEADERS = 1, 2
"""The nodes that lead the system region, and a region that is split or merged."""


@pytest.mark.parametrize("problem", minority_problems(LEADERS, nodes=5))
@pytest.mark.parametrize("phase", COPY)
@pytest.mark.parametrize("start", [split, merge])
def test_the_keys_stay_available_without_two_of_five_nodes(monkeypatch, start, phase, problem):
    change = Change(start, COPY, nodes=5, replicas=5, pairs=(LEADERS,))

    assert_available(monkeypatch, change, phase, problem)


def assert_available(monkeypatch, change, phase, problem):
    site = Site(monkeypatch, change.nodes, change.replicas)
    phases = change.start(site)
    site.longest_outage(lambda: True)  # the clerks open their sessions
    is_done = next(phases)
    for _ in range(change.phases.index(phase)):
        next(phases)
    assert phase == change.phases[-1] or not is_done()

    problems(change)[problem](site.cluster)
    outage_max = FULL_DISK_OUTAGE_TICKS_MAX if "full" in problem else OUTAGE_TICKS_MAX
    if phase == "before":
        assert site.longest_outage(lambda: False, LEAD_TICKS) <= outage_max
        next(phases, None)

    assert site.longest_outage(is_done) <= outage_max


@pytest.mark.slow
@pytest.mark.parametrize("phase", ["before", "sealing"])
def test_a_merge_keeps_serving_if_the_link_between_its_leaders_breaks(monkeypatch, phase):
    """These two rows of the table also run in CI."""
    test_the_keys_stay_available(monkeypatch, "merge", phase, "2 is cut off from 3")


@pytest.mark.parametrize("links", [[(2, 3)], [(3, 2)], [(2, 3), (3, 2)]], ids=str)
def test_a_merge_that_was_sealed_under_two_leaders_finishes_through_a_third_node(
    monkeypatch, links
):
    """Elections after the seal can cause that."""
    monkeypatch.setattr(change_policy, "ONE_LEADER_REPORTS", 0)
    site = Site(monkeypatch, nodes=3)
    phases = merge(site)
    break_links(links, site.cluster)
    for _ in phases:
        pass
    assert site.leads(2, LEFT) and site.leads(3, RIGHT)

    child = site.record(LEFT).children[0]
    site.until(lambda: all(child in node.server.regions for node in site.cluster.servers.values()))
    site.succeed(site.user.write(op.increment("a/n")), site.other.write(op.increment("c/n")))


@pytest.mark.slow
def test_a_new_leader_refuses_a_removal_that_would_rely_on_a_full_disk(monkeypatch):
    """Operators often transfer the leadership away from a node just before they remove it."""
    site = Site(monkeypatch, nodes=3)
    site.cluster.disks[3].fill(including_reserve=False)
    site.longest_outage(lambda: False, OUTAGE_TICKS_MAX)

    for old, new in (1, 2), (2, 1):
        site.cluster.servers[old].transfer_leadership(new)
        site.until(partial(site.leads, new, SYSTEM_REGION))
        outcome = site.outcome(site.other.call(RemoveMember(old)))
        assert outcome == Failed(ErrorCode.QUORUM_AT_RISK, 1)
