"""A region simulation without random faults or calls, which a test directs."""

from collections.abc import Callable
from functools import partial
from typing import Any

from kvorum.kv.clerk import op
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key, Name
from kvorum.kv.commands.regions import SplitRegion
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.raft.state.record import RaftConfig
from kvorum.sim.invariants.keys import SPACE, ShardCall
from kvorum.sim.nodes.network import RegionFault
from kvorum.sim.regions import simulation as simulation_module
from kvorum.sim.regions.simulation import RegionSimulation
from kvorum.sim.regions.swarm import UNLIMITED, RegionPlan, draw_regions
from kvorum.sim.swarm import without_faults
from kvorum.sim.transcript import Transcript

TURN_UNITS = 10
FIRST_REGION = 1
CONFIG = RaftConfig(election_ticks_min=8, election_ticks_max=14, heartbeat_ticks=3)

DECIDER, PARTICIPANT = 2, 3
TRANSFER = op.txn(then=[op.increment("a/n", -1), op.increment("c/n")])


class Scenario:
    """A simulation without faults or random calls, whose space has one settled region."""

    def __init__(
        self,
        monkeypatch,
        nodes=3,
        replicas=3,
        *,
        has_auth=False,
        config=CONFIG,
        report_ms=50,
        **fields: Any,  # noqa: ANN401
    ) -> None:
        def draw(random):
            swarm, plan, _ = draw_regions(random)
            swarm = without_faults(swarm)._replace(
                voters=nodes, config=config, turn_units=TURN_UNITS, in_order=True
            )
            placement = type(plan.placement)(UNLIMITED, 0, balance=False, report_ms=report_ms)
            defaults: dict[str, Any] = {
                "history_ms": 600_000,
                "flush_keys": 1_000,
                "flush_ticks": 10_000,
            }
            plan = plan.without_faults()._replace(
                placement=placement, clerks=2, **defaults | fields
            )
            return swarm, plan, RegionPlan(3, (replicas,), has_auth, watchers=0)

        monkeypatch.setattr(simulation_module, "draw_regions", draw)
        self.simulation = simulation = RegionSimulation(0, Transcript())
        self.cluster, self.invariants = simulation.cluster, simulation.invariants
        self.timeline, self.healing = simulation.timeline, simulation.healing
        self.user, self.other = simulation.workload.clerks
        simulation.set_up()
        self.healing.settle()
        self.succeed(self.user.write(op.put("a/log", "old")))

    def succeed(self, *calls: ShardCall):
        self.healing.expect_success(list(calls))

    def outcome(self, call):
        self.healing.wait("outcome", lambda: call.outcome)
        return call.outcome

    def start_split(self, key):
        self.succeed(self.other.call(SplitRegion(Name(SPACE), Key(key))))

    def split(self, key):
        self.start_split(key)
        self.healing.settle()

    def propose(self, command):
        """Propose a command as the controller does, and wait until it has been applied."""
        system = self.leader(SYSTEM_REGION).server.system
        self.healing.wait("idle controller", lambda: not system.writes.has_internal_operations)
        system.propose_internal([encode(command)])
        self.healing.wait("the command's entry", lambda: not system.writes.has_internal_operations)

    def leader(self, region):
        nodes = self.cluster.servers.values()
        return next(node for node in nodes if node.server.regions[region].replica.is_leader)

    def follower(self):
        """Return a node that does not lead the system region."""
        return next(
            n for n in self.cluster.servers.values() if not n.server.system.replica.is_leader
        )

    def disconnect(self, clerk):
        for node in self.cluster.disks:
            self.cluster.client_network.partition((clerk.number, node))

    def reconnect(self):
        self.cluster.client_network.heal_all()


class TwoRegions(Scenario):
    """A space that is split at b/, with a clerk that can be stopped in mid-transaction."""

    def __init__(self, monkeypatch) -> None:
        super().__init__(monkeypatch, timeouts_s=(5.0,), slice_steps=5_000)
        self.split(b"b/")
        self.succeed(self.user.count((b"", b"")), self.other.count((b"", b"")))
        self._monkeypatch = monkeypatch
        self._coordinator = self.user._core.shards.coordinator
        self._withheld: list[Callable[[], None]] = []

    def stop_before(self, kind, request=TRANSFER, *, start=None):
        """Start a transaction, and withhold its first command of this kind."""

        def withhold(token, send):
            if type(send.command) is kind:
                self._withheld.append(partial(original, token, send))
            else:
                original(token, send)

        original = self._coordinator._send
        with self._monkeypatch.context() as patch:
            patch.setattr(self._coordinator, "_send", withhold)
            call = start() if start else self.user.write(request)
            self.healing.wait(f"a {kind.__name__}", lambda: self._withheld)
        return call

    def proceed(self):
        for send in self._withheld:
            send()
        self.user.resume()

    def wait_until_unlocked(self):
        self.healing.wait("unlocking", lambda: not self.invariants.transactions.prepared)

    def cut_off(self, region):
        fault = RegionFault(region, None)
        self.cluster.network.start_region_fault(fault)
        return lambda: self.cluster.network.end_region_fault(fault)

    def balances(self):
        return self.outcome(self.other.get_many([b"a/n", b"c/n"])).value.results
