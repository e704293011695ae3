"""Kvorum's packages, their layers and their files."""

from pathlib import Path

from tests import ROOT

CORES = {"messages", "raft", "raftstore", "kv"}
NODE = CORES | {"storage", "config", "net", "host", "actors", "platforms", "concurrency"}
PUBLIC = {"client", "config", "platforms"}

MAY_IMPORT = {
    "messages": set(),
    "raft": {"messages"},
    "raftstore": {"messages", "raft"},
    "kv": {"messages"},
    "platforms": set(),
    "concurrency": {"platforms"},
    "storage": {"messages", "platforms"},
    "config": {"messages", "raft"},
    "net": {"messages", "config", "platforms"},
    "host": {"messages", "kv", "config", "platforms", "net"},
    "actors": NODE,
    "client": NODE - {"raft", "raftstore", "storage"},
    "jobs": {"client", "concurrency", "kv", "platforms"},
    "backup": PUBLIC | {"messages", "kv", "host"},
    "gateways": PUBLIC | {"jobs", "messages", "kv", "net", "host"},
    "cluster": NODE | PUBLIC | {"jobs"},
    "torture": PUBLIC | {"jobs", "backup", "cluster", "host", "messages"},
    "loadgen": PUBLIC,
    "cli": NODE | PUBLIC | {"jobs", "backup", "gateways", "cluster", "torture", "loadgen"},
    "sim": CORES | {"storage"},
}
"""The other packages of Kvorum that each package may import."""

SHIPPED = [package for package in MAY_IMPORT if package != "sim"]


def files(*packages: str) -> list[Path]:
    """Return the hand-written Python files of these packages or modules."""
    paths = [
        file
        for package in sorted(packages)
        for file in (*ROOT.glob(f"{package}.py"), *sorted((ROOT / package).rglob("*.py")))
    ]
    return [file for file in paths if not file.stem.endswith("_pb2")]
