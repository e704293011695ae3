"""The faults. Each is a function, listed in `FAULTS`, that ends its fault and says what it did.

The cluster recovers fully between faults, so at most one replica at a time has lost data.
"""

import asyncio
import os
import re
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from random import Random
from typing import NamedTuple

from ..backup.file import BackupError
from ..client import KvorumError, set_outage
from ..cluster.files.data_directory import is_same_file
from ..cluster.files.logs import LogTail, log_path
from ..cluster.operations.rotation import advance_unchecked, has_key
from .audit import Audit
from .bank import restore_backup
from .clients import VALUE_PATTERN, Client
from .testbed import GUEST, SHARDED_SPACE, SHARDS, STUBBORN_NODE, USER, RunError, Testbed, until

REGIONS_MAX = 32
"""All regions share one machine."""

MERGE_REGIONS_MIN = 4
"""A merge first splits the space into this many regions, so that calls still span several."""

DISK_DELAYS_S = (0.2, 0.5, 1.0)


class Nemesis(NamedTuple):
    """What a fault has to work with. `audit` is that of the unsharded space."""

    testbed: Testbed
    client: Client
    audit: Audit
    rng: Random

    async def pick_leader(self) -> str:
        """Return the leader of the system region or of another one."""
        names = {node.node_id: node.name for node in self.testbed.config.nodes}
        if self.testbed.settings.sharded and self.rng.random() < 0.5:
            with suppress(KvorumError):
                region = self.rng.choice(await self.testbed.admin.regions())
                return names.get(region.leader, self.testbed.leader)
        return self.testbed.leader

    async def pick_node(self) -> str:
        """Return any node, but more often a leader."""
        return self.rng.choice([await self.pick_leader(), self.rng.choice([*self.testbed.nodes])])

    async def hold(self) -> None:
        await asyncio.sleep(self.rng.uniform(0.5, 2.5))


async def kill(nemesis: Nemesis) -> str:
    name = await nemesis.pick_node()
    await nemesis.testbed.kill(name)
    await nemesis.hold()
    nemesis.testbed.start(name)
    return name


async def kill_all(nemesis: Nemesis) -> str:
    await nemesis.testbed.kill(*nemesis.testbed.nodes)
    nemesis.testbed.start(*nemesis.testbed.nodes)
    return "all nodes"


async def pause(nemesis: Nemesis) -> str:
    node = nemesis.testbed.nodes[await nemesis.pick_node()]
    node.pause()
    await nemesis.hold()
    node.resume()
    return node.name


async def partition(nemesis: Nemesis) -> str:
    """Cut a node off from its peers, and then possibly a second one. Clients still reach them."""
    names = set()
    for _ in range(nemesis.rng.randint(1, 2)):
        names.add(name := await nemesis.pick_node())
        nemesis.testbed.nodes[name].partition()
        await nemesis.hold()
    for name in names:
        nemesis.testbed.nodes[name].heal()
    return " and ".join(sorted(names))


async def no_quorum(nemesis: Nemesis) -> str:
    """Freeze all nodes but a leader. Its pending writes commit later, and clients retry them."""
    leader = await nemesis.pick_leader()
    others = [node for node in nemesis.testbed.nodes.values() if node.name != leader]
    for node in others:
        node.pause()
    await asyncio.sleep(nemesis.rng.uniform(2, 3))
    for node in others:
        node.resume()
    return f"paused all but {leader}"


async def depose(nemesis: Nemesis) -> str:
    """Cut off a leader that does not notice, while the other nodes elect a new one."""
    await _make_leader(nemesis.testbed, STUBBORN_NODE)
    node = nemesis.testbed.nodes[STUBBORN_NODE]
    node.partition()
    await asyncio.sleep(nemesis.rng.uniform(2, 3))
    node.heal()
    return node.name


async def slow_disk(nemesis: Nemesis) -> str:
    """Slow down a leader's disk, or all disks and pause a leader. Writes must succeed meanwhile."""
    testbed = nemesis.testbed
    client = nemesis.client
    rng = nemesis.rng
    leader = testbed.nodes[await nemesis.pick_leader()]
    delay_s = rng.choice(DISK_DELAYS_S)
    needs_election = len(testbed.nodes) > 2 and rng.random() < 0.7
    slow = testbed.nodes.values() if needs_election else [leader]

    async def is_written() -> bool:
        shard, group = client.pick_group()
        write = client.put(*client.pick_keys(group, 1))
        return (await client.run("put", shard, writes=(write,))).is_ok

    for node in slow:
        node.slow_down_disk(delay_s)
    await nemesis.hold()
    if needs_election:
        leader.pause()
    for _ in range(2):
        await until(is_written, "a write on slow disks")
    for node in slow:
        node.slow_down_disk(0)
    if not needs_election:
        return f"{delay_s:g} s on {leader.name}"
    leader.resume()
    return f"{delay_s:g} s on all nodes, and paused {leader.name}"


async def wipe(nemesis: Nemesis) -> str:
    testbed, name = nemesis.testbed, await nemesis.pick_node()
    await _set_outage(testbed, name, active=True)
    await testbed.kill(name)
    shutil.rmtree(testbed.directory / name)
    testbed.start(name)
    await _set_outage(testbed, name, active=False)
    return name


async def damage(nemesis: Nemesis) -> str:
    """Corrupt the values in a state file or truncate it, and wait until it has been repaired."""
    testbed, name = nemesis.testbed, await nemesis.pick_node()
    await _set_outage(testbed, name, active=True)
    await testbed.kill(name)
    directory = testbed.directory / name
    regions = sorted(directory.glob("regions/*/data.mdb"))
    path = directory / "state" / "data.mdb"
    installed = r"snapshot installed index=\d+"
    if regions and nemesis.rng.random() < 0.5:
        path = nemesis.rng.choice(regions)
        region, _, _ = path.parent.name.partition("-")
        installed += f" region={region}"
    log = LogTail(log_path(testbed.directory, name), lines=0)

    def is_repaired(damaged: os.stat_result) -> bool:
        # A snapshot may overwrite the damaged rows before the node has read any of them.
        is_overwritten = any(re.search(f"{installed}$", line) for line in log.new_lines())
        return is_overwritten or not is_same_file(path, damaged)

    with path.open("r+b", buffering=0) as file, testbed.tolerate_exits(name):
        data, values = re.subn(VALUE_PATTERN, b"damaged!", file.read())
        if values and nemesis.rng.random() < 0.7:
            os.pwrite(file.fileno(), data, 0)
            action = "corrupted"
        else:
            file.truncate(nemesis.rng.randrange(4096))
            action = "truncated"
        testbed.start(name)
        await _set_outage(testbed, name, active=False)
        damaged = os.fstat(file.fileno())
        await until(partial(asyncio.to_thread, is_repaired, damaged), f"the repair of {path}")
        await testbed.recover()
    return f"{action} {path.relative_to(testbed.directory)}"


async def member(nemesis: Nemesis) -> str:
    """Remove a member, and add it again without its data."""
    testbed, name = nemesis.testbed, await nemesis.pick_node()
    admin, node = testbed.admin, testbed.config.node(name)

    async def is_removed() -> bool:
        statuses = (await admin.statuses(testbed.target(USER).endpoints)).values()
        others = [each for each in statuses if each and each.name != name]
        listed = {node_id for each in others for _, node_id in each.members}
        return len(others) == len(testbed.nodes) - 1 and node.node_id not in listed

    with testbed.tolerate_exits(name):
        await until(partial(admin.remove_member, node.node_id), f"permission to remove {name}")
        await until(is_removed, f"the removal of {name}")
        await testbed.kill(name)
    shutil.rmtree(testbed.directory / name)
    add = partial(admin.set_member, node.node_id, name, node.client, node.peer)
    await until(add, f"permission to add {name}")
    testbed.start(name)
    return f"removed and added {name}"


async def transfer(nemesis: Nemesis) -> str:
    testbed = nemesis.testbed
    name = nemesis.rng.choice([each for each in testbed.nodes if each != testbed.leader])
    await _make_leader(testbed, name)
    return f"to {name}"


async def compact(nemesis: Nemesis) -> str:
    """Discard all the history that the audit has recorded. Other watches may still need it."""
    revision = max(1, nemesis.audit.revisions[""])
    return await _attempt(nemesis.testbed.admin.compact(revision), f"to revision {revision}")


async def split(nemesis: Nemesis) -> str:
    admin = nemesis.testbed.admin
    starts = {region.start.decode() for region in await admin.regions()}
    if len(starts) >= REGIONS_MAX:
        return ""
    # Once each shard key has a region, an unused key after it still splits a busy region.
    unused = f"{nemesis.rng.choice(SHARDS)[:-1]}x{REGIONS_MAX - len(starts):02}/"
    key = nemesis.rng.choice([each for each in SHARDS[1:] if each not in starts] or [unused])
    return await _attempt(admin.split_region(SHARDED_SPACE, key), f"at {key}")


async def merge(nemesis: Nemesis) -> str:
    admin = nemesis.testbed.admin
    for _ in range(MERGE_REGIONS_MIN - len(await admin.regions())):
        await split(nemesis)
    pairs = list(pairwise(region.id for region in await admin.regions()))
    if not pairs:
        return ""
    left, right = nemesis.rng.choice(pairs)
    return await _attempt(admin.merge_regions(left, right), f"regions {left} and {right}")


async def move(nemesis: Nemesis) -> str:
    testbed, rng = nemesis.testbed, nemesis.rng
    region = rng.choice(await testbed.admin.regions())
    hosts = [peer.node for peer in region.peers]
    others = [node.node_id for node in testbed.config.nodes if node.node_id not in hosts]
    if not others:
        return ""
    source, target = rng.choice(hosts), rng.choice(others)
    detail = f"region {region.id} from node{source} to node{target}"
    return await _attempt(testbed.admin.move_region(region.id, source, target), detail)


async def disrupt(change: Callable[[Nemesis], Awaitable[str]], nemesis: Nemesis) -> str:
    """Kill, partition or wipe a node while a region changes."""
    fault = nemesis.rng.choice((kill, kill_all, partition, wipe))

    async def strike() -> str:
        await asyncio.sleep(nemesis.rng.random() ** 2 / 2)
        return await fault(nemesis)

    async with asyncio.TaskGroup() as tasks:
        striking = tasks.create_task(strike())
        detail = ""
        with suppress(KvorumError):
            detail = await change(nemesis)
    return f"{detail or 'no change'}; {fault.__name__.replace('_', '-')}: {striking.result()}"


async def backup(nemesis: Nemesis) -> str:
    try:
        await restore_backup(nemesis.client)
    except BackupError as error:
        raise RunError(f"a backup of the healthy cluster failed: {error}") from None
    return "restored into a new cluster"


async def permissions(nemesis: Nemesis) -> str:
    client, admin = nemesis.client, nemesis.testbed.admin
    with client.record(client.begin("deny")):
        await admin.revoke_role(GUEST, GUEST)
    await nemesis.hold()
    with client.record(client.begin("allow")):
        await until(partial(admin.grant_role, GUEST, GUEST), "a role to be granted")
    return f"revoked and granted the role of {GUEST}"


async def rotate_key(nemesis: Nemesis) -> str:
    """Rotate the cluster key, and kill a node during one of the steps."""
    testbed, name = nemesis.testbed, await nemesis.pick_node()
    steps = ("introduce", "switch", "retire")
    fatal_step = nemesis.rng.choice(steps)

    async def have_all_followed() -> bool:
        statuses = await testbed.admin.statuses(testbed.target(USER).endpoints)
        return all(has_key(status, key) for status in statuses.values())

    for step in steps:
        key = advance_unchecked(testbed.directory)
        if step == fatal_step:
            await asyncio.sleep(nemesis.rng.random())
            await testbed.kill(name)
            testbed.start(name)
        await until(have_all_followed, f"generation {key.generation} of the cluster key")
    return f"killed {name} during the {fatal_step} step"


async def _make_leader(testbed: Testbed, name: str) -> None:
    """Transfer the leadership of the system region to a node, and that of one other region."""
    admin, node_id = testbed.admin, testbed.config.node(name).node_id

    async def request() -> bool:
        await admin.transfer_leadership(node_id)
        await asyncio.sleep(0.3)  # the transfer runs in the background, and may time out
        return testbed.leader == name

    await until(request, f"{name} to become the leader")
    with suppress(KvorumError):  # the balancer may have moved the replica
        for region in await admin.regions():
            if region.leader != node_id and any(peer.node == node_id for peer in region.peers):
                await admin.transfer_region(region.id, node_id, timeout=5)
                break


async def _set_outage(testbed: Testbed, name: str, *, active: bool) -> None:
    """Announce a loss of data, which the cluster refuses while a quorum depends on that data."""
    request = set_outage(testbed.config.node(name).node_id, active=active)
    await until(partial(testbed.operator.call, request), f"the cluster to be able to spare {name}")


async def _attempt(request: Awaitable[object], detail: str) -> str:
    try:
        await request
    except KvorumError as error:
        return f"{detail} ({type(error).__name__})"
    return detail


class FaultKind(NamedTuple):
    """A function that injects a fault. It returns "" if there was nothing to do."""

    inject: Callable[[Nemesis], Awaitable[str]]
    needs: str = ""  # "sharded" or "auth"
    spares_majority: bool = True  # it never takes more than one node out of service


FAULTS = {
    "kill": FaultKind(kill),
    "kill-all": FaultKind(kill_all, spares_majority=False),
    "pause": FaultKind(pause),
    "partition": FaultKind(partition, spares_majority=False),
    "no-quorum": FaultKind(no_quorum, spares_majority=False),
    "depose": FaultKind(depose),
    "slow-disk": FaultKind(slow_disk),
    "wipe": FaultKind(wipe),
    "damage": FaultKind(damage),
    "member": FaultKind(member),
    "transfer": FaultKind(transfer),
    "backup": FaultKind(backup, "sharded"),
    "compact": FaultKind(compact),
    "split": FaultKind(split, "sharded"),
    "merge": FaultKind(merge, "sharded"),
    "move": FaultKind(move, "sharded"),
    "disrupt-split": FaultKind(partial(disrupt, split), "sharded", spares_majority=False),
    "disrupt-merge": FaultKind(partial(disrupt, merge), "sharded", spares_majority=False),
    "disrupt-move": FaultKind(partial(disrupt, move), "sharded", spares_majority=False),
    "permissions": FaultKind(permissions, "auth"),
    "rotate-key": FaultKind(rotate_key, "auth"),
}
