"""Locates a cluster from its config file and data directory, and talks to its supervisor."""

import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from ..config import (
    EMBEDDED_CONFIG,
    PREFIX,
    Config,
    ConfigError,
    NodeAddress,
    find_config,
    load,
    setting_variables,
)
from ..host.markers import FIRST_START
from ..host.members_file import KnownMembers, read_known_members
from ..messages.supervisor import Processes
from ..net.addresses import is_local
from ..net.keys import FILE as KEY_FILE
from ..net.keys import LOST_KEY_ADVICE, make_key, read_cluster_id, read_key
from ..platforms.clocks import wait_until
from ..platforms.files import exists, list_directory
from ..platforms.processes import interpreter, pid_namespace
from ..storage.identity import node_directories
from .control import send_request
from .files.data_directory import (
    LauncherRecord,
    check_recovery_finished,
    client_endpoints,
    has_supervisor,
    read_record,
)

LAUNCHER = Path(__file__).parents[1] / "launcher.py"
"""The script that supervisors, nodes and gateways are started with."""

SUPERVISOR_TIMEOUT_S = 5.0

SUPERVISOR_EXIT_S = 5.0
"""How long the supervisor may take to exit, in addition to the stop timeout of its nodes."""


class OperationError(Exception):
    """A valid operation on a cluster could not be completed."""


class NoSupervisorError(OperationError):
    """The cluster has no running supervisor, or it does not respond."""


class Selector(NamedTuple):
    """The command-line options that say which cluster to use, such as --config and --data."""

    config: Path | None = None
    data: Path | None = None
    nodes: int | None = None
    base_port: int | None = None
    log_format: str | None = None
    etcd_port: int | None = None

    @property
    def arguments(self) -> list[str]:
        """The command-line options that select the same cluster."""
        names = "--config", "--data", "--nodes", "--base-port", "--log-format", "--etcd"
        words = []
        for name, value in zip(names, self, strict=True):
            if value is not None:
                words += [name, str(value)]
        return words

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs the `kvorum` subcommand `words` on this cluster."""
        return [str(interpreter()), str(LAUNCHER), *words, *self.arguments]

    def node_command(self, name: str) -> list[str]:
        """Return the command line that runs a node as a child of this process.

        The kernel kills the node when the thread that started it exits.
        """
        return self.command("node", "run", name, "--supervisor", str(os.getpid()))

    def load(self, environment: Mapping[str, str]) -> Config:
        """Load the config, overridden by these options and the variables in `environment`."""
        options = self._asdict()
        return load(options.pop("config"), environment=environment, **options)


class ClusterHandle(NamedTuple):
    """A cluster whose data directory is on this machine.

    Attributes:
        config: The cluster's settings. `config.nodes` lists the current members, including those
            added since the config file was written.
        selector: The command-line options, such as `--data`, that select this cluster.
        embedded_node: The name of the directory's own node, if `kvorum.open` created it.
        configured: The nodes as the config lists them.
    """

    config: Config
    selector: Selector
    embedded_node: str = ""
    configured: tuple[NodeAddress, ...] = ()

    @classmethod
    def select(cls, selector: Selector, *, use_record: bool = True) -> Self:
        """Load the cluster that the options select.

        Args:
            selector: The command-line options. Without --config, ./config.yaml is used if it is a
                Kvorum config file.
            use_record: Reuse the options that the last `kvorum up` saved in the data directory,
                unless `selector` specifies other nodes or another config file.

        Raises:
            ConfigError: The config file or members.json is invalid, or the data directory is the
                result of an unfinished recovery.
        """
        if selector.data and _is_embedded(selector.data):
            return cls._select_embedded(selector, selector.data.absolute())
        explicit_file = selector.config
        file = explicit_file or find_config()
        selector = selector._replace(config=file)
        config = selector.load(os.environ)
        data = config.data_directory.absolute()
        if _is_embedded(data):
            return cls._select_embedded(selector, data)
        check_recovery_finished(data)
        selector = selector._replace(config=_absolute(file), data=data)
        has_layout = selector.nodes is not None or selector.base_port is not None
        record = read_record(data) if use_record and not has_layout else None
        recorded_file = Path(record.config) if record and record.config else None
        if record and (explicit_file is None or selector.config == recorded_file):
            selector = selector._replace(
                config=recorded_file,
                nodes=record.nodes,
                base_port=record.base_port,
                etcd_port=record.etcd_port,
            )
            config = selector.load({**(record.variables or {}), **setting_variables(os.environ)})
        config = config.with_data_directory(data)
        members = read_known_members(config).nodes(config.nodes)
        return cls(config.with_nodes(members), selector, configured=config.nodes)

    @classmethod
    def _select_embedded(cls, selector: Selector, data: Path) -> Self:
        """Load an embedded node's own config file. Other files and variables do not apply to it."""
        if selector.nodes is not None or selector.base_port is not None:
            raise ConfigError(f"{data} holds an embedded node: omit --nodes and --base-port")
        check_recovery_finished(data)
        selector = selector._replace(config=data / EMBEDDED_CONFIG, data=data)
        config = selector.load({})
        members = read_known_members(config).nodes(config.nodes)
        return cls(config.with_nodes(members), selector, config.nodes[0].name, config.nodes)

    @property
    def data(self) -> Path:
        """The directory that holds the cluster's data and logs."""
        return self.config.data_directory

    @property
    def cluster_id(self) -> str:
        """The ID in cluster.key, or "" if that file cannot be read."""
        return read_cluster_id(self.data)

    @property
    def is_private(self) -> bool:
        """Whether this is a single embedded node without an address."""
        return bool(self.embedded_node) and not any(node.client_port for node in self.config.nodes)

    @property
    def local_nodes(self) -> list[NodeAddress]:
        """The nodes that run on this machine, from this data directory."""
        return list(filter(self.runs, self.config.nodes))

    def runs(self, node: NodeAddress) -> bool:
        """Return whether it is up to this directory's supervisor to run a node."""
        # The embedded nodes of several directories may share a machine.
        is_ours = self.embedded_node in {"", node.name} or exists(self.data / node.name)
        return is_ours and (not node.client_port or is_local(node.host))

    def known_members(self) -> KnownMembers:
        """Read the membership changes recorded in the data directory's members.json."""
        return read_known_members(self.config)

    def record(self) -> LauncherRecord:
        """Build the record that `kvorum up` saves so that later commands can find the cluster.

        It holds the startup options, and the ID of the calling process.
        """
        selector = self.selector
        file = str(selector.config) if selector.config else None
        clients = client_endpoints(self.config.nodes)
        options = (selector.nodes, selector.base_port, selector.etcd_port)
        variables = setting_variables(os.environ)
        return LauncherRecord(os.getpid(), pid_namespace(), file, *options, clients, variables)

    def request(self, action: str, node: str = "") -> Processes:
        """Send a command to the supervisor. Return a dict from node name to process state.

        Raises:
            NoSupervisorError: No supervisor is running, or it did not respond.
            ConfigError: The supervisor rejected the action.
        """
        if not has_supervisor(self.data):
            raise NoSupervisorError(
                f"no cluster is running in {self.data}: start one with `kvorum up`, or use --data"
                " to select the directory of one that was started that way"
            )
        response = send_request(self.data, action, node, SUPERVISOR_TIMEOUT_S)
        if response is None:
            raise NoSupervisorError(f"the supervisor of {self.data} is not responding")
        if response.error:
            raise ConfigError(response.error)
        return response.nodes

    def reports(self) -> Processes:
        """Ask the supervisor for the state of each node's process, keyed by node name.

        Returns {} if no supervisor (the `kvorum up` process) is running.
        """
        try:
            return self.request("report")
        except NoSupervisorError:
            return {}

    def stop_supervisor(self) -> None:
        """Stop the supervisor and its nodes, and wait. Raise `OperationError` if that times out."""
        self._signal_supervisor(signal.SIGCONT)  # it may have been suspended with Ctrl-Z
        with suppress(NoSupervisorError):
            self.request("down")
        timeout_s = self.config.supervisor.stop_timeout_ms / 1000 + SUPERVISOR_EXIT_S
        if not wait_until(lambda: not has_supervisor(self.data), timeout_s):
            was_killed = self._signal_supervisor(signal.SIGKILL)  # its nodes exit with it
            outcome = " and was killed" if was_killed else ": stop the container that runs it"
            raise OperationError(f"the supervisor of {self.data} did not stop in time{outcome}")

    def _signal_supervisor(self, number: signal.Signals) -> bool:
        record = read_record(self.data)
        if record is None or record.namespace != pid_namespace():
            return False  # in this PID namespace, the recorded ID may belong to another process
        with suppress(ProcessLookupError):
            os.kill(record.pid, number)
        return True

    def check_embedded_owner(self) -> None:
        """Raise `ConfigError` if this is the embedded node of another user."""
        if not self.embedded_node:
            return
        owner = (self.data / EMBEDDED_CONFIG).stat().st_uid
        if owner != os.geteuid():
            raise ConfigError(
                f"the embedded node in {self.data} belongs to user {owner}, whose application could"
                f" not connect to a node of user {os.geteuid()}: run this command as the owner,"
                f" with `sudo -u '#{owner}'`"
            )

    def check_embedded_settings(self) -> None:
        """Raise `ConfigError` if an embedded node cannot do what its settings ask for."""
        access = self.config.web.access
        for node in self.config.nodes:
            if node.name == self.embedded_node and not node.client_port and access != "none":
                raise ConfigError(
                    f"web.access is {access} in {self.data / EMBEDDED_CONFIG}, but a node without"
                    ' an address has no web port: pass an address such as "127.0.0.1:7101" to'
                    " kvorum.open, or set web.access to none"
                )

    def ensure_key(self) -> None:
        """Validate the cluster's secret key file, cluster.key, creating it first if necessary.

        The file is created only if all nodes are on this machine and none of them has data yet.

        Raises:
            ConfigError: The key file is corrupt or missing, or the data belongs to other nodes.
        """
        data = self.data
        self.check_data_belongs_to_nodes()
        if not exists(data / KEY_FILE):
            self.check_has_no_data()
            if not all(map(self.runs, self.config.nodes)):
                raise ConfigError(
                    f"there is no {KEY_FILE} in {data}: check the path, and that the data volume is"
                    " mounted. Otherwise copy the key from another host. Only if no host has one,"
                    " run `kvorum key create` for a new cluster, which cannot use any existing data"
                )
            FIRST_START.create(data)
            make_key(data)
        read_key(data)

    def check_has_no_data(self) -> None:
        """Raise `ConfigError` if the directory has data that a new cluster.key would not fit."""
        configured = [self.data / node.name for node in self.config.nodes]
        for directory in (*configured, *node_directories(self.data)):
            if list_directory(directory):
                raise ConfigError(
                    f"{self.data} has data of {directory.name} but no {KEY_FILE}: {LOST_KEY_ADVICE}"
                )

    def check_data_belongs_to_nodes(self) -> None:
        """Raise `ConfigError` if the directory has data, but only of nodes that are unknown."""
        # Added nodes are recorded only in members.json. If that file is lost, the configured nodes
        # would start empty, and wait forever next to the existing data.
        configured = {node.name for node in self.config.nodes}
        removed = {node.name for node in self.known_members().removed}
        on_disk = {directory.name for directory in node_directories(self.data)}
        if (unknown := on_disk - configured - removed) and not on_disk & configured:
            raise ConfigError(
                f"{self.data} has data of {', '.join(sorted(unknown))} but not of any configured"
                " node: list those nodes in the config file under these names, or use another data"
                " directory"
            )


def environment_without_settings() -> dict[str, str]:
    """Return the environment for a process on which KVORUM_* variables must have no effect."""
    return {name: value for name, value in os.environ.items() if not name.startswith(PREFIX)}


def _is_embedded(data: Path) -> bool:
    return os.path.lexists(data / EMBEDDED_CONFIG)


def _absolute(file: Path | None) -> Path | None:
    return file if file is None or file == Path("-") else file.absolute()
