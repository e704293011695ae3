"""Dumps the contents of a node's directory: its state with the whole log applied."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kvorum.kv.region.replica import load_machine
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.history import position_of
from kvorum.messages.meta import INDEX_DATABASE
from kvorum.storage.boot import load_region
from kvorum.storage.directory import open_node
from kvorum.storage.identity import Identity
from kvorum.storage.log import LogStore
from kvorum.storage.state import StateStore
from tests.storage.fakes import scan


@contextmanager
def opened_node(directory: Path, cluster: str) -> Iterator[StateMachine]:
    """Yield the state machine of node 1, after applying its last durable entry."""
    opened = open_node(directory, Identity(cluster, 1))
    state = StateStore(opened.state)
    try:
        state.verify(state.new_verifier(), sys.maxsize)
        _, base, entries, applied = load_region(LogStore(opened.log), state, 0)
        machine = load_machine(StateMachine, state, base)
        for index, entry in enumerate(entries, base.last_included_index + 1):
            if index > applied:
                machine.apply(index, entry)
        yield machine
    finally:
        state.close()
        opened.close()


def contents_of(machine: StateMachine) -> dict[str, Any]:
    """Return everything that clients and operators can observe, as JSON-compatible values."""
    return {
        "applied": machine.applied_index,
        "revision": machine.revision,
        "compacted": machine.compacted,
        "membership": [list(servers) for servers in machine.membership],
        "members": {
            str(node): member and list(member[:3])
            for node, member in machine.catalog.members.items()
        },
        "index": [_text(row[0]) for row in scan(machine.keyspaces[INDEX_DATABASE])],
        "leases": len(machine.leases),
        "alarms": [list(alarm) for alarm in machine.catalog.alarms],
        "sessions": [number for number, *_ in machine.sessions.dump()[-1]],
        "spaces": {_text(name): _keys_in(machine, name) for name in machine.catalog.spaces},
    }


def _keys_in(machine: StateMachine, name: bytes) -> list[Any]:
    """Return a space's keys at every readable revision."""
    space = machine.catalog.spaces[name]
    keys = machine.keyspaces[space.database]
    return [
        list(space[3:]),
        *(
            [
                revision,
                *(
                    [_text(key), _text(value), *revisions, expiry]
                    for key, *revisions, value, expiry in scan(
                        keys, before=position_of(revision + 1, 0)
                    )
                ),
            ]
            for revision in range(
                max(machine.compacted, machine.retention.oldest_retained(space), 1),
                machine.revision + 1,
            )
        ),
    ]


def _text(value: bytes) -> str:
    return value.decode("latin-1")
