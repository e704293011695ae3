"""Runs the puts or gets of `bench.load` against etcd, in one process and through `aetcd`."""

import argparse
import asyncio
import json
from contextlib import AsyncExitStack
from functools import partial

import aetcd

from .... import KvorumError
from ...load import (
    KEPT_PREFIX,
    LoadPlan,
    measure,
    parse_arguments,
    plan_for,
    run_clients,
    shuffled_keys,
)
from ..measurements import Measurement, Recorder, summarize

PAUSE_S = 0.01
"""The pause after a failure, so that the client of a dead node leaves the CPU to the others."""


async def _load(arguments: argparse.Namespace) -> Measurement:
    plan = plan_for(arguments, 0)._replace(prefix=KEPT_PREFIX)
    keys = shuffled_keys(plan)
    recorder = Recorder()
    async with AsyncExitStack() as stack:
        calls = []
        for endpoint in plan.endpoints:
            host, _, port = endpoint.rpartition(":")
            client = await stack.enter_async_context(aetcd.Client(host, int(port)))
            await client.get(keys[0])
            calls.append(partial(_call, plan, client))
        if arguments.announce:
            print("started", flush=True)
        return await measure(plan, recorder, run_clients(plan, calls, keys, recorder))


async def _call(plan: LoadPlan, client: aetcd.Client, key: bytes) -> None:
    try:
        async with asyncio.timeout(plan.timeout_s):
            await (client.get(key) if plan.op == "get" else client.put(key, plan.value))
    except (aetcd.ClientError, TimeoutError) as error:
        await asyncio.sleep(PAUSE_S)
        raise KvorumError(str(error)) from error  # which `run_clients` counts as a failure


if __name__ == "__main__":
    print(json.dumps(summarize(asyncio.run(_load(parse_arguments())))))
