"""The connection options of `kvorum` and `clerk`, their KVORUM_* variables, and password input."""

import getpass
import os
import sys
import warnings
from collections.abc import Callable
from functools import partial, wraps
from io import TextIOWrapper
from pathlib import Path
from typing import Any, NamedTuple

import click
from click.core import ParameterSource

from ..client import Target
from ..client.target import check_target, parse_endpoints, resolve_target
from ..config import ConfigError
from .commands import as_invalid_input


class ConnectionOptions(NamedTuple):
    """Where to connect and how to log in, as given on the command line or in the environment."""

    endpoints: str | None = None
    user: str | None = None
    password: str | None = None
    password_stdin: bool = False
    login: Path | None = None
    public_key: str | None = None

    def target(self, default: Callable[[], Target]) -> Target:
        """Build the client's connection settings, prompting for the password if necessary.

        Args:
            default: Returns the connection settings to use if the user gave no endpoints.

        Raises:
            ConfigError: An endpoint, the key file or the public key is invalid or missing.
        """
        with as_invalid_input(ValueError):
            servers = self._parse_endpoints(self.endpoints) if self.endpoints else default()
        key_file = Path("/dev/stdin") if self.login == Path("-") else self.login
        target = resolve_target(servers, key_file or self._credentials(servers), self.public_key)
        check_target(target)  # a gateway must fail at startup, not at its first request
        return named_after_command(target)

    def _parse_endpoints(self, endpoints: str) -> Target | list[str]:
        if "://" in endpoints:
            return resolve_target(endpoints, public_key=self.public_key)
        return parse_endpoints(endpoints)

    def _credentials(self, servers: Target | list[str]) -> tuple[str, str] | None:
        user = self.user
        if not user and (self.password is not None or self.password_stdin):
            url_login = servers.credentials if isinstance(servers, Target) else None
            user = url_login.user if url_login else None
            if not user:
                raise ConfigError("a password needs a user: pass --user NAME")
        if not user:
            return None
        name, colon, password = user.partition(":")
        if self.password is not None:
            return name, self.password
        if colon:
            return name, password
        if self.password_stdin:
            return name, _read_password_line()
        return name, os.environ.get("KVORUM_PASSWORD") or prompt_password(f"Password for {name}: ")


def named_after_command(target: Target) -> Target:
    """Make `kvorum top` show the running command, such as `kvorum backup run`, as the client."""
    context = click.get_current_context(silent=True)  # other threads have none
    return target._replace(name=context.command_path) if context else target


def connection_options(
    command: Callable[..., Any], *, hide_endpoints: bool = False, prefix: str = ""
) -> Callable[..., Any]:
    """Add the connection options to a command, which receives them as `connection`."""

    @click.option(
        "--endpoints",
        hidden=hide_endpoints,
        metavar="HOST:PORT,...",
        envvar="KVORUM_ENDPOINTS",
        show_envvar=True,
        help="Connect to these nodes, or to a kvorum:// URL, instead of using the config file.",
    )
    @click.option(
        f"--{prefix}user",
        "user",
        metavar="NAME[:PASSWORD]",
        envvar="KVORUM_USER",
        show_envvar=True,
        help="Log in as this user. The password comes from KVORUM_PASSWORD or a prompt.",
    )
    @click.option(
        f"--{prefix}password",
        "password",
        metavar="PASSWORD",
        help="The user's password. Other users of this machine can see it in the process list.",
    )
    @click.option(
        f"--{prefix}password-stdin",
        "password_stdin",
        is_flag=True,
        help="Read the password from standard input.",
    )
    @click.option(
        "--login",
        type=click.Path(path_type=Path, allow_dash=True),
        metavar="FILE",
        envvar="KVORUM_LOGIN",
        show_envvar=True,
        help="Log in with a user's key file.",
    )
    @click.option(
        "--public-key",
        metavar="HEX",
        envvar="KVORUM_PUBLIC_KEY",
        show_envvar=True,
        help="The cluster's public key, from `kvorum key show`.",
    )
    @wraps(command)
    def wrapper(**kwargs: Any) -> None:  # noqa: ANN401 - the command's own parameters
        # Any option that selects a cluster takes priority over KVORUM_ENDPOINTS.
        source = click.get_current_context().get_parameter_source
        selectors = map(source, ("config", "data", "nodes", "base_port"))
        if (
            ParameterSource.COMMANDLINE in selectors
            and source("endpoints") is ParameterSource.ENVIRONMENT
        ):
            kwargs["endpoints"] = None
        values = [kwargs.pop(name) for name in ConnectionOptions._fields]
        command(connection=ConnectionOptions(*values), **kwargs)

    return wrapper


login_options = partial(connection_options, hide_endpoints=True)
"""For a command that normally needs only the login options. Its help omits --endpoints."""

destination_options = partial(connection_options, prefix="kvorum-")
"""For a command whose --user and --password are another store's."""


def read_new_password(name: str) -> str:
    """Get a new password from KVORUM_NEW_PASSWORD, piped input, or a prompt with confirmation.

    Prefer these to a command-line argument, which other users of the machine can see.
    """
    if password := os.environ.get("KVORUM_NEW_PASSWORD"):
        return password
    if not sys.stdin.isatty():
        return _read_password_line()
    password = prompt_password(f"New password for {name}: ")
    if prompt_password("Repeat the password: ") != password:
        raise ConfigError("the passwords do not match")
    return password


def _read_password_line() -> str:
    # The text layer would read ahead, and swallow a value or a file that follows the password.
    stdin = sys.stdin.buffer if isinstance(sys.stdin, TextIOWrapper) else sys.stdin
    if password := os.fsdecode(stdin.readline()).rstrip("\r\n"):
        return password
    raise ConfigError("expected a password on standard input")


def prompt_password(
    prompt: str, advice: str = "set KVORUM_PASSWORD, or pass --password-stdin"
) -> str:
    """Read a password from the terminal. Without a terminal, fail with `advice`."""
    try:
        with warnings.catch_warnings(action="error", category=getpass.GetPassWarning):
            password = getpass.getpass(prompt)
    except getpass.GetPassWarning:
        raise ConfigError(f"cannot prompt for a password without a terminal: {advice}") from None
    except EOFError:
        password = ""
    if not password:
        raise ConfigError("no password was entered")
    return password
