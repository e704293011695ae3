"""`kvorum etcd import` and `kvorum etcd export`."""

import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack
from hashlib import file_digest
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, BinaryIO

import click
from click.core import ParameterSource

from ...client import AsyncClerk, Clerk, KvorumError, Target
from ...cluster.handle import OperationError, Selector
from ...config import ConfigError
from ...gateways.etcd.migration import MigrationError
from ...platforms.files import exists
from ..commands import Command
from ..files import FILE, atomic_output, is_standard_output
from ..options import ConnectionOptions, connection_options, destination_options, prompt_password
from ..output import report, warn
from ..progress import spinner, status_bar
from ..termination import if_interrupted, run_cancellable
from .connection import client_target
from .selection import cluster_options, require_etcd_extra

# These need the extra `etcd`.
lazy from ...gateways.etcd.migration.importing import Import
lazy from ...gateways.etcd.migration.live import LiveEtcd, Tls
lazy from ...gateways.etcd.migration.source import EtcdSnapshot, open_snapshot
lazy from ...gateways.etcd.migration.users import has_password
lazy from ...gateways.etcd.snapshot import save_snapshot

TIMEOUT_S = 60.0

UNFINISHED = (
    "the import has not finished: run it again. If it has begun to write, the cluster serves no"
    " keys until then, and `kvorum status` says how to abandon it"
)

Callback = Callable[..., None]


def _etcdctl_option(name: str, **attributes: Any) -> Callable[[Callback], Callback]:  # noqa: ANN401
    parameter = name.replace("-", "_")
    variable = f"ETCDCTL_{parameter.upper()}"
    return click.option(
        f"--{name}", f"etcd_{parameter}", envvar=variable, show_envvar=True, **attributes
    )


@click.command(
    "import",
    cls=Command,
    examples=[
        "kvorum etcd import snapshot.db",
        "kvorum etcd import 10.0.0.5:2379 --user root --cacert ca.pem",
    ],
)
@click.argument("source")
@click.option(
    "--skip-hash-check",
    is_flag=True,
    help="Accept a file without a checksum, such as member/snap/db of a stopped etcd.",
)
@_etcdctl_option("user", metavar="NAME[:PASSWORD]", help="An etcd user with the root role.")
@_etcdctl_option("password", metavar="PASSWORD", help="That user's password. Default: a prompt.")
@_etcdctl_option("cacert", type=FILE, help="Verify etcd's certificate with this CA.")
@_etcdctl_option("cert", type=FILE, help="Present this client certificate to etcd.")
@_etcdctl_option("key", type=FILE, help="Its private key. Default: in --cert.")
@_etcdctl_option("insecure-skip-tls-verify", is_flag=True, help="Accept any certificate from etcd.")
@cluster_options
@destination_options
@if_interrupted(UNFINISHED)
def import_(
    selector: Selector,
    connection: ConnectionOptions,
    source: str,
    *,
    skip_hash_check: bool,
    **etcdctl: Any,  # noqa: ANN401 - the options above
) -> None:
    """Import etcd's data into an empty cluster.

    SOURCE is a snapshot file, or the HOST:PORT or URL of an etcd member. Keys keep their revisions,
    and leases, users, passwords and roles are preserved. The cluster serves no keys until the
    result has been verified. If the import is interrupted, run it again.
    """
    require_etcd_extra()
    live, target = _live_source(source, etcdctl), client_target(selector, connection)
    started = time.monotonic()
    with ExitStack() as stack:
        on_progress = stack.enter_context(status_bar("connecting"))
        if live:
            opening = live.snapshot(on_progress)
        else:
            file = stack.enter_context(Path(source).open("rb"))
            opening = open_snapshot(file, source, on_progress, needs_hash=not skip_hash_check)
        try:
            snapshot = stack.enter_context(opening)
            clerk = stack.enter_context(Clerk(target, timeout=TIMEOUT_S))
            attempt = Import(clerk.space(""), snapshot, on_progress)
        except MigrationError as error:
            raise OperationError(f"{error}. Nothing was written") from None
        if not attempt.is_finished:
            _run(attempt)
    warnings = attempt.warnings + (_changes_since(snapshot, live) if live else [])
    elapsed = time.monotonic() - started
    outcome = (
        "already imported" if attempt.is_finished else f"imported and verified in {elapsed:,.1f} s"
    )
    _report_import(outcome, snapshot, warnings)


def _live_source(source: str, etcdctl: dict[str, Any]) -> LiveEtcd | None:
    """Return the etcd member that `source` names, or None if it names a file."""
    if exists(Path(source)):
        origins = map(click.get_current_context().get_parameter_source, etcdctl)
        if ParameterSource.COMMANDLINE in origins:
            raise ConfigError(
                "--user, --password and the TLS options are for a running etcd, not for a file;"
                " to log in to Kvorum, pass --kvorum-user"
            )
        return None
    tls = Tls(*(etcdctl[f"etcd_{name}"] for name in Tls._fields))
    return LiveEtcd(source, _login(etcdctl["etcd_user"], etcdctl["etcd_password"]), tls)


def _login(user: str | None, password: str | None) -> tuple[str, str] | None:
    if not user:
        if password is not None:
            raise ConfigError("a password needs a user: pass --user NAME")
        return None
    if password is not None:
        return user, password
    name, colon, password = user.partition(":")
    if not colon:
        password = prompt_password(f"etcd password for {name}: ", "set ETCDCTL_PASSWORD")
    return name, password


def _run(attempt: Import) -> None:
    attempt.begin()
    try:
        attempt.complete()
    except (KvorumError, MigrationError) as error:
        raise OperationError(f"{error}; {UNFINISHED}") from None


def _changes_since(snapshot: EtcdSnapshot, live: LiveEtcd) -> list[str]:
    try:
        revision = live.revision()
    except MigrationError as error:
        return [f"cannot tell whether etcd changed during the import: {error}"]
    warning = (
        f"etcd is now at revision {revision:,}, and its changes after {snapshot.revision:,} were"
        " not imported. Unless only leases expired, stop its clients and import into a new cluster"
    )
    return [warning] if revision != snapshot.revision else []


def _report_import(outcome: str, snapshot: EtcdSnapshot, warnings: list[str]) -> None:
    counts = {
        "keys": snapshot.key_count,
        "leases": len(snapshot.leases),
        "users": len(snapshot.users),
        "roles": len(snapshot.roles),
    }
    totals = ", ".join(f"{n:,} {name[:-1] if n == 1 else name}" for name, n in counts.items())
    lines = [f"{outcome}: {totals} at revision {snapshot.revision:,}"]
    if snapshot.is_auth_enabled:
        lines.append("authentication is enabled")
    if any(map(has_password, snapshot.users)):
        lines.append("passwords work at the nodes' etcd gateways, and natively after a login there")
    if names := [user.name for user in snapshot.users if not has_password(user)]:
        lines.append(
            "these users have no password, and need a client certificate or"
            f" `kvorum user passwd`: {', '.join(names)}"
        )
    for warning in warnings:
        warn(warning)
    details: dict[str, Any] = {**counts, "users_without_password": names, "warnings": warnings}
    report("\n".join(lines), revision=snapshot.revision, **details)


@click.command(cls=Command, examples=["kvorum etcd export snapshot.db"])
@click.argument("path", metavar="FILE", type=FILE)
@cluster_options
@connection_options
@if_interrupted("the snapshot is incomplete, and no file was replaced. Repeat the command")
def export(selector: Selector, connection: ConnectionOptions, path: Path) -> None:
    """Write a snapshot that etcd can restore.

    It has the default space's keys with their revisions, and all leases, users and roles. The
    command lists what it leaves out, and the users who need a new password. Restore it with
    `etcdutl snapshot restore FILE`.
    """
    require_etcd_extra()
    target = client_target(selector, connection)
    with atomic_output(path) as output, TemporaryFile() as file, spinner("exporting"):
        revision, warnings, left_out = run_cancellable(_export(target, file))
        shutil.copyfileobj(file, output)
        file.seek(0)
        output.write(file_digest(file, "sha256").digest())
    lines = [f"exported revision {revision:,} to {path}. It leaves out:", *left_out]
    message = "\n".join(["\n  ".join(lines), *warnings])
    stderr = is_standard_output(path)
    report(message, revision=revision, left_out=left_out, warnings=warnings, stderr=stderr)


async def _export(target: Target, file: BinaryIO) -> tuple[int, list[str], list[str]]:
    async with AsyncClerk(target, timeout=TIMEOUT_S) as clerk:
        left_out = ["the history of the keys"]
        if spaces := [each.name for each in await clerk.spaces()]:
            left_out.append(f"spaces, and the permissions for them: {', '.join(spaces)}")
        revision, warnings = await save_snapshot(clerk.space(""), file, None)
        return revision, warnings, left_out
