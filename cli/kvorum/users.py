"""Verbs for users, their keys and their roles, and the switch that limits access to users."""

import argparse
import json
import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from ...client.arguments import Target, ask_password, operator_of
from ...client.clerk import Clerk
from ...client.errors import KvorumError
from ...client.users import KINDS, Users
from ...config import ConfigError
from ...messages.access import ADMIN, READ, WRITE, Permission
from .selection import cluster_options, select_running

Act = Callable[[Users[Clerk], argparse.Namespace], list[str]]
"""Does what an action says, and returns the lines to print."""

Option = tuple[str, dict[str, Any]]

NAME: Option = ("name", {"metavar": "USER"})
ROLE: Option = ("role", {"metavar": "ROLE"})
ROLES: Option = (
    "--role",
    {"action": "append", "default": [], "help": "may be given several times"},
)
KEY: Option = ("--key", {"type": Path, "metavar": "FILE", "help": "write a key instead of asking"})
FILE: Option = ("file", {"type": Path, "metavar": "FILE"})
FINGERPRINT: Option = ("fingerprint", {"metavar": "KEY", "help": "as `keys show` names it"})
MAY: Option = ("may", {"choices": list(KINDS), "metavar": "|".join(KINDS)})
PREFIX: Option = ("--prefix", {"help": "only keys that begin so; default: all keys"})
SPACE: Option = ("--space", {"help": "only that space, '' being the one without a name"})


def _add_user(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    if given.key:
        add = partial(users.add, given.name, "", given.role)
        _write_key(given.key, given.name, add, users.clerk.target)
    else:
        users.add(given.name, _new_password(given.name), given.role)
    return [f"{given.name} is a user"]


def _set_password(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.set_password(given.name, _new_password(given.name))
    return [f"{given.name} has another password, and no keys any more"]


def _remove_user(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.remove(given.name)
    return [f"{given.name} is no user any more"]


def _list_users(users: Users[Clerk], _: argparse.Namespace) -> list[str]:
    return [f"{name:<16} {', '.join(roles) or 'no role'}" for name, roles, _ in users.users()]


def _give(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.give(given.name, given.role)
    return [f"{given.name} has the role {given.role}"]


def _take(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.take(given.name, given.role)
    return [f"{given.name} has not the role {given.role}"]


def _make_key(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    _write_key(given.file, given.name, partial(users.add_key, given.name), users.clerk.target)
    return [f"{given.file} is a key of {given.name}; those before stay valid until `keys revoke`"]


def _show_keys(users: Users[Clerk], _: argparse.Namespace) -> list[str]:
    return [f"{name:<16} {', '.join(keys)}" for name, _, keys in users.users()]


def _revoke_key(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.revoke_key(given.name, given.fingerprint)
    return [f"{given.name} has not the key {given.fingerprint} any more"]


def _allow(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.allow(given.role, given.may, given.prefix, space=given.space)
    return _list_roles(users, given)


def _forbid(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.forbid(given.role, given.may, given.prefix, space=given.space)
    return _list_roles(users, given)


def _remove_role(users: Users[Clerk], given: argparse.Namespace) -> list[str]:
    users.remove_role(given.role)
    return [f"there is no role {given.role} any more"]


def _list_roles(users: Users[Clerk], _: argparse.Namespace) -> list[str]:
    return [
        f"{role:<16} {_sentence_of(permission)}"
        for role, permissions in users.roles().items()
        for permission in permissions or [Permission(0, None)]
    ]


def _limit(users: Users[Clerk], _: argparse.Namespace) -> list[str]:
    users.limit()
    return ["only users are served; whoever can read cluster.key is an administrator"]


def _open(users: Users[Clerk], _: argparse.Namespace) -> list[str]:
    users.unlimit()
    return ["everybody is served"]


def _show_access(users: Users[Clerk], _: argparse.Namespace) -> list[str]:
    return ["only users are served" if users.is_limited() else "everybody is served"]


FAMILIES: dict[str, tuple[str, dict[str, tuple[str, Act, list[Option]]]]] = {
    "user": (
        "who may use the cluster",
        {
            "add": ("add a user, with a password or a key", _add_user, [NAME, ROLES, KEY]),
            "password": ("change a password, and revoke all keys", _set_password, [NAME]),
            "remove": ("remove a user", _remove_user, [NAME]),
            "list": ("print all users and their roles", _list_users, []),
            "give": ("give a role to a user", _give, [NAME, ROLE]),
            "take": ("take a role from a user", _take, [NAME, ROLE]),
        },
    ),
    "role": (
        "what users may do",
        {
            "allow": ("let a role read, write or administrate", _allow, [ROLE, MAY, PREFIX, SPACE]),
            "forbid": ("take back what `allow` has allowed", _forbid, [ROLE, MAY, PREFIX, SPACE]),
            "remove": ("remove a role, and take it from all users", _remove_role, [ROLE]),
            "list": ("print all roles, and what they allow", _list_roles, []),
        },
    ),
    "keys": (
        "the keys with which programs log in",
        {
            "make": ("write another key of a user to a file", _make_key, [NAME, FILE]),
            "show": ("print the fingerprints of all keys", _show_keys, []),
            "revoke": ("let a key be wrong from now on", _revoke_key, [NAME, FINGERPRINT]),
        },
    ),
    "access": (
        "whether only users are served",
        {
            "limit": ("serve only users, as their roles allow", _limit, []),
            "open": ("serve everybody", _open, []),
            "show": ("print which of both it is", _show_access, []),
        },
    ),
}
"""The verbs, and the actions of each: help, function, options."""


def run(arguments: argparse.Namespace) -> int:
    """Do one action, as the operator of the cluster."""
    config = select_running(arguments).config
    _, act, _ = FAMILIES[arguments.verb][1][arguments.action]
    try:
        with Clerk(operator_of(config)) as clerk:
            told = act(Users(clerk), arguments)
            facts = _facts(Users(clerk), act) if arguments.json else {}
    except (KvorumError, LookupError, ValueError) as error:
        raise ConfigError(str(error)) from None
    print(json.dumps({"told": told, **facts}) if arguments.json else "\n".join(told))
    return 0


def add_actions(parser: argparse.ArgumentParser, family: str) -> None:
    """The actions of a verb, and their options."""
    actions = parser.add_subparsers(dest="action", required=True, metavar="ACTION")
    cluster = cluster_options(argparse.SUPPRESS)  # a default would undo one before the action
    for name, (text, _, options) in FAMILIES[family][1].items():
        added = actions.add_parser(name, help=text, description=text, parents=[cluster])
        added.add_argument("--json", action="store_true", help="as one JSON object")
        for flags, settings in options:
            added.add_argument(flags, **settings)


def _facts(users: Users[Clerk], act: Act) -> dict[str, object]:
    """The fields that --json adds for an action that lists users, keys or access."""
    if act in {_list_users, _show_keys}:
        return {"users": [user._asdict() for user in users.users()]}
    return {"limited": users.is_limited()} if act is _show_access else {}


def _new_password(name: str) -> str:
    """Ask for a password twice; it is never an argument, which other users could read."""
    password = ask_password(f"new password of {name}: ")
    if not password or ask_password("again: ") != password:
        raise ConfigError("these were not twice the same password")
    return password


def _write_key(file: Path, name: str, enrol: Callable[[], bytes], cluster: Target) -> None:
    """Write a new key file with all that a client needs to connect; only its owner can read it.

    The file comes first: the cluster must not get a secret that nobody has.
    """
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise ConfigError(f"{file} exists: name a new file") from None
    with os.fdopen(descriptor, "w") as opened, ExitStack() as on_failure:
        on_failure.callback(file.unlink)
        public_key = cluster.encryption.told_to_users(cluster.endpoints)
        json.dump({"user": name, "secret": enrol().hex(), "public_key": public_key}, opened)
        opened.write("\n")
        on_failure.pop_all()


def _sentence_of(permission: Permission) -> str:
    may, space, first, last = permission
    kinds = {READ: "reads", WRITE: "writes", ADMIN: "administrates"}
    verb = kinds.get(may, "does nothing")
    if may == ADMIN:
        return "administrates everything"
    where = "in every space" if space is None else f"in space {space.decode(errors='replace')!r}"
    keys = f"from {first!r} up to {last!r}" if first or last else "all keys"
    return f"{verb} {keys} {where}" if may else verb
