"""Liveness: after all faults have ended, the servers elect a leader, serve, and become equal."""

from collections.abc import Callable

from ...messages.peer import NOBODY
from ...raft import core
from ...raft.state.record import Role
from ..transcript import TICK
from .clients import Clients
from .cluster import SimulatedCluster
from .server import SimulatedServer


class Healing:
    """The last phase of a world; a condition that does not hold in time is a broken law."""

    def __init__(self, cluster: SimulatedCluster, clients: Clients, settling_units: int) -> None:
        self._settling = settling_units
        self._cluster = cluster
        self._clients = clients
        self._timeline = cluster.timeline
        self._history = cluster.laws.history

    def run(self) -> None:
        """Wait until the servers have settled, then check everything that they promise."""
        for server in self._cluster.servers.values():
            server.save()
        self._timeline.run(self._settling)
        leader = self._wait_for_leader()
        term = leader.raft.current_term
        self._wait_until_equal(self._propose())
        self._read_everywhere()
        now = self._wait_for_leader().raft.current_term
        assert now == term, f"liveness: term {term} ended without a fault"
        if self._transfer():
            self._wait_until_equal(self._propose())

    def _wait(self, what: str, comes_about: Callable[[], object]) -> None:
        """Run the world until the condition holds; slow configurations get more time."""
        ticks_max = 40 * self._timeline.swarm.config.election_ticks_max
        ticks_max += 4 * self._history.last_index
        for _ in range(ticks_max):
            if comes_about():
                return
            self._timeline.run(TICK)
        raise AssertionError(f"liveness: no {what} within {ticks_max} ticks")

    def _wait_for_leader(self) -> SimulatedServer:
        found: list[SimulatedServer] = []

        def comes_about() -> bool:
            found[:] = [server for server in self._cluster.running() if self._leads_all(server)]
            return bool(found)

        self._wait("leader that all follow, and no joint membership", comes_about)
        return found[0]

    def _leads_all(self, server: SimulatedServer) -> bool:
        """Whether all members follow this leader, and no uncommitted change could end that."""
        raft = server.raft
        if raft.role is not Role.LEADER or raft.server_id not in raft.membership.voters:
            return False
        if raft.membership.outgoing or raft.memberships[-1][0] > raft.commit_index:
            return False
        if raft.log.term_at(raft.commit_index) != raft.current_term:
            return False
        # A member that does not know of a removal yet may still follow the removed server.
        known_at = raft.memberships[-1][0]
        return all(
            other.raft.current_term == raft.current_term
            and other.raft.leader_id == server.server_id
            and other.raft.commit_index >= known_at
            for other in self._members(server)
        )

    def _members(self, leader: SimulatedServer) -> list[SimulatedServer]:
        return [self._cluster.servers[each] for each in sorted(leader.raft.membership.servers())]

    def _propose(self) -> list[bytes]:
        """Propose until a few commands are accepted."""
        accepted: list[bytes] = []

        def comes_about() -> bool:
            accepted.extend(self._clients.propose(self._wait_for_leader(), 2))
            return len(accepted) >= 6

        self._wait("room for new commands", comes_about)
        return accepted

    def _wait_until_equal(self, payloads: list[bytes]) -> None:
        """Wait until these commands are committed, and all logs and states are equal."""
        leader = self._wait_for_leader()
        committed = self._history.payloads
        self._wait("commit of all commands", lambda: committed.issuperset(payloads))
        self._wait("end of applying", lambda: self._are_equal(self._members(leader)))
        for server in self._members(leader):
            self._check_same_log(server, leader)

    def _are_equal(self, members: list[SimulatedServer]) -> bool:
        last = self._history.last_index
        return all(
            server.service.state.last_applied == server.raft.log.last_index == last
            for server in members
        )

    def _check_same_log(self, server: SimulatedServer, leader: SimulatedServer) -> None:
        ours, theirs = server.raft.log, leader.raft.log
        first = max(ours.truncated_index, theirs.truncated_index) + 1
        last = ours.last_index
        assert ours.between(first, last) == theirs.between(first, last), "liveness: logs differ"
        assert server.service.state == leader.service.state, "liveness: states differ"

    def _read_everywhere(self) -> None:
        for server in self._members(self._wait_for_leader()):
            asked: list[int] = []

            def comes_about(server: SimulatedServer = server, asked: list[int] = asked) -> bool:
                if not any(server.service.is_waiting(context) for context in asked):
                    asked.append(self._clients.read(server))
                return any(context in server.service.answers for context in asked)

            self._wait("answer to a read", comes_about)

    def _transfer(self) -> bool:
        """Transfer leadership to another voter; False if there is none."""
        leader = self._wait_for_leader()
        others = [each for each in leader.raft.membership.voters if each != leader.server_id]
        if not others:
            return False
        target = self._timeline.random.choice(others)

        def comes_about() -> bool:
            now = self._wait_for_leader()
            if now.server_id == target:
                return True
            if now.raft.transferee == NOBODY:
                now.ask(core.transfer_leader, target)
            return False

        self._wait("end of a transfer", comes_about)
        return True
