"""Transfers between accounts in different regions. All balances start at 0."""

import asyncio
import io
from contextlib import suppress
from typing import Any

from ..backup import restore
from ..backup.create import Backup
from ..backup.file import BackupReader
from ..client import AsyncTransaction, Clerk, KvorumError, Request, Target, op
from ..client.target import operator_target
from ..cluster.testing import Cluster
from ..config import load
from .clients import Client
from .history import BANK, RECIPES, Version
from .recipes import TTL_S
from .testbed import DEADLINE_S, SHARDED_SPACE, SHARDS

ACCOUNTS = tuple(shard.replace("/", "-account/") for shard in SHARDS)
"""Shard keys between those of the other workloads, so that the same splits separate them."""

KEYS = [account + name for account in ACCOUNTS for name in ("balance", "transfers")]
LAST_TOKEN = f"{ACCOUNTS[-1]}token"


async def transfers(client: Client) -> None:
    """Move money or read all accounts. Now and then, die in the middle of a transfer."""
    weights = {_transfer: 40, _transact: 20, _read_accounts: 30, _transfer_fenced: 5, _die: 1}
    (step,) = client.rng.choices(list(weights), list(weights.values()))
    await step(client)


async def restore_backup(client: Client) -> None:
    """Back the cluster up, restore the backup into a new one, and read all accounts there."""
    target = client.testbed.operator.target
    call = client.begin("restored accounts", BANK)
    values = await asyncio.to_thread(_read_restored, target)
    with client.record(call):
        call.reads = tuple(map(Version, KEYS, values))


def _read_restored(source: Target) -> list[str | None]:
    file = io.BytesIO()
    with Clerk(source) as clerk:
        Backup(clerk, fast=True).write(file, lambda _: None)
    file.seek(0)
    with Cluster(1) as cluster:
        operator = operator_target(load(None, data=cluster.directory))
        target = operator._replace(endpoints=cluster.endpoints)
        backup = BackupReader(file)
        with Clerk(restore.restore_target(target, backup), timeout=DEADLINE_S) as clerk:
            restore.restore_backup(clerk, backup)
        # A read across regions is a transaction, which the restore's clerk may no longer run.
        with Clerk(target, timeout=DEADLINE_S) as clerk:
            return clerk.space(SHARDED_SPACE).with_codec("text").get_many(KEYS, None)


async def _read_accounts(client: Client) -> None:
    with client.record(call := client.begin("accounts", BANK)):
        call.reads = tuple(map(Version, KEYS, await client.space(BANK).get_many(KEYS, None)))


def _draw_changes(client: Client) -> dict[str, int]:
    (source, target), amount = client.rng.sample(ACCOUNTS, 2), client.rng.randint(1, 1_000)
    return {f"{source}balance": -amount, f"{target}balance": amount, f"{source}transfers": 1}


def _draw_requests(client: Client) -> list[Request[Any]]:
    return [op.increment(key, amount) for key, amount in _draw_changes(client).items()]


async def _transfer(client: Client) -> None:
    with client.record(client.begin("transfer", BANK)):
        await client.space(BANK).txn(then=_draw_requests(client))


async def _transact(client: Client) -> None:
    changes = _draw_changes(client)

    async def attempt(transaction: AsyncTransaction[str]) -> None:
        for key, amount in changes.items():
            transaction.put(key, str(int(await transaction.get(key, "0")) + amount))

    with client.record(client.begin("transfer", BANK)):
        await client.space(BANK).transact(attempt)


async def _transfer_fenced(client: Client) -> None:
    """Transfer behind the fence of an unsharded lock, while holding it and after releasing it."""
    lock = client.db.lock(f"{RECIPES}bank", ttl=TTL_S)

    async def attempt(kind: str) -> None:
        call = client.begin(kind, BANK, token=lock.token)
        swap: list[Request[Any]] = [op.get(LAST_TOKEN, "0"), op.put(LAST_TOKEN, str(lock.token))]
        with client.record(call):
            result = await client.space(BANK).txn([lock.fence], swap + _draw_requests(client))
            call.succeeded = result.succeeded
            call.reads = tuple(Version(LAST_TOKEN, value) for value in result.results[:1])

    with suppress(KvorumError):
        await lock.acquire(timeout=2 * TTL_S)
        await attempt("transfer")
        await lock.release()
        if await client.db.time_to_live(lock.lease.id) is None:
            await attempt("transfer without the lock")


async def _die(client: Client) -> None:
    """Drop the connections, without a word to the regions, at a random step of a transfer."""
    started = client.recorder.now()
    await _transfer(client)
    duration = client.recorder.now() - started
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_transfer(client))
        await asyncio.sleep(client.rng.uniform(0, duration))
        await client.reconnect()
