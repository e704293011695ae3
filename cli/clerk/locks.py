"""`clerk lock` and `clerk elect`: hold a lock or a leadership from a shell."""

import math
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

import click

from ...client import KvorumError, LockTimeout
from ...client.recipes._sync.lock import Lock
from ...platforms.clocks import wait_until
from ...platforms.processes import adopting_orphans
from ..commands import Command, CommandError
from ..durations import Duration
from ..output import ExitCode
from ..termination import merging_repeated_signals, postponing_signals
from .output import Result, json_field
from .process_tree import ProcessTree
from .session import BYTES, CliSession, pass_session

CHECK_S = 0.1
"""How often the holder checks whether its lease has been lost."""

GRACE_S = 2.0
"""How long processes get to exit by themselves before they are signalled or killed."""


def _refuse_negative(
    _ctx: click.Context, _param: click.Parameter, seconds: float | None
) -> float | None:
    if seconds is not None and seconds < 0:
        raise click.BadParameter(f"{seconds:g} must not be negative")
    return seconds


ttl_option = click.option(
    "--ttl",
    type=Duration(),
    default=10.0,
    show_default=True,
    help="If this process dies, the next client takes over after this long.",
)
wait_option = click.option(
    "--wait",
    type=Duration(),
    callback=_refuse_negative,
    help="Give up after waiting this long. 0 tries once. Default: wait forever.",
)


@click.command(
    cls=Command,
    examples=["clerk lock migrations -- ./migrate --all", "clerk lock backup --wait 0 ./backup.sh"],
    exit_codes={
        ExitCode.OK: "COMMAND succeeded. If it fails, clerk exits with its exit code.",
        ExitCode.FAILED: "The lock was not acquired in time, or was lost.",
    },
)
@click.argument("name", type=BYTES)
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@ttl_option
@wait_option
@pass_session
def lock(
    session: CliSession, name: bytes, command: tuple[str, ...], ttl: float, wait: float | None
) -> None:
    """Acquire a lock, and hold it while a command runs.

    COMMAND gets the fencing token in KVORUM_LOCK_TOKEN. If clerk is interrupted, COMMAND gets two
    seconds to exit, and then SIGTERM. Once it has exited after that or after a failure, the same
    applies to the programs that it has left. A lost lock sends SIGTERM to all of them at once, and
    a second Ctrl-C or SIGTERM, at least one second later, kills them.

    Put -- before a COMMAND that has options. Without COMMAND, clerk prints the token and holds the
    lock until Ctrl-C or SIGTERM.
    """
    holder = session.clerk.lock(name, ttl=ttl, timeout=wait)
    with _hold(holder, f"another client holds the lock {os.fsdecode(name)}"):
        if command:
            raise click.exceptions.Exit(_run_while_held(holder, command, session.descriptors))
        fields = json_field("lock", name) | {"token": holder.token}
        session.finish(Result(fields, b"%d\n" % holder.token))
        _wait_until_lost(holder)


@click.command(
    cls=Command,
    examples=["clerk elect scheduler 10.0.0.7:80", "clerk elect --listen scheduler"],
    exit_codes={ExitCode.FAILED: "The candidate was not elected in time, or lost its leadership."},
)
@click.argument("name", type=BYTES)
@click.argument("value", type=BYTES, required=False)
@click.option("-l", "--listen", is_flag=True, help="Print each leader's value; do not campaign.")
@ttl_option
@wait_option
@pass_session
def elect(
    session: CliSession,
    name: bytes,
    value: bytes | None,
    ttl: float,
    wait: float | None,
    *,
    listen: bool,
) -> None:
    """Campaign in a leader election, or observe it.

    Once elected, clerk prints VALUE and stays the leader until Ctrl-C or SIGTERM.
    """
    if listen == (value is not None):
        raise ValueError("pass either VALUE to campaign, or --listen to observe")
    election = session.clerk.election(name, value or b"", ttl=ttl, timeout=wait)

    def print_leader(leader: bytes, **fields: int) -> None:
        names = json_field("election", name) | json_field("value", leader)
        session.finish(Result(names | fields, leader + b"\n"))

    if value is None:
        for leader in election.observe():
            print_leader(leader)
    else:
        with _hold(election, f"another candidate leads {os.fsdecode(name)}"):
            print_leader(value, token=election.token)
            _wait_until_lost(election)


@contextmanager
def _hold(holder: Lock, timeout_message: str) -> Iterator[None]:
    """Hold a lock during the `with` body, and release it on exit, even on Ctrl-C or SIGTERM."""
    with merging_repeated_signals():
        try:
            holder.acquire()
        except LockTimeout:
            raise CommandError(timeout_message, ExitCode.FAILED) from None
        try:
            yield
        except BaseException:
            with suppress(KvorumError):  # the lease expires on its own
                holder.release()
            raise
        holder.release()


def _wait_until_lost(holder: Lock) -> None:
    """Block for as long as the lock is held, and then raise `LeaseExpired`."""
    while True:
        holder.check()
        time.sleep(CHECK_S)


def _run_while_held(holder: Lock, command: Sequence[str], descriptors: Sequence[int]) -> int:
    """Run a command for as long as the lock is held, and return its exit code.

    Raises:
        LeaseExpired: The lock was lost, so the command was terminated.
    """
    environment = os.environ | {"KVORUM_LOCK_TOKEN": str(holder.token)}
    # An interrupt during the start would release the lock, and leave the command running.
    with adopting_orphans(), postponing_signals() as resume_signals:
        tree = ProcessTree(command, environment, descriptors)
        try:
            return _supervise(tree, holder, resume_signals)
        except KvorumError:  # the lock is lost
            try:
                tree.send_signal(signal.SIGTERM)
                wait_until(lambda: not tree.running(), GRACE_S)
            finally:
                _kill(tree)
            raise
        except BaseException:  # only a second signal leaves anything to kill
            _kill(tree)
            raise


def _supervise(tree: ProcessTree, holder: Lock, resume_signals: Callable[[], None]) -> int:
    """Return the command's exit code. After a failure or a signal, let its processes end first."""
    try:
        resume_signals()
        code = None
        while code is None:
            code = tree.wait_for_command(CHECK_S)
            holder.check()
        if code:
            _stop_remaining(tree, holder)
    except KeyboardInterrupt:
        # Ctrl-C, `timeout` and systemd signal the command too, and SIGTERM would abort its cleanup.
        _wait_while(tree.is_command_running, holder, GRACE_S)
        tree.terminate_command()
        _wait_while(tree.is_command_running, holder)
        _stop_remaining(tree, holder)
        raise
    return code if code >= 0 else 128 - code


def _stop_remaining(tree: ProcessTree, holder: Lock) -> None:
    _wait_while(tree.running, holder, GRACE_S)
    tree.send_signal(signal.SIGTERM)
    _wait_while(tree.running, holder)


def _wait_while(condition: Callable[[], object], holder: Lock, timeout_s: float = math.inf) -> None:
    """Wait until the condition is false or the time is up. A lost lock raises `LeaseExpired`."""
    deadline = time.monotonic() + timeout_s
    while condition() and time.monotonic() < deadline:
        holder.check()
        time.sleep(CHECK_S)


def _kill(tree: ProcessTree) -> None:
    while tree.running():
        tree.send_signal(signal.SIGKILL)
        time.sleep(CHECK_S)
