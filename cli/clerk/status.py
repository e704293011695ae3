"""`clerk status`: how each node is."""

import argparse

from ...client.clerk import Clerk
from ...client.status import leadership, status_fields
from ...messages.client import Status
from .output import DONE, NOT_APPLIED, encode_json, say, say_table

COUNTS = ("term", "commit", "applied", "pid")


def status(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Print how each node is; not done if nobody leads."""
    answers = clerk.admin.statuses(timeout=min(arguments.timeout, 1.0))
    known = [found for found in answers.values() if found]
    leader, term = leadership(known)
    if arguments.json:
        cluster = known[0].cluster if known else None
        nodes = [_node(at, found) for at, found in answers.items()]
        say(encode_json({"cluster": cluster, "leader": leader, "term": term, "nodes": nodes}))
    else:
        rows = (_row(at, found) for at, found in answers.items())
        say_table([("node", "role", *COUNTS, "client"), *rows])
    return DONE if leader else NOT_APPLIED


def _node(client: str, found: Status | None) -> dict[str, object]:
    """As `kvorum status --json` has it, but for what only a config tells."""
    name, number = (found.name, found.node) if found else (None, None)
    return {"name": name, "id": number, **status_fields(found), "client": client}


def _row(client: str, found: Status | None) -> tuple[object, ...]:
    name, role = (found.name, found.role) if found else ("?", "no answer")
    told = status_fields(found)
    return name, role, *(told[count] or "" for count in COUNTS), client
