"""Builders for requests and compares, and the types of their results.

`op.put("a", "1")` describes the same write as `clerk.put("a", "1")` without sending it. Pass
requests to `clerk.txn`, `clerk.batch`, `clerk.submit` or `clerk.call`, which apply the clerk's
space and codec. The `Clerk` methods of the same names document the arguments.

Compares are the conditions of a transaction: `op.version("a") == 0`, `op.exists("a")`.

`__all__` lists what applications can use. The rest of this package's modules is internal; read
requests.py first.
"""

from ...commands.transaction import Compare
from .admin import create_space, drop_space, spaces
from .compares import (
    create_revision,
    exists,
    lease,
    missing,
    mod_revision,
    unchanged,
    value,
    version,
)
from .requests import (
    Request,
    append,
    attach,
    clock,
    compare_and_set,
    contains,
    count,
    create,
    delete,
    delete_prefix,
    delete_range,
    expire,
    get,
    grant,
    in_space,
    increment,
    keep_alive,
    lookup,
    page,
    persist,
    previous,
    put,
    put_many,
    revoke,
    sort,
    time_to_live,
    ttl,
    txn,
    wall_clock,
    with_revision,
)
from .results import Item, LeaseInfo, Page, SpaceInfo, TxnResult, WithRevision
from .values import Consistency, Duration, Text

__all__ = [
    "Compare",
    "Consistency",
    "Duration",
    "Item",
    "LeaseInfo",
    "Page",
    "Request",
    "SpaceInfo",
    "Text",
    "TxnResult",
    "WithRevision",
    "append",
    "attach",
    "clock",
    "compare_and_set",
    "contains",
    "count",
    "create",
    "create_revision",
    "create_space",
    "delete",
    "delete_prefix",
    "delete_range",
    "drop_space",
    "exists",
    "expire",
    "get",
    "grant",
    "in_space",
    "increment",
    "keep_alive",
    "lease",
    "lookup",
    "missing",
    "mod_revision",
    "page",
    "persist",
    "previous",
    "put",
    "put_many",
    "revoke",
    "sort",
    "spaces",
    "time_to_live",
    "ttl",
    "txn",
    "unchanged",
    "value",
    "version",
    "wall_clock",
    "with_revision",
]
