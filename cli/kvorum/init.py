"""`kvorum init`: write the files that deploy a secured cluster with systemd."""

import re
import shlex
from collections.abc import Sequence
from pathlib import Path

import click

from ...cluster.admin import deployment
from ...config import Config, ConfigError, bracketed
from ..commands import Command
from ..files import OUTPUT_DIRECTORY
from ..output import report, warn
from .selection import require_etcd_extra

DIRECTORY = Path("kvorum-deploy")

NEW_CLUSTER_STEPS = """\
Keep this directory private, and back it up: cluster.key and admin.key give full access.

1. Install Kvorum on every host as {program}, and open TCP ports {ports}.
2. Install and start the nodes:
     cd {directory}
{install}
3. Create the cluster, once:
     kvorum bootstrap
4. Take a first backup, and check the cluster. After that, every host takes a backup daily.
     ssh {host} sudo systemctl start kvorum-backup
     kvorum doctor
5. Create a login for each application. Yours is admin.key.
     kvorum role grant-permission shop read --prefix shop/
     kvorum role grant-permission shop write --prefix shop/
     kvorum user add shop --role shop --key shop.key
     clerk --endpoints {endpoints} --login shop.key put shop/greeting hello
6. Start Prometheus, or add the job and the rules to your own:
     prometheus --config.file=monitoring/prometheus.yaml"""

ETCD_STEP = f"\netcd clients need {deployment.ETCD_CA}, and a user with a password."

INSTALL = """\
     for host in {hosts}; do
       scp -r hosts/$host {destination} && ssh $host "sudo sh $host/install.sh && rm -r $host"
     done"""


@click.command(
    cls=Command,
    examples=[
        "kvorum init --hosts 10.0.0.1,10.0.0.2,10.0.0.3",
        "kvorum init --hosts db1,db2,db3 --cluster shop --etcd --output shop-deploy",
        "kvorum init --add 10.0.0.4",
    ],
)
@click.option("--hosts", metavar="HOST,...", help="A new cluster's DNS names or IP addresses.")
@click.option("--cluster", metavar="NAME", help="The new cluster's name. Default: kvorum.")
@click.option("--add", multiple=True, metavar="HOST", help="Add a host to the files. Repeatable.")
@click.option("--remove", multiple=True, metavar="HOST", help="Remove a host. Repeatable.")
@click.option("--update", is_flag=True, help="Regenerate the hosts' files from config.yaml.")
@click.option("--etcd", is_flag=True, help="Serve the etcd API on port 2379, with TLS.")
@click.option(
    "--program",
    metavar="PATH",
    help=f"Where `kvorum` is installed on the hosts. Default: {deployment.PROGRAM}.",
)
@click.option(
    "-o",
    "--output",
    type=OUTPUT_DIRECTORY,
    metavar="DIR",
    help=f"The output directory. Default: ./{DIRECTORY}, or . if `kvorum init` created it.",
)
def init(
    hosts: str | None,
    cluster: str | None,
    add: tuple[str, ...],
    remove: tuple[str, ...],
    program: str | None,
    output: Path | None,
    *,
    update: bool,
    etcd: bool,
) -> None:
    """Write the files that deploy a cluster on several hosts.

    Each host gets a config, keys and systemd units, with encryption, authentication and daily
    backups. The command contacts no host, never overwrites a key, and prints the remaining steps.
    """
    if (hosts is not None) == bool(add or remove or update) or (cluster and hosts is None):
        raise ConfigError(
            "pass --hosts (and --cluster) for a new cluster, or else --add, --remove or --update"
        )
    if program is not None and not re.fullmatch(r"/[\w./+-]+", program):
        raise ConfigError(f"--program is {program!r}: it must be an absolute path without spaces")
    if etcd:
        require_etcd_extra()
    directory = output or (Path() if deployment.is_deployment(Path()) else DIRECTORY)
    if hosts is None:
        config = deployment.change(directory, add, remove, etcd=etcd)
        _write_files(directory, config, program)
        steps = _change_steps(directory, config, len(add), remove)
    else:
        names = [host.strip() for host in hosts.split(",")]
        with deployment.create(directory, cluster or "kvorum", names, etcd=etcd) as config:
            program = _write_files(directory, config, program)
        steps = _new_cluster_steps(directory, config, program)
    report(
        f"wrote the files of cluster {config.cluster} to {directory.absolute()}\n{steps}",
        directory=str(directory.absolute()),
        nodes=[{"name": node.name, "id": node.node_id, "host": node.host} for node in config.nodes],
    )


def _write_files(directory: Path, config: Config, program: str | None) -> str:
    program = program or deployment.previous_program(directory)
    deployment.write_hosts(directory, config, program)
    if deployment.needs_certificates(config):
        require_etcd_extra()
        from ...gateways.etcd import certificates  # noqa: PLC0415 - needs the extra

        deployment.write_certificates(directory, config, certificates)
    return program


def _new_cluster_steps(directory: Path, config: Config, program: str) -> str:
    nodes = config.nodes
    if len(nodes) < 3:
        warn("with fewer than three hosts, the cluster is unavailable while any host is down")
    elif len(nodes) % 2 == 0:
        warn(f"{len(nodes)} hosts tolerate no more failures than {len(nodes) - 1}")
    steps = NEW_CLUSTER_STEPS.format(
        program=program,
        ports=", ".join(f"{port} ({use})" for use, port in config.ports(nodes[0]).items()),
        directory=shlex.quote(str(directory)),
        install=_install_loop(config),
        host=nodes[0].host,
        endpoints=shlex.quote(",".join(bracketed(node.host) for node in nodes)),
    )
    return steps + ETCD_STEP if config.etcd.port else steps


def _install_loop(config: Config) -> str:
    hosts = " ".join(node.host for node in config.nodes)
    has_ipv6 = ":" in hosts
    return INSTALL.format(hosts=hosts, destination='"[$host]:"' if has_ipv6 else "$host:")


def _change_steps(directory: Path, config: Config, added: int, removed: Sequence[str]) -> str:
    install = _install_loop(config)
    if not directory.samefile(Path()):
        install = f"     cd {shlex.quote(str(directory))}\n{install}"
    steps = [f"Install the files. Running nodes keep their settings until they restart.\n{install}"]
    steps += [
        f"Run `kvorum member add {node.name}`, or `kvorum member replace OLD {node.name}`."
        for node in config.nodes[len(config.nodes) - added :]
    ]
    steps += [
        f"Make sure that `kvorum member list` no longer shows {host}. Then erase /var/lib/kvorum,"
        " /etc/kvorum and /var/backups/kvorum on that host, which hold cluster.key and the data."
        for host in removed
    ]
    steps.append("Reload Prometheus with the new monitoring/prometheus.yaml.")
    return "\n" + "\n".join(f"{number}. {step}" for number, step in enumerate(steps, 1))
