"""launcher.py with fake nodes. The supervisor and its nodes are started with this file too."""

import fcntl
import os
import signal
import sys
from pathlib import Path

# Before the slow imports, lock a file until this process exits. `Sandbox.processes` lists them.
pid_file = Path(os.environ["SANDBOX_PID_DIRECTORY"], str(os.getpid()))
fcntl.flock(os.open(pid_file, os.O_CREAT | os.O_WRONLY), fcntl.LOCK_EX)

sys.path[:0] = [str(Path(__file__).parents[3] / place) for place in ("build/editable", "")]

from kvorum.cli.kvorum import main as launcher  # noqa: E402 - needs the path above
from kvorum.cluster import handle  # noqa: E402
from kvorum.cluster.launch import supervisor  # noqa: E402
from tests.cli.kvorum import fake_node  # noqa: E402

handle.LAUNCHER = Path(__file__)
sys.modules["kvorum.actors.node.wiring"] = fake_node
if wait_s := os.environ.get("SANDBOX_STRAGGLER_WAIT_S"):
    supervisor.STRAGGLER_WAIT_S = float(wait_s)

if __name__ == "__main__":
    # A shell that runs the tests in the background makes them ignore Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.exit(launcher.main())
