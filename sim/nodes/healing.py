"""Checks liveness: once the faults end, every call completes and every node converges."""

from collections.abc import Callable
from itertools import count

from ...kv.commands import encode as encode_operation
from ...kv.commands.command import Key
from ...kv.commands.get import Get
from ...kv.commands.put import Put
from ...messages.client import LINEARIZABLE, ReadRequest, ReadResponse
from ...messages.client_codec import decode_reply, encode
from ...messages.meta import DEFAULT_SPACE
from ...messages.peer import SYSTEM_REGION
from ..core.simulation import settling_time
from ..invariants.calls import ClientCall
from ..transcript import TICK
from .backlog import backlog
from .clerks import Workload, was_executed
from .cluster import UPGRADED_LEVEL, NodeCluster
from .network import ClientNetwork
from .node import SimulatedNode
from .operator import Operator
from .watchers import SimulatedWatcher

TICKS_MAX = 4_000
"""How long to wait for each recovery condition: 40 s of simulated time.

The timeout is long because clients retry with exponential backoff.
"""

UNRELATED_KEY = b"unrelated"
"""The key that the corruption check keeps writing to while it waits for detection.

It differs from the corrupted key, because overwriting the corrupted value would repair it.
"""

WRITE_TICKS = 20
"""The interval between writes to UNRELATED_KEY."""

PROBE_CLERK, PROBE_RETRY_TICKS = 0, 20


class Probe:
    """Reads every key directly from a chosen node, without following redirects.

    Attributes:
        response: The response to the latest request, if it has arrived.
    """

    def __init__(self, network: ClientNetwork, keys: list[bytes]) -> None:
        self.response: ReadResponse | None = None
        self._network = network
        self._gets = tuple(encode_operation(Get(Key(key))) for key in keys)
        self._request_id = 0
        network.attach(PROBE_CLERK, self)

    def send(self, node: int) -> None:
        """Ask `node` for the values of all keys. Responses to earlier requests are then ignored."""
        self.response = None
        self._request_id += 1
        request = ReadRequest(self._request_id, LINEARIZABLE, self._gets)
        self._network.to_node(f"C{PROBE_CLERK}.1", node, encode(request))

    def on_frame(self, _name: str, _node: int, frame: bytes) -> None:
        """Store a node's reply in `self.response` if it answers the latest read request."""
        reply = decode_reply(frame)
        if isinstance(reply, ReadResponse) and reply.request_id == self._request_id:
            self.response = reply

    def on_unreachable(self, _name: str, _node: int) -> None:
        """Ignore a connection failure, because the read is sent again if no response arrives."""


class NodeHealing:
    """The last phase of a simulation, which checks that the nodes recover once faults stop.

    A wait that times out is reported as a liveness violation.
    """

    def __init__(
        self,
        cluster: NodeCluster,
        workload: Workload,
        watchers: list[SimulatedWatcher],
        operator: Operator,
        keys: list[bytes],
    ) -> None:
        self._cluster = cluster
        self._roster = cluster.roster
        self._timeline = cluster.timeline
        self._workload = workload
        self._invariants = cluster.env.invariants
        self._watchers = watchers
        self._operator = operator
        self._keys = keys
        self._probe = Probe(cluster.client_network, keys)
        self._settling_units = settling_time(cluster.timeline.swarm)

    def run(self, *, change_members: bool = True) -> None:
        """Check that the cluster recovers, serves requests, converges and empties its queues.

        If `change_members` is set, also test removing a node and wiping a disk.
        """
        workload = self._workload
        workload.resume()
        self._timeline.run(self._settling_units)
        self.wait("end of the bootstrap", self._roster.is_bootstrapped)
        self.wait("completion of all calls", self._are_calls_complete)
        self.wait("return of every node", self._roster.is_complete)
        if change_members:
            self._remove_and_wipe()
        self.wait("free space on every node", self._have_space)
        self.wait("disarming of all alarms", lambda: not self._has_alarms())
        workload.renew_sessions()
        for clerks in workload.concurrent_groups():
            self._expect_execution(workload.call_everything(clerks))
        self.wait("return of a node that was removed late", self._roster.is_complete)
        self.wait("feature level upgrade", self._are_upgraded)
        self.wait("convergence", self.has_converged)
        for number in list(self._cluster.servers):
            self._check_node_has_all_writes(number)
        self._finish_watches()
        self.wait("response to every waiting request", self._are_backlogs_empty)
        self.wait("release of all cached results", self._are_results_released)
        workload.calls.check_linearizable()
        # This comes last, because clients can read the corrupt value until it is detected.
        self.check_corruption_is_detected(self._cluster.pick())

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Run the simulation until `condition` holds, or fail with "liveness: no <what>"."""
        for _ in range(TICKS_MAX):
            if condition():
                return
            self._timeline.run(TICK)
        raise AssertionError(f"liveness: no {what} within {TICKS_MAX} ticks")

    def has_converged(self) -> bool:
        """Return whether every node knows a leader and has applied the whole log."""
        last_index = self._invariants.last_index
        return all(
            node.machine().applied_index == node.raft().log.last_index == last_index
            and node.raft().leader_id
            for node in self._cluster.servers.values()
        )

    def check_corruption_is_detected(self, victim: SimulatedNode) -> None:
        """Corrupt a value on one node's disk, and check that the cluster detects the corruption.

        The value gets a valid checksum, so only comparing state hashes between nodes can reveal it.
        The corrupted node must stop, and the other nodes must keep serving.
        """
        servers, disk, workload = self._cluster.servers, victim.disk, self._workload
        victim.crash()
        disk.states[SYSTEM_REGION].verify()
        has_majority = 2 * len(servers) > len(self._cluster.disks)
        if not (has_majority and any(map(disk.states[SYSTEM_REGION].corrupt_value, self._keys))):
            return  # detection needs a majority of correct nodes, and something to corrupt
        self._invariants.expect_corruption(victim.number)

        def is_resolved() -> bool:
            # Writes advance the replicated clock, which triggers scrubbing. Each write waits until
            # all nodes have caught up, because a node that installs one snapshot after another
            # never gets to compare hashes.
            is_due = self._timeline.now // TICK % WRITE_TICKS == 0
            if is_due and self._have_applied_the_same() and not workload.calls.pending:
                workload.pick().call_random(Put, UNRELATED_KEY)
            node = servers.get(victim.number)
            return disk.is_corrupt or (node is not None and self._is_repaired(node))

        self.wait(f"detection of the corruption on S{victim.number}", is_resolved)
        self.wait("completion of all calls without the corrupt node", self._are_calls_complete)

    def _have_applied_the_same(self) -> bool:
        nodes = self._cluster.servers.values()
        return len({node.machine().applied_index for node in nodes}) == 1

    def _is_repaired(self, node: SimulatedNode) -> bool:
        """Return whether the corruption injected into a node is gone: its keys are all correct.

        A snapshot or a later write may have overwritten the corrupt value.
        """
        expected = self._workload.calls.model.state
        keyspace = node.machine().keyspaces[DEFAULT_SPACE.database]
        return all(keyspace.record(key) == expected.get(key) for key in self._keys)

    def _expect_execution(self, calls: list[ClientCall]) -> None:
        self.wait("response to new calls", lambda: all(call.outcome is not None for call in calls))
        for call in calls:
            assert was_executed(call), f"liveness: {call} ended as {call.outcome} without a fault"

    def _remove_and_wipe(self) -> None:
        """Remove a node and wipe a disk, so that every multi-node simulation tests both operations.

        An operation is skipped if it already happened during fault injection.
        """
        actions = {"nodes removed": self._operator.remove, "nodes wiped": self._operator.wipe}
        for counter, action in actions.items():
            if len(self._cluster.disks) > 1 and not self._timeline.stats[counter]:
                self._workload.renew_sessions()
                action(self._cluster.pick().number)
                self.wait("return of a replaced node", self._roster.is_complete)

    def _finish_watches(self) -> None:
        for watcher in self._watchers:
            watcher.finish()
        self.wait(
            "final progress notification", lambda: all(each.is_done for each in self._watchers)
        )
        self._workload.watch_clerk.restart(gracefully=True)

    def _check_node_has_all_writes(self, number: int) -> None:
        probe, ticks = self._probe, count(1)
        probe.send(number)

        def has_response() -> bool:
            if probe.response is None and next(ticks) % PROBE_RETRY_TICKS == 0:
                probe.send(number)
            return probe.response is not None

        self.wait(f"response from S{number}", has_response)
        assert probe.response is not None
        values = zip(self._keys, probe.response.values, strict=True)
        actual = {key: value for key, value in values if value is not None}
        # Compare at the response's revision, because keys may have expired since.
        model = self._workload.calls.model.at(probe.response.revision)
        expected = {key: model.state[key].value for key in model.state.keys() & self._keys}
        assert actual == expected, f"state: S{number} has lost a write"

    def _are_calls_complete(self) -> bool:
        return not self._workload.calls.pending

    def _has_alarms(self) -> bool:
        return bool(self._invariants.alarms)

    def _have_space(self) -> bool:
        """Return whether every node has recovered from a full disk and accepts writes again."""
        return all(node.has_space for node in self._cluster.servers.values())

    def _are_upgraded(self) -> bool:
        return all(
            node.machine().feature_level == UPGRADED_LEVEL
            for node in self._cluster.servers.values()
        )

    def _are_backlogs_empty(self) -> bool:
        return not any(any(backlog(node.server)) for node in self._cluster.servers.values())

    def _are_results_released(self) -> bool:
        """Return whether the servers have freed the write results that they cache for retries.

        Sessions of killed clients are ignored, because those clients never acknowledge the results.
        """
        live = {clerk.session for clerk in self._workload.clerks}
        for node in self._cluster.servers.values():
            for session, *_, batches in node.machine().sessions.dump()[-1]:
                if session in live and any(batch.results for batch in batches):
                    return False
        return True
