"""File arguments. `-` means standard input or standard output."""

import errno
import fcntl
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import wraps
from pathlib import Path
from typing import Any, BinaryIO

import click
from click.core import ParameterSource

from ..config import EMBEDDED_CONFIG, ConfigError
from ..platforms.files import partial_file, sync, sync_directory

STANDARD_STREAM = Path("-")

FILE = click.Path(path_type=Path, allow_dash=True, readable=False)
"""The click type of a file argument. Click does not check that the file exists or is readable."""


def config_and_data_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --config and --data to a command, which receives them as `config` and `data`."""

    @click.option(
        "--config",
        type=FILE,
        metavar="FILE",
        envvar="KVORUM_CONFIG",
        show_envvar=True,
        help="The config file. Default: ./config.yaml if it is Kvorum's.",
    )
    @click.option(
        "--data",
        type=click.Path(path_type=Path, readable=False),
        metavar="DIR",
        envvar="KVORUM_DATA",
        show_envvar=True,
        help="The directory for data and logs. Default: from the config, or ./data.",
    )
    @wraps(command)
    def wrapper(**kwargs: Any) -> None:  # noqa: ANN401 - the command's own parameters
        ctx = click.get_current_context()
        if ctx.obj is None:  # a line of a REPL or a transaction refuses --config with other advice
            _refuse_ignored_config(ctx)
        command(**kwargs)

    return wrapper


def _refuse_ignored_config(ctx: click.Context) -> None:
    """Keep a command that is meant for the cluster in --config away from an embedded node."""
    has_config_option = ctx.get_parameter_source("config") is ParameterSource.COMMANDLINE
    has_data_option = ctx.get_parameter_source("data") is ParameterSource.COMMANDLINE
    if has_data_option or not has_config_option:
        return
    variable = "KVORUM_DATA" if os.environ.get("KVORUM_DATA") else "KVORUM_DATA_DIRECTORY"
    data = os.environ.get(variable)
    if data and os.path.lexists(Path(data, EMBEDDED_CONFIG)):
        raise ConfigError(
            f"{variable} selects the embedded node in {data}, to which --config does not apply:"
            f" unset {variable} to use {ctx.params['config']}, or omit --config to use that node"
        )


def refuse_empty_path(_ctx: click.Context, _param: click.Parameter, text: str | None) -> str | None:
    """Refuse "", which pathlib would read as ".". Use this as a parameter's callback."""
    if text == "":  # usually an unset shell variable
        raise click.BadParameter("the path is empty; use `.` for the current directory")
    return text


@contextmanager
def seekable_input(path: Path) -> Iterator[BinaryIO]:
    """Open a file for reading. Standard input is first copied to a temporary file."""
    if path != STANDARD_STREAM:
        with path.open("rb") as file:
            yield file
        return
    with tempfile.TemporaryFile() as copy:
        shutil.copyfileobj(sys.stdin.buffer, copy)
        copy.seek(0)
        yield copy


@contextmanager
def atomic_output(path: Path | None) -> Iterator[BinaryIO]:
    """Open an output file so that a failed command never leaves a partial file at `path`.

    The data goes to a temporary file that only its owner can read. On success, that file
    is synced and renamed to `path`. Standard output (`-` or None), devices and pipes are written to
    directly.
    """
    if path is None or path == STANDARD_STREAM:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    if path.exists() and not path.is_file():
        with path.open("wb") as output:
            yield output
        return
    path = path.resolve()
    partial = partial_file(path)
    with suppress(FileNotFoundError), partial.open("r+b") as stale:  # left by a killed command
        _lock(stale, partial)
        partial.unlink()
    with os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as output:
        _lock(output, partial)
        try:
            yield output
            output.flush()
            sync(output.fileno())
            partial.replace(path)
        except BaseException:
            partial.unlink(missing_ok=True)
            raise
    sync_directory(path.parent)  # otherwise a power failure could undo the rename


def is_standard_output(path: Path) -> bool:
    """Whether writing to the path writes to standard output, as `-` and /dev/stdout do."""
    with suppress(OSError):
        return path == STANDARD_STREAM or os.path.samestat(
            path.stat(), os.fstat(sys.stdout.fileno())
        )
    return False


def _lock(file: BinaryIO, path: Path) -> None:
    """Lock a temporary output file, or raise OSError if another command is writing it.

    Only the lock holder may rename or delete the file.
    """
    with suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if os.path.samestat(os.fstat(file.fileno()), path.stat()):
            return
    raise OSError(errno.EBUSY, "another command is writing it", str(path))
