"""Every operation of a clerk as a verb of the command line, made from its function's signature."""

import argparse
import os
import sys
from collections.abc import Callable, Collection, Iterable
from inspect import Parameter, signature
from typing import Any, NamedTuple, SupportsIndex, get_args

from ...client.clerk import Clerk
from ...kv.client import op
from ...kv.client.op import (
    Item,
    Page,
    Paginator,
    Request,
    Text,
    page,
    previous,
    sort,
    txn,
    with_revision,
)
from ...kv.commands.scan import PAGE_KEYS, PAGE_STEPS, SORT_OPTIONS
from ...messages.client import VALUE_BYTES_LIMIT
from .etcdctl import FILTERS, RANGED, add_range, choice_of, make_optional, translate
from .output import (
    DONE,
    MISSING,
    NOT_APPLIED,
    as_json,
    encode_json,
    fail,
    say,
    say_bytes,
    say_columns,
)

LEVELS = ("linearizable", "lease", "stale")


def put(
    key: Text,
    value: Text | None = None,
    *,
    lease: int = 0,
    ttl: float = 0,
    keep_lease: bool = False,
    keep_value: bool = False,
) -> Request[int]:
    """Set a key's value."""
    content = op.UNSET if value is None else value
    return op.put(
        key, content, lease=lease, ttl=ttl or None, keep_lease=keep_lease, keep_value=keep_value
    )


def delete_range(prefix: Text | None = None, start: Text = b"", end: Text = b"") -> Request[int]:
    """Delete all keys with a prefix, or in a range."""
    if prefix is None and not (start or end):
        raise ValueError("no range is named: prefix='' is every key")
    return op.delete_range(*op.key_range(prefix, start, end))


def count(
    prefix: Text | None = None,
    start: Text = b"",
    end: Text = b"",
    revision: int = 0,
    consistency: str = "linearizable",
) -> None:
    """Count the keys with a prefix, or in a range."""


def increment(key: Text, amount: int = 1) -> Request[int]:
    """Add to a counter."""
    return op.increment(key, amount)


def create(key: Text, value: Text) -> Request[bool]:
    """Set a key if it does not exist."""
    return op.create(key, value)


def grant(ttl: float, lease: int = 0) -> Request[int]:
    """Grant a lease."""
    return op.grant(ttl, lease=lease)


OPERATIONS: dict[str, Callable[..., Any]] = {
    "put": put,
    "append": op.append,
    "increment": increment,
    "delete": op.delete,
    "delete_range": delete_range,
    "create": create,
    "compare_and_set": op.compare_and_set,
    "get": op.get,
    "compact": op.compact,
    "grant": grant,
    "revoke": op.revoke,
    "attach": op.attach,
    "create_space": op.create_space,
    "drop_space": op.drop_space,
    "set_member": op.set_member,
    "set_learner": op.set_learner,
    "remove_member": op.remove_member,
    "lead": op.transfer_leadership,
}
"""What a shell can ask for, by name; `get` tells a missing value from an empty one by itself."""

RANGES: dict[str, Callable[..., Any]] = {"scan": Paginator, "count": count}
"""What takes several requests."""

OPTIONAL_WORDS = {"prefix", "amount"}
"""Arguments that may be left out and have no name on the command line."""

ETCDCTL_OPTIONS = {
    "revision": ["--rev"],
    "previous": ["--prev-kv"],
    "keep_lease": ["--ignore-lease"],
    "keep_value": ["--ignore-value"],
}
"""The aliases of our options, as etcdctl spells them."""

HINTS = {
    "value": "- reads it from the standard input",
    "lease": "the number of a lease",
    "ttl": "it ends after so many seconds",
    "keep_lease": "the key keeps the lease that it has",
    "keep_value": "the key keeps the value that it has; give no VALUE",
    "history": "so many of the store's last revisions can be read there; default: all that it has",
    "value_bytes_max": "how long a value may be there",
    "default": "what to print where there is no value",
    "revision": "read the state as it was at that revision",
    "consistency": "how fresh; default: linearizable",
    "prefix": "how the keys begin",
    "start": "where the range begins",
    "end": "the first key behind the range",
    "reverse": "the last key first",
    "limit": "at most so many keys",
    "keys_only": "without their values",
    "after": "what was changed after that revision; default: from now on",
    "previous": "the values before, too",
    "progress": "print the revision after so many seconds without a change; SIGUSR1 asks at once",
    "puts": "only what is deleted",
    "deletes": "only what is set",
    "min_create_revision": "only keys that were created at that revision or later",
    "max_create_revision": "or earlier",
    "min_mod_revision": "only keys that were last changed at that revision or later",
    "max_mod_revision": "or earlier",
}
"""What an argument means, wherever it occurs."""

FAILURES = {
    "delete": ("has no value", MISSING),
    "create": ("has a value already", NOT_APPLIED),
    "compare_and_set": ("has another value", NOT_APPLIED),
    "grant": ("exists already", NOT_APPLIED),
    "revoke": ("has ended already, or never was", MISSING),
    "create_space": ("exists already", NOT_APPLIED),
    "drop_space": ("does not exist", MISSING),
}
"""What False or 0 means, where an operation returns that for what it has not done."""

RESULTS = {"increment": "result", "delete_range": "result", "grant": "lease"}
"""Operations whose result is worth a line, and its name in JSON; others give a revision."""


Verb = Callable[[Clerk, argparse.Namespace], int]
"""Does it, and returns the exit code."""


class ShownResult(NamedTuple):
    """What an operation led to."""

    found: dict[str, Any]  # for --json
    shown: bytes = b""  # else
    complaint: str = ""
    code: int = DONE


def add_operation(parser: argparse.ArgumentParser, name: str) -> None:
    """The arguments of its function; `get` and `del` also have those of their verb for ranges."""
    request = (OPERATIONS | RANGES)[name]
    parser.set_defaults(run=perform, operation=name, previous=False, print_value_only=False)
    add_arguments(parser.add_argument, request)
    parser.set_defaults(default=None)  # `get` tells a missing value from an empty one
    if _is_write(name):
        about = "print the value that was there before"
        parser.add_argument("--previous", "--prev-kv", action="store_true", help=about)
    if name == "scan":
        _add_sort(parser.add_argument)
    if name in RANGED:
        add_range(parser, name)
        ranged = RANGED[name]
        add = parser.add_argument_group("for many keys").add_argument
        known = {"prefix", "start", "end", *signature(request).parameters}
        add_arguments(add, (OPERATIONS | RANGES)[ranged], known)
        if ranged == "scan":
            _add_sort(add)


def _add_sort(add: Callable[..., argparse.Action]) -> None:
    about = f"the first keys in that order, up to {PAGE_KEYS:,} of a range of {PAGE_STEPS:,}"
    add("--sort", "--sort-by", dest="by", type=choice_of, choices=SORT_OPTIONS, help=about)


def add_arguments(
    add: Callable[..., argparse.Action], request: Callable[..., Any], without: Collection[str] = ()
) -> None:
    """Those of a function: what has a default becomes an option."""
    for name, parameter in signature(request).parameters.items():
        if name == "timeout" or name in without:
            continue  # every verb has a timeout
        kind, default = parameter.annotation, parameter.default
        options = ["--" + name.replace("_", "-"), *ETCDCTL_OPTIONS.get(name, [])]
        hint = HINTS.get(name)
        if default is True:
            add("--no-" + name, dest=name, action="store_false", help=hint)
        elif kind is bool:
            add(*options, action="store_true", help=hint)
        elif name == "consistency":
            add(*options, type=choice_of, choices=LEVELS, default=default, help=hint)
        elif default is Parameter.empty:
            add(name, metavar=name.upper(), type=_type_of(kind), help=hint)
        elif name == "value":
            make_optional(add(name, metavar="VALUE", type=os.fsencode, help=hint))
        else:
            place = [name] if name in OPTIONAL_WORDS else options
            how = {"nargs": "?"} if name in OPTIONAL_WORDS else {}
            kind = _type_of(kind)
            add(*place, metavar=name.upper(), type=kind, default=default, help=hint, **how)


def given_to(request: Callable[..., Any], arguments: argparse.Namespace) -> dict[str, Any]:
    """The arguments of a function, as they were parsed."""
    parsed = vars(arguments)
    names = signature(request).parameters.keys() & parsed.keys() - {"timeout"}
    return {name: parsed[name] for name in names}


def run_verb(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Do what the arguments say, in the space that they name."""
    run: Verb = arguments.run
    return run(clerk if arguments.space is None else clerk.space(arguments.space), arguments)


def perform(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Do one operation, and print what it returns."""
    arguments = translate(arguments)
    if arguments.operation == "scan":
        if arguments.by not in (None, "key"):
            items: list[Item] = clerk.call(_sort(arguments))
            if len(items) == PAGE_KEYS != arguments.limit:
                fail(f"only the first {PAGE_KEYS:,} keys of a sorted range are printed", DONE)
            return _tell_items(items, arguments)
        return _tell_items(clerk.scan(**given_to(Paginator, arguments)), arguments)
    if arguments.operation == "count":
        number = _count(clerk, arguments)
        found = {"count": number, "revision": clerk.revision}
        say(encode_json(found) if arguments.json else str(number))
        return DONE
    request = request_of(arguments)
    revision, result = clerk.call(with_revision(request))
    return show(answer_of(arguments, request, result, revision), arguments)


def _count(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Count a range; only a scan has filters."""
    given = given_to(count, arguments)
    filters: dict[str, Any] = {name: getattr(arguments, name, 0) for name in FILTERS}
    if any(filters.values()):
        return sum(1 for _ in clerk.scan(**given, **filters, keys_only=True))
    return clerk.count(**given)


def request_of(arguments: argparse.Namespace) -> Request[Any]:
    """What to ask the cluster for; of a scan, its first page."""
    if arguments.operation == "scan":
        if arguments.by is not None:
            return _sort(arguments)
        return Paginator(**given_to(Paginator, arguments)).next() or page(limit=0)
    request = OPERATIONS[arguments.operation]
    given = given_to(request, arguments)
    if "value" in given:
        given["value"] = _value_of(arguments)
    made: Request[Any] = request(**given)
    if arguments.previous:
        return previous(made) if _is_write(arguments.operation) else _with_first_page(made)
    return made


def _value_of(arguments: argparse.Namespace) -> bytes | None:
    """Return VALUE; read the standard input if VALUE is - or, as in etcdctl, left out."""
    value: bytes | None = arguments.value
    if getattr(arguments, "keep_value", False):
        if value is not None:
            raise ValueError("a put that keeps the value takes no VALUE")
        return None
    if not arguments.lines and (value == b"-" or (value is None and not sys.stdin.isatty())):
        piped = sys.stdin.buffer.read(VALUE_BYTES_LIMIT + 1)  # enough to be refused
        value = piped if piped or value else None  # only - may set an empty value
    if value is None:
        raise ValueError("the following arguments are required: VALUE; see `clerk put --help`")
    return value


def _with_first_page(deletion: Request[int]) -> Request[Any]:
    """A transaction that reads a range, and deletes it."""
    command: Any = deletion.command
    return txn(then=[page(command.start, command.end), deletion])


def _sort(arguments: argparse.Namespace) -> Request[list[Item]]:
    given = given_to(sort, arguments)
    return sort(**{name: value for name, value in given.items() if value is not None})


def answer_of(
    arguments: argparse.Namespace,
    request: Request[Any],
    result: Any,  # noqa: ANN401 - as the operation returns it
    revision: int,
) -> ShownResult:
    """What to print of the result of a request."""
    if isinstance(result, list):  # it was sorted
        result = Page(revision, result, None)
    if isinstance(result, Page):
        return _shown_page(result, arguments)
    if arguments.operation == "delete_range" and arguments.previous:
        before, number = result.results
        return _shown_deleted(before.items, number, revision)
    if request.consistency is None:
        return _shown_write(arguments, result, revision)
    found = as_json("key", arguments.key) | as_json("value", result) | {"revision": revision}
    if result is None:
        return ShownResult(found, b"", f"{os.fsdecode(arguments.key)} has no value", MISSING)
    return ShownResult(found, _shown_value(result, arguments))


def show(answer: ShownResult, arguments: argparse.Namespace) -> int:
    """Print it; returns the exit code."""
    if arguments.json:
        say(encode_json(answer.found))
    else:
        tell(answer)
    return answer.code


def tell(answer: ShownResult) -> None:
    """Print it for a person."""
    if answer.shown:
        say_bytes(answer.shown)
    if answer.complaint:
        fail(answer.complaint, answer.code)


def _subject(given: dict[str, Any]) -> tuple[dict[str, Any], str]:
    """What an operation is about, for programs and for people."""
    if "key" in given:
        return as_json("key", given["key"]), os.fsdecode(given["key"])
    if "name" in given:
        return as_json("space", given["name"]), f"space {os.fsdecode(given['name'])}"
    if "lease" in given:
        return {"lease": given["lease"]}, f"lease {given['lease']}"
    return {}, ""


def _is_write(name: str) -> bool:
    """Whether it changes one key, and can tell what was there before."""
    return name in {"put", "append", "increment", "delete"}


def _shown_write(
    arguments: argparse.Namespace,
    result: Any,  # noqa: ANN401 - as the operation returns it
    revision: int,
) -> ShownResult:
    name = arguments.operation
    told, subject = _subject(given_to(OPERATIONS[name], arguments))
    shown = b"ok\n" * arguments.lines
    is_done = bool(result) or name not in FAILURES
    if arguments.previous:
        told["previous"] = result and _facts(result, keys_only=False)
        shown = _shown_value(result.value, arguments) if result else b""
    elif name in RESULTS:
        told[RESULTS[name]] = result
        shown = b"%d\n" % result
    told |= {"ok": is_done, "revision": revision}
    if is_done:
        return ShownResult(told, shown)
    sentence, code = FAILURES[name]
    return ShownResult(told, b"", f"{subject} {sentence}", code)


def _shown_deleted(items: list[Item], number: int, revision: int) -> ShownResult:
    before = [_facts(item, keys_only=False) for item in items]
    told = {"result": number, "previous": before, "ok": True, "revision": revision}
    lines = b"".join(b"%b\t%b\n" % (item.key, item.value) for item in items)
    complaint = f"more keys were deleted than printed; `get --rev {revision - 1}` reads them"
    return ShownResult(told, b"%d\n" % number + lines, complaint if len(items) < number else "")


def _shown_value(value: bytes, arguments: argparse.Namespace) -> bytes:
    """A pipe gets it byte by byte."""
    return value + b"\n" * (arguments.lines or sys.stdout.isatty())


def _shown_page(page: Page, arguments: argparse.Namespace) -> ShownResult:
    items = [_facts(item, keys_only=arguments.keys_only) for item in page.items]
    lines = b"".join(_line(item, arguments) for item in page.items)
    is_cut = page.rest is not None and len(items) != arguments.limit
    complaint = "there are more keys than a transaction returns" if is_cut else ""
    return ShownResult({"items": items, "more": is_cut}, lines, complaint)


def _type_of(kind: object) -> Callable[[str], Any]:
    """What makes an argument of a word; keys and values are the bytes that the shell gave."""
    kinds = get_args(kind) or (kind,)
    if int in kinds or SupportsIndex in kinds:
        return int
    if float in kinds:
        return float
    return str if bytes not in kinds and str in kinds else os.fsencode


def _tell_items(items: Iterable[Item], arguments: argparse.Namespace) -> int:
    """Columns on a terminal; else a line an item: the key, a tab, the value; or an object."""
    output = sys.stdout.buffer
    if sys.stdout.isatty() and not (arguments.json or arguments.print_value_only):
        say_columns(items)
        return DONE
    for item in items:
        if arguments.json:
            output.write(encode_json(_facts(item, keys_only=arguments.keys_only)).encode() + b"\n")
        else:
            output.write(_line(item, arguments))
    output.flush()
    return DONE


def _line(item: Item, arguments: argparse.Namespace) -> bytes:
    if arguments.print_value_only:
        return item.value + b"\n"
    return item.key + (b"" if arguments.keys_only else b"\t" + item.value) + b"\n"


def _facts(item: Item, *, keys_only: bool) -> dict[str, Any]:
    key, value, version, create_revision, mod_revision, lease, _ = item
    found = as_json("key", key) | ({} if keys_only else as_json("value", value))
    found |= {"version": version, "create_revision": create_revision, "mod_revision": mod_revision}
    return found | ({"lease": lease} if lease else {})
