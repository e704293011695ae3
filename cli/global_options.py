"""The options that may come before a command's name, as in `clerk --user ann get color`."""

from collections.abc import Sequence

GLOBAL_OPTIONS = {
    **dict.fromkeys(("--config", "--data", "--nodes", "--base-port"), 1),
    **dict.fromkeys(("--endpoints", "--user", "--password", "--login", "--public-key"), 1),
    **dict.fromkeys(("--space", "--timeout", "--command-timeout", "-w", "--write-out"), 1),
    **dict.fromkeys(("--json", "--password-stdin"), 0),
}
"""Options that may also precede the command's name, with the number of values each takes."""


def global_options_end(args: Sequence[str]) -> int:
    """Return the index of the first argument after the leading global options and their values."""
    end = 0
    while end < len(args) and (option := args[end].partition("=")[0]) in GLOBAL_OPTIONS:
        end += 1 if "=" in args[end] else 1 + GLOBAL_OPTIONS[option]
    return end
