"""`kvorum bench`: measure the throughput and latency of a running cluster."""

import time
from collections.abc import Callable
from functools import wraps
from typing import Any, get_args

import click

from ...client import Clerk, Consistency, ErrorCode, KvorumError, Target, Unavailable
from ...client.target import TIMEOUT_S
from ...cluster.handle import OperationError, Selector
from ...config import ConfigError, seconds
from ...loadgen.keys import keys_to_write, remove_keys, write_keys
from ...loadgen.measurements import LoadResult, summarize
from ...loadgen.plan import KEPT_PREFIX, OPS, WATCH_OPS, Hooks, Load, new_prefix
from ...loadgen.processes import run_load
from ...platforms.descriptors import raise_descriptor_limit
from ..commands import Command, combine
from ..durations import Duration
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, print_json, wants_json, warn
from ..progress import KeyCounter, status_bar
from ..termination import finishing_early, if_interrupted
from .connection import client_target, cluster_monitor
from .selection import cluster_options

RUN_S = 10.0
CONNS_MAX = 100

KEYS, DATA_BYTES = 100_000, 100_000_000
"""The default number of keys, and a limit on it: a run of gets first writes all of them."""

BUSY_SHARE = 0.9
"""A process of the generator that uses this much of a core may be what limits the throughput."""

NO_ANSWER = {ErrorCode.CONNECTION_REFUSED, ErrorCode.UNREACHABLE, ErrorCode.NOT_RESPONDING}

OPERATIONS = {
    "put": "puts of {size} to {keys}",
    "get": "{consistency} gets of {size} from {keys}",
    "mixed": "puts and {consistency} gets of {size} on {keys}",
    "txn": "conditional puts of {size} to {keys}",
    "append": "appends of {size} to {keys}",
    "keepalive": "renewals of leases",
    "watch": "events of {size} for watchers of one prefix",
    "prefixes": "events of {size} for watchers of separate prefixes",
}


def _number(name: str, default: int | None, text: str, least: int = 1) -> Callable[[Any], Any]:
    kind = click.IntRange(min=least)
    return click.option(name, type=kind, metavar="N", default=default, show_default=True, help=text)


def load_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that describe a load. The command receives `load` and `announce`.

    The hidden ones are for the comparisons in bench/.
    """

    @combine(
        click.option(
            "--op",
            type=click.Choice(OPS),
            metavar="OPERATION",
            default="put",
            show_default=True,
            help="put, get, mixed (both in turn), txn (a conditional put), append, keepalive,"
            " watch (one event for one client) or prefixes (the same, with a prefix for each).",
        ),
        _number("--clients", 64, "Concurrent operations."),
        _number("--conns", None, f"Connections. Default: one for each client, up to {CONNS_MAX}."),
        _number("--processes", 1, "Processes that share the connections."),
        click.option("--seconds", type=Duration(), help=f"How long to run. Default: {RUN_S:g}."),
        _number("--total", None, "Run this many operations instead."),
        _number("--value-bytes", 256, "The size of each value.", least=0),
        _number("--keys", None, f"Distinct keys. Default: {KEYS:,}, or as many as hold 100 MB."),
        click.option(
            "--consistency",
            type=click.Choice(get_args(Consistency)),
            default="linearizable",
            show_default=True,
            help="The consistency of gets.",
        ),
        click.option(
            "--timeout",
            type=Duration(),
            default=TIMEOUT_S,
            show_default=True,
            help="How long to wait for each operation.",
        ),
        click.option("--idle-watches", type=click.IntRange(min=0), default=0, hidden=True),
        click.option("--keep", is_flag=True, hidden=True),  # leave the keys for a later run
        click.option("--announce", is_flag=True, hidden=True),  # print when the clock starts
    )
    @wraps(command)
    def wrapper(**options: Any) -> None:  # noqa: ANN401 - the command's own parameters
        command(load=_take_load(options), **options)

    return wrapper


def _take_load(options: dict[str, Any]) -> Load:
    """Remove the options of the load, and fill in the defaults that depend on other options."""
    duration, total = options.pop("seconds"), options.pop("total") or 0
    if total and duration is not None:
        raise ConfigError("pass either --seconds or --total, not both")
    names = "op", "clients", "processes", "value_bytes", "consistency", "idle_watches"
    fitting_keys = max(1, DATA_BYTES // max(1, options["value_bytes"]))
    load = Load(
        keys=options.pop("keys") or min(KEYS, fitting_keys),
        conns=options.pop("conns") or min(options["clients"], CONNS_MAX),
        total=total,
        seconds=0.0 if total else seconds("--seconds", RUN_S if duration is None else duration),
        timeout_s=seconds("--timeout", options.pop("timeout")),
        prefix=KEPT_PREFIX if options.pop("keep") else new_prefix(),
        **{name: options.pop(name) for name in names},
    )
    if load.conns > load.clients:
        raise ConfigError(f"--conns {load.conns} exceeds --clients {load.clients}: lower it")
    if load.processes > min(load.conns, load.keys, total or load.keys):
        raise ConfigError(
            f"--processes {load.processes} is too many: each needs a connection, a key and an"
            " operation of its own"
        )
    if load.op in WATCH_OPS and total:
        raise ConfigError(f"--op {load.op} does not support --total: use --seconds")
    return load


def announce_start() -> None:
    """Tell the comparisons in bench/ that the clock starts."""
    click.echo("started")


@click.command(
    cls=Command,
    examples=[
        "kvorum bench",
        "kvorum bench --op get --clients 256 --processes 2",
        "kvorum bench --clients 1 --seconds 1m   # the latency of a lone client",
        "kvorum bench --endpoints 10.0.0.1 --login bench.key --json",
    ],
    exit_codes={
        ExitCode.OK: "The run has ended, even if some operations failed.",
        ExitCode.FAILED: "No node answered, the cluster refused the load, no operation succeeded,"
        " or keys are left.",
    },
)
@load_options
@cluster_options
@connection_options
def bench(selector: Selector, connection: ConnectionOptions, load: Load, *, announce: bool) -> None:
    """Measure a cluster's throughput and latency.

    Each client starts its next operation when the last one has completed. The load competes with
    the cluster's other clients.

    A run touches only a new prefix of its own under _bench/, so the user needs to read and write
    there. It first writes the keys that it reads, and removes its keys at the end. Ctrl-C ends it
    early, and removes them too.
    """
    raise_descriptor_limit()
    target = client_target(selector, connection)
    with Clerk(target, timeout=load.timeout_s) as clerk:
        with if_interrupted("nothing was written"):
            _check_access(clerk, load)
            cluster = "" if wants_json() else _describe_cluster(selector, connection, load)
        with if_interrupted(_advice_on_keys(load)), finishing_early() as should_stop:
            try:
                _write_keys(clerk, load, should_stop)
                result = {} if should_stop() else _measure(load, target, should_stop, announce)
                if result:
                    _report(cluster, load, result)
            except Exception:  # but not a second Ctrl-C
                _remove_keys(clerk, load)
                raise
            is_clean = _remove_keys(clerk, load)
    if should_stop():
        raise click.exceptions.Exit(ExitCode.INTERRUPTED)
    if not (is_clean and result["ops"]):
        raise click.exceptions.Exit(ExitCode.FAILED)


def _check_access(clerk: Clerk, load: Load) -> None:
    """Check that the cluster answers, and that the user can read the prefix to clean it up."""
    try:
        clerk.exists(load.prefix)
    except Unavailable as error:
        if error.code not in NO_ANSWER:
            raise
        raise OperationError(f"{error.message}. To start a local one, run `kvorum up`") from None


def _describe_cluster(selector: Selector, connection: ConnectionOptions, load: Load) -> str:
    with cluster_monitor(selector, connection, load.timeout_s) as monitor:
        status = monitor.read()
    endpoints = ", ".join(node.endpoint for node in status.members)
    return f"{status.name}, {_counted(len(status.members), 'node')} at {endpoints}"


def _write_keys(clerk: Clerk, load: Load, should_stop: Callable[[], bool]) -> None:
    keys = keys_to_write(clerk, load)
    with KeyCounter(len(keys), "Writing", hidden=not keys) as bar:
        for count in write_keys(clerk, keys, load.value_bytes):
            bar.advance(count)
            if should_stop():
                break


def _measure(
    load: Load,
    target: Target,
    should_stop: Callable[[], bool],
    announce: bool,  # noqa: FBT001 - an option
) -> LoadResult:
    started = time.monotonic()

    def on_start() -> None:
        nonlocal started
        started = time.monotonic()
        if announce:
            announce_start()

    def on_progress(operations: int) -> None:
        elapsed_ms = round(1000 * (time.monotonic() - started))
        done, goal = (operations, load.total) if load.total else (elapsed_ms, 1000 * load.seconds)
        update(_counted(operations, "operation"), done, round(goal))

    with status_bar("Connecting") as update:
        measurement = run_load(load, target, Hooks(on_start, on_progress, should_stop))
    names = "op", "conns", "clients", "processes", "value_bytes", "keys", "consistency"
    return {name: getattr(load, name) for name in names} | summarize(measurement)


def _report(cluster: str, load: Load, result: LoadResult) -> None:
    if wants_json():
        print_json(result)
        return
    percentiles = {"p50": "p50_ms", "p99": "p99_ms", "p99.9": "p999_ms", "max": "max_ms"}
    latencies = [f"{name} {result[field]:,.2f} ms" for name, field in percentiles.items()]
    throughput = (
        f"{result['per_s']:,.0f} operations/s ({result['ops']:,} in {result['seconds']:.1f} s)"
    )
    pause = f"; nothing succeeded for up to {result['pause_ms']:,.0f} ms"
    lines = {
        "cluster": cluster,
        "load": _describe_load(load),
        "throughput": throughput,
        "latency": ", ".join(latencies) if result["ops"] else "unknown",
        "failures": f"{result['failed']:,}{pause}" if result["failed"] else "0",
    }
    for name, text in lines.items():
        click.echo(f"{name:<12}{text}")
    if result["ops"] and result["client_cpu_s"] > BUSY_SHARE * load.processes * result["seconds"]:
        warn("the load generator was fully busy, so the cluster may be faster: raise --processes")


def _describe_load(load: Load) -> str:
    operations = OPERATIONS[load.op].format(
        size=_counted(load.value_bytes, "byte"),
        keys=_counted(min(load.keys, load.total or load.keys), "key"),
        consistency=load.consistency,
    )
    clients = f"{_counted(load.clients, 'client')} on {_counted(load.conns, 'connection')}"
    processes = f" in {load.processes} processes" if load.processes > 1 else ""
    return f"{operations}; {clients}{processes}"


def _counted(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _remove_keys(clerk: Clerk, load: Load) -> bool:
    """Remove a run's keys unless it keeps them, and return False if that fails."""
    if load.prefix == KEPT_PREFIX:
        return True
    try:
        with KeyCounter(None, "Removing") as bar:
            for count in remove_keys(clerk, load.prefix):
                bar.advance(count)
    except KvorumError as error:
        warn(f"{error.message}; {_advice_on_keys(load)}")
        return False
    return True


def _advice_on_keys(load: Load) -> str:
    return f"keys may be left, so run `clerk del --prefix {load.prefix.decode()}`"
