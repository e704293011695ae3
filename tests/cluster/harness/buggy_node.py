"""The `kvorum` command, with functions that raise while the file `bugs` names them.

python -m tests.cluster.harness.buggy_node ARGUMENTS
"""

import pkgutil
from pathlib import Path
from typing import Any

from kvorum.launcher import main

FILE = Path("bugs")

TARGETS = (
    "kvorum.gateways.metrics:NodeMetrics.collect",
    "kvorum.host.audit:AuditLog._fields",
    "kvorum.kv.commands.get:Get.apply",
    "kvorum.kv.commands.increment:Increment.apply",
    "kvorum.kv.placement.controller:Controller.decide",
    "kvorum.kv.placement.placement:Placement._report",
    "kvorum.kv.placement.reports:PeerMeter.report",
    "kvorum.kv.server.admin:AdminService._counters",
    "kvorum.kv.server.admin:AdminService._status",
    "kvorum.kv.server.metrics:ServerMetrics.on_proposed",
    "kvorum.kv.region.reads:Reads._execute",
    "kvorum.kv.state.sharded.leased_keys:PinnedKeys.find_ended",
    "kvorum.raftstore.trace:RaftCounters.counters",
)

UNENCODABLE = "Get.apply"
"""This one returns a result that cannot be sent, instead of raising."""


def plant(target: str) -> None:
    _, label = target.split(":")
    path, name = target.rsplit(".", 1)
    owner = pkgutil.resolve_name(path)
    original = getattr(owner, name)

    def buggy(*arguments: object) -> Any:  # noqa: ANN401
        if label not in FILE.read_text().split():
            return original(*arguments)
        if label == UNENCODABLE:
            return object()
        raise ZeroDivisionError("planted")

    setattr(owner, name, buggy)


if __name__ == "__main__":
    for each in TARGETS:
        plant(each)
    raise SystemExit(main())
