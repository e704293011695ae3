"""The types that a clerk gives to compound results."""

from typing import get_args, get_type_hints

from kvorum.kv.commands import COMMANDS
from kvorum.kv.commands.spec import Fields
from kvorum.kv.commands.transaction import PutMany, Transaction


def is_compound(hint) -> bool:
    arguments = get_args(hint)
    has_positions = getattr(hint, "__origin__", None) is tuple and ... not in arguments
    is_record = hint == Fields or hasattr(hint, "_fields")
    return has_positions or is_record or any(map(is_compound, arguments))


def test_every_command_with_a_compound_result_declares_its_decoder():
    undeclared = {
        spec.command
        for spec in COMMANDS.values()
        if is_compound(get_type_hints(spec.command.apply)["return"]) and not spec.decode_result
    }

    assert undeclared == {Transaction, PutMany}  # their results are decoded with their commands
