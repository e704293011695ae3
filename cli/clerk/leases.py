"""`clerk lease` and `clerk attach`."""

import time

import click

from ...client import Consistency, op
from ...client.lease import RENEWALS_PER_TTL
from ..commands import Command, Group
from ..durations import Duration
from ..output import ExitCode
from .output import Result, json_field
from .ranges import consistency_option
from .session import BYTES, WRITE_EXIT_CODES, CliSession, pass_session
from .writes import write, write_key

MISSING_LEASE = {ExitCode.NOT_FOUND: "The lease does not exist or has expired."}

lease_argument = click.argument("lease_id", type=click.IntRange(0), metavar="ID")


@click.group(cls=Group, aliases={"ttl": "timetolive"})
def lease() -> None:
    """Grant, renew, inspect and revoke leases."""


@lease.command(
    examples=["clerk lease grant 60", 'clerk put workers/7 up --lease "$(clerk lease grant 60)"'],
    exit_codes=WRITE_EXIT_CODES,
)
@click.argument("seconds", type=Duration(), metavar="TTL")
@click.option(
    "lease_id", "--lease", type=int, default=0, metavar="ID", help="Use this ID, not a new one."
)
@pass_session
def grant(session: CliSession, seconds: float, lease_id: int) -> None:
    """Grant a lease, and print its ID.

    TTL is a number of seconds, or a duration such as 90s or 1h30m.
    """

    def render(granted: int, revision: int) -> Result:
        fields = {"lease": granted, "ok": bool(granted), "revision": revision}
        if not granted:
            return Result(fields, b"", f"lease {lease_id} already exists", ExitCode.FAILED)
        return Result(fields, b"%d\n" % granted)

    session.execute(op.grant(seconds, lease=lease_id), render)


@lease.command(examples=["clerk lease revoke 17"], exit_codes=WRITE_EXIT_CODES | MISSING_LEASE)
@lease_argument
@pass_session
def revoke(session: CliSession, lease_id: int) -> None:
    """Revoke a lease, and delete its keys."""
    write(session, op.revoke(lease_id), {"lease": lease_id}, _missing(lease_id))


@lease.command(examples=["clerk lease timetolive 17 --keys"], exit_codes=MISSING_LEASE)
@lease_argument
@click.option("--keys", is_flag=True, help="Also list the attached keys.")
@consistency_option
@pass_session
def timetolive(session: CliSession, lease_id: int, consistency: Consistency, *, keys: bool) -> None:
    """Print the remaining time of a lease."""
    info = session.clerk.call(op.time_to_live(lease_id, keys=keys, consistency=consistency))
    if info is None:
        session.finish(_missing(lease_id))
        return
    fields: dict[str, object] = {"lease": lease_id, "ttl": info.ttl, "remaining": info.remaining}
    lines = [b"%.1f of %g s remaining" % (info.remaining, info.ttl)]
    if keys:
        fields["keys"] = [json_field("key", key) for key in info.keys]
        lines += info.keys
    session.finish(Result(fields, b"\n".join(lines) + b"\n"))


@lease.command(examples=["clerk lease keep-alive 17"], exit_codes=WRITE_EXIT_CODES | MISSING_LEASE)
@lease_argument
@click.option("--once", is_flag=True, help="Renew the lease once, and exit.")
@pass_session
def keep_alive(session: CliSession, lease_id: int, *, once: bool) -> None:
    """Keep renewing a lease until Ctrl-C."""
    clerk = session.clerk
    info = clerk.call(op.time_to_live(lease_id, keys=False))
    while info and all(clerk.keep_alive(lease_id, timeout=max(info.ttl, session.timeout))):
        text = b"lease %d renewed for %g s\n" % (lease_id, info.ttl)
        session.finish(Result({"lease": lease_id, "ttl": info.ttl}, text))
        if once:
            return
        time.sleep(info.ttl / RENEWALS_PER_TTL)
    session.finish(_missing(lease_id))


@lease.command("list", examples=["clerk lease list"])
@consistency_option
@pass_session
def list_leases(session: CliSession, consistency: Consistency) -> None:
    """Print the IDs of all leases."""
    for lease_id in session.clerk.leases(consistency=consistency):
        session.finish(Result({"lease": lease_id}, b"%d\n" % lease_id))


@click.command(cls=Command, examples=["clerk attach color 17"], exit_codes=WRITE_EXIT_CODES)
@click.argument("key", type=BYTES)
@lease_argument
@pass_session
def attach(session: CliSession, key: bytes, lease_id: int) -> None:
    """Attach a key to a lease, or detach it with ID 0."""
    write_key(session, key, op.attach(key, lease_id))


def _missing(lease_id: int) -> Result:
    message = f"lease {lease_id} does not exist or has expired"
    return Result({"lease": lease_id, "ok": False}, b"", message, ExitCode.NOT_FOUND)
