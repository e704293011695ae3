"""The arguments that select a range of keys, and the options for reading it."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple, Self

import click

from ...client import Clerk, Consistency, Item, Request, SortOrder, op
from ...kv.clerk.op.values import encode_key, key_range
from ..commands import combine
from .session import BYTES

KeyRange = tuple[bytes, bytes]
"""The key range `[start, end)`. An empty `start` or `end` means no bound on that side."""


class AliasedChoice(click.Choice[str]):
    """A case-insensitive choice that also accepts etcdctl's spellings."""

    def __init__(self, choices: list[str], aliases: Mapping[str, str]) -> None:
        super().__init__(choices, case_sensitive=False)
        self._aliases = aliases

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Replace an alias with the choice that it stands for, and reject an unknown choice."""
        return super().convert(self._aliases.get(value.lower(), value), param, ctx)


def _revision_option[F: Callable[..., Any]](*names: str, description: str) -> Callable[[F], F]:
    return click.option(*names, type=click.IntRange(0), default=0, metavar="N", help=description)


etcdctl_range = combine(
    click.argument("end", type=BYTES, required=False),
    click.option("--prefix", is_flag=True, help="Select all keys that start with KEY."),
    click.option("--from-key", is_flag=True, help="Select all keys from KEY onwards."),
)
"""A decorator that adds END, --prefix and --from-key, which turn KEY into a key range."""

prefix_or_bounds = combine(
    click.argument("prefix", type=BYTES, required=False),
    click.option("--start", type=BYTES, default="", metavar="KEY", help="Inclusive lower bound."),
    click.option("--end", type=BYTES, default="", metavar="KEY", help="Exclusive upper bound."),
)
"""A decorator that adds two ways to select a key range: PREFIX, or --start and --end."""

consistency_option = click.option(
    "--consistency",
    type=AliasedChoice(["linearizable", "lease", "stale"], {"l": "linearizable", "s": "stale"}),
    default="linearizable",
    show_default=True,
    help="The read consistency. Also accepts etcdctl's l and s.",
)

snapshot_options = combine(
    _revision_option("revision", "--rev", "--revision", description="Read at this revision."),
    consistency_option,
    _revision_option(
        *("min_create_revision", "--min-create-rev", "--min-create-revision"),
        description="Skip keys created before this revision.",
    ),
    _revision_option(
        *("max_create_revision", "--max-create-rev", "--max-create-revision"),
        description="Skip keys created after this revision.",
    ),
    _revision_option(
        *("min_mod_revision", "--min-mod-rev", "--min-mod-revision"),
        description="Skip keys last modified before this revision.",
    ),
    _revision_option(
        *("max_mod_revision", "--max-mod-rev", "--max-mod-revision"),
        description="Skip keys last modified after this revision.",
    ),
)
"""A decorator that adds the options for a read's revision, consistency and revision filters."""

listing_options = combine(
    click.option(
        "--limit",
        type=click.IntRange(0),
        default=0,
        metavar="N",
        help="Print at most N keys. 0 means no limit.",
    ),
    click.option(
        "sort_by",
        "--sort-by",
        "--sort",
        type=AliasedChoice(
            ["key", "value", "version", "create_revision", "mod_revision"],
            {"create": "create_revision", "modify": "mod_revision"},
        ),
        default="key",
        help="The sort order.",
    ),
    click.option(
        "--order",
        type=click.Choice(["ascend", "descend"], case_sensitive=False),
        default="ascend",
        help="The sort direction.",
    ),
    click.option("--reverse", is_flag=True, help="The same as --order descend."),
    click.option("--keys-only", is_flag=True, help="Print keys without their values."),
    click.option("--print-value-only", is_flag=True, help="Print values without their keys."),
)
"""A decorator that adds the options for how keys are listed, such as --limit and sort order."""


def select_range(key: bytes, end: bytes | None, *, prefix: bool, from_key: bool) -> KeyRange | None:
    """Convert KEY, END, --prefix and --from-key to a key range, or None for a single key."""
    if bool(end) + prefix + from_key > 1:
        raise ValueError("pass at most one of END, --prefix and --from-key")
    if prefix:
        return key_range(key)
    if from_key:
        return key, b""
    # Empty arguments may be unset shell variables, so they must not widen the range.
    return (encode_key(key), end) if end else None


class Query(NamedTuple):
    """A range read as given on the command line: its bounds, revision, filters and sort order."""

    start: bytes
    end: bytes
    revision: int
    consistency: Consistency
    min_create_revision: int
    max_create_revision: int
    min_mod_revision: int
    max_mod_revision: int
    limit: int = 0
    sort_by: SortOrder = "key"
    order: str = "ascend"
    reverse: bool = False
    keys_only: bool = False
    print_value_only: bool = False

    @classmethod
    def of(cls, prefix: bytes | None, start: bytes, end: bytes, **options: Any) -> Self:  # noqa: ANN401
        """Build the query of a command that has `prefix_or_bounds`."""
        return cls(*key_range(prefix, start, end), **options)

    @property
    def has_filters(self) -> bool:
        """Whether keys are filtered by their revisions."""
        create = self.min_create_revision or self.max_create_revision
        return bool(create or self.min_mod_revision or self.max_mod_revision)

    def scan(self, clerk: Clerk) -> Iterator[Item]:
        """Iterate over all matching keys in key order."""
        return clerk.scan(limit=self.limit or None, **self._arguments())

    def count_keys(self, clerk: Clerk) -> op.WithRevision[int]:
        """Count the matching keys, ignoring the limit."""
        request = op.count(
            start=self.start, end=self.end, revision=self.revision, consistency=self.consistency
        )
        counted = clerk.call(op.with_revision(request))
        if self.has_filters:  # the count request has no revision filters
            matches = self._replace(limit=0, keys_only=True).scan(clerk)
            return op.WithRevision(counted.revision, sum(1 for _ in matches))
        return counted

    def sorted(self) -> Request[list[Item]]:
        """Build a request that reads the matching keys in the selected order."""
        return op.sort(by=self.sort_by, limit=self.limit or None, **self._arguments())

    def _arguments(self) -> dict[str, Any]:
        arguments = self._asdict() | {"reverse": self.reverse or self.order == "descend"}
        for name in "limit", "sort_by", "order", "print_value_only":
            del arguments[name]
        return arguments
