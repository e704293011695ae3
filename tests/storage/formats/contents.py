"""What a node's directory holds, as plain values: its state with all of its log applied."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kvorum.kv.server.flush import load_machine
from kvorum.kv.state.machine import StateMachine
from kvorum.storage.boot import load_saved
from kvorum.storage.environment import Identity, open_node
from kvorum.storage.log import LogStore
from kvorum.storage.state import StateStore


@contextmanager
def opened_node(directory: Path, cluster: str) -> Iterator[StateMachine]:
    """The state of node 1 of that cluster, after its last durable entry."""
    opened = open_node(directory, Identity(cluster, 1))
    state = StateStore(opened.state)
    try:
        _, base, entries, applied = load_saved(LogStore(opened.log), state, 0)
        machine = load_machine(StateMachine, state, base)
        for index, entry in enumerate(entries, base.last_included_index + 1):
            if index > applied:
                machine.apply(index, entry)
        yield machine
    finally:
        state.close()
        opened.close()


def contents_of(machine: StateMachine) -> dict[str, Any]:
    """All that clients and operators can see of a state; JSON gives it back as it is."""
    return {
        "applied": machine.applied_index,
        "revision": machine.revision,
        "compacted": machine.compacted,
        "membership": [list(servers) for servers in machine.membership],
        "members": {
            str(node): member and list(member[:3]) for node, member in machine.members.items()
        },
        "leases": [
            [number, ttl_ms, [[_text(part) for part in key] for key in keys]]
            for number in machine.leases
            for ttl_ms, _, keys in [machine.time_to_live(number) or (0, 0, ())]
        ],
        "sessions": [number for number, *_ in machine.sessions.dump()[-1]],
        "spaces": {_text(name): _keys_in(machine, name) for name in machine.spaces},
    }


def _keys_in(machine: StateMachine, name: bytes) -> list[Any]:
    """The keys of a space at each revision that can be read."""
    space = machine.spaces[name]
    with machine.space(name):
        return [
            list(space[2:]),
            *(
                [
                    revision,
                    *(
                        [_text(key), _text(record.value), *record[:3], record.lease]
                        for key, record in machine.scan(b"", b"", revision)
                    ),
                ]
                for revision in range(max(machine.oldest(space), 1), machine.revision + 1)
            ),
        ]


def _text(value: bytes) -> str:
    """Each byte as one character."""
    return value.decode("latin-1")
