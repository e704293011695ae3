"""Combines the file, the environment and the command line into one `Config`."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal

from msgspec import Meta
from msgspec.structs import replace

from .environment import override, setting_variables
from .file import read_file
from .nodes import BASE_PORT, local_nodes
from .settings import Config, check_ports
from .values import PORT_MAX, convert


def load(
    path: Path | None,
    *,
    data: Path | None = None,
    nodes: int | None = None,
    base_port: int | None = None,
    log_format: str | None = None,
    etcd_port: int | None = None,
    environment: Mapping[str, str] = os.environ,
) -> Config:
    """Read and validate a config file, then apply overrides from variables and the command line.

    Args:
        path: The file, `-` for standard input, or None for the defaults. Paths in the file are
            relative to its directory.
        data: Overrides `data_directory`.
        nodes: Replaces `nodes` with this many local nodes: node1, node2, ...
        base_port: Replaces `nodes` with local nodes whose client ports start at `base_port + 1`.
        log_format: Overrides `logging.format`.
        etcd_port: Overrides `etcd.port`.
        environment: Variables that override the file. The other arguments take precedence.

    Raises:
        ConfigError: The file cannot be read, a value is invalid, or a variable is misspelled.
    """
    config = override(read_file(path) if path else Config(), path, setting_variables(environment))
    if data is not None:
        config = config.with_data_directory(data)
    if log_format is not None:
        log_format = convert("the log format", log_format, Literal["human", "json"])
        config = replace(config, logging=replace(config.logging, format=log_format))
    if etcd_port is not None:
        etcd_port = convert("the etcd port", etcd_port, Annotated[int, Meta(ge=0, le=PORT_MAX)])
        config = replace(config, etcd=replace(config.etcd, port=etcd_port))
    if nodes is not None or base_port is not None:
        count = len(config.nodes) if nodes is None else nodes
        config = config.with_nodes(
            local_nodes(BASE_PORT if base_port is None else base_port, count)
        )
    check_ports(config)
    return config
