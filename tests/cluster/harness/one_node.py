"""Runs one node like `kvorum node run`, but starts faster because it does not import the CLI.

python -m tests.cluster.harness.one_node NAME CONFIG DATA PARENT
"""

import sys
from pathlib import Path

from kvorum.actors.node import run
from kvorum.cluster.parent import exit_with_parent
from kvorum.config import load

if __name__ == "__main__":
    name, config, data, parent = sys.argv[1:]
    exit_with_parent(int(parent))
    sys.exit(run(load(Path(config)), name, Path(data)))
