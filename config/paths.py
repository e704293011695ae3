"""The names of files and directories that several programs must agree on."""

from pathlib import Path

LAUNCHER_RECORD = "launcher.json"
"""The file in the data directory in which `kvorum up` records how it started the cluster."""

EMBEDDED_CONFIG = "embedded.yaml"
"""The config file in a directory that `kvorum.open` created."""

SOCKETS = "node.sockets"
"""The subdirectory of the data directory that holds the nodes' Unix sockets."""

OLDER, DAMAGED = ".older", ".damaged"
"""Suffixes for a node's directory that is moved aside because it is stale or damaged."""

CONFIG_FILE = Path("config.yaml")
