"""`clerk endpoint`: etcdctl's health and status checks of individual nodes."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import click

from ...client import Clerk, KvorumError, PermissionDenied, Target, op
from ...client._sync.link import perform
from ...client.admin.nodes import read_origin
from ..commands import Group
from ..output import ExitCode
from .admin import print_status
from .output import Result
from .session import CliSession, pass_session

cluster_option = click.option(
    "--cluster", is_flag=True, help="Check all members, not only the given endpoints."
)


@click.group(cls=Group)
def endpoint() -> None:
    """Check the health or status of each endpoint."""


@endpoint.command(
    examples=["clerk endpoint health --cluster"],
    exit_codes={ExitCode.FAILED: "At least one endpoint is unhealthy."},
)
@cluster_option
@pass_session
def health(session: CliSession, *, cluster: bool) -> None:
    """Check that each endpoint responds and has a quorum."""
    target = _target(session.clerk, cluster=cluster)
    with ThreadPoolExecutor(len(target.endpoints)) as pool:
        results = list(pool.map(lambda address: _check(session, target, address), target.endpoints))
    for result in results:
        result.show(as_json=session.as_json)
    if not all(result.fields["health"] for result in results):
        raise click.exceptions.Exit(ExitCode.FAILED)


@endpoint.command(
    examples=["clerk endpoint status --cluster"],
    exit_codes={ExitCode.FAILED: "The cluster has no leader."},
)
@cluster_option
@pass_session
def status(session: CliSession, *, cluster: bool) -> None:
    """Show the role, term and log indexes of each endpoint."""
    print_status(session, _target(session.clerk, cluster=cluster))


def _target(clerk: Clerk, *, cluster: bool) -> Target:
    """Return a target whose endpoints are those to check."""
    if not cluster:
        return clerk.target
    addresses = [member.client for member in clerk.admin.members() if member.client]
    return clerk.target.starting_at(addresses, perform(clerk, read_origin()))


def _check(session: CliSession, target: Target, address: str) -> Result:
    started, problem = time.monotonic(), ""
    target = target.starting_at([address], target.origin)._replace(space=b"")
    with Clerk(target, timeout=session.timeout) as clerk:
        try:
            # The read alone is not enough, because the client could fail over to another node.
            node = clerk.admin.status(address, timeout=session.timeout)
            with suppress(PermissionDenied):  # as in etcdctl, the check needs no login
                clerk.call(op.clock())
            if not (node.leader or clerk.admin.status(address, timeout=session.timeout).leader):
                problem = node.reason or "it has no leader"
        except KvorumError as error:
            problem = error.message
    seconds = round(time.monotonic() - started, 3)
    fields = {"endpoint": address, "health": not problem, "seconds": seconds}
    if problem:
        return Result(fields | {"error": problem}, f"{address} is unhealthy: {problem}\n".encode())
    return Result(fields, f"{address} is healthy: took {seconds * 1000:.0f} ms\n".encode())
