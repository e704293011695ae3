"""Generates client and operator requests at random times, often to the wrong server."""

from collections.abc import Callable
from itertools import count

from ...messages.peer import Membership
from ...raft import core
from ...raft.core import Action, Change
from ...raft.state.record import ProposedAt, Refusal
from ..swarm import units_until
from .cluster import SimulatedCluster
from .server import SimulatedServer


class Clients:
    """Simulated clients that send random requests to the Raft servers."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._timeline = cluster.timeline
        self._random = cluster.timeline.random
        self._stats = cluster.timeline.stats
        self._numbers = count(1)
        self._stopped = False
        self._requests: dict[str, Callable[[], None]] = {
            "propose": self._propose,
            "read": self._read,
            "transfer": self._transfer,
            "change": self._change,
            "forget_leader": self._forget_leader,
            "save": self._save,
        }

    def start(self) -> None:
        for kind in self._timeline.swarm.requests:
            self._timeline.after(self._until_next(kind), self._request, kind)

    def stop(self) -> None:
        """Stop sending random requests. `propose` and `read` can still be called."""
        self._stopped = True

    def propose(self, server: SimulatedServer, number: int) -> tuple[bytes, ...]:
        """Propose `number` unique commands to `server`.

        Returns the commands' payloads, or an empty tuple if the server rejects the proposal.
        """
        padding = b"." * self._random.randint(0, self._timeline.swarm.payload_bytes)
        payloads = tuple(b"%d %s" % (next(self._numbers), padding) for _ in range(number))
        log = server.raft.log
        unapplied = log.bytes_between(server.raft.last_applied, log.last_index)
        result = server.call(core.propose, payloads)
        self._stats["proposals"] += 1
        if not isinstance(result, ProposedAt):
            self._stats[f"refused: {result.value}"] += 1
            return ()
        size = sum(map(len, payloads))
        fits = not unapplied or unapplied + size <= server.raft.config.unapplied_bytes_max
        assert fits, "bounds: too many unapplied bytes"
        return payloads

    def read(self, server: SimulatedServer) -> int:
        """Send a read request to `server`, and return the unique ID that identifies the request."""
        context = next(self._numbers)
        self._stats["reads"] += 1
        server.read(context, lease=self._random.random() < 0.8)
        return context

    def _request(self, kind: str) -> None:
        if self._stopped:
            return
        if self._cluster.running():
            self._requests[kind]()
        self._timeline.after(self._until_next(kind), self._request, kind)

    def _until_next(self, kind: str) -> int:
        return units_until(self._random, self._timeline.swarm.requests[kind])

    def _propose(self) -> None:
        self.propose(self._cluster.pick(leader=True), self._random.randint(1, 4))

    def _read(self) -> None:
        """Start a read at one random server, or at every server that believes it is the leader."""
        leaders = [server for server in self._cluster.running() if server.is_leader]
        any_server = [self._cluster.pick()]
        for server in leaders if self._random.random() < 0.7 else any_server:
            self.read(server)

    def _transfer(self) -> None:
        server = self._cluster.pick(leader=self._random.random() < 0.7)
        target = self._random.choice(sorted(self._cluster.disks))
        refusal = server.call(core.transfer_leader, target)
        self._stats["transfers requested"] += refusal is None

    def _forget_leader(self) -> None:
        refusal = self._cluster.pick().call(core.forget_leader)
        assert (refusal is Refusal.LEASE_READS) == self._timeline.swarm.config.lease_reads

    def _save(self) -> None:
        for server in self._cluster.running():
            if self._random.random() < 0.5:
                server.save()
        self._retire()

    def _retire(self) -> None:
        """Shut down about half of the servers that were removed from the cluster.

        Those with even IDs keep running, to test that a removed server cannot disrupt the cluster.
        """
        _, membership = self._cluster.invariants.history.memberships[-1]
        for server_id in membership.removed:
            outgoing = server_id in membership.outgoing
            if not outgoing and server_id % 2 and server_id not in self._cluster.retired:
                self._cluster.retire(server_id)

    def _change(self) -> None:
        server = self._cluster.pick(leader=True)
        changes = self._changes(server.raft.membership)
        before = self._cluster.invariants.log_end(server.raft)
        if not changes:
            return
        result = server.call(core.propose_membership, changes)
        self._stats["changes requested"] += 1
        if isinstance(result, ProposedAt):
            self._cluster.invariants.on_change(server.raft, before)
        else:
            self._stats[f"refused: {result.value}"] += 1

    def _changes(self, membership: Membership) -> list[Change]:
        """Choose up to three random membership changes for one request."""
        number = self._random.choice((1, 1, 2, 3))
        changes = [self._one_change(membership) for _ in range(number)]
        return [change for change in changes if change is not None]

    def _one_change(self, membership: Membership) -> Change | None:
        random = self._random
        action = random.choice(
            (Action.ADD_LEARNER, Action.PROMOTE, Action.PROMOTE, Action.DEMOTE, Action.REMOVE)
        )
        if random.random() < 0.1:
            return Change(action, random.choice(sorted(self._cluster.disks)))  # may be invalid
        if action is Action.ADD_LEARNER:
            outside = set(self._cluster.disks) - membership.servers()
            existing = sorted(outside) if random.random() < 0.3 else []
            server = random.choice(existing) if existing else self._cluster.add_spare()
            return Change(action, server) if server else None
        few_voters = len(membership.voters) <= 2 and random.random() < 0.8
        candidates = membership.voters if action is Action.DEMOTE else membership.learners
        if action is Action.REMOVE:
            candidates = membership.voters + membership.learners
        if not candidates or (few_voters and action is not Action.PROMOTE):
            return None
        return Change(action, random.choice(candidates))
