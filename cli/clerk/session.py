"""The options that every `clerk` command shares, and the connection that they select."""

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import wraps
from pathlib import Path
from typing import Any, NamedTuple

import click
from click.core import ParameterSource

from ...client import (
    Clerk,
    CrossShard,
    KvorumError,
    OutcomeUnknown,
    Request,
    Target,
    load_target,
    op,
    operator_target,
)
from ...client.target import TIMEOUT_S
from ...config import LAUNCHER_RECORD, ConfigError, find_config, load, seconds
from ...kv.clerk.op.admin import list_regions
from ...platforms.descriptors import inheritable_descriptors
from ...platforms.files import exists
from ..commands import CommandError
from ..durations import Duration
from ..files import config_and_data_options
from ..options import ConnectionOptions, connection_options
from ..output import ExitCode, wants_json
from .output import Result
lazy from ...cluster.embedded.commands import keep_running
lazy from ...cluster.handle import Selector
lazy from ..kvorum.selection import select_existing

BYTES = click.types.FuncParamType(os.fsencode)
"""The click type of keys and values: exactly the bytes that the shell passed."""

WRITE_EXIT_CODES = {
    ExitCode.FAILED: "The write was not applied.",
    ExitCode.UNKNOWN: "The request timed out, and may or may not have been applied.",
}
MISSING_KEY = {ExitCode.NOT_FOUND: "The key does not exist."}

CONNECTION_PARAMETERS = (*ConnectionOptions._fields, "config", "data", "timeout")


class Operation(NamedTuple):
    """The request that a CLI command sends, and the function that formats the response."""

    request: Request[Any]
    render: Callable[[Any, int], Result]


class CliSession(NamedTuple):
    """The connection and output settings with which a `clerk` command runs.

    Commands inside a REPL or a transaction inherit the session of the enclosing command.

    Attributes:
        connection: The client, set to the selected keyspace.
        timeout: The timeout of a request, in seconds.
        as_json: Whether to print JSON.
        is_nested: Whether the command runs inside a REPL or a transaction. Such a command never
            reads standard input, and always ends its output with a newline.
        branch: Inside a transaction, the list to which commands add their operations instead of
            running them.
        arguments: The options with which another command reaches the same cluster and space.
        descriptors: The file descriptors that `clerk` has inherited, and passes on to the user's
            programs along with the standard streams.
    """

    connection: Clerk
    timeout: float
    as_json: bool = False
    is_nested: bool = False
    branch: list[Operation] | None = None
    arguments: tuple[str, ...] = ()
    descriptors: tuple[int, ...] = ()

    @property
    def clerk(self) -> Clerk:
        """The cluster client, for CLI commands that use it directly instead of calling `execute`.

        Raises:
            ValueError: The command is part of a `clerk txn` transaction, which can only queue
                requests through `execute`.
        """
        if self.branch is not None:
            name = click.get_current_context().info_name
            raise ValueError(f"{name} cannot be used in a transaction")
        return self.connection

    def execute[T](self, request: Request[T], render: Callable[[T, int], Result]) -> None:
        """Send a request and print its result, or add it to the enclosing transaction."""
        if self.branch is None:
            revision, result = self.connection.call(op.with_revision(request))
            self.finish(render(result, revision))
        else:
            in_space = op.in_space(self.connection.target.space, request)
            self.branch.append(Operation(in_space, render))

    def finish(self, result: Result) -> None:
        """Print a command's result. If its exit code is nonzero, end the command with that code."""
        result.show(as_json=self.as_json)
        if result.exit_code:
            raise click.exceptions.Exit(result.exit_code)

    def run_line(self, words: Sequence[str]) -> None:
        """Run another command on this session's connection."""
        root = click.get_current_context().find_root().command
        with root.make_context(root.name, list(words), obj=self._replace(is_nested=True)) as ctx:
            root.invoke(ctx)


def is_sharded(clerk: Clerk, space: bytes) -> bool:
    """Return whether a space exists and is sharded."""
    return bool(space and clerk.call(list_regions(space)).spaces)


def pass_session(command: Callable[..., None]) -> Callable[..., None]:
    """Add the shared options to a command, which receives a `CliSession` as its first argument."""

    @click.option("--space", type=BYTES, metavar="NAME", help="Use this space, not the default.")
    @config_and_data_options
    @connection_options
    @click.option(
        "--timeout",
        "--command-timeout",
        "timeout",
        type=Duration(),
        default=TIMEOUT_S,
        show_default=True,
        help="The timeout of each request, in seconds or with a unit: 500ms, 90s, 1h30m.",
    )
    @click.option(
        "-w",
        "--write-out",
        type=click.Choice(["simple", "json"]),
        help="The output format. `-w json` is the same as --json.",
    )
    @wraps(command)
    def wrapper(
        space: bytes | None,
        config: Path | None,
        data: Path | None,
        connection: ConnectionOptions,
        timeout: float,
        write_out: str | None,
        **kwargs: Any,  # noqa: ANN401 - the command's own parameters
    ) -> None:
        with _exit_codes(), _open_session(connection, config, data, timeout) as session:
            clerk = session.connection if space is None else session.connection.space(space)
            as_json = wants_json() or (write_out == "json" if write_out else session.as_json)
            arguments = (*session.arguments, *_destination_arguments())
            current = session._replace(connection=clerk, as_json=as_json, arguments=arguments)
            command(current, **kwargs)

    return wrapper


def _destination_arguments() -> Iterator[str]:
    """Yield the command line's options that select a cluster and a space, without passwords."""
    ctx = click.get_current_context()
    for name in "config", "data", "endpoints", "public_key", "login", "user", "space":
        if ctx.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
            continue
        value = os.fsdecode(ctx.params[name])
        if name == "user":
            value, _, _ = value.partition(":")
        elif name == "endpoints":
            value = re.sub(r"(://[^:/]*):.*@", r"\1@", value)
        yield "--" + name.replace("_", "-")
        yield value


@contextmanager
def _exit_codes() -> Iterator[None]:
    try:
        yield
    except OutcomeUnknown as error:
        raise CommandError(str(error), ExitCode.UNKNOWN) from None
    except CrossShard as error:
        raise CommandError(str(error), ExitCode.INVALID) from None
    except KvorumError as error:
        raise CommandError(str(error), ExitCode.FAILED) from None
    except ValueError as error:
        raise CommandError(str(error), ExitCode.INVALID) from None


@contextmanager
def _open_session(
    options: ConnectionOptions, config: Path | None, data: Path | None, timeout: float
) -> Iterator[CliSession]:
    ctx = click.get_current_context()
    explicit = {
        name
        for name in CONNECTION_PARAMETERS
        if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE
    }
    if isinstance(ctx.obj, CliSession):
        if explicit:
            option = min(explicit).replace("_", "-")
            raise ValueError(
                f"--{option} cannot be used in a REPL or a transaction: pass it when starting clerk"
            )
        yield ctx.obj
        return
    if "endpoints" in explicit and not options.endpoints:
        raise ConfigError("--endpoints is empty: pass at least one host:port")
    descriptors = inheritable_descriptors()  # before a C library can open one of its own
    with ExitStack() as stack:
        target = options.target(lambda: _local_target(config, data, stack))
        clerk = stack.enter_context(Clerk(target, timeout=seconds("--timeout", timeout)))
        yield CliSession(clerk, timeout, descriptors=descriptors)


def _local_target(config: Path | None, data: Path | None, stack: ExitStack) -> Target:
    """Find the local cluster. An embedded node is kept running until `stack` is closed."""
    file = config or find_config()
    if data is None:
        was_started_here = not config and exists(load(file).data_directory / LAUNCHER_RECORD)
        if not was_started_here:
            return load_target(file)
    cluster = select_existing(Selector(config, data))
    if cluster.embedded_node:
        stack.enter_context(keep_running(cluster))
    return operator_target(cluster.config)
