"""`kvorum web`: serve a cluster's web page on this machine."""

import asyncio

import click

from ...cluster.handle import Selector
from ...config import PORT_MAX, ConfigError
from ...gateways.web.proxy import serve
from ...net.sockets import PortUnavailable, listen
from ..commands import Command
from ..options import ConnectionOptions, connection_options
from ..output import report
from .connection import client_target, keep_node_running
from .selection import cluster_options


@click.command(
    cls=Command,
    examples=["kvorum web --endpoints 10.0.0.7:7101 --login admin.key", "kvorum web --port 8001"],
)
@click.option(
    "--host",
    type=click.Choice(["127.0.0.1", "::1"]),
    default="127.0.0.1",
    help="The loopback address to listen on. Default: 127.0.0.1.",
)
@click.option(
    "--port",
    type=click.IntRange(0, PORT_MAX),
    default=0,
    metavar="PORT",
    help="The port to listen on. Default: any free port.",
)
@cluster_options
@connection_options
def web(selector: Selector, connection: ConnectionOptions, host: str, port: int) -> None:
    """Serve the web page on this machine.

    The page reaches the cluster as a client, with your permissions. Its link contains a secret
    token, which is valid until you stop this command.
    """
    target = client_target(selector, connection)
    try:
        listener = listen(host, port)
    except PortUnavailable as error:
        raise ConfigError(f"{error}; choose another --port") from None
    with listener, keep_node_running(selector, connection):
        asyncio.run(serve(listener, target, _print_link))


def _print_link(url: str) -> None:
    # Opening a browser would put the token in its arguments, which other users can see.
    report(f"serving the page at {url}\nKeep the link private. Press Ctrl-C to stop.", url=url)
