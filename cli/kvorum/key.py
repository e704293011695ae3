"""`kvorum key`: manage cluster.key, the secret that a cluster's nodes share."""

from typing import BinaryIO

import click

from ...client import KvorumError
from ...cluster.deployment import bundle
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.operations import rotation
from ...cluster.operations.processes import check_directory
from ...config import ConfigError
from ...host.markers import FIRST_START
from ...net.keys import (
    FILE,
    ClusterKey,
    Stage,
    export_key,
    format_public_keys,
    import_key,
    make_key,
    read_key,
)
from ...platforms.files import exists, make_directory
from ..commands import Group
from ..output import format_table, report, wants_json, warn
from ..termination import if_interrupted
from .actions import select_local
from .selection import cluster_options

KEY_BYTES_MAX = 4_096

NEXT_STEPS = {
    Stage.INTRODUCED: "Give remote clients both public keys, and then run `kvorum key switch`.",
    Stage.SWITCHED: "Finish with `kvorum key retire`.",
    Stage.RETIRED: "Give remote clients only this public key, so that they distrust the old one.",
}

ALREADY_ROTATING = (
    f"a rotation was already under way, so no new secret was created. If {FILE} may have been"
    " stolen since it began, the thief has the new secret too: finish this rotation, and then"
    " start another"
)

force_option = click.option(
    "--force", is_flag=True, help="Proceed even if that cuts off nodes or costs a quorum."
)


@click.group(cls=Group)
def key() -> None:
    """Create, show, export or rotate the cluster key.

    To rotate it without downtime, run `introduce`, `switch` and `retire`, and `install` the changed
    cluster.key on the other hosts after each step.
    """


@key.command(examples=["kvorum key create --data /var/lib/kvorum"])
@cluster_options
def create(selector: Selector) -> None:
    """Create cluster.key for a new multi-host cluster.

    Run this once, and copy cluster.key to the data directory of every host. For a cluster on a
    single machine, `kvorum up` creates the key itself. A new key cannot replace a lost one.
    """
    cluster = ClusterHandle.select(selector, use_record=False)
    data = cluster.data
    file = data / FILE
    if exists(file):
        raise ConfigError(f"{file} already exists: copy it to the hosts that have no key yet")
    cluster.check_has_no_data()
    make_directory(data)
    FIRST_START.create(data)
    cluster_id = make_key(data).cluster
    report(
        f"created {file} for cluster {cluster_id}\n"
        "Copy it to the data directory of each host of the new cluster, and keep it secret.\n"
        f"Never overwrite an existing {FILE}: the data next to it would become unusable.",
        cluster_id=cluster_id,
        file=str(file),
    )


@key.command(examples=['clerk --endpoints h1:7101 --public-key "$(kvorum key show)" get greeting'])
@cluster_options
def show(selector: Selector) -> None:
    """Print the public key, which remote clients need.

    During a rotation, this prints the old and the new key, separated by a comma.
    """
    cluster = ClusterHandle.select(selector, use_record=False)
    check_directory(cluster)
    public_key = format_public_keys(read_key(cluster.data).public_keys)
    report(public_key, public_key=public_key)


@key.command(examples=['APP_CLUSTER_KEY="$(kvorum key export --data ./app-data)"'])
@cluster_options
def export(selector: Selector) -> None:
    """Print the secret key, with which embedded nodes join.

    Pass it to `kvorum.open` as `key`. Whoever has it has full access to the cluster.
    """
    secret = export_key(read_key(select_local(selector).data))
    report(secret, key=secret)


@key.command(examples=["kvorum key status"])
@cluster_options
def status(selector: Selector) -> None:
    """Show which step of a key rotation each node has reached."""
    cluster = select_local(selector)
    current, statuses = read_key(cluster.data), rotation.poll_nodes(cluster)
    own = _describe(current.generation, current.fingerprint)
    rows, nodes, notes = [(FILE, *own.values())], [], []
    for node, reported in statuses.items():
        fields: dict[str, object] = dict.fromkeys(own)
        if not reported:
            rows.append((node.name, "unreachable", "-", "-"))
            notes.append(
                f"{node.name} is down, or shares no key with this directory. If either side has"
                f" missed a step, {rotation.INSTALL_ADVICE} to rejoin."
            )
        else:
            fields = _describe(reported.key_generation, reported.key_fingerprint)
            rows.append((node.name, *fields.values()))
            if reported.key_generation > current.generation:
                notes.append(f"{node.name} has a newer {FILE} than {cluster.data}.")
            elif fields != own:
                notes.append(f"{node.name} needs this file: {rotation.INSTALL_ADVICE}.")
        nodes.append({"name": node.name, **fields})
    if current.stage is not Stage.RETIRED:
        notes.append(NEXT_STEPS[current.stage])
    table = format_table(("NAME", "STAGE", "GENERATION", "NEWEST KEY"), rows)
    report("\n".join((table, *notes)), key=own, nodes=nodes)


@key.command(examples=["kvorum key introduce"])
@force_option
@cluster_options
@if_interrupted("some nodes may not have taken this step. See `kvorum key status` for what is next")
def introduce(selector: Selector, *, force: bool) -> None:
    """Start a rotation: add a new secret to cluster.key.

    The nodes keep using the old secret. Run this on one host only, and copy the file to the others.
    """
    cluster = select_local(selector)
    if read_key(cluster.data).stage is not Stage.RETIRED:
        warn(ALREADY_ROTATING)
    _take_step(cluster, Stage.INTRODUCED, force=force)


@key.command(examples=["kvorum key switch"])
@force_option
@cluster_options
@if_interrupted("some nodes may not have taken this step. See `kvorum key status` for what is next")
def switch(selector: Selector, *, force: bool) -> None:
    """Continue a rotation: make the nodes use the new secret.

    Clients reconnect, and need the new public key from now on.
    """
    _take_step(select_local(selector), Stage.SWITCHED, force=force)


@key.command(examples=["kvorum key retire", "kvorum key retire --yes"])
@click.option("--yes", is_flag=True, help="Retire, instead of only listing the members and users.")
@force_option
@cluster_options
@if_interrupted("some nodes may not have taken this step. See `kvorum key status` for what is next")
def retire(selector: Selector, *, yes: bool, force: bool) -> None:
    """Finish a rotation: remove the old secret from cluster.key.

    Whoever had the old key could add members and users, so this lists them for review.
    """
    _take_step(select_local(selector), Stage.RETIRED, force=force, is_confirmed=yes)


@key.command(examples=["kvorum key install cluster.key --data /var/lib/kvorum"])
@click.argument("file", type=click.File("rb"))
@cluster_options
def install(selector: Selector, file: BinaryIO) -> None:
    """Replace this host's cluster.key with a newer one.

    FILE is a copy of cluster.key or the output of `kvorum key export`, and `-` is standard input.
    Running nodes need no restart. An older key, or that of another cluster, is refused.
    """
    new = import_key(file.read(KEY_BYTES_MAX).decode(errors="replace"))
    cluster = select_local(selector)
    rotation.install(cluster, new)
    fields = _describe(new.generation, new.fingerprint)
    report(f"installed generation {new.generation} as {cluster.data / FILE}", key=fields)


def _take_step(
    cluster: ClusterHandle, stage: Stage, *, force: bool, is_confirmed: bool = True
) -> None:
    """Advance cluster.key to `stage`. If it is there already, finish an interrupted command."""
    current, review = read_key(cluster.data), None
    if Stage.of(current.generation + 1) is stage:
        for name in () if force else rotation.check_next_step(cluster, current):
            warn(f"{name} is unreachable. If you want it to rejoin, {rotation.INSTALL_ADVICE}")
        if stage is Stage.RETIRED:
            review = _review(cluster, current, force=force)
        if not is_confirmed:
            message = "Nothing was retired. If you recognize all members and users, add --yes."
            report(message, done=False, review=review)
        current = current.advanced()
    elif current.stage is not stage or not current.generation:
        if current.stage is Stage.RETIRED:
            raise ConfigError(f"{cluster.data / FILE} has no new key: run `kvorum key introduce`")
        raise ConfigError(f"a rotation is in progress. {NEXT_STEPS[current.stage]}")
    rotation.install(cluster, current)
    public_key = format_public_keys(current.public_keys)
    copying = "Copy it to every other host, and run `kvorum key install FILE` there."
    if bundle.is_deployment(cluster.data):
        copying = "Install the files in hosts/ on every host again."
    report(
        f"{cluster.data / FILE} is at generation {current.generation}: {stage.name.lower()}\n"
        f"public key: {public_key}\n{copying} `kvorum key status` shows the progress.\n"
        f"{NEXT_STEPS[stage]}",
        key=_describe(current.generation, current.fingerprint),
        public_key=public_key,
        review=review,
    )


def _review(
    cluster: ClusterHandle, current: ClusterKey, *, force: bool
) -> dict[str, object] | None:
    """Print the members and users, and return them as JSON."""
    try:
        members, users, is_auth_enabled = rotation.review(cluster, current)
    except KvorumError as error:
        if not force:
            raise
        warn(f"cannot list the members and users, so review them later: {error}")
        return None
    if not wants_json():
        rows = [(member.name, member.kind, member.client) for member in members]
        _print_escaped(("MEMBER", "ROLE", "ADDRESS"), rows)
        rows = [(name, ",".join(roles), ",".join(keys)) for name, roles, keys in users]
        _print_escaped(("USER", "ROLES", "KEYS"), rows)
        state = "enabled" if is_auth_enabled else "disabled, so every client has full access"
        click.echo(f"Authentication is {state}. Also review `kvorum role list`.")
    return {
        "members": [member._asdict() for member in members],
        "users": [user._asdict() for user in users],
        "auth_enabled": is_auth_enabled,
    }


def _print_escaped(header: tuple[str, ...], rows: list[tuple[str, str, str]]) -> None:
    # A name with a terminal's control sequences could erase its own row.
    escaped = [[cell.encode("unicode_escape").decode() or "-" for cell in row] for row in rows]
    click.echo(format_table(header, escaped) + "\n")


def _describe(generation: int, fingerprint: str) -> dict[str, object]:
    stage = Stage.of(generation).name.lower() if generation else "original"
    return {"stage": stage, "generation": generation, "fingerprint": fingerprint}
