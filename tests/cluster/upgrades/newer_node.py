"""Like tests/cluster/harness/one_node.py, but supports the future version's feature level."""

import runpy

from kvorum.kv.state.machine import StateMachine
from tests.cluster.upgrades.newer import NEWER

if __name__ == "__main__":
    StateMachine.supported_level = NEWER
    runpy.run_module("tests.cluster.harness.one_node", run_name="__main__")
