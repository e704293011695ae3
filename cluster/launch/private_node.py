"""The single node behind `kvorum etcd serve`, which only its owner can reach (decision 0082)."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import yaml

from ...client.status import StatusPoller
from ...config import CONFIG_FILE, PREFIX, Config, ConfigError, NodeAddress, load
from ...host.first_start import is_first_start
from ...net.curve import configured_encryption
from ...net.keys import FILE as KEY_FILE
from ...platforms import child_options, make_directory
from ...storage.identity import has_joined
from ..local.data_directory import (
    GITIGNORE,
    GITIGNORE_TEXT,
    LOCK,
    acquire_supervisor_lock,
    read_record,
)
from ..local.handle import ClusterHandle, OperationError, Selector
from ..testing import EXIT_TIMEOUT_S
from .bootstrap import bootstrap_new_nodes
from .detach import LAUNCHER

SUBDIRECTORY = "kvorum"
POLL_INTERVAL_S = 0.05


class ChildNode(NamedTuple):
    """A running node, and a socket that becomes readable when it exits."""

    config: Config
    address: NodeAddress
    exited: socket.socket


def has_data(directory: Path) -> bool:
    """Return whether `private_node` has created a cluster in this directory."""
    return has_joined(directory / SUBDIRECTORY / "node1")


@contextmanager
def private_node(directory: Path, settings: Mapping[str, object]) -> Iterator[ChildNode]:
    """Run a one-node cluster in a child process, and enter the `with` body once it has a leader.

    Args:
        directory: The data is kept in a subdirectory of it. Both are created if necessary.
        settings: Sections of config.yaml. KVORUM_* variables have no effect.

    Raises:
        ConfigError: The directory is in use, or holds other or incomplete data.
        OperationError: The node failed.
    """
    data = _claim(directory.absolute())
    config = _write_config(data, settings)
    ClusterHandle(config, Selector()).ensure_key()
    is_new = is_first_start(data)
    if not is_new and not has_data(directory):
        raise ConfigError(f"{data} has lost its node's data: restore it, or delete the directory")
    with child_node(config, config.nodes[0], bootstrap=is_new) as node:
        yield node


@contextmanager
def child_node(config: Config, address: NodeAddress, *, bootstrap: bool) -> Iterator[ChildNode]:
    """Run a node from the config file in its data directory, and wait until it knows a leader."""
    with ExitStack() as stack:
        exited, held_by_node = socket.socketpair()
        stack.enter_context(exited)
        with held_by_node:
            process = _spawn(config.data_directory, address.name, held_by_node)
        stack.callback(_stop, process)
        if bootstrap:
            bootstrap_new_nodes(config, float("inf"), lambda: process.poll() is None)
        _wait_for_leader(config, address, process)
        yield ChildNode(config, address, exited)
    if process.returncode:
        raise _failure(process)


def _claim(directory: Path) -> Path:
    # Starting empty next to existing data would look as if all keys had been lost.
    if (directory / "member").is_dir():
        raise ConfigError(
            f"{directory} holds etcd's data, which Kvorum cannot open: use another --data-dir, and"
            " copy the data with `kvorum etcd import`"
        )
    if (directory / KEY_FILE).exists():
        raise ConfigError(
            f"{directory} is the data directory of a Kvorum cluster: use another --data-dir, or run"
            " `kvorum up --etcd`"
        )
    data = directory / SUBDIRECTORY
    if read_record(data) or (any(data.glob("*")) and not (data / LOCK).exists()):
        raise ConfigError(f"{data} holds other files: use another --data-dir")
    make_directory(directory)
    make_directory(data)
    if not acquire_supervisor_lock(data):
        raise ConfigError(f"{directory} is in use: stop that server, or use another --data-dir")
    (data / GITIGNORE).write_text(GITIGNORE_TEXT)
    return data


def _write_config(data: Path, settings: Mapping[str, object]) -> Config:
    # On a TCP port, any local user could bypass the gateway's client certificates.
    private = {"data_directory": ".", "nodes": [{"name": "node1", "id": 1}]}
    file = data / CONFIG_FILE
    file.write_text("# Rewritten at every start.\n" + yaml.safe_dump({**settings, **private}))
    return load(file, environment={})


def _spawn(data: Path, name: str, inherited: socket.socket) -> subprocess.Popen[bytes]:
    command = [sys.executable, str(LAUNCHER), "node", "run", name]
    command += ["--config", str(data / CONFIG_FILE), "--supervisor", str(os.getpid())]
    return subprocess.Popen(  # noqa: S603 - our own command
        command,
        stdin=subprocess.DEVNULL,
        env={name: value for name, value in os.environ.items() if not name.startswith(PREFIX)},
        pass_fds=[inherited.fileno()],
        **child_options(),
    )


def _wait_for_leader(config: Config, node: NodeAddress, process: subprocess.Popen[bytes]) -> None:
    endpoints = {node.name: node.client}
    with closing(StatusPoller(endpoints, POLL_INTERVAL_S, configured_encryption(config))) as poller:
        while not any(report.status.leader for report in poller.reports().values()):
            if process.poll() is not None:
                raise _failure(process)
            poller.turn(POLL_INTERVAL_S)


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(EXIT_TIMEOUT_S)
    process.kill()
    process.wait()


def _failure(process: subprocess.Popen[bytes]) -> OperationError:
    return OperationError(f"the node exited with status {process.returncode}: see its log above")
