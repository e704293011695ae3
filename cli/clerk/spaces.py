"""`clerk space list`."""

import argparse
import sys

from ...client.clerk import Clerk
from ...kv.client.op import spaces
from ...messages.codec import INTEGER_MAX
from .operations import add_arguments, given_to
from .output import DONE, encode_json, say, say_table


def add_spaces(parser: argparse.ArgumentParser) -> None:
    """Its arguments."""
    add_arguments(parser.add_argument, spaces)
    parser.set_defaults(run=list_spaces)


def list_spaces(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """A table on a terminal; else a name a line, or an object."""
    found = clerk.spaces(**given_to(spaces, arguments))
    if sys.stdout.isatty() and not arguments.json:
        rows = [
            (name, create_revision, "all" if history == INTEGER_MAX else history, value_bytes_max)
            for name, create_revision, history, value_bytes_max in found
        ]
        say_table([("space", "create_revision", "history", "value_bytes_max"), *rows])
        return DONE
    for space in found:
        facts = {"space": space.name} | space._asdict()
        del facts["name"]
        say(encode_json(facts) if arguments.json else space.name)
    return DONE
