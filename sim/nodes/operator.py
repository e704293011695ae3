"""A simulated operator, who removes, re-adds and wipes nodes, and raises and disarms alarms."""

from collections import Counter
from collections.abc import Callable

from ...kv.commands.alarms import SetAlarm
from ...kv.commands.command import Command, Signed, Value
from ...kv.commands.members import RemoveMember, SetLearner, SetMember, SetOutage
from ...messages.hello import MemberStage, node_of, server_of
from ...messages.meta import CORRUPT, NOSPACE
from ..transcript import TICK
from .cluster import NodeCluster
from .node import endpoints

LEARNER_CHANCE = 0.3
"""The chance that a node is added as a learner and promoted later."""

CHECKED_ATTEMPTS_MAX = 10
"""A node's removal or promotion is forced after this many attempts. Odd nodes are removed by force.

With a tiny log, each attempt can put a slow voter another snapshot behind, so the quorum check
would rightly refuse them all.
"""


class Operator:
    """A simulated administrator who removes, wipes and re-adds nodes.

    The operator periodically compares the membership with the one it wants and repeats its
    requests, because they may be lost or delayed.

    Args:
        cluster: The nodes.
        submit: Sends a command through a client.
    """

    reconcile_ticks = 40

    def __init__(self, cluster: NodeCluster, submit: Callable[[Command], object]) -> None:
        self._cluster = cluster
        self._roster = cluster.roster
        self._timeline = cluster.timeline
        self._system = cluster.env.invariants
        self._submit = submit
        self._attempts = Counter[tuple[type, int]]()
        self._survivor = 0  # the node to which the cluster is shrinking
        self._timeline.after(self.reconcile_ticks * TICK, self._reconcile)

    def remove(self, number: int) -> None:
        """Start removing a node, unless that would endanger the quorum. It is re-added later."""
        if self._roster.may_lose(number):
            self._roster.set_leaving(number, is_leaving=True)
            self._timeline.note(number, "will be removed")

    def shrink(self, survivor: int) -> None:
        """Start removing all other nodes. They are re-added once the survivor has been alone."""
        if self._roster.is_complete() and self._roster.may_lose(survivor):
            self._survivor = survivor
            for number in self._roster.disks:
                self._roster.set_leaving(number, is_leaving=number != survivor)
            self._timeline.note(survivor, "will be alone")

    def wipe(self, number: int) -> None:
        """Crash a node and erase its disk, unless that would endanger the quorum."""
        if self._roster.may_lose(number):
            self._submit(SetOutage(number, active=1))
            self._cluster.servers[number].crash()
            self._roster.lose_disk(number)
            self._timeline.stats["nodes wiped"] += 1

    def raise_alarm(self) -> None:
        """Raise a cluster alarm, which the simulated operator disarms at its next check."""
        random = self._timeline.random
        kind, member = random.choice((NOSPACE, CORRUPT)), random.choice(list(self._roster.disks))
        self._submit(SetAlarm(kind, Signed(member), active=1))

    def stop(self) -> None:
        """Cancel all node removals in progress, so that every node ends up as a cluster member."""
        self._survivor = 0
        for number in self._roster.disks:
            self._roster.set_leaving(number, is_leaving=False)

    def _reconcile(self, _: object) -> None:
        if self._survivor and len(self._system.membership.servers()) == 1:
            self._survivor = 0
            self._timeline.stats["clusters shrunk to one node"] += 1
        for number in self._roster.disks:
            self._reconcile_node(number)
            self._release_outage(number)
        for kind, member in self._system.alarms:
            self._submit(SetAlarm(kind, Signed(member), active=0))
        self._timeline.after(self.reconcile_ticks * TICK, self._reconcile)

    def _reconcile_node(self, number: int) -> None:
        desired = self._system.members
        member_state = self._roster.disks[number].member_state
        is_desired = desired.get(number, number) is not None
        is_leaving = self._roster.is_leaving(number)
        has_server_id = member_state.stage is not MemberStage.WAITING
        if has_server_id and server_of(number, member_state) in self._system.membership.removed:
            self._replace(number)
        elif is_desired and is_leaving:
            self._submit(
                RemoveMember(number, force=number % 2 or self._force(RemoveMember, number))
            )
        elif is_leaving and self._has_left(number):  # it was wiped before it was removed
            self._roster.set_leaving(number, is_leaving=False)
        elif not (is_desired or is_leaving or self._survivor):
            self._cluster.upgrade_now(number)  # the others may have upgraded without it
            command = SetLearner if self._timeline.random.random() < LEARNER_CHANCE else SetMember
            self._submit(command(*member_fields(number), force=self._force(command, number)))
        elif (address := desired.get(number)) and not address.votes:
            self._submit(SetMember(*member_fields(number), force=self._force(SetMember, number)))

    def _release_outage(self, number: int) -> None:
        """End an outage whose request was delayed until after the wiped node had rejoined."""
        server = server_of(number, self._roster.disks[number].member_state)
        node = self._cluster.servers.get(number)
        if node and server in node.machine().catalog.outages:
            self._submit(SetOutage(number, active=0))

    def _force(self, command: type, number: int) -> int:
        """Count an attempt to run `command` on a node, and return the command's `force` flag."""
        self._attempts[command, number] += 1
        return int(self._attempts[command, number] > CHECKED_ATTEMPTS_MAX)

    def _has_left(self, number: int) -> bool:
        servers = self._system.membership.servers()
        return bool(servers) and number not in map(node_of, servers)

    def _replace(self, number: int) -> None:
        """Reinstall a removed node with an empty disk and the latest version."""
        if number in self._cluster.servers:
            self._cluster.servers[number].crash()
        self._roster.lose_disk(number)
        self._cluster.upgrade(number)
        self._roster.set_leaving(number, is_leaving=False)
        self._timeline.stats["nodes removed"] += 1


def member_fields(number: int) -> tuple[int, Value, Value, Value]:
    """Return the arguments of the `SetMember` command that adds node `number` to the cluster.

    They are the node's ID, name, client address and peer address.
    """
    client = endpoints(number)[number].encode()
    return number, Value(b"node%d" % number), Value(client), Value(b"peer")
