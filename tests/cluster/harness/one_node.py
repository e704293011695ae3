"""Runs one node like `kvorum node run`, but without the CLI and the gateways.

An empty node always has permission to bootstrap, so tests may start nodes in any order.

python -m tests.cluster.harness.one_node NAME CONFIG DATA
"""

import sys
from pathlib import Path

from kvorum.actors.node import wiring
from kvorum.actors.node.ports import StandbyPort
from kvorum.config import Config, load


def run(config: Config, name: str, data: Path) -> int:
    """Run a node as if `kvorum bootstrap` were running all the time."""
    setattr(StandbyPort, "is_bootstrap_permitted", True)  # noqa: B010 - it replaces a property
    return wiring.run(config, name, data)


if __name__ == "__main__":
    name, config, data = sys.argv[1:]
    sys.exit(run(load(Path(config)), name, Path(data)))
