"""Checks liveness: once the faults end, the servers must elect a leader, serve and converge."""

from collections.abc import Callable

from ...messages.peer import NOBODY
from ...raft import core
from ...raft.membership import membership_at
from ...raft.state.record import Role
from ..transcript import TICK
from .clients import Clients
from .cluster import SimulatedCluster
from .server import SimulatedServer


class Healing:
    """The last phase of a simulation, which checks that the cluster recovers once faults stop.

    A wait that times out is reported as a liveness violation.
    """

    def __init__(self, cluster: SimulatedCluster, clients: Clients, settling_units: int) -> None:
        self._settling = settling_units
        self._cluster = cluster
        self._clients = clients
        self._timeline = cluster.timeline
        self._history = cluster.invariants.history

    def run(self) -> None:
        """Let the cluster settle, then check writes, reads and leadership transfer."""
        for server in self._cluster.servers.values():
            server.save()
        self._timeline.run(self._settling)
        leader = self._wait_for_leader()
        term = leader.raft.current_term
        self._wait_until_equal(self._propose())
        self._read_everywhere()
        final_term = self._wait_for_leader().raft.current_term
        assert final_term == term, f"liveness: term {term} ended without a fault"
        if self._transfer():
            self._wait_until_equal(self._propose())

    def _wait(self, what: str, condition: Callable[[], object]) -> None:
        """Run the simulation until `condition` holds, or fail with "liveness: no <what>".

        The timeout grows with the election timeout and the length of the log.
        """
        ticks_max = 40 * self._timeline.swarm.config.election_ticks_max
        ticks_max += 4 * self._history.last_index
        for _ in range(ticks_max):
            if condition():
                return
            self._save_first_membership()
            self._timeline.run(TICK)
        raise AssertionError(f"liveness: no {what} within {ticks_max} ticks")

    def _save_first_membership(self) -> None:
        """Save the state of a leader that joined later, as its periodic flush would.

        It cannot send a snapshot until its saved state includes a membership.
        """
        for server in self._cluster.running():
            raft = server.raft
            if raft.role is Role.LEADER and not membership_at(raft, raft.saved_index).voters:
                server.save()

    def _wait_for_leader(self) -> SimulatedServer:
        leaders: list[SimulatedServer] = []

        def condition() -> bool:
            leaders[:] = [
                server for server in self._cluster.running() if self._is_stable_leader(server)
            ]
            return bool(leaders)

        self._wait("leader with a settled membership", condition)
        return leaders[0]

    def _is_stable_leader(self, server: SimulatedServer) -> bool:
        """Return whether all members follow this leader, with no membership change pending."""
        raft = server.raft
        if raft.role is not Role.LEADER or raft.server_id not in raft.membership.voters:
            return False
        if raft.membership.outgoing or raft.memberships[-1][0] > raft.commit_index:
            return False
        if raft.log.term_at(raft.commit_index) != raft.current_term:
            return False
        # A member that has not learned of a removal may still follow the removed server.
        membership_index = raft.memberships[-1][0]
        return all(
            other.raft.current_term == raft.current_term
            and other.raft.leader_id == server.server_id
            and other.raft.commit_index >= membership_index
            for other in self._members(server)
        )

    def _members(self, leader: SimulatedServer) -> list[SimulatedServer]:
        return [
            self._cluster.servers[server_id]
            for server_id in sorted(leader.raft.membership.servers())
        ]

    def _propose(self) -> list[bytes]:
        """Propose commands until at least six are accepted, and return the accepted payloads."""
        accepted: list[bytes] = []

        def condition() -> bool:
            accepted.extend(self._clients.propose(self._wait_for_leader(), 2))
            return len(accepted) >= 6

        self._wait("accepted proposals", condition)
        return accepted

    def _wait_until_equal(self, payloads: list[bytes]) -> None:
        """Wait until `payloads` are committed, and all members have identical logs and states."""
        leader = self._wait_for_leader()
        committed = self._history.payloads
        self._wait("commit of all commands", lambda: committed.issuperset(payloads))
        self._wait("convergence", lambda: self._are_equal(self._members(leader)))
        for server in self._members(leader):
            self._check_same_log(server, leader)

    def _are_equal(self, members: list[SimulatedServer]) -> bool:
        last = self._history.last_index
        return all(
            server.service.state.last_applied == server.raft.log.last_index == last
            for server in members
        )

    def _check_same_log(self, server: SimulatedServer, leader: SimulatedServer) -> None:
        log, leader_log = server.raft.log, leader.raft.log
        first = max(log.truncated_index, leader_log.truncated_index) + 1
        last = log.last_index
        assert log.between(first, last) == leader_log.between(first, last), "liveness: logs differ"
        assert server.service.state == leader.service.state, "liveness: states differ"

    def _read_everywhere(self) -> None:
        for server in self._members(self._wait_for_leader()):
            contexts: list[int] = []

            def condition(server: SimulatedServer = server, contexts: list[int] = contexts) -> bool:
                if not any(server.service.is_waiting(context) for context in contexts):
                    contexts.append(self._clients.read(server))
                return any(context in server.service.served for context in contexts)

            self._wait("completed read", condition)

    def _transfer(self) -> bool:
        """Transfer leadership to another voter. Return False if there is none."""
        leader = self._wait_for_leader()
        others = [
            server_id
            for server_id in leader.raft.membership.voters
            if server_id != leader.server_id
        ]
        if not others:
            return False
        target = self._timeline.random.choice(others)

        def condition() -> bool:
            current = self._wait_for_leader()
            if current.server_id == target:
                return True
            if current.raft.transferee == NOBODY:
                current.call(core.transfer_leader, target)
            return False

        self._wait("completed transfer", condition)
        return True
