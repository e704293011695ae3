"""Runs the puts or gets of `kvorum bench` against etcd, in one process and through `aetcd`."""

import asyncio
import json
from contextlib import AsyncExitStack
from functools import partial

import aetcd
import click

from .... import KvorumError
from ....cli.kvorum.bench import announce_start, load_options
from ....cli.termination import finishing_early
from ....loadgen.clients import measure, run_clients
from ....loadgen.measurements import Measurement, Recorder, summarize
from ....loadgen.plan import KEPT_PREFIX, Hooks, Load, Plan

PAUSE_S = 0.01
"""The pause after a failure, so that the client of a dead node leaves the CPU to the others."""


@click.command()
@load_options
@click.option("--endpoints", required=True)
@click.option("--json", is_flag=True, expose_value=False, help="The output is always JSON.")
def main(load: Load, endpoints: str, *, announce: bool) -> None:
    """Run the load, and print its result."""
    (plan,) = load._replace(prefix=KEPT_PREFIX).plans()
    with finishing_early() as should_stop:
        hooks = Hooks(announce_start if announce else lambda: None, lambda _: None, should_stop)
        print(json.dumps(summarize(asyncio.run(_run(plan, endpoints.split(","), hooks)))))


async def _run(plan: Plan, endpoints: list[str], hooks: Hooks) -> Measurement:
    keys = plan.shuffled_keys()
    recorder = Recorder()
    async with AsyncExitStack() as stack:
        calls = []
        for endpoint in endpoints:
            host, _, port = endpoint.rpartition(":")
            client = await stack.enter_async_context(aetcd.Client(host, int(port)))
            await client.get(keys[0])
            calls.append(partial(_call, plan, client))
        return await measure(plan, recorder, run_clients(plan, calls, keys, recorder), hooks)


async def _call(plan: Plan, client: aetcd.Client, key: bytes) -> None:
    try:
        async with asyncio.timeout(plan.timeout_s):
            await (client.get(key) if plan.op == "get" else client.put(key, plan.value))
    except (aetcd.ClientError, TimeoutError) as error:
        await asyncio.sleep(PAUSE_S)
        raise KvorumError(str(error)) from error  # which `run_clients` counts as a failure


if __name__ == "__main__":
    main()
