"""Extends click's shell completion to global options and to the `--option=value` form."""

import glob
from collections.abc import Iterator

import click
from click.shell_completion import CompletionItem, ShellComplete, get_completion_class

from .global_options import GLOBAL_OPTIONS, global_options_end


def completion_variable(program: str) -> str:
    """Return the environment variable through which a shell asks the program for completions."""
    return f"_{program.upper()}_COMPLETE"


def completion_script(root: click.Command, shell: str) -> str:
    """Return the script that registers the program's completion with a shell."""
    # Click's fish script would cut each description at its first comma.
    return _completer(root, shell).source().replace('string split ","', 'string split -m 1 ","')


def complete(root: click.Command, shell: str) -> str:
    """Return shell completions for a partly typed command line.

    The shell passes that command line in environment variables.
    """
    completer = _completer(root, shell)
    args, incomplete = completer.get_completion_args()
    args = [word for word in args if word != "="]  # bash splits --option=value into three words
    items = completer.get_completions(args, incomplete)
    if global_options_end(args) >= len(args):  # no command has been typed yet
        options = {name: option for name, option in _options(root) if name in GLOBAL_OPTIONS}
        if args and GLOBAL_OPTIONS.get(args[-1]) and args[-1] in options:
            items = options[args[-1]].shell_complete(click.Context(root), incomplete)
        elif incomplete.startswith("-"):
            names = [name for name in options if name.startswith(incomplete)]
            items += [CompletionItem(name, help=options[name].help) for name in names]
    option, equals, value = incomplete.partition("=")
    if equals and option.startswith("-"):  # zsh and fish replace the whole word
        words = [item.value for item in items if item.type == "plain"]
        if len(words) < len(items):  # the shell would look for files that start with the option
            words = sorted(glob.glob(f"{glob.escape(value)}*"))  # noqa: PTH207 - keeps the spelling
        items = [CompletionItem(f"{option}={word}") for word in words]
    return "\n".join(map(completer.format_completion, items))


def _completer(root: click.Command, shell: str) -> ShellComplete:
    completer = get_completion_class(shell)
    assert completer, f"unsupported shell {shell}"
    return completer(root, {}, str(root.name), completion_variable(str(root.name)))


def _options(command: click.Command) -> Iterator[tuple[str, click.Option]]:
    """Yield the name and definition of each option of a command and of all its subcommands."""
    for param in command.params:
        if isinstance(param, click.Option):
            yield from ((name, param) for name in param.opts)
    if isinstance(command, click.Group):
        ctx = click.Context(command)
        for name in command.list_commands(ctx):
            if subcommand := command.get_command(ctx, name):
                yield from _options(subcommand)
