"""Emulates a node of a future version, in which `increment` requires a new feature level.

python -m tests.cluster.harness.newer_node NAME CONFIG DATA
"""

import sys
from pathlib import Path

from kvorum.config import load
from kvorum.kv.commands import COMMANDS, FEATURE_LEVEL, OPCODES
from kvorum.kv.commands.increment import Increment
from kvorum.kv.state.machine import StateMachine
from tests.cluster.harness.one_node import run

NEWER = FEATURE_LEVEL + 1

if __name__ == "__main__":
    name, config, data = sys.argv[1:]
    StateMachine.supported_level = NEWER
    opcode = OPCODES[Increment]
    COMMANDS[opcode] = COMMANDS[opcode]._replace(feature_level=NEWER)
    sys.exit(run(load(Path(config)), name, Path(data)))
