"""The requests that a server has not answered yet."""

from typing import NamedTuple

from ...kv.server.server import Server


class Backlog(NamedTuple):
    """The requests that await a response. All fields are 0 on an idle server."""

    write_bytes: int
    reads: int
    parked: int
    status_requests: int


def backlog(server: Server) -> Backlog:
    """Count the requests that await a response, in all regions."""
    regions = server.regions.values()
    return Backlog(
        server.budgets.writes.total,
        sum(region.reads.waiting + region.reads.paused for region in regions),
        sum(len(region.replica.parked) for region in regions),
        sum(map(len, server._admin._status_requests.values())),  # noqa: SLF001 - only for checks
    )
