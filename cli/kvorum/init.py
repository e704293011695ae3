"""`kvorum init`: write the files that deploy a secured cluster with systemd."""

import re
import shlex
from collections.abc import Sequence
from pathlib import Path

import click

from ...backup.catalog import SUFFIX
from ...backup.location import is_bucket_url
from ...cluster.deployment import bundle, layout
from ...config import Config, ConfigError, NodeAddress, bracketed
from ...messages.codec import MEMBERS_MAX
from ...messages.domains import fatal_domains
from ..commands import Command
from ..files import refuse_empty_path
from ..output import report, warn
from .selection import require_etcd_extra
lazy from ...gateways.etcd import certificates  # it needs an optional extra

DIRECTORY = Path("kvorum-deploy")

NEW_CLUSTER_STEPS = """\
Keep this directory private, and save a copy at another site: its keys give full access.

1. Install Kvorum on every host as {program}, and open TCP ports {ports}.
2. Install and start the nodes:
     cd {directory}
{install}
3. Create the cluster, once:
     kvorum bootstrap
4. Take a first backup, and check the cluster. After that, every host takes a backup {schedule}.
     ssh {host} sudo systemctl start kvorum-backup
     kvorum doctor
5. Create a login for each application. Yours is admin.key.
     kvorum role grant-permission shop read --prefix shop/
     kvorum role grant-permission shop write --prefix shop/
     kvorum user add shop --role shop --key shop.key
     clerk --endpoints {endpoints} --login shop.key put shop/greeting hello
6. Start Prometheus, or add the job and the rules to your own:
     prometheus --config.file=monitoring/prometheus.yaml"""

ETCD_STEP = f"\netcd clients need {bundle.ETCD_CA}, and a user with a password."

BUCKET_NOTE = """\
Backups go to {url} hourly, so the hosts need kvorum[cloud].
Before you install their files, put the bucket's credentials in {file},
and run `kvorum init --update` in that directory.
"""

INSTALL = f"     sh {bundle.INSTALL_HOSTS}"


@click.command(
    cls=Command,
    examples=[
        "kvorum init --hosts 10.0.0.1,10.0.0.2,10.0.0.3",
        "kvorum init --hosts db1,db2,db3 --cluster shop --etcd --output shop-deploy",
        "kvorum init --hosts db1=eu-1a,db2=eu-1b,db3=eu-1c --nodes-per-host 2",
        "kvorum init --hosts db1,db2,db3 --backups s3://backups/prod",
        "kvorum init --add 10.0.0.4",
    ],
)
@click.option(
    "--hosts",
    metavar="HOST[=ZONE],...",
    help="A new cluster's DNS names or IP addresses, each with an optional zone.",
)
@click.option("--cluster", metavar="NAME", help="The new cluster's name. Default: kvorum.")
@click.option(
    "--add",
    multiple=True,
    metavar="HOST[=ZONE]",
    help="Add a host to the files, or more nodes to a host. Repeatable.",
)
@click.option(
    "--remove",
    multiple=True,
    metavar="HOST",
    help="Remove a host, or a single node by its name. Repeatable.",
)
@click.option(
    "--nodes-per-host",
    type=click.IntRange(1, MEMBERS_MAX),
    metavar="N",
    help="Run N nodes on each host of --hosts or --add. Default: 1, or with --add, as many as on"
    " the host that has the fewest.",
)
@click.option("--update", is_flag=True, help="Regenerate the hosts' files from config.yaml.")
@click.option("--etcd", is_flag=True, help="Serve the etcd API on port 2379, with TLS.")
@click.option(
    "--backups",
    metavar="URL",
    help="Back up hourly to this s3://, gs:// or az:// location. Default: as before, or else"
    f" {bundle.LOCAL_BACKUPS}, which means daily on each host.",
)
@click.option(
    "--program",
    metavar="PATH",
    help=f"Where `kvorum` is installed on the hosts. Default: {bundle.PROGRAM}.",
)
@click.option(
    "-o",
    "--output",
    type=click.Path(file_okay=False, readable=False),
    callback=refuse_empty_path,
    metavar="DIR",
    help=f"The output directory. Default: ./{DIRECTORY}, or . if `kvorum init` created it.",
)
def init(  # noqa: PLR0913 - one for each option
    hosts: str | None,
    cluster: str | None,
    add: tuple[str, ...],
    remove: tuple[str, ...],
    nodes_per_host: int | None,
    backups: str | None,
    program: str | None,
    output: str | None,
    *,
    update: bool,
    etcd: bool,
) -> None:
    """Write the files that deploy a cluster on several hosts.

    Each host gets a config, keys and systemd units, with encryption, authentication and regular
    backups. The command contacts no host, never overwrites a key, and prints the remaining steps.
    """
    if (hosts is not None) == bool(add or remove or update) or (cluster and hosts is None):
        raise ConfigError(
            "pass --hosts (and --cluster) for a new cluster, or else --add, --remove or --update"
        )
    if nodes_per_host and hosts is None and not add:
        raise ConfigError("--nodes-per-host needs --hosts, or --add for each host that gets nodes")
    if program is not None and not re.fullmatch(r"/[\w./+-]+", program):
        raise ConfigError(f"--program is {program!r}: it must be an absolute path without spaces")
    if backups is not None:
        _check_backups(backups)
    if etcd:
        require_etcd_extra()
    directory = Path(output or ("." if bundle.is_deployment(Path()) else DIRECTORY))
    previous = bundle.previous_options(directory)
    options = bundle.UnitOptions(program or previous.program, backups or previous.backups)
    if hosts is None:
        new_hosts = [layout.parse_host(host) for host in add]
        change = bundle.change(directory, new_hosts, remove, nodes_per_host, etcd=etcd)
        config = change.config
        _write_files(directory, config, options)
        steps = _change_steps(directory, change)
    else:
        new_hosts = [layout.parse_host(host) for host in hosts.split(",")]
        with bundle.create(
            directory, cluster or "kvorum", new_hosts, nodes_per_host or 1, etcd=etcd
        ) as config:
            _write_files(directory, config, options)
        steps = _new_cluster_steps(directory, config, options)
    credentials = directory / bundle.CREDENTIALS
    if backups and options.has_bucket:
        steps = BUCKET_NOTE.format(url=backups, file=credentials) + steps
    elif credentials.exists() and not options.has_bucket:
        warn(f"backups stay on the hosts: pass --backups URL, or delete the unused {credentials}")
    _warn_of_layout(config.nodes, is_new=hosts is not None)
    report(
        f"wrote the files of cluster {config.cluster} to {directory.absolute()}\n{steps}",
        directory=str(directory.absolute()),
        nodes=[
            {"name": node.name, "id": node.node_id, "host": node.host, "zone": node.zone or None}
            for node in config.nodes
        ],
    )


def _check_backups(location: str) -> None:
    if location == bundle.LOCAL_BACKUPS:
        return
    if not is_bucket_url(location) or location.endswith(SUFFIX):
        raise ConfigError(
            "--backups must be a location in a bucket, such as s3://BUCKET/PATH. To use another"
            f" disk, mount it at {bundle.LOCAL_BACKUPS}"
        )
    if not re.fullmatch(r"[\w.:/=+-]+", location):  # systemd would interpret spaces, $ and %
        raise ConfigError("the path in --backups may contain only letters, digits and _.:/=+-")


def _write_files(directory: Path, config: Config, options: bundle.UnitOptions) -> None:
    bundle.write_hosts(directory, config, options)
    if bundle.needs_certificates(config):
        require_etcd_extra()
        bundle.write_certificates(directory, config, certificates)


def _warn_of_layout(nodes: Sequence[NodeAddress], *, is_new: bool) -> None:
    groups = layout.by_host(nodes)
    if len(groups) == 1:
        return
    hosts = {node.node_id: host for host, group in groups.items() for node in group}
    zones = {node.node_id: node.zone for node in nodes if node.zone}
    if fatal := fatal_domains(hosts.keys(), hosts, zones):
        kind = fatal[0].kind
        warn(
            f"with all {len(nodes)} nodes as voters, the cluster does not survive the loss of"
            f" {' or '.join(map(str, fatal))}: use at least three {kind}s, each with fewer than"
            " half of the voters"
        )
    elif is_new and not zones and len(groups) % 2 == 0:
        warn(f"{len(groups)} hosts tolerate no more failures than {len(groups) - 1}")
    without_zone = [node.name for node in nodes if not node.zone]
    if zones and without_zone:
        warn(
            f"no zone is set for {', '.join(without_zone)}, so the host counts as a separate zone:"
            " set `zone` in config.yaml, and run `kvorum init --update`"
        )


def _describe_ports(config: Config, nodes: Sequence[NodeAddress]) -> str:
    by_purpose: dict[str, set[int]] = {}
    for node in nodes:
        for purpose, port in config.ports(node).items():
            by_purpose.setdefault(purpose, set()).add(port)
    return ", ".join(
        f"{','.join(map(str, sorted(ports)))} ({purpose})" for purpose, ports in by_purpose.items()
    )


def _new_cluster_steps(directory: Path, config: Config, options: bundle.UnitOptions) -> str:
    nodes = config.nodes
    steps = NEW_CLUSTER_STEPS.format(
        program=options.program,
        schedule="hourly" if options.has_bucket else "daily",
        ports=_describe_ports(config, nodes),
        directory=shlex.quote(str(directory)),
        install=INSTALL,
        host=nodes[0].host,
        endpoints=shlex.quote(",".join(map(bracketed, layout.by_host(nodes)))),
    )
    return steps + ETCD_STEP if config.etcd.port else steps


def _change_steps(directory: Path, change: bundle.Change) -> str:
    config = change.config
    install = INSTALL
    if not directory.samefile(Path()):
        install = f"     cd {shlex.quote(str(directory))}\n{install}"
    steps = []
    if change.removed:
        names = ", ".join(node.name for node in change.removed)
        steps.append(f"Make sure that `kvorum member list` no longer shows {names}.")
    if change.added:
        steps.append(f"Open the new nodes' TCP ports: {_describe_ports(config, change.added)}.")
    steps.append(
        f"Install the files. Running nodes keep their settings until they restart.\n{install}"
    )
    steps += [
        f"Run `kvorum member add {node.name}`, or `kvorum member replace OLD {node.name}`."
        for node in change.added
    ]
    if not (change.added or change.removed):
        steps.append("If you added nodes to a running cluster, run `kvorum member add` for each.")
    remaining_hosts = {node.host.lower() for node in config.nodes}
    for host, nodes in layout.by_host(change.removed).items():
        if host.lower() in remaining_hosts:
            steps += [
                f"Erase /var/lib/kvorum/{node.name} on {host}, once `kvorum doctor` passes."
                for node in nodes
            ]
        else:
            steps.append(
                f"Erase /var/lib/kvorum, /etc/kvorum and /var/backups/kvorum on {host}, which hold"
                " cluster.key and the data. First check that `kvorum doctor` passes, and copy the"
                " backups that you still need."
            )
    steps.append("Reload Prometheus with the new monitoring/prometheus.yaml.")
    return "\n" + "\n".join(f"{number}. {step}" for number, step in enumerate(steps, 1))
