"""The workloads. Each is a function that its clients call over and over, listed in `WORKLOADS`.

Every write except a single delete must include a unique value, by which the checker finds it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from ..client import AsyncTransaction, KvorumError, op
from .bank import transfers
from .clients import Client, PatientClient, from_events, from_item
from .etcd import EtcdClient
from .history import Operation, Version, Write
from .recipes import TTL_S, locks, queue, scheduler, semaphores
from .testbed import GUEST, SHARDS


async def keys(client: Client) -> None:
    """Read and write single keys."""
    shard, group = client.pick_group()
    (key,) = client.pick_keys(group, 1)
    match client.rng.choice(("get", "put", "append", "delete", "swap", "pipeline")):
        case "get":
            await client.run("get", shard, keys=(key,))
        case "put":
            await client.run("put", shard, writes=(client.put(key),))
        case "append":
            write = Write("append", key, f"+{client.unique_value()}")
            await client.run("append", shard, writes=(write,))
        case "delete":
            await client.run("delete", shard, writes=(Write("delete", key),))
        case "swap":
            await client.run("get", shard, keys=(key,))
            await client.run("txn", shard, when=(client.last_read(key),), writes=(client.put(key),))
        case "pipeline":
            async with asyncio.TaskGroup() as tasks:
                for each in client.pick_keys(group, 3):
                    tasks.create_task(client.run("put", shard, writes=(client.put(each),)))


async def readers(client: Client) -> None:
    """Keep returning to one node with a new clerk, which cannot know that the node is behind."""
    await client.reconnect()
    deadline = client.recorder.now() + 0.5
    while client.recorder.now() < deadline:
        shard, group = client.pick_group()
        await client.run("get", shard, keys=client.pick_keys(group, 1))
        await client.pause()


async def transactions(client: Client) -> None:
    """Write some keys depending on others, with `txn` and with `transact`."""
    shard, group = client.pick_group()
    read, (first, second, third) = client.pick_keys(group, 2), client.pick_keys(group, 3)
    puts = client.put(first), client.put(second)
    writes = *puts, Write("delete", third), Write("increment", f"{group}count")
    if client.rng.random() < 0.5:
        await client.run("txn", shard, keys=read)
        when = tuple(map(client.last_read, read))
        await client.run("txn", shard, keys=read, when=when, writes=writes)
        return
    reads: dict[str, Any] = {"keys": read} if client.rng.random() < 0.5 else {"prefix": f"{group}k"}
    call = client.begin("transact", shard, writes=writes, **reads)

    async def attempt(transaction: AsyncTransaction[str]) -> None:
        if call.prefix:
            pairs = await transaction.scan(call.prefix)
            call.reads = tuple(Version(key.decode(), value) for key, value in pairs)
        else:
            call.reads = tuple([Version(key, await transaction.get(key, None)) for key in read])
        for put in puts:
            transaction.put(put.key, put.value)
        transaction.delete(third)
        transaction.increment(f"{group}count")

    with client.record(call):
        await client.space(shard).transact(attempt)


async def scans(client: Client) -> None:
    """Scan a range now and in the past, and sometimes all regions."""
    shard, group = client.pick_group()
    current = await client.run("scan", shard, prefix=group)
    await client.pause()
    if current.is_ok:
        await client.run("scan", shard, prefix=group, at=_shortly_before(client, current))
    if shard and client.rng.random() < 0.05:
        await scan_space(client, "scan", SHARDS)


async def scan_space(client: Client, kind: str, shards: tuple[str, ...]) -> bool:
    """Scan the whole space that has these shard keys. Return whether that succeeded."""
    calls = [client.begin(kind, shard, prefix="") for shard in shards]
    with client.record(*calls):
        found = [from_item(item) async for item in client.space(shards[0]).scan()]
        for call in calls:
            call.reads = tuple(each for each in found if each.key.startswith(call.shard))
    return calls[0].is_ok


async def watches(client: Client) -> None:
    """Watch a range from a past revision, and resume a few times by revision or by cursor."""
    shard, group = client.pick_group()
    current = await client.run("scan", shard, prefix=group)
    if not current.is_ok:
        return
    began = _shortly_before(client, current)
    position: dict[str, Any] = {"after": began}
    for _ in range(4):
        with suppress(KvorumError):
            async with client.space(shard).watch(group, progress=0.2, **position) as watch:
                for _ in range(client.rng.randint(1, 30)):
                    batch = client.begin("watch", shard, watch=current.id, prefix=group, at=began)
                    with client.record(batch):
                        batch.events = from_events(await watch.poll_batch(0.5))
                        batch.revision = watch.revision
                    if not batch.is_ok:
                        return
                    await client.pause()
                by_cursor = client.rng.random() < 0.5
                position = {"cursor": watch.cursor} if by_cursor else {"after": watch.revision}
        await asyncio.sleep(client.rng.random() ** 3)


async def ttls(client: Client) -> None:
    """Write keys that expire, unless a later write replaces or clears their TTL."""
    shard, group = client.pick_group()
    (key,) = client.pick_keys(f"{group}ttl/", 1)
    ttl = client.rng.choice((0, TTL_S / 10, TTL_S / 2, TTL_S))
    await client.run("get", shard, keys=(key,))
    await client.run("put", shard, writes=(client.put(key, ttl=ttl),))
    await asyncio.sleep(TTL_S / 20)


async def leases(client: Client) -> None:
    """Attach keys to a lease, renew it for a while, and then revoke it or let it expire."""
    with client.record(grant := client.begin("grant", ttl=TTL_S)):
        grant.lease = await client.db.grant(TTL_S)
    if not grant.is_ok:
        return
    lease, group = grant.lease, f"leased/{client.rng.randrange(10)}/"
    writes = tuple(client.put(key, lease=lease) for key in client.pick_keys(group, 2))
    await client.run("txn", writes=writes)
    for _ in range(client.rng.randrange(4)):
        await asyncio.sleep(client.rng.uniform(0, 0.7 * TTL_S))
        with client.record(renewal := client.begin("keep alive", lease=lease, ttl=TTL_S)):
            (renewal.succeeded,) = await client.db.keep_alive(lease)
    if client.rng.random() < 0.3:
        with client.record(call := client.begin("revoke", lease=lease)):
            call.revision, call.succeeded = await client.db.call(op.with_revision(op.revoke(lease)))
    await client.run("scan", prefix=group)


async def etcd(client: EtcdClient) -> None:
    """Use the same keys as the other workloads, through the etcd port."""
    _, group = client.pick_group()
    first, second = read = client.pick_keys(group, 2)
    scan = await client.run("scan", prefix=group)
    puts = client.put(first), client.put(second)
    calls: dict[str, dict[str, Any]] = {
        "txn": {"keys": read, "when": (client.last_read(first),), "writes": puts},
        "delete": {"writes": (Write("delete", first),)},
        "put": {"writes": (client.put(first),)},
        "get": {"keys": (second,)},
    }
    for kind, fields in calls.items():
        await client.run(kind, **fields)
        await client.pause()
    if scan.is_ok and client.rng.random() < 0.1:
        after = scan.revision
        for _ in range(2):
            after = await client.watch(scan.id, group, scan.revision, after)


def _shortly_before(client: Client, read: Operation) -> int:
    """Return a recent revision at which the space already existed."""
    oldest = min((each.created for each in read.reads), default=read.revision)
    return max(oldest, read.revision - client.rng.randrange(100))


class Workload(NamedTuple):
    """A function that makes a few calls, and the clients that run it."""

    step: Callable[[Any], Awaitable[None]]
    clients: int | None  # None for one per node
    needs: str = ""  # "sharded", "auth" or "etcd"
    client_type: type[Client] = Client


WORKLOADS = {
    "keys": Workload(keys, 4),
    "readers": Workload(readers, None, client_type=PatientClient),
    "transactions": Workload(transactions, 2),
    "transfers": Workload(transfers, 3, "sharded"),
    "scans": Workload(scans, 1),
    "watches": Workload(watches, 2),
    "ttls": Workload(ttls, 1),
    "leases": Workload(leases, 2),
    "locks": Workload(locks, 3),
    "queue": Workload(queue, 2),
    "semaphores": Workload(semaphores, 3),
    "scheduler": Workload(scheduler, 4),
    "etcd": Workload(etcd, None, "etcd", EtcdClient),
    GUEST: Workload(keys, 1, "auth"),
}
