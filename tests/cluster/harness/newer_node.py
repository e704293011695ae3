"""A node of a later version: it knows one more feature level, which `increment` needs.

python -m tests.cluster.harness.newer_node NAME CONFIG DATA PARENT
"""

import sys
from pathlib import Path

from kvorum.actors.node import run
from kvorum.cluster.parent import exit_with_parent
from kvorum.config import load
from kvorum.kv.commands import LEVEL, SINCE, encode
from kvorum.kv.commands.increment import increment
from kvorum.kv.state.machine import StateMachine

NEWER = LEVEL + 1

if __name__ == "__main__":
    name, config, data, parent = sys.argv[1:]
    exit_with_parent(int(parent))
    StateMachine.known_level = NEWER
    SINCE[encode(increment("key").command)[0]] = NEWER
    sys.exit(run(load(Path(config)), name, Path(data)))
