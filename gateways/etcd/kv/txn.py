"""Validates etcd transactions and translates them to Kvorum's."""

from collections.abc import Iterator, Sequence
from functools import partial
from heapq import heappop, heappush
from operator import attrgetter, eq, gt, lt, ne
from typing import Any, Literal, NamedTuple

from msgspec import Struct

from ....client import Codec, Compare, Request, TxnResult, op
from ....kv.clerk.op.values import UNSET
from ....kv.commands.command import Command
from ....kv.commands.leases import Grant
from ....kv.commands.put import NO_HEADROOM, Put, PutWithOptions
from ....kv.commands.transaction import BranchResult, Transaction
from ....kv.commands.validate import NESTING_MAX
from ....messages.client import KEY_BYTES_LIMIT
from ..calls import CallFailed, StatusCode
from ..protobuf import etcdserverpb_pb2 as pb
from ..services import errors
from ..services.errors import failed
from . import ranges

FIRST_PAGE_KEYS = 100
"""The most keys of one range that are read inside a transaction. The rest are read after it.

The limit is low because every replica executes a transaction and stores its result, whereas only
one node executes a separate read.
"""

_TARGETS = {
    pb.Compare.VERSION: (op.version, "version"),
    pb.Compare.CREATE: (op.create_revision, "create_revision"),
    pb.Compare.MOD: (op.mod_revision, "mod_revision"),
    pb.Compare.VALUE: (op.value, "value"),
    pb.Compare.LEASE: (op.lease, "lease"),
}
"""Maps each etcd compare target to its Kvorum builder and the protobuf field with the operand."""

_RELATIONS = {
    pb.Compare.EQUAL: eq,
    pb.Compare.NOT_EQUAL: ne,
    pb.Compare.LESS: lt,
    pb.Compare.GREATER: gt,
}

_COMMAND = attrgetter("command")


class Txn(NamedTuple):
    """A validated etcd transaction.

    Attributes:
        request: The equivalent Kvorum request. Its result may contain reads to repeat.
        success: The operations that run if all compares hold.
        failure: The operations that run otherwise.
    """

    request: Request[TxnResult]
    success: list[Operation]
    failure: list[Operation]

    def leaves(self) -> Iterator[Operation]:
        """Yield the ranges, puts and deletes of both branches, including nested ones."""
        for operation in self.success + self.failure:
            if operation.kind == "txn":
                yield from operation.request.leaves()
            else:
                yield operation

    def is_serializable(self) -> bool:
        """Return whether the transaction has serializable ranges, and no other operations."""
        operations = self.success + self.failure
        return bool(operations) and all(
            each.kind == "range" and each.request.serializable for each in operations
        )


class Operation(Struct):
    """One operation of a transaction."""

    kind: Literal["put", "range", "delete_range", "txn"]
    request: Any  # etcd's request or, for "txn", a `Txn`
    result_count: int  # the number of Kvorum requests that it became


def count_parts(txn: pb.TxnRequest, parts_max: int) -> int:
    """Count the compares and operations at all levels, but stop once they exceed `parts_max`."""
    parts = 0
    uncounted = [txn]
    while uncounted:
        txn = uncounted.pop()
        parts += len(txn.compare) + len(txn.success) + len(txn.failure)
        if parts > parts_max:
            break
        for branch in (txn.success, txn.failure):
            uncounted += [each.request_txn for each in branch if each.HasField("request_txn")]
    return parts


def translate(txn: pb.TxnRequest, ops_max: int) -> Txn:
    """Validate and translate an etcd transaction.

    Args:
        txn: The transaction.
        ops_max: The maximum length of the compare list and of each branch (`--max-txn-ops`).

    Raises:
        CallFailed: The transaction is invalid. The error is the one that etcd would report.
    """
    translated = _txn(txn, ops_max, depth=1)
    for branch in (translated.success, translated.failure):
        if len(branch) > 1 or (branch and branch[0].kind == "txn"):
            _write_set(branch)
    if any(each.kind == "delete_range" for each in translated.leaves()):
        return translated._replace(request=without_headroom(translated.request))
    return translated


def without_headroom[T](request: Request[T]) -> Request[T]:
    """Make a full store refuse a request's puts and lease grants, as etcd does.

    It refuses a put without a lease anyway, unless its transaction also deletes keys.
    """
    return request._replace(command=_without_headroom(request.command), recode=None)


def _without_headroom(command: Command) -> Command:
    if type(command) is Transaction:
        branches = command.then, command.otherwise
        return Transaction(command.compares, *(tuple(map(_without_headroom, b)) for b in branches))
    if type(command) is Put:
        return PutWithOptions(command.key, command.value, 0, 0, NO_HEADROOM, command.space)
    if type(command) is PutWithOptions or type(command) is Grant:
        return command._replace(options=command.options | NO_HEADROOM)
    return command


def validate_put(request: pb.PutRequest) -> None:
    """Raise CallFailed if the key is empty, the lease is negative, or options conflict."""
    if not request.key:
        raise failed(errors.EMPTY_KEY)
    if request.ignore_value and request.value:
        raise failed(errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise failed(errors.LEASE_PROVIDED)
    if request.lease < 0:
        raise failed(errors.LEASE_NOT_FOUND)


def translate_put(request: pb.PutRequest) -> Request[int]:
    """Translate a validated put, ignoring `prev_kv`."""
    put = op.put(
        request.key,
        UNSET if request.ignore_value else request.value,
        lease=request.lease,
        keep_lease=request.ignore_lease,
        keep_value=request.ignore_value,
        must_exist=request.ignore_lease,
    )
    return put if type(put.command) is Put else without_headroom(put)


def translate_delete(request: pb.DeleteRangeRequest) -> list[Request[Any]]:
    """Translate an etcd delete into a list of Kvorum requests.

    If `prev_kv` is set, the list starts with a read of the keys that will be deleted.
    """
    delete: Request[Any]
    if request.key and not request.range_end and len(request.key) <= KEY_BYTES_LIMIT:
        delete = op.delete(request.key)
    else:
        delete = op.delete_range(*ranges.bounds(request.key, request.range_end))
    return [_read(deleted_range(request)), delete] if request.prev_kv else [delete]


def deleted_range(request: pb.DeleteRangeRequest) -> pb.RangeRequest:
    """Return a request that reads the keys that `request` deletes."""
    return pb.RangeRequest(key=request.key, range_end=request.range_end)


def _txn(txn: pb.TxnRequest, ops_max: int, depth: int) -> Txn:
    # Every access to a protobuf submessage creates an object, so the request is walked only once.
    compares, success, failure = txn.compare[:], txn.success[:], txn.failure[:]
    size = max(len(compares), len(success), len(failure))
    if size > ops_max or depth > NESTING_MAX:
        raise failed(errors.TOO_MANY_OPS)
    when = tuple(map(_compare, compares))
    then, on_success = _branch(success, ops_max - size, depth)
    otherwise, on_failure = _branch(failure, ops_max - size, depth)
    command = Transaction(when, tuple(map(_COMMAND, then)), tuple(map(_COMMAND, otherwise)))
    request = Request(command, parse=partial(_parse_result, (then, otherwise)))
    return Txn(request, on_success, on_failure)


def _compare(compare: pb.Compare) -> Compare:
    start, end = ranges.bounds(compare.key, compare.range_end)
    try:
        (builder, field), relation = _TARGETS[compare.target], _RELATIONS[compare.result]
    except KeyError:
        raise CallFailed(StatusCode.INVALID_ARGUMENT, "unknown compare target or result") from None
    condition: Compare = relation(builder(start=start, end=end), getattr(compare, field))
    return condition


def _branch(
    branch: Sequence[pb.RequestOp], ops_max: int, depth: int
) -> tuple[list[Request[Any]], list[Operation]]:
    """Translate the success or failure branch of an etcd transaction into Kvorum requests.

    Returns the requests, and a description of each etcd operation. A write with `prev_kv` becomes
    two requests: a read of the old value, then the write.
    """
    requests: list[Request[Any]] = []
    operations: list[Operation] = []
    for operation in branch:
        match operation.WhichOneof("request"):
            case "request_put":
                validate_put(put := operation.request_put)
                if put.prev_kv:
                    requests.append(op.lookup(put.key))
                requests.append(translate_put(put))
                operations.append(Operation("put", put, 1 + put.prev_kv))
            case "request_range":
                ranges.validate(read := operation.request_range)
                requests.append(_read(read))
                operations.append(Operation("range", read, 1))
            case "request_delete_range":
                requests += translate_delete(delete := operation.request_delete_range)
                operations.append(Operation("delete_range", delete, 1 + delete.prev_kv))
            case "request_txn":
                nested = _txn(operation.request_txn, ops_max, depth + 1)
                requests.append(nested.request)
                operations.append(Operation("txn", nested, 1))
            case _:
                raise failed(errors.KEY_NOT_FOUND)  # as etcd does
    return requests, operations


def _read(request: pb.RangeRequest) -> Request[Any]:
    return ranges.first_read(request, keys_max=FIRST_PAGE_KEYS)


def _parse_result(
    branches: tuple[list[Request[Any]], list[Request[Any]]], branch: BranchResult, codec: Codec[Any]
) -> TxnResult:
    """Convert a node's result. A read that was too large for it becomes the request to repeat."""
    requests = branches[not branch.succeeded]
    deferred = {read.position: read for read in branch.deferred} if branch.deferred else {}
    results: list[object] = []
    for position, (request, value) in enumerate(zip(requests, branch.results, strict=True)):
        if position in deferred:
            results.append(request._replace(command=deferred[position].repeat(request.command)))
        else:
            results.append(request.parse(value, codec) if request.parse else value)
    return TxnResult(branch.succeeded, results)


class _WriteSet(NamedTuple):
    puts: list[bytes]
    deletes: list[tuple[bytes, bytes]]


def _write_set(operations: list[Operation]) -> _WriteSet:
    """Return the keys and ranges that one branch of a transaction may write.

    Raises CallFailed if a put overlaps another write in the branch, which etcd forbids. Like
    etcd, this permits a delete without an upper bound, and a nested delete after a nested put.
    """
    # etcd checks the deletes, then each nested transaction, and then the puts. A write's rank is
    # its place in that order.
    puts: dict[bytes, int] = {}
    deletes: list[tuple[bytes, bytes, int]] = []
    for index, operation in enumerate(operations):
        request = operation.request
        if operation.kind == "put":
            if request.key in puts:
                raise failed(errors.DUPLICATE_KEY)
            puts[request.key] = len(operations)
        elif operation.kind == "delete_range":
            deletes.append((*ranges.bounds(request.key, request.range_end), -1))
        elif operation.kind == "txn":  # its branches may overlap, because only one of them runs
            then, otherwise = _write_set(request.success), _write_set(request.failure)
            nested_puts = dict.fromkeys(then.puts + otherwise.puts, index)
            if not puts.keys().isdisjoint(nested_puts.keys()):
                raise failed(errors.DUPLICATE_KEY)
            puts |= nested_puts
            deletes += [(start, end, index) for start, end in then.deletes + otherwise.deletes]
    if len(operations) > 1 and puts and deletes and _puts_deleted_key(puts, deletes):
        raise failed(errors.DUPLICATE_KEY)
    return _WriteSet(list(puts), [(start, end) for start, end, _ in deletes])


def _puts_deleted_key(puts: dict[bytes, int], deletes: list[tuple[bytes, bytes, int]]) -> bool:
    """Return whether a key is within a deleted range of a lower rank, by a sweep in key order."""
    unreached = sorted(deletes, reverse=True)
    reached: list[tuple[int, bytes]] = []  # a heap of ranks and ends
    for key in sorted(puts):
        while unreached and unreached[-1][0] <= key:
            _, end, rank = unreached.pop()
            heappush(reached, (rank, end))
        while reached:
            rank, end = reached[0]
            if key < end:
                if rank < puts[key]:
                    return True
                break
            heappop(reached)
    return False
