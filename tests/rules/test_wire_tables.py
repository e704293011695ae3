"""Checks that the tables in docs/internals/wire.md match the client protocol."""

import re

from kvorum.kv.commands import COMMANDS
from kvorum.messages.client_codec import TAGS
from kvorum.messages.errors import ErrorCode
from tests import ROOT

PAGE = (ROOT / "docs/internals/wire.md").read_text()


def rows(heading):
    """Return (number, name, fields) for each table row in a section."""
    section = PAGE.partition(f"\n### {heading}\n")[2].partition("\n#")[0]
    cells = re.findall(r"^\| (\d+) \| (\w+) \|(?: `([\w, ]+)` \|)?", section, re.MULTILINE)
    return {(int(number), name, fields) for number, name, fields in cells}


def row(number, message_type):
    return number, message_type.__name__, ", ".join(message_type._fields)


def test_messages_are_documented_with_their_tags_and_fields():
    assert rows("Requests and responses") == {row(tag, message) for message, tag in TAGS.items()}


def test_commands_are_documented_with_their_opcodes_and_fields():
    assert rows("Operations") == {row(opcode, spec.command) for opcode, spec in COMMANDS.items()}


def test_every_error_code_that_a_server_sends_is_documented():
    codes = [code for code in ErrorCode if ErrorCode.OK < code < ErrorCode.UNAVAILABLE]
    assert rows("Error codes") == {(code.value, code.name, "") for code in codes}
