"""The click classes and error handling shared by the `kvorum` and `clerk` commands."""

import difflib
import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from io import StringIO
from itertools import pairwise, takewhile
from typing import Any

import click

from ..config import ConfigError
from ..platforms.systemd import with_priority
from .completion import complete, completion_script, completion_variable
from .global_options import global_options_end
from .imports import importing
from .interrupt import exit_on_interrupt
from .output import JSON_FLAG, ExitCode, print_json, report

EXIT_CODES = {
    ExitCode.OK: "Success.",
    ExitCode.FAILED: "The operation failed or did not finish.",
    ExitCode.INVALID: "Invalid arguments, config or data.",
    ExitCode.INTERRUPTED: "Interrupted with Ctrl-C or a signal.",
}

CONTEXT_SETTINGS = {"help_option_names": ["-h", "--help"], "max_content_width": 100}


class CommandError(click.ClickException):
    """Ends a command with a one-line message and a specific exit code."""

    def __init__(self, message: str, code: ExitCode) -> None:
        super().__init__(message)
        self.code = code


class Command(click.Command):
    """A command that accepts --json and whose help ends with examples and exit codes."""

    def __init__(
        self,
        *args: Any,  # noqa: ANN401 - passed on to click
        examples: Sequence[str],
        exit_codes: Mapping[ExitCode, str] | None = None,
        **kwargs: Any,  # noqa: ANN401
    ) -> None:
        """Create a command.

        Args:
            *args: See `click.Command`.
            examples: Example command lines to show in the help.
            exit_codes: The meaning of each exit code, for the help. These extend or replace the
                defaults in `EXIT_CODES`.
            **kwargs: See `click.Command`.
        """
        super().__init__(*args, **kwargs)
        self.examples = examples
        self.exit_codes = dict(sorted({**EXIT_CODES, **(exit_codes or {})}.items()))
        self.params.append(
            click.Option(
                ["--json"],
                is_flag=True,
                expose_value=False,
                callback=lambda ctx, _, value: ctx.meta.update({JSON_FLAG: value}),
                help="Print the output as JSON.",
            )
        )

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        with formatter.section("Examples"):
            for example in self.examples:
                formatter.write(f"  {example}\n")
        with formatter.section("Exit codes"):
            formatter.write_dl([(str(code.value), text) for code, text in self.exit_codes.items()])


class Group(click.Group):
    """A group that lists its commands in the order of definition, and can import them on demand."""

    command_class = Command

    def __init__(
        self,
        *args: Any,  # noqa: ANN401 - passed on to click
        lazy_commands: Mapping[str, str] | None = None,
        aliases: Mapping[str, str] | None = None,
        suggestions: Mapping[str, Sequence[str]] | None = None,
        **kwargs: Any,  # noqa: ANN401
    ) -> None:
        """Create a group.

        Args:
            *args: See `click.Group`.
            lazy_commands: Maps each command's name to its definition, as `module.function`.
            aliases: Maps alternative names, which the help omits, to command names.
            suggestions: Maps nonexistent commands that users may try to suggested command lines.
            **kwargs: See `click.Group`.
        """
        super().__init__(*args, **kwargs)
        self._lazy_commands = lazy_commands or {}
        self._aliases = aliases or {}
        self._suggestions = suggestions or {}

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        return list(dict.fromkeys([*self._lazy_commands, *self.commands]))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        name = self._aliases.get(cmd_name, cmd_name)
        if name in self._lazy_commands and name not in self.commands:
            module, _, attribute = self._lazy_commands[name].rpartition(".")
            with importing():
                self.commands[name] = getattr(import_module(module), attribute)
        return super().get_command(ctx, name)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, allowing global options to come before the subcommand's name.

        Click expects a subcommand's options after its name, so global options are moved there.
        """
        end = global_options_end(args)
        return super().parse_args(ctx, [*args[end : end + 1], *args[:end], *args[end + 1 :]])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command. For an unknown name, suggest a nested or similar command."""
        name = args[0]
        if not ctx.resilient_parsing and self.get_command(ctx, name) is None:
            suggestions = self._suggestions.get(name) or self._nested_or_similar(ctx, name)
            if suggestions:
                choices = " or ".join(f"'{suggestion}'" for suggestion in suggestions)
                ctx.fail(f"No such command '{name}'. Did you mean {choices}?")
        return super().resolve_command(ctx, args)

    def _nested_or_similar(self, ctx: click.Context, name: str) -> list[str]:
        groups = {other: self.get_command(ctx, other) for other in self.list_commands(ctx)}
        nested = [
            f"{ctx.command_path} {other} {name}"
            for other, group in groups.items()
            if isinstance(group, click.Group) and name in group.commands
        ]
        similar = difflib.get_close_matches(name, groups, n=1)
        return nested or [f"{ctx.command_path} {other}" for other in similar]


def combine[F: Callable[..., Any]](*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """Return one decorator with the effect of these, written in this order."""

    def apply(command: F) -> F:
        for decorator in reversed(decorators):
            command = decorator(command)
        return command

    return apply


def completion_command(program: str) -> click.Command:
    """Build the `completion` command of a program."""

    @click.command(
        cls=Command,
        examples=[
            f'eval "$({program} completion bash)"  # in ~/.bashrc',
            f'eval "$({program} completion zsh)"   # in ~/.zshrc',
            f"{program} completion fish > ~/.config/fish/completions/{program}.fish",
        ],
    )
    @click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
    @click.pass_context
    def completion(ctx: click.Context, /, shell: str) -> None:
        """Print a shell completion script."""
        report(completion_script(ctx.find_root().command, shell))

    return completion


def run(
    root: click.Command,
    argv: Sequence[str] | None,
    failure_types: Callable[[], tuple[type[Exception], ...]] = lambda: (),
) -> int:
    """Run a command line, report any error as one sentence, and return the exit code.

    Args:
        root: The program's top-level group.
        argv: The arguments, or None for `sys.argv`.
        failure_types: Returns the exception types to report with `ExitCode.FAILED`. It is called
            only after an error, so it can import them on demand.
    """
    program, args = str(root.name), list(sys.argv[1:] if argv is None else argv)
    if instruction := os.environ.get(completion_variable(program)):
        shell, _, action = instruction.partition("_")
        click.echo(completion_script(root, shell) if action == "source" else complete(root, shell))
        return ExitCode.OK
    as_json = _requests_json(args)  # parsing may fail before click has seen the flag
    try:
        with root.make_context(program, args) as ctx:
            root.invoke(ctx)
    except click.exceptions.Exit as request:
        return int(request.exit_code)
    except CommandError as error:
        _report_error(program, error.message, as_json=as_json)
        return error.code
    except click.ClickException as error:
        error.show(usage := StringIO())
        print(_hide_passwords(usage.getvalue()), end="", file=sys.stderr)
        if as_json:
            print_json({"done": False, "message": _hide_passwords(error.format_message())})
        return error.exit_code
    except KeyboardInterrupt, click.Abort:
        exit_on_interrupt()  # in case of a second Ctrl-C during shutdown
        return ExitCode.INTERRUPTED
    except BrokenPipeError:  # the reader exited early, as `head` does
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except Exception as error:
        has_failed = isinstance(error, failure_types())
        if not (has_failed or isinstance(error, ConfigError | OSError)):
            raise
        _report_error(program, describe_error(error), as_json=as_json)
        return ExitCode.FAILED if has_failed else ExitCode.INVALID
    return ExitCode.OK


def describe_error(error: Exception) -> str:
    """Return the text to show the user for an exception, without a traceback."""
    if isinstance(error, click.ClickException):
        return error.format_message()
    if isinstance(error, OSError) and error.filename:
        return f"{error.filename}: {error.strerror}"
    return str(error)


def _hide_passwords(message: str) -> str:
    """Replace the password of any URL in an error message with `***`."""
    # Accept a single slash too: a URL that was parsed as a `Path` has lost its second one.
    return re.sub(r"(:/+[^\s:/]*:)\S*@", r"\1***@", message)


def _report_error(program: str, message: str, *, as_json: bool) -> None:
    message = _hide_passwords(message)
    if as_json:
        with suppress(OSError):  # the error may be that the output cannot be written
            print_json({"done": False, "message": message})
    print(with_priority("error", f"{program}: {message}"), file=sys.stderr)


def _requests_json(args: Sequence[str]) -> bool:
    args = list(takewhile("--".__ne__, args))
    flags = {*args, *(f"{option}={value}" for option, value in pairwise(args))}
    return not flags.isdisjoint({"--json", "-w=json", "-wjson", "--write-out=json"})


@contextmanager
def as_invalid_input(*types: type[Exception]) -> Iterator[None]:
    """Report these exceptions of the block as the user's mistake, with `ExitCode.INVALID`."""
    try:
        yield
    except types as error:
        raise ConfigError(str(error)) from None
