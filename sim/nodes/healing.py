"""After all faults have ended: every call ends, nodes serve and agree, and no request is left."""

from collections.abc import Callable

from ...kv.commands import encode as encode_operation
from ...kv.commands.command import Key
from ...kv.commands.get import Get
from ...kv.commands.put import Put
from ...kv.state.machine import INITIAL_FEATURE_LEVEL
from ...messages.client import LINEARIZABLE, ReadRequest, ReadResponse
from ...messages.client_codec import decode_reply, encode
from ...messages.meta import DEFAULT_SPACE
from ...storage.mvcc.rows import RECORD
from ..invariants.calls import ClientCall
from ..members import Operator
from ..transcript import TICK
from ..watchers import SimulatedWatcher
from .clerks import SimulatedClerks, is_done
from .node import SimulatedNode
from .nodes import Nodes

TICKS_MAX = 4_000
"""40 s: a clerk doubles its wait after each refusal, so it may take long to ask again."""

ANOTHER_KEY = b"another"
"""Written while a stored value is wrong; a write to the same key would mend it."""

WRITE_TICKS = 20
"""Between two such writes. Each also waits until all nodes have applied the last one: a node that
needs one snapshot after the other cannot compare its hash."""

PROBER = 0
"""The number of the clerk that asks each node itself."""


class Prober:
    """Reads every key at one node, again and again until it is answered."""

    def __init__(self, nodes: Nodes, keys: list[bytes]) -> None:
        self.values: dict[bytes, bytes] | None = None
        self.revision = 0  # that they are of
        self._nodes = nodes
        self._keys = keys
        self._number = 0
        nodes.client_network.clerks[PROBER] = self

    def ask(self, node: int) -> None:
        """Send a new request to this node."""
        self.values = None
        self._number += 1
        gets = tuple([encode_operation(Get(Key(key))) for key in self._keys])
        question = ReadRequest(self._number, LINEARIZABLE, gets)
        self._nodes.client_network.to_node(f"C{PROBER}.1", node, encode(question))

    def on_frame(self, _: str, __: int, frame: bytes) -> None:
        """A node has answered, perhaps an earlier request."""
        reply = decode_reply(frame)
        if isinstance(reply, ReadResponse) and reply.request_id == self._number:
            found = zip(self._keys, reply.values, strict=True)
            self.values = {key: value for key, value in found if value is not None}
            self.revision = reply.revision

    def on_absent(self, _: str, __: int) -> None:
        """It is asked again anyway."""


class NodeHealing:
    """The last phase of a world; what does not happen in time is a broken law."""

    def __init__(
        self,
        nodes: Nodes,
        clerks: SimulatedClerks,
        watchers: list[SimulatedWatcher],
        keys: list[bytes],
        settling_units: int,
    ) -> None:
        self._settling = settling_units
        self._nodes = nodes
        self._clerks = clerks
        self._watchers = watchers
        self._keys = keys
        self._timeline = nodes.timeline

    def run(self, operator: Operator | None = None) -> None:
        """Check everything that nodes promise; an operator changes the members first."""
        for clerk in self._clerks.all:
            clerk.resume()
        self._timeline.run(self._settling)
        self._wait("end of the founding", self._nodes.waiting.is_settled)
        self._wait("end of all calls", lambda: not self._nodes.calls.pending)
        self._give_up_unnoticed_copies()
        self._wait("return of every node", self._are_all_there)
        if operator is not None:
            operator.replace_and_wipe(self._wait)
        self._wait("room on every disk", self._have_room)
        self._clerks.begin_anew()
        asked = self._clerks.ask_everything()
        self._wait("end of the last calls", lambda: not self._nodes.calls.pending)
        self._check_done(asked)
        self._wait("return of one that was removed late", self._are_all_there)
        self._wait("rise of the feature level", self._have_new_level)
        self._wait("equal logs and states", self._are_equal)
        self._read_everywhere()
        self._end_watches()
        self._wait("answer to all requests that wait", self._no_request_waits)
        self._wait("end of all results that are kept", self._keep_no_results)
        self._nodes.calls.check()
        self._change_a_value()

    def _wait(self, what: str, happened: Callable[[], object]) -> None:
        for _ in range(TICKS_MAX):
            if happened():
                return
            self._timeline.run(TICK)
        raise AssertionError(f"liveness: no {what} within {TICKS_MAX} ticks")

    def _end_watches(self) -> None:
        for watcher in self._watchers:
            watcher.end()
        self._wait("last mark of a watch", lambda: all(each.is_done for each in self._watchers))
        self._clerks.of_watchers.restart(in_order=True)

    def _give_up_unnoticed_copies(self) -> None:
        """A node on an older copy must notice it, or catch up with the others.

        After it has caught up, it may still lack a term or entries that no other node has.
        """
        disks, servers = self._nodes.disks, self._nodes.servers

        def copies() -> set[int]:
            return {number for number, disk in disks.items() if disk.is_forgetful}

        def is_over() -> bool:
            return not copies() or (copies() <= servers.keys() and self._are_equal())

        self._wait("catching up of older copies", is_over)
        for number in sorted(copies()):
            servers[number].give_up_unnoticed_copy()

    def _are_all_there(self) -> bool:
        return not any(map(self._nodes.waiting.is_absent, self._nodes.disks))

    def _have_room(self) -> bool:
        """A node whose flush found the disk full refuses writes until the next one succeeds."""
        return all(node.server.disk.has_space for node in self._nodes.servers.values())

    def _check_done(self, asked: list[ClientCall]) -> None:
        for call in asked:
            assert is_done(call), f"liveness: {call} ended as {call.outcome}, though all was well"

    def _are_equal(self) -> bool:
        """Whether all indexes are equal; the laws compare the states at each index."""
        last = self._nodes.invariants.last_index
        nodes = self._nodes.servers.values()
        return all(
            node.server.system.machine.applied_index == node.raft.log.last_index == last
            and node.raft.leader_id
            for node in nodes
        )

    def _have_new_level(self) -> bool:
        """Whether the level is what all programs know by now."""
        nodes = self._nodes.servers.values()
        return all(
            node.server.system.machine.feature_level > INITIAL_FEATURE_LEVEL for node in nodes
        )

    def _no_request_waits(self) -> bool:
        """Whether no request waits at any node."""
        return not any(any(node.server.backlog) for node in self._nodes.servers.values())

    def _keep_no_results(self) -> bool:
        """Idle clerks acknowledge results that take room; a clerk that was killed cannot."""
        alive = {clerk.session for clerk in self._clerks.all}
        return not any(
            session in alive and any(together.results for together in executed)
            for node in self._nodes.servers.values()
            for session, _, _, executed in node.server.system.machine.sessions.dump()[-1]
        )

    def _change_a_value(self) -> None:
        """S6: a disk returns another value after a restart, and its node alone stops.

        Until then clients may read that value, so this comes last, and clerks only write.
        """
        nodes, servers = self._nodes, self._nodes.servers
        victim = nodes.pick()
        disk = nodes.disks[victim.number].state
        victim.crash()
        stored = [
            key
            for key in self._keys
            if RECORD + key in disk.durable.rows.get(DEFAULT_SPACE.database, {})
        ]
        if 2 * len(servers) <= len(nodes.disks) or not stored:
            return  # no majority is left to find it out
        nodes.invariants.wrong = victim.number
        disk.change_value(stored[0])

        def is_over() -> bool:
            is_time = self._timeline.now // TICK % WRITE_TICKS == 0
            applied = {node.server.system.machine.applied_index for node in servers.values()}
            if is_time and len(applied) == 1 and not nodes.calls.pending:
                self._clerks.pick().ask(Put, ANOTHER_KEY)
            found = servers.get(victim.number)
            return nodes.disks[victim.number].is_given_up or (
                found is not None and self._is_right(found)
            )

        self._wait(f"end of S{victim.number}, whose state is wrong", is_over)
        self._wait("end of all writes without it", lambda: not nodes.calls.pending)

    def _is_right(self, node: SimulatedNode) -> bool:
        """Whether its state is as it must be: a snapshot or a later write may have mended it."""
        state = self._nodes.calls.model.state
        return all(
            node.server.system.machine.keyspaces[0].record(key) == state.get(key)
            for key in self._keys
        )

    def _read_everywhere(self) -> None:
        """No node has lost an acknowledged write."""
        prober = Prober(self._nodes, self._keys)
        for node in self._nodes.servers:
            ticks = 0

            def happened(node: int = node) -> bool:
                nonlocal ticks
                ticks += 1
                if prober.values is None and ticks % 20 == 1:
                    prober.ask(node)
                return prober.values is not None

            prober.values = None
            self._wait(f"answer of S{node}", happened)
            past = self._nodes.calls.model.at(prober.revision)  # a lease may have ended since
            expected = {key: record.value for key, record in past.state.items()}
            assert prober.values == expected, f"state: S{node} lost something"
