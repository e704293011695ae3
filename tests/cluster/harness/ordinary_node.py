"""Like one_node.py, but an empty node waits for `kvorum bootstrap`.

python -m tests.cluster.harness.ordinary_node NAME CONFIG DATA
"""

import sys
from pathlib import Path

from kvorum.actors.node.wiring import run
from kvorum.config import load

if __name__ == "__main__":
    name, config, data = sys.argv[1:]
    sys.exit(run(load(Path(config)), name, Path(data)))
