"""`kvorum status`: shows all members, also those that the configuration here does not have (K9)."""

import argparse
import sys
import time
from collections.abc import Mapping
from contextlib import nullcontext

from msgspec.structs import replace

from ...actors.host.members_file import KnownMembers, read_members_file
from ...actors.net.curve import encryption_of
from ...client.status import Answer, StatusPoller, ask_all
from ...config import member_address
from . import screen
from .selection import (
    NoSupervisor,
    SelectedCluster,
    endpoints_to_ask,
    reports_by_node,
    select,
    view_of,
)

STATUS_TIMEOUT_S = 1.0
WATCH_S = 0.5


def status(arguments: argparse.Namespace) -> int:
    """Show the state of the cluster; returns 1 if there is no leader."""
    cluster = select(arguments)
    if arguments.watch:
        return _watch(cluster, as_json=arguments.json)
    reports, encryption = reports_by_node(cluster), encryption_of(cluster.config)
    asked = endpoints_to_ask(cluster, reports)
    answers = ask_all(asked, STATUS_TIMEOUT_S, encryption)
    whole = _with_members(cluster, cluster, answers)
    if (members := endpoints_to_ask(whole, reports)) != asked:
        answers = ask_all(members, STATUS_TIMEOUT_S, encryption)  # all again, at one moment
    view = view_of(whole, reports, answers)._replace(configured=cluster.config.nodes)
    if arguments.json:
        print(screen.as_json(view))
    elif reports or answers:
        screen.console().print(screen.overview(view), *view.lags(), sep="\n", highlight=False)
    else:
        raise NoSupervisor(
            f"no node answers, and nothing is started in {cluster.data}: `up` starts it"
        )
    return 0 if view.leadership.leader else 1


def _watch(cluster: SelectedCluster, *, as_json: bool) -> int:
    """Show the cluster again and again, until Ctrl-C."""
    console, whole = screen.console(), cluster
    is_live = sys.stdout.isatty() and not as_json
    poller = StatusPoller({}, WATCH_S, encryption_of(cluster.config), with_counters=is_live)
    with screen.LiveScreen(console, "Ctrl-C leaves", "") if is_live else nullcontext() as live:
        while True:
            cluster = _with_known(cluster, read_members_file(cluster.data))
            due_at = time.monotonic() + WATCH_S
            while (left_s := due_at - time.monotonic()) > 0:
                whole = _with_members(cluster, whole, poller.answers())
                poller.find(endpoints_to_ask(whole, {}))
                poller.turn(wait_s=left_s)
            view = view_of(whole, reports_by_node(cluster), poller.answers())
            view = view._replace(configured=cluster.config.nodes)
            if as_json:
                print(screen.as_json(view), flush=True)
            elif live:
                live.show(view)
            else:
                console.print(screen.overview(view))


def _with_members(
    cluster: SelectedCluster, asked: SelectedCluster, answers: Mapping[str, Answer]
) -> SelectedCluster:
    """The cluster with all nodes that were added or moved, as the asked nodes list them."""
    listed = view_of(asked, {}, answers).listed
    addresses = (member_address(member) for member in listed if member.kind != "removed")
    known = KnownMembers("", tuple(filter(None, addresses)))
    return _with_known(cluster, known) if listed else asked


def _with_known(cluster: SelectedCluster, known: KnownMembers) -> SelectedCluster:
    return cluster._replace(config=replace(cluster.config, nodes=known.nodes(cluster.config.nodes)))
