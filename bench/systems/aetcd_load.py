"""Runs the puts or gets of `bench.load` against etcd, in one process with one `aetcd` client."""

import argparse
import asyncio
import json
from functools import partial

import aetcd

from ..load import measure, parse_arguments, plan_for, run_clients, shuffled_keys
from ..measurements import Measurement, Recorder, summarize


async def _load(arguments: argparse.Namespace) -> Measurement:
    plan = plan_for(arguments, 0)
    host, _, port = plan.endpoints[0].rpartition(":")
    keys, recorder = shuffled_keys(plan), Recorder()
    async with aetcd.Client(host, int(port)) as client:
        call = client.get if plan.op == "get" else partial(client.put, value=plan.value)
        await call(keys[0])
        return await measure(plan, recorder, run_clients(plan, [call], keys, recorder))


if __name__ == "__main__":
    print(json.dumps(summarize(asyncio.run(_load(parse_arguments())))))
