"""Works out how to make a cluster survive the loss of any one zone or host."""

from collections import Counter
from collections.abc import Iterator

from ...client.admin.monitor import ClusterStatus, describe_exhausted, describe_silent
from ...messages.domains import Domain, domains_of, fatal_domains
from ..status.survival import down_members, member_hosts, node_names

FIX_DOWN = "Start {names}. If a node is permanently lost, run `kvorum member replace OLD NEW`."
FIX_REMOVED = (
    "To keep using a removed node without a vote, stop it, move its own directory away, run"
    " `kvorum member add NODE --learner`, and start it."
)
FIX_REPLICAS = (
    "A sharded space has a number of replicas that no placement on these nodes makes safe: find it"
    " with `kvorum region list`, and copy its keys to a new space with 3 replicas."
)
FIX_BALANCE = (
    "Set regions.balance to true and restart the nodes one at a time, or spread the replicas that"
    " `kvorum region list` shows with `kvorum region move REGION FROM TO`."
)
FIX_SPREADING = (
    "The regions spread by themselves onto nodes with free disk space: follow them with"
    " `kvorum region list`. One that was moved by hand stays for a while, unless you run"
    " `kvorum region move REGION FROM TO`."
)


class Layout:
    """The zones and hosts of the members of a cluster that has a leader."""

    def __init__(self, view: ClusterStatus) -> None:
        self._view = view
        self._hosts = member_hosts(view)
        self._down = down_members(view)

    def fixes(self) -> Iterator[str]:
        """Yield the steps after which no zone or host is fatal, as sentences."""
        if silence := describe_silent(self._view.members):
            yield f"{silence}."
        if no_space := describe_exhausted(self._view.members):
            yield f"{no_space}."
        if down := self._down - self._view.silent - self._view.exhausted:
            yield FIX_DOWN.format(names=node_names(self._view, down))
        voters = self._safe_voters()
        if voters:
            yield from self._change_voters(voters)
            yield from self._spread_regions()
        else:
            yield self._add_voters()

    def _safe_voters(self) -> set[int]:
        """Return a safe set of voters close to the current one, or an empty set if there is none.

        Promotions come before removals, because they move no data.
        """
        view = self._view
        voters = view.voters
        learners = view.stores - voters
        while fatal := set(fatal_domains(voters, self._hosts, view.zones)):
            outside = [node for node in sorted(learners) if fatal.isdisjoint(self._domains(node))]
            if outside:
                choices = [voters | {node} for node in outside]
            else:
                choices = [voters - {node} for node in sorted(voters, reverse=True)]
            voters = min(choices, key=self._votes)
            learners -= voters
        return voters

    def _domains(self, node: int) -> list[Domain]:
        return domains_of(node, self._hosts, self._view.zones)

    def _votes(self, voters: set[int]) -> list[int]:
        """Return the number of voters in each zone and on each host, largest first."""
        votes = Counter(domain for node in voters for domain in self._domains(node))
        return sorted(votes.values(), reverse=True)

    def _change_voters(self, voters: set[int]) -> Iterator[str]:
        view = self._view
        removed = view.voters - voters
        commands = [
            f"`kvorum member {verb} {node_names(view, [node])}`"
            for verb, nodes in (("promote", voters - view.voters), ("remove", removed))
            for node in sorted(nodes)
        ]
        if commands:
            yield f"Run {', then '.join(commands)}."
        if removed:
            yield FIX_REMOVED

    def _add_voters(self) -> str:
        view = self._view
        count = 2 * max(self._votes(view.voters)) + 1 - len(view.voters)
        nodes = "1 node on a new host" if count == 1 else f"{count} nodes on new hosts"
        if view.zones:
            zones = {self._domains(node)[0] for node in view.voters}
            nodes += ", divided between two new zones," if len(zones) == 1 else " in a new zone"
        return (
            f"A quorum needs three {'zones' if view.zones else 'hosts'} to survive the loss"
            f" of one. Add {nodes} to the config file. Run `kvorum member add NODE` for each new"
            " node, and start it."
        )

    def _spread_regions(self) -> Iterator[str]:
        regions = self._view.health(self._view.leader).regions
        always_exposed = regions.always_exposed or 0
        if always_exposed:
            yield FIX_REPLICAS
        if (regions.exposed or 0) > always_exposed and not self._down:
            yield FIX_SPREADING if regions.is_balancing else FIX_BALANCE
