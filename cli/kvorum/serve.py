"""`kvorum etcd serve`: the command line of a node that takes the place of the etcd binary."""

import os
import re
from pathlib import Path
from typing import Any

import click

from ... import __version__
from ...cluster.launch.private_node import has_data, private_node
from ...config import EtcdSettings, LimitSettings
from ...gateways.etcd.serve.flags import read_flags
from ...gateways.etcd.serve.member import (
    DEFAULT_QUOTA_BYTES,
    LOG_LEVELS,
    TLS_VERSIONS,
    Options,
    check_membership,
    parse_urls,
    run_member,
)
from ...gateways.etcd.version import SERVER_VERSION
from ...platforms.processes import exit_with_parent
from ..commands import Command
from ..output import ExitCode, report, warn
from .etcd import NAMES, prepare_gateway_process
from .selection import require_etcd_extra

PEM_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


class EtcdCommand(Command):
    """A command whose options are given as etcd's flags, variables or config file."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:
            return super().parse_args(ctx, args)
        for argument in args:
            if match := re.fullmatch(r"--?(?P<name>h|help|version)(=true)?", argument):
                flag = "--version" if match["name"] == "version" else "--help"
                return super().parse_args(ctx, [flag])
        names = {name.removeprefix("--") for option in self.params for name in option.opts}
        others = [argument for argument in args if argument != "--json"]
        flags = read_flags(others, os.environ, names - {"json", "version"}, warn)
        options = [f"--{name}={value}" for name, value in flags.items()]
        return super().parse_args(ctx, ["--json", *options] if "--json" in args else options)


def _print_version(ctx: click.Context, _: click.Parameter, is_given: bool) -> None:  # noqa: FBT001
    if is_given and not ctx.resilient_parsing:
        require_etcd_extra()
        click.echo(f"etcd Version: {SERVER_VERSION}\nKvorum Version: {__version__}")
        ctx.exit()


URLS: dict[str, Any] = {"type": parse_urls, "metavar": "URLS"}
BOOLEAN: dict[str, Any] = {"type": bool, "default": False, "metavar": "[=BOOL]"}


@click.command(
    cls=EtcdCommand,
    context_settings={"show_default": True},
    examples=[
        "kvorum etcd serve --data-dir /tmp/etcd --listen-client-urls http://127.0.0.1:2379",
        "TEST_ASSET_ETCD=$(which kvorum-etcd) go test ./...",
    ],
    exit_codes={ExitCode.OK: "Stopped by a signal.", ExitCode.FAILED: "The node failed."},
)
@click.option("--name", default="default", help="The member's name.")
@click.option(
    "--data-dir", type=click.Path(file_okay=False, path_type=Path), help="Default: NAME.etcd."
)
@click.option("--config-file", metavar="FILE", expose_value=False, help="Replaces all other flags.")
@click.option(
    "--listen-client-urls", **URLS, default="http://localhost:2379", help="Port 0 is any free port."
)
@click.option("--listen-client-http-urls", **URLS, default="", help="More URLs for clients.")
@click.option("--listen-metrics-urls", **URLS, default="", help="For metrics and health checks.")
@click.option("--advertise-client-urls", **URLS, default="", help="Default: the listen URLs.")
@click.option("--listen-peer-urls", default="http://localhost:2380", help="Listed, but not opened.")
@click.option("--initial-advertise-peer-urls", default="", help="Default: --listen-peer-urls.")
@click.option("--initial-cluster", default="", help="May name only this member.")
@click.option("--initial-cluster-state", type=click.Choice(["new", "existing"]), default="new")
@click.option("--cert-file", type=PEM_FILE, help="The certificate chain for https URLs.")
@click.option("--key-file", type=PEM_FILE, help="Its private key.")
@click.option("--trusted-ca-file", type=PEM_FILE, help="Require client certificates from this CA.")
@click.option("--client-crl-file", type=PEM_FILE, help="Refuse the certificates in this list.")
@click.option("--cipher-suites", **NAMES, help="The only cipher suites for TLS 1.2.")
@click.option("--client-cert-auth", **BOOLEAN, help="Identify users by their certificates.")
@click.option("--auto-tls", **BOOLEAN, help="Generate a certificate at every start.")
@click.option("--tls-min-version", type=click.Choice(TLS_VERSIONS), default="TLS1.2")
@click.option("--tls-max-version", type=click.Choice(TLS_VERSIONS), default="TLS1.3")
@click.option("--auth-token", default="simple", help="Or jwt,...,ttl=5m for a fixed lifetime.")
@click.option("--auth-token-ttl", type=click.IntRange(0), default=300, help="Idle time in seconds.")
@click.option("--quota-backend-bytes", default=DEFAULT_QUOTA_BYTES, help="Negative for no quota.")
@click.option(
    "--max-request-bytes", type=click.IntRange(1), default=LimitSettings().value_bytes_max
)
@click.option("--max-txn-ops", type=click.IntRange(1), default=EtcdSettings().txn_ops_max)
@click.option(
    "--auto-compaction-mode", type=click.Choice(["periodic", "revision"]), default="periodic"
)
@click.option("--auto-compaction-retention", default="0", help="Such as 5m. 0 keeps all history.")
@click.option(
    "--watch-progress-notify-interval",
    "--experimental-watch-progress-notify-interval",
    default="1m",
)
@click.option("--log-level", type=click.Choice(LOG_LEVELS), default="info")
@click.option("--log-format", type=click.Choice(["console", "json"]), default="console")
@click.option("--supervisor", type=int, hidden=True)
@click.option(
    "--version",
    is_flag=True,
    expose_value=False,
    callback=_print_version,
    help="Print the version.",
)
def serve(supervisor: int | None, **flags: Any) -> None:  # noqa: ANN401 - typed by Options
    """Run a single node in place of the etcd binary.

    It accepts etcd's flags, ETCD_* variables and config file. An etcd flag that is not listed here
    is an error if ignoring it would weaken security or durability, and a warning otherwise. The
    program `kvorum-etcd` is the same command, for tools that need the path of an executable.
    """
    if supervisor:
        exit_with_parent(supervisor)
    options = Options(**flags)
    check_membership(options, has_data=has_data(options.directory))
    prepare_gateway_process()
    run_member(options, private_node, lambda _: "", warn, _report_ready)


def _report_ready(urls: list[str]) -> None:
    report(f"ready to serve client requests at {','.join(urls)}", urls=urls)
