"""A node in which an actor crashes as soon as its name is written to the file DATA/die.

python -m tests.cluster.harness.dying_node NAME CONFIG DATA
"""

import sys
from pathlib import Path
from typing import Any

from kvorum.actors.connections.zap import ZapActor
from kvorum.actors.kvserver.actor import KVServerActor
from kvorum.actors.log_writer import LogWriterActor
from kvorum.actors.raft import RaftActor
from kvorum.actors.state_writer import StateWriterActor
from kvorum.config import load
from tests.cluster.harness.one_node import run

ACTORS: dict[str, Any] = {
    "zap": ZapActor,
    "logwriter": LogWriterActor,
    "statewriter": StateWriterActor,
    "raft": RaftActor,
    "kvserver": KVServerActor,
}


def fail_on_command(name: str, actor_type: Any, file: Path) -> None:  # noqa: ANN401 - an actor class
    """Patch an actor class so that its next tick raises once `file` contains `name`."""
    tick = actor_type.tick

    def tick_or_die(self: object) -> None:
        if file.exists() and file.read_text() == name:
            raise MemoryError(f"injected failure in {name}")
        tick(self)

    actor_type.tick = tick_or_die


if __name__ == "__main__":
    node, config, data = sys.argv[1:]
    for name, actor_type in ACTORS.items():
        fail_on_command(name, actor_type, Path(data) / "die")
    sys.exit(run(load(Path(config)), node, Path(data)))
