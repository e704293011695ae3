"""Selects the cluster that a command line means, and sends commands to its supervisor."""

import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from ...actors.host.members_file import read_members_file
from ...actors.net.curve import encryption_of
from ...actors.net.keys import FILE, make_key, read_cluster_id, read_key
from ...client.status import Answer, ask_all, is_from, leadership
from ...cluster.child import RUNS, ChildState
from ...cluster.control import Report, send_command
from ...cluster.data_directory import LauncherRecord, has_supervisor, read_record
from ...cluster.supervisor import is_local
from ...config import BASE_PORT, Config, ConfigError, load
from .screen import NodeView, View

CONFIG_FILE = Path("config.yaml")
ANSWER_S = 5.0
IDENTITY_S = 1.0
REPORT_INTERVAL_S = 0.05


class SelectedCluster(NamedTuple):
    """A cluster, and the options with which another process selects the same one."""

    config: Config
    config_file: Path | None
    nodes: int | None
    base_port: int | None
    log_format: str | None
    etcd_port: int | None

    @property
    def data(self) -> Path:
        """The directory of its data and logs."""
        return self.config.data_directory

    def arguments(self) -> list[str]:
        """The options, for the command line of a node or a supervisor."""
        options = {
            "--data": self.data,
            "--config": self.config_file,
            "--nodes": self.nodes,
            "--base-port": self.base_port,
            "--log-format": self.log_format,
            "--etcd": self.etcd_port,
        }
        return [str(word) for pair in options.items() if pair[1] is not None for word in pair]

    def record(self, pid: int, endpoint: str) -> LauncherRecord:
        """What to write beside the data."""
        file = str(self.config_file) if self.config_file else None
        return LauncherRecord(pid, endpoint, file, self.nodes, self.base_port)


class CommandFailed(Exception):  # noqa: N818 - named as StorageUnusable is
    """A command was valid, and could not be done."""


class NoSupervisor(CommandFailed):
    """No supervisor runs for this cluster, or it does not answer."""


def cluster_options(default: str | None = None) -> ArgumentParser:
    """The options of all verbs."""
    options = ArgumentParser(add_help=False, argument_default=default)
    about = "the cluster; default: config.yaml in this directory"
    options.add_argument("--config", type=Path, metavar="FILE", help=about)
    about = "where its data and logs lie; default: as the config says"
    options.add_argument("--data", type=Path, metavar="DIR", help=about)
    about = "node1 to nodeN on this machine, instead of the config's nodes"
    options.add_argument("--nodes", type=int, metavar="N", help=about)
    about = f"their ports: for clerks from P+1, for nodes from P+101; default: {BASE_PORT}"
    options.add_argument("--base-port", type=int, metavar="P", help=about)
    return options


def start_options() -> ArgumentParser:
    """The options of verbs that start nodes."""
    options = ArgumentParser(add_help=False)
    about = "human, or json: one object a line; default: as the config says"
    options.add_argument("--log-format", metavar="FORMAT", help=about)
    about = "serve etcd's API too: at this port, other nodes on this machine at the next ones"
    options.add_argument("--etcd", type=int, dest="etcd_port", metavar="PORT", help=about)
    return options


def select(arguments: Namespace, *, as_recorded: bool = True) -> SelectedCluster:
    """The cluster that the arguments select; without any, as it was last started there."""
    options = (arguments.config, arguments.nodes, arguments.base_port)
    file = arguments.config or (CONFIG_FILE if CONFIG_FILE.exists() else None)
    data = (arguments.data or load(file).data_directory).absolute()
    record = read_record(data) if as_recorded and options == (None, None, None) else None
    if record:
        file = Path(record.config) if record.config else None
        options = (file, record.nodes, record.base_port)
    file = file.absolute() if file else None
    _, nodes, base_port = options
    starting = {name: getattr(arguments, name, None) for name in ("log_format", "etcd_port")}
    config = load(file, data=data, nodes=nodes, base_port=base_port, **starting)
    config = config.with_nodes(read_members_file(data).nodes(config.nodes))
    return SelectedCluster(config, file, nodes, base_port, **starting)


def select_existing(arguments: Namespace) -> SelectedCluster:
    """As select(), but refuse a mistyped --data: it would mean the cluster at the default ports."""
    cluster = select(arguments)
    if arguments.data and not (cluster.data / FILE).exists():
        raise ConfigError(f"there is no {FILE} in {cluster.data}: is --data right?")
    return cluster


def select_running(arguments: Namespace) -> SelectedCluster:
    """As select_existing(), and refuse if another cluster has its ports: a clerk cannot tell."""
    cluster = select_existing(arguments)
    if ours := read_cluster_id(cluster.data):
        endpoints = endpoints_to_ask(cluster, {})
        for name, answer in ask_all(endpoints, IDENTITY_S, encryption_of(cluster.config)).items():
            if answer.status.cluster_id != ours:
                raise ConfigError(
                    f"another cluster than that in {cluster.data} answers at {endpoints[name]}:"
                    " name its directory with --data, or stop it"
                )
    return cluster


def provide_key(cluster: SelectedCluster) -> None:
    """Make the cluster's key if all its nodes are here and new; otherwise the key must exist."""
    data, nodes = cluster.data, cluster.config.nodes
    _check_data(data, {node.name for node in nodes})
    if (data / FILE).exists():
        read_key(data)  # raises ConfigError if it is damaged
        return
    for node in nodes:
        kept = data / node.name
        if kept.exists() and any(kept.iterdir()):
            raise ConfigError(
                f"there is no {FILE} in {data}, but {node.name} has data there:"
                " put the key back that it was started with, or `wipe` the data"
            )
    if all(is_local(node.host) for node in nodes):
        make_key(data)
    else:
        read_key(data)  # raises ConfigError, which says what to do


def _check_data(data: Path, names: set[str]) -> None:
    """Refuse to begin a new cluster beside the data of one that the configuration does not have.

    Nodes that were added are only known from members.json, which may be lost.
    """
    removed = {node.name for node in read_members_file(data).removed}
    found = {file.parent.name for file in data.glob("*/member")}
    if (others := found - names - removed) and not found & names:
        raise ConfigError(
            f"{data} has data of {', '.join(sorted(others))}, and of no node in the configuration:"
            " write these nodes into it, or use another directory"
        )


def ask_supervisor(cluster: SelectedCluster, verb: str, node: str = "") -> Report:
    """Send a command to the supervisor; returns its answer."""
    record = read_record(cluster.data)
    if record is None or not has_supervisor(cluster.data):
        raise NoSupervisor(
            f"nothing is started in {cluster.data} by `up`: only such nodes obey this command"
        )
    report = send_command(record.orders, verb, node, ANSWER_S)
    if report is None:
        raise NoSupervisor(f"the supervisor, pid {record.pid}, does not answer")
    if report["refusal"]:
        raise ConfigError(report["refusal"])
    return report


def reports_about(cluster: SelectedCluster, node: str, timeout_s: float) -> Iterator[Report]:
    """The supervisor's reports about a node, one after the other until the timeout."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        yield ask_supervisor(cluster, "report")["nodes"][node]
        time.sleep(REPORT_INTERVAL_S)


def reports_by_node(cluster: SelectedCluster) -> Report:
    """The supervisor's reports about its nodes, by name; empty if there is no supervisor."""
    try:
        found: Report = ask_supervisor(cluster, "report")["nodes"]
    except NoSupervisor:
        return {}
    return found


def endpoints_to_ask(cluster: SelectedCluster, reports: Report) -> dict[str, str]:
    """The client ports of all nodes, without those that are known not to run."""
    running = {state.value for state in RUNS}
    return {
        node.name: node.client
        for node in cluster.config.nodes
        if node.name not in reports or reports[node.name]["state"] in running
    }


def view_of(cluster: SelectedCluster, reports: Report, answers: Mapping[str, Answer]) -> View:
    """The nodes' answers, and the supervisor's reports about nodes that do not answer."""
    views = []
    name, cluster_id = cluster.config.cluster, read_cluster_id(cluster.data)
    for node in cluster.config.nodes:
        answer, child = answers.get(node.name), reports.get(node.name)
        if answer and not is_from(answer.status, name, cluster_id, node):
            answer = None  # another process listens there
        pid = answer.status.pid if answer else child["pid"] if child else None
        state = ChildState(child["state"]) if child else None
        refusal = child["reason"] if child and state is ChildState.REFUSED else ""
        views.append(NodeView(node, state, pid, answer, refusal))
    statuses = [view.answer.status for view in views if view.answer]
    return View(name, leadership(statuses), tuple(views), ())
