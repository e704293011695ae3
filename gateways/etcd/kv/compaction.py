"""A compaction of etcd keeps one revision more than one of Kvorum.

After etcd has compacted a revision, a watch can still begin with the events of that revision. For
these events the nodes need the state before it. So they keep that state, and the gateway hides it.
"""

from collections.abc import Iterable
from typing import Any

from ....client.errors import Compacted
from ....kv.client import op
from ....kv.commands.command import Request
from ..protobuf.etcdserverpb_pb2 import RequestOp
from .ranges import span_of

ANY_RANGE = b"\0", b"\0\0"


def compact(revision: int) -> Request[Any]:
    """Forget what was before a revision; fails if that is done, or the revision is a future one."""
    is_new = [probe(*ANY_RANGE, revision - 1)] if revision > 1 else []
    is_reached = op.page(*ANY_RANGE, revision, limit=0)
    return op.txn(then=[*is_new, is_reached, op.compact(revision - 1)])


def probe(first: bytes, last: bytes, revision: int, level: str = "linearizable") -> Request[Any]:
    """Fails if clients of etcd cannot read this range at that revision any more."""
    if revision == 1:  # a read takes the revision 0 for the present; a compare does not
        return op.txn([op.unchanged(0, first=first, last=last)])
    return op.page(first, last, revision - 1, limit=0, level=level)


def probes(operations: Iterable[RequestOp]) -> list[Request[Any]]:
    """For a transaction: the probe of its oldest read, if it reads the past."""
    past = [each.request_range for each in operations if each.request_range.revision > 0]
    return [probe(*span_of(min(past, key=lambda read: read.revision)))] if past else []


def revision_in(error: Compacted) -> int:
    """The first revision that clients of etcd can read and watch."""
    return error.limit + 1
