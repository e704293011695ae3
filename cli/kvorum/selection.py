"""The options, such as --config and --data, that say which cluster a `kvorum` command acts on."""

import os
from collections.abc import Callable
from functools import wraps
from importlib.util import find_spec
from typing import Any

import click

from ...cluster.files.data_directory import check_format
from ...cluster.handle import ClusterHandle, Selector
from ...config import BASE_PORT, CONFIG_FILE, ConfigError, NodeAddress, variable_warnings
from ...net.keys import FILE as KEY_FILE
from ...platforms.files import exists
from ..files import STANDARD_STREAM, config_and_data_options
from ..output import report, wants_json, warn

ETCD_PORT = 2379


def cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that select a cluster. The command receives them as `selector`."""

    @config_and_data_options
    @click.option(
        "--nodes", type=int, metavar="N", help="Use N local nodes instead of the configured ones."
    )
    @click.option(
        "--base-port",
        type=int,
        metavar="PORT",
        help=f"Local nodes serve clients on PORT+1, PORT+2, ... Default: {BASE_PORT}.",
    )
    @wraps(command)
    def wrapper(**kwargs: Any) -> None:  # noqa: ANN401 - the command's own parameters
        values = [kwargs.pop(name, None) for name in Selector._fields]
        command(selector=Selector(*values), **kwargs)

    return wrapper


def startup_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the command-line options that apply only when starting nodes.

    The command receives their values in its `selector` argument.
    """
    log_format = click.option(
        "--log-format", metavar="human|json", help="The log format. Default: from the config."
    )
    etcd = click.option(
        "--etcd",
        "etcd_port",
        type=int,
        is_flag=False,
        flag_value=ETCD_PORT,
        metavar="[PORT]",
        help=f"Serve the etcd API on PORT ({ETCD_PORT}). Local nodes use PORT, PORT+1, ...",
    )
    return log_format(etcd(command))


def node_argument(*, required: bool = True) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Add a NODE argument with shell completion. The command receives it as `name`."""
    metavar = "NODE" if required else "[NODE]"
    return click.argument("name", metavar=metavar, required=required, shell_complete=_node_names)


def select_to_start(selector: Selector) -> ClusterHandle:
    """Load the configuration for starting a cluster or a node.

    The options that the previous `kvorum up` saved in the data directory are not reused.
    """
    if selector.config == STANDARD_STREAM:
        raise ConfigError("--config cannot be `-` here: nodes read the file again on every restart")
    if wants_json() and not selector.log_format:
        selector = selector._replace(log_format="json")
    cluster = ClusterHandle.select(selector, use_record=False)
    cluster.check_embedded_owner()
    check_format(cluster.data)
    cluster.check_embedded_settings()
    if cluster.config.etcd.port:
        require_etcd_extra()
    return cluster


def warn_if_config_ignored(cluster: ClusterHandle) -> None:
    """Warn about misspelled KVORUM_* variables, and a ./config.yaml that is not Kvorum's."""
    for warning in variable_warnings(os.environ):
        warn(warning)
    if cluster.selector.config is None and exists(CONFIG_FILE):
        warn(f"ignoring {CONFIG_FILE}, which is not a Kvorum config; pass --config to see why")


def select_existing(selector: Selector) -> ClusterHandle:
    """Load the cluster that the options select, and fail if --data does not contain one.

    Without this check, a mistyped --data would connect to whichever cluster uses the default ports.
    """
    cluster = ClusterHandle.select(selector)
    if selector.data and not exists(cluster.data / KEY_FILE):
        raise ConfigError(
            f"there is no {KEY_FILE} in {cluster.data}: check --data and the mounted volumes"
        )
    return cluster


def require_etcd_extra() -> None:
    """Raise `ConfigError` unless the etcd gateway's dependencies are installed."""
    if not has_etcd_extra():
        raise ConfigError("the etcd gateway is not installed: run `pip install 'kvorum[etcd]'`")


def has_etcd_extra() -> bool:
    """Return whether the packages that the etcd gateway needs are installed."""
    modules = "bcrypt", "ngh2", "uvloop", "cryptography", "google", "google.protobuf"
    return all(map(find_spec, modules))


def report_node(message: str, node: NodeAddress | None, *, done: bool = True) -> None:
    """Print a command's result message, adding the affected node to the --json output.

    If `done` is false, the command then exits with a failure code.
    """
    report(message, done=done, node=node and node_fields(node))


def node_fields(node: NodeAddress) -> dict[str, object]:
    """Return the JSON object that identifies a node in a command's result."""
    return {"name": node.name, "id": node.node_id, "client": node.client, "peer": node.peer}


def _node_names(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    selector = Selector(*(ctx.params.get(name) for name in Selector._fields))
    try:
        nodes = ClusterHandle.select(selector).config.nodes
    except ConfigError, OSError:
        return []
    return [node.name for node in nodes if node.name.startswith(incomplete)]
