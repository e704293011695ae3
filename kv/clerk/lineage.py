"""Notices when a server's cluster is not the one that a client has seen (decision 0095)."""

from ...messages.client import Welcome


class Lineage:
    """What a client knows of its cluster's past.

    Args:
        nodes_min: How many nodes the cluster is known to have had before the client started.

    Attributes:
        outdated: The servers that vote alone and know fewer nodes. Each is an old copy that leads a
            second cluster, or is still replaying its log.
    """

    def __init__(self, nodes_min: int) -> None:
        self.outdated: set[str] = set()
        self._nodes = nodes_min
        self._id: int | None = None

    def on_welcome(self, endpoint: str, welcome: Welcome) -> bool:
        """Record whether a server is outdated. Return whether the cluster has been replaced."""
        is_replaced = self._id not in (None, welcome.lineage)
        self._id = welcome.lineage
        if is_replaced:
            self._nodes = 0
        self._nodes = max(self._nodes, welcome.nodes)
        if welcome.is_only_voter and welcome.nodes < self._nodes:
            self.outdated.add(endpoint)
        else:
            self.outdated.discard(endpoint)
        return is_replaced
