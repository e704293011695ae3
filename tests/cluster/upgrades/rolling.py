"""`kvorum torture` with one more fault, which upgrades the nodes from an old version.

python -m tests.cluster.upgrades.rolling OLD_TREE [OPTIONS]
"""

import asyncio
import sys
import time
from contextlib import suppress
from pathlib import Path

from tests.cluster.upgrades import newer

newer.become_newer()

from kvorum import AsyncClerk, OutcomeUnknown, WrongVersion, op  # noqa: E402
from kvorum.cli.kvorum.main import main  # noqa: E402
from kvorum.cluster.launch.child import Child  # noqa: E402
from kvorum.kv.commands.command import Key  # noqa: E402
from kvorum.kv.region.feature_level import REPORT_TTL_MS  # noqa: E402
from kvorum.torture.faults import FAULTS, FaultKind, Nemesis, _make_leader  # noqa: E402
from kvorum.torture.history import RECIPES  # noqa: E402
from kvorum.torture.testbed import SHARDED_SPACE, RunError, Testbed, until  # noqa: E402

OLD, NEW = str(Path(sys.argv[1], "launcher.py")), newer.__file__
KEY = Key(f"{RECIPES}upgrade".encode())

launchers: dict[str, str] = {}
spawn = Child._spawn


def spawn_chosen_version(child: Child, now: float) -> str:
    python, _, *arguments = child._command
    child._command = [python, launchers.get(child.name, OLD), *arguments]
    return spawn(child, now)


async def upgrade(nemesis: Nemesis) -> str:
    testbed = nemesis.testbed
    first, *others, last = testbed.nodes
    for name in first, *others:
        await replace(nemesis, name, NEW)
    await _make_leader(testbed, first)
    await assert_refused(testbed)
    await replace(nemesis, first, OLD)  # which opens what it wrote as a new leader
    # Until its last report has expired, the node that was rolled back still counts as upgraded.
    await assert_refused(testbed)
    await replace(nemesis, last, NEW)
    await _make_leader(testbed, last)
    await assert_refused(testbed)
    await replace(nemesis, first, NEW)
    for space in "", SHARDED_SPACE:
        await until(lambda: can_reverse(testbed.operator.space(space)), "the new command")  # noqa: B023
    await nemesis.hold()
    return f"all nodes are at feature level {newer.NEWER}"


async def replace(nemesis: Nemesis, name: str, launcher: str) -> None:
    node, launchers[name] = nemesis.testbed.nodes[name], launcher
    starts = node.starts
    node.restart(time.monotonic())

    async def has_restarted() -> bool:
        return node.starts > starts

    await until(has_restarted, f"{name} to restart")
    await nemesis.testbed.recover()
    await nemesis.hold()


async def assert_refused(testbed: Testbed) -> None:
    """Check that an old node keeps the level from rising, for as long as a report is valid."""
    deadline = time.monotonic() + REPORT_TTL_MS / 1000
    while time.monotonic() < deadline:
        for space in "", SHARDED_SPACE:
            if await can_reverse(testbed.operator.space(space)):
                raise RunError("the new command ran before all nodes were upgraded")
        await asyncio.sleep(0.1)


async def can_reverse(db: AsyncClerk[str]) -> bool:
    with suppress(WrongVersion, OutcomeUnknown):  # the latter if only a retry was refused
        await db.put(KEY, "ab")
        return await db.call(op.Request[bytes](newer.Reverse(KEY))) == b"ba"
    return False


if __name__ == "__main__":
    FAULTS["upgrade"] = FaultKind(upgrade)
    setattr(Child, "_spawn", spawn_chosen_version)  # noqa: B010 - it replaces a method
    sys.exit(main(["torture", *sys.argv[2:]]))
