"""The stored logs of every feature level still have the effects that they had at that level."""

from collections import Counter
from pathlib import Path

import pytest

from kvorum.kv.commands import COMMANDS, FEATURE_LEVEL, OPCODE, operations_in
from kvorum.kv.commands.spec import Kind
from kvorum.messages.payload import SessionWrite, decode_payload
from kvorum.messages.peer import COMMAND, MEMBERSHIP, NOOP
from kvorum.sim.nodes.store import TINY_LAYOUT
from kvorum.storage.state import LAYOUT
from tests.formats.effects.observers import digests_of
from tests.formats.effects.replicas import Node
from tests.formats.effects.sample import START, Step, read_sample, samples_of

LEVELS = [Path(__file__).with_name(f"level{level}") for level in range(1, FEATURE_LEVEL + 1)]
SAMPLES = [sample for level in LEVELS for sample in samples_of(level)]

OTHER_LAYOUT = TINY_LAYOUT._replace(segment=LAYOUT.segment, batch=50)
"""With tiny segments, the simulated disk would take minutes for the samples with many keys."""

ADVICE = (
    "Nodes of two versions apply the same log during a rolling upgrade, and would now diverge."
    " Do not regenerate the sample. Restore the old effect, and introduce the new one at a higher"
    ' feature level; see "Changing a format" in CONTRIBUTING.md.'
)
WITHOUT_COMMANDS = {
    START: "the state with which the region starts",
    NOOP: "a new leader's first entry",
    MEMBERSHIP: "a change of the membership",
}


def name_of(sample: Path) -> str:
    return f"{sample.parents[1].name}/{sample.stem}"


each_sample = pytest.mark.parametrize("sample", SAMPLES, ids=name_of)


@each_sample
def test_every_entry_keeps_its_effect(sample):
    replay(sample, Node(LAYOUT), restarts=False)


@pytest.mark.slow
@each_sample
def test_effects_depend_neither_on_restarts_nor_on_the_storage_layout(sample):
    replay(sample, Node(OTHER_LAYOUT), restarts=True)


def test_every_write_command_succeeds_in_some_sample():
    steps = [step for sample in SAMPLES for step in read_sample(sample)]
    succeeded = {opcode for step in steps for opcode in step.succeeded}
    missing = [
        spec.command.__name__
        for opcode, spec in COMMANDS.items()
        if spec.kind is Kind.WRITE and opcode not in succeeded
    ]

    assert missing == [], (
        "let a client run these in a new script in tests/formats/effects/scripts/,"
        " and record it with `python -m tests.formats.make`"
    )


@pytest.mark.parametrize("level", LEVELS, ids=lambda level: level.name)
def test_every_level_has_logs(level):
    assert samples_of(level), "record them with `python -m tests.formats.make`"


def replay(sample: Path, node: Node, *, restarts: bool) -> None:
    """Fail at the first entry whose digests differ."""
    for number, step in enumerate(read_sample(sample), 1):
        try:
            replica = node.step(step.region, step.kind, step.payload)
            if restarts and "metadata" in step.digests:  # not while a script fills a table
                replica.restart()
            digests = digests_of(replica, step.digests)
        except Exception as error:
            error.add_note(f"{describe(sample, number, step)} can no longer be applied.\n{ADVICE}")
            raise
        if changed := [name for name in digests if digests[name] != step.digests[name]]:
            problem = f"{describe(sample, number, step)} differs in: {', '.join(changed)}."
            pytest.fail(f"{problem}\n{ADVICE}", pytrace=False)


def describe(sample: Path, number: int, step: Step) -> str:
    contents = commands_in(step.payload) if step.kind == COMMAND else WITHOUT_COMMANDS[step.kind]
    return f"Entry {number} of {name_of(sample)}, in region {step.region} ({contents}),"


def commands_in(encoded: bytes) -> str:
    payload = decode_payload(encoded, FEATURE_LEVEL)
    writes = [request for request in payload.requests if isinstance(request, SessionWrite)]
    operations = [each for write in writes for each in write.operations] + list(payload.operations)
    counts = Counter(map(command_name, operations))
    parts = [name if count == 1 else f"{count} × {name}" for name, count in counts.items()]
    if len(writes) < len(payload.requests):
        parts.append("opening a session")
    if payload.elapsed_ms:
        parts.append(f"{payload.elapsed_ms} ms on the clock")
    return "; ".join(parts) or "no command"


def command_name(operation) -> str:
    """Name a command, and those that it contains."""
    opcodes = [operation[OPCODE]]
    if operation[OPCODE] in COMMANDS:
        opcodes += [each[OPCODE] for each in operations_in(operation)]
    outer, *inner = [
        COMMANDS[opcode].command.__name__ if opcode in COMMANDS else f"opcode {opcode}"
        for opcode in dict.fromkeys(opcodes)
    ]
    return f"{outer} with {', '.join(inner)}" if inner else outer
