"""`clerk metrics`: print or serve the Prometheus metrics of queues and scheduled jobs.

`prometheus_client` is imported on demand, because it would slow down the start of every command.
"""

import click
lazy from prometheus_client import CollectorRegistry, generate_latest, start_http_server

from ...config import PORT_MAX, ConfigError, join_endpoint
from ...jobs.monitoring.discovery import Search
from ...jobs.monitoring.overview import read_overview
from ..commands import Command
from .output import Result, write
from .session import BYTES, CliSession, pass_session
lazy from ...jobs.monitoring.metrics import JobCollector, OverviewCollector, chosen_names

SCRAPE_TIMEOUT_S = 5.0
"""A request must time out before Prometheus gives up, which it does after 10 seconds by default."""


@click.command(
    cls=Command,
    examples=[
        "clerk metrics",
        "clerk metrics --port 9479 --queue mails --scheduler scheduler --data ./data",
    ],
)
@click.option(
    "--queue",
    "queues",
    type=BYTES,
    multiple=True,
    metavar="NAME",
    help="Report this queue, even while it is empty. Can be repeated.",
)
@click.option(
    "--scheduler",
    "schedulers",
    type=BYTES,
    multiple=True,
    metavar="NAME",
    help="Report this scheduler's jobs. The default one is named scheduler. Can be repeated.",
)
@click.option(
    "--port",
    type=click.IntRange(0, PORT_MAX),
    metavar="PORT",
    help="Serve the metrics over HTTP, without a login. 0 chooses a free port.",
)
@click.option("--host", metavar="ADDRESS", help="The address to serve on. Default: 127.0.0.1.")
@pass_session
def metrics(
    session: CliSession,
    queues: tuple[bytes, ...],
    schedulers: tuple[bytes, ...],
    port: int | None,
    host: str | None,
) -> None:
    """Print or serve the metrics of queues and scheduled jobs.

    The format is that of Prometheus. Without --queue and --scheduler, this searches all keys of the
    space for both.
    """
    if port is not None:
        _serve(session, queues, schedulers, host or "127.0.0.1", port)
    elif host is not None:
        raise click.UsageError("--host needs --port")
    else:
        _print(session, queues, schedulers)


def _print(session: CliSession, queues: tuple[bytes, ...], schedulers: tuple[bytes, ...]) -> None:
    names = chosen_names(queues, schedulers) or Search(session.clerk).finish()
    collector = OverviewCollector(read_overview(session.clerk, names))
    if not session.as_json:
        write(generate_latest(collector))
        return
    for family in collector.collect():
        for each in family.samples:
            session.finish(Result({"name": each.name, "labels": each.labels, "value": each.value}))


def _serve(
    session: CliSession,
    queues: tuple[bytes, ...],
    schedulers: tuple[bytes, ...],
    host: str,
    port: int,
) -> None:
    timeout = min(session.timeout, SCRAPE_TIMEOUT_S)
    collector = JobCollector(session.clerk, queues=queues, schedulers=schedulers, timeout=timeout)
    registry = CollectorRegistry()
    registry.register(collector)
    try:
        server, thread = start_http_server(port, host, registry)
    except OSError as error:
        problem = f"cannot listen at {join_endpoint(host, port)}: {error.strerror}"
        raise ConfigError(f"{problem}; choose another --host or --port") from None
    try:
        url = f"http://{join_endpoint(host, server.server_port)}/metrics"
        session.finish(Result({"url": url}, f"serving the metrics at {url}\n".encode()))
        thread.join()
    finally:
        server.shutdown()
        server.server_close()
