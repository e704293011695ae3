"""The `kvorum` and `clerk` commands. Only this package parses arguments or prints.

Read `kvorum/main.py` or `clerk/main.py` first. The modules beside this one are shared by both.
"""

import sys

lazy from .. import platforms  # only once Ctrl-C is handled


def exit_if_unsupported(program: str) -> None:
    """Exit with an explanation on Windows, where the commands cannot even be imported."""
    try:
        platforms.check_platform()
    except platforms.UnsupportedPlatform as error:
        print(f"{program}: {error}", file=sys.stderr)
        sys.exit(2)
