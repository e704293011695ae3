"""The liveness mode: a majority of the nodes must make progress while the other faults last.

That majority is the *core*. Its nodes run and reach each other, but their disks and links may be
slow. Anything can be wrong with the other nodes.

The guarantees cover one lasting problem, so a stall fails only a seed that has at most one. In the
other seeds, it is counted and reported, and safety is checked as always. A minority that is down
or cut off is one problem, however many nodes and links that involves.
"""

from collections.abc import Callable, Collection, Sequence
from itertools import product
from typing import Protocol

from ...kv.clerk.outcomes import Ok, Outcome
from ...kv.commands.command import Key, Value
from ...kv.commands.delete import Delete
from ...kv.commands.get import Get
from ...kv.commands.put import Put
from ...kv.placement.settings import PlacementSettings
from ...kv.state.sessions import SESSION_IDLE_MS
from ...messages.payload import NO_QUOTAS
from ...messages.peer import SYSTEM_REGION
from ...raft.state.record import RaftConfig
from ..network import Link
from ..swarm import Swarm
from ..transcript import TICK
from .clerks import Workload
from .cluster import NodeCluster
from .impatient import ImpatientClerk
from .node import SimulatedNode
from .swarm import NodePlan

ONE_PROBLEM_CHANCE = 0.7

SINGLE_PROBLEMS = (
    *("slow disks", "slow links", "full store"),
    *("crash", "stalled disk", "full disk", "broken link", "one-way link"),
    *("crashed minority", "isolated minority"),
)

DIRECTIONS = "inbound", "outbound", "both ways"
"""Which messages of an isolated minority are lost."""

SLOW_DISK_CHANCE = 0.4
SLOW_LINK_CHANCE = 0.3
"""The chances of these faults in a seed with several."""

STALLS = "stalls under several lasting faults"
"""The name under which the stalls that break no guarantee are counted."""

SYNC_TICKS = 20, 20, 35, 60, 115
"""How long each sync of a slow disk takes, from 200 ms to over 1 s.

At exactly `disk_stall_ticks_max`, a leader would rightly give way at some arbitrary later time.
"""

ROUND_TRIP_TICKS = 10, 20, 30, 30
STALLED_TICKS = 10**9

LATE_REMOVAL_TICKS = 300
"""Enough for a healed cluster to elect a leader, and to commit or discard the requests it holds."""

TIMEOUT_S = 5.0
"""The clerks' default timeout."""

STEADY_TICKS = 150
STEADY_DELAYS = 6
"""How long all calls must succeed under the same leaders: 1.5 s, and six syncs and round trips."""

RECOVERY_TICKS = 1_500
RECOVERY_DELAYS = 30
"""How soon that period must begin: within 15 s, and thirty syncs and round trips."""


class Call(Protocol):
    """A client call that the liveness check waits for."""

    outcome: Outcome | None


def for_liveness(swarm: Swarm, plan: NodePlan) -> tuple[Swarm, NodePlan]:
    """Return a seed's settings with the defaults for everything that limits speed.

    A window of one message, for example, rightly stalls a cluster whose syncs take a second.
    """
    config = RaftConfig(
        lease_reads=swarm.config.lease_reads,
        lease_drift_percent=swarm.config.lease_drift_percent,
        log_trailing_entries=swarm.config.log_trailing_entries,
    )
    swarm = swarm._replace(config=config, fault_ticks=min(swarm.fault_ticks, 150))
    return swarm, plan._replace(
        session_idle_ms=SESSION_IDLE_MS,
        scrub_interval_ms=1_000,
        hash_check_ms=5_000,
        pending_bytes_max=67_108_864,
        client_requests_max=4_096,
        reads_max=65_536,
        calls_max=60,
        tiny_limits=False,
        background_ticks=5,
        quotas=NO_QUOTAS,
    )


def isolating_links(
    minority: Collection[int], nodes: Collection[int], direction: str
) -> list[Link]:
    """Return the links that cut a minority off from the other nodes, in one of `DIRECTIONS`."""
    majority = [each for each in nodes if each not in minority]
    inbound = list(product(majority, minority))
    outbound = list(product(minority, majority))
    return {"inbound": inbound, "outbound": outbound, "both ways": inbound + outbound}[direction]


def count_connection_problems(
    nodes: set[int], core: set[int], down: set[int], broken: set[Link]
) -> int:
    """Count one problem for all nodes that are down or cut off, and one for each other link."""

    def is_connected(node: int, others: set[int]) -> bool:
        sends = any((node, other) not in broken for other in others)
        receives = any((other, node) not in broken for other in others)
        return sends and receives

    connected = set(core)
    while more := {each for each in nodes - down - connected if is_connected(each, connected)}:
        connected |= more
    other_links = {frozenset(link) for link in broken if connected.issuperset(link)}
    return int(connected != nodes) + len(other_links)


class LastingFaults:
    """Chooses a core, injects faults that never end, and checks that progress resumes.

    Attributes:
        core: The nodes of the chosen majority.
        stalled: The nodes whose disks never finish a write.
        is_core_full: Whether the core's disks are full, apart from their reserves.
        has_stalled: Whether several problems together have prevented progress.
    """

    def __init__(self, cluster: NodeCluster) -> None:
        self.core: list[int] = []
        self.stalled: list[int] = []
        self.is_core_full = False
        self.has_stalled = False
        self._down: set[int] = set()
        self._broken_links: set[Link] = set()
        self._other_problems = 0
        self._cluster = cluster
        self._timeline = cluster.timeline
        self._random = cluster.timeline.random
        self._faults: list[str] = []
        self._sync_ticks = self._round_trip_ticks = 0

    @property
    def delay_ticks(self) -> int:
        """The duration of the slowest sync and the slowest round trip, apart from stalls."""
        return self._sync_ticks + self._round_trip_ticks

    @property
    def has_one_problem(self) -> bool:
        """Whether one more fault would excuse a stall that is now a failure."""
        return self._count_problems() == 1

    def running_core(self) -> list[SimulatedNode]:
        """Return the core's nodes, without any that are restarting."""
        servers = self._cluster.servers
        return [servers[number] for number in self.core if number in servers]

    def start(self, calm_chance: float) -> None:
        """Choose a core, and replace the random faults with one lasting problem or with several.

        With `calm_chance`, the other nodes are as healthy as the core.
        """
        cluster = self._cluster
        random = self._random
        crashed = cluster.disks.keys() - cluster.servers.keys()
        partitioned = cluster.network.down_links
        cluster.heal()
        self._timeline.swarm = self._timeline.swarm._replace(in_order=True)
        cluster.client_network.plan = cluster.env.plan._replace(
            timeouts_s=(TIMEOUT_S,), connection_refused=random.choice((0.0, 1.0))
        )
        self._choose_core()
        others = [number for number in cluster.disks if number not in self.core]
        # Shorter intervals between reports assume a fast cluster.
        may_be_slow = cluster.env.plan.placement.report_ms == PlacementSettings().report_ms
        is_calm = random.random() < calm_chance
        if random.random() < ONE_PROBLEM_CHANCE:
            self._start_one_problem([] if is_calm else others, may_be_slow=may_be_slow)
            return
        if may_be_slow and random.random() < SLOW_DISK_CHANCE:
            self._slow_down_disks()
        if may_be_slow and random.random() < SLOW_LINK_CHANCE:
            self._slow_down_links()
        if random.random() < 0.1:
            self._fill_store()
        if is_calm:
            return
        self._partition([link for link in sorted(partitioned) if not set(link) <= set(self.core)])
        for number in others:
            self._break(number)
        if down := [each for each in others if each in crashed or random.random() < 0.15]:
            self._keep_down(down)

    def note(self, kind: str, detail: object) -> None:
        """Count a lasting fault as a problem, and add it to the report of a violation."""
        self._other_problems += 1
        self._report(kind, detail)

    def _report(self, kind: str, detail: object) -> None:
        self._faults.append(f"{kind} {detail}")
        self._timeline.note(0, "from now on:", self._faults[-1])
        self._timeline.stats[f"lasting faults: {kind}"] += 1

    def require_progress[C: Call](
        self,
        submit: Callable[[], Sequence[C]],
        regions: Callable[[], Sequence[int]],
        *,
        is_excused: Callable[[C], bool] = lambda _: False,
        unfinished: Callable[[], str] = str,
        steps: Callable[[], int] = int,
        is_brief: bool = False,
        recovery_delays: int = RECOVERY_DELAYS,
    ) -> None:
        """Run until, for a while, all calls succeed and no region elects a new leader.

        Args:
            submit: Starts a round of calls. The next round starts once they have all ended.
            regions: Returns the regions that must keep their leaders.
            is_excused: Returns whether a call was allowed to fail.
            unfinished: Describes what else must end first, or returns "".
            steps: Counts the steps that changes have taken. Each one restarts the deadline.
            is_brief: Whether one round without a problem is enough.
            recovery_delays: How many syncs and round trips the recovery may take.
        """
        timeline = self._timeline
        delay_ticks = self.delay_ticks
        steady_ticks = STEADY_TICKS + STEADY_DELAYS * delay_ticks
        # One run in 20 lasts much longer, to cover the time when the nodes shorten their timeouts.
        steady_ticks *= self._random.choice((*[1] * 19, 8))
        recovery_ticks = RECOVERY_TICKS + recovery_delays * delay_ticks
        started = steady_since = stepped_at = timeline.now
        steps_taken = steps()
        terms: dict[int, int] = {}
        while timeline.now < steady_since + steady_ticks * TICK:
            calls = submit()
            while not all(call.outcome for call in calls):
                timeline.run(TICK)
            pause_ticks = self._random.choice((2, steady_ticks // 3, steady_ticks // 2))
            timeline.run((2 if is_brief else pause_ticks) * TICK)
            previous = terms
            terms = self._terms(regions())
            failed = [c for c in calls if not (isinstance(c.outcome, Ok) or is_excused(c))]
            if failed:
                problem = f"{failed[0]} ended as {failed[0].outcome}"
            elif any(term > previous.get(region, term) for region, term in terms.items()):
                problem = f"the regions' terms rose from {previous} to {terms}"
            else:
                problem = unfinished()
            if not problem:
                if is_brief:
                    break
                continue
            steady_since = timeline.now
            if steps() > steps_taken:
                steps_taken = steps()
                stepped_at = timeline.now
            if timeline.now >= stepped_at + recovery_ticks * TICK:
                self._on_stall(f"no steady progress within {recovery_ticks} ticks: {problem}")
                return
        timeline.stats["ticks until steady progress"] += (steady_since - started) // TICK

    def _count_problems(self) -> int:
        return self._other_problems + count_connection_problems(
            set(self._cluster.disks), set(self.core), self._down, self._broken_links
        )

    def _on_stall(self, description: str) -> None:
        faults = ", ".join(self._faults) or "no faults"
        assert self._count_problems() > 1, (
            f"liveness: {description}; the core is {self.core}, with {faults}"
        )
        self.has_stalled = True
        self._timeline.note(0, "stalled under several faults:", description)
        self._timeline.stats[STALLS] += 1

    def _terms(self, regions: Sequence[int]) -> dict[int, int]:
        stores = [node.raft_store for node in self.running_core()]
        peers = [peer for store in stores for peer in store.peers.values()]
        return {
            region: max((p.raft.current_term for p in peers if p.region == region), default=0)
            for region in regions
        }

    def _choose_core(self) -> None:
        """Pick a bare majority of nodes that have their data, usually without a leader."""
        cluster = self._cluster
        size = len(cluster.disks) // 2 + 1
        # A bootstrap needs every node. The timeline's limit on events ends an endless wait.
        while True:
            intact = self._staying_nodes()
            if len(intact) >= size:
                break
            self._timeline.run(TICK)
        self._random.shuffle(intact)
        if self._random.random() < 0.6:
            intact.sort(key=lambda number: cluster.servers[number].is_leader)
        self.core = sorted(intact[:size])
        self._timeline.note(0, "the core is", self.core)

    def _staying_nodes(self) -> list[int]:
        """Return the running nodes that have their data, and that no late request will remove."""
        cluster = self._cluster
        roster = cluster.roster
        candidates = roster.intact()
        if any(map(roster.was_ever_leaving, candidates)):
            # A removal may still be committed after its call has timed out, or its clerk has died.
            self._timeline.run(LATE_REMOVAL_TICKS * TICK)
        return [each for each in roster.intact() if each in candidates and each in cluster.servers]

    def _some_nodes(self) -> list[int]:
        nodes = list(self._cluster.disks)
        count = self._random.choice((1, self._random.randint(1, len(nodes)), len(nodes)))
        return sorted(self._random.sample(nodes, count))

    def _start_one_problem(self, victims: list[int], *, may_be_slow: bool) -> None:
        """Start a random problem. None starts if it needs a victim, and there is none."""
        random = self._random
        problem = random.choice(SINGLE_PROBLEMS)
        if problem == "slow disks" and may_be_slow:
            self._slow_down_disks()
        elif problem == "slow links" and may_be_slow:
            self._slow_down_links()
        elif problem == "full store":
            self._fill_store()
        elif problem == "crashed minority" and victims:
            self._keep_down(victims)
        elif problem == "isolated minority" and victims:
            minority = random.sample(victims, random.randint(1, len(victims)))
            direction = random.choice(DIRECTIONS)
            self._partition(isolating_links(minority, self._cluster.disks, direction))
        elif victims:
            self._break_one_thing(random.choice(victims), problem)

    def _break_one_thing(self, victim: int, problem: str) -> None:
        random = self._random
        other = random.choice([each for each in self._cluster.disks if each != victim])
        link = [(victim, other), (other, victim)]
        if problem == "crash":
            self._keep_down([victim])
        elif problem == "stalled disk":
            self._stall(victim)
        elif problem == "full disk":
            self._fill([victim], including_reserve=random.random() < 0.5)
        elif problem == "one-way link":
            self._partition([random.choice(link)])
        else:
            self._partition(link)

    def _slow_down_disks(self) -> None:
        self._sync_ticks = self._random.choice(SYNC_TICKS)
        nodes = self._some_nodes()
        self.note("slow disks", f"{nodes}: {self._sync_ticks} ticks")
        for number in nodes:
            self._cluster.disks[number].slow_down(self._sync_ticks * TICK)

    def _slow_down_links(self) -> None:
        cluster = self._cluster
        self._round_trip_ticks = self._random.choice(ROUND_TRIP_TICKS)
        nodes = self._some_nodes()
        self.note("slow links", f"{nodes}: {self._round_trip_ticks} ticks")
        units = self._round_trip_ticks * TICK // 2
        for one, other in product(nodes, cluster.disks):
            cluster.network.degrade([(one, other), (other, one)], units)
        if self._random.random() < 0.5:
            cluster.client_network.slow_down(nodes, units)

    def _break(self, number: int) -> None:
        """Give a node outside the core a bad disk, bad links, both or neither."""
        random = self._random
        disk_fault = random.choice(("", "", "stalled", "full"))
        if disk_fault == "stalled":
            self._stall(number)
        elif disk_fault == "full":
            self._fill([number], including_reserve=random.random() < 0.5)
        sends = [(number, other) for other in self._cluster.disks if other != number]
        receives = [(other, one) for one, other in sends]
        some = [link for link in sends if random.random() < 0.5]
        partial = some + [(other, one) for one, other in some]
        scattered = [link for link in sends + receives if random.random() < 0.3]
        self._partition(random.choice(([], [], sends, receives, partial, partial, scattered)))

    def _keep_down(self, nodes: list[int]) -> None:
        self._down.update(nodes)
        self._report("crashed nodes", nodes)
        self._cluster.keep_down(*nodes)

    def _stall(self, number: int) -> None:
        self.note("stalled disks", [number])
        self.stalled.append(number)
        self._cluster.disks[number].slow_down(STALLED_TICKS * TICK)

    def _fill_store(self) -> None:
        self.is_core_full = True
        self._fill(list(self._cluster.disks), including_reserve=False)

    def _fill(self, nodes: list[int], *, including_reserve: bool) -> None:
        self.note("exhausted disks" if including_reserve else "full disks", nodes)
        for number in nodes:
            self._cluster.disks[number].fill(including_reserve=including_reserve)

    def _partition(self, links: list[Link]) -> None:
        if links:
            is_two_way = all(link[::-1] in links for link in links)
            self._broken_links.update(links)
            self._report("partitions" if is_two_way else "one-way partitions", links)
            self._cluster.network.degrade(links, None)


def check_liveness(
    cluster: NodeCluster, workload: Workload, impatient: ImpatientClerk, keys: list[bytes]
) -> None:
    """Check that every clerk can write and read under lasting faults."""
    faults = LastingFaults(cluster)
    random = cluster.timeline.random
    faults.start(calm_chance=0.1)
    workload.resume()
    impatient.extra_timeout_units = STEADY_DELAYS * faults.delay_ticks * TICK

    def submit() -> list[Call]:
        calls: list[Call] = []
        for clerk in workload.clerks:
            key = Key(random.choice(keys))
            value = Value(b"at %d" % cluster.timeline.now)
            calls.append(clerk.call(Delete(key) if faults.is_core_full else Put(key, value)))
            calls.append(clerk.call(Get(key)))
        return calls

    faults.require_progress(submit, lambda: [SYSTEM_REGION], unfinished=impatient.problem)
    workload.calls.check_linearizable()
