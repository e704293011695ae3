"""Adds up the nodes' samples of work, for `kvorum top`, the page, the doctor and the log."""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Literal, NamedTuple

from .access import OPERATOR
from .client import Workload, WorkSample
from .segments import SEPARATORS, first_segment

SATURATED_PERCENT = 75
"""A node that is this busy makes requests wait noticeably."""

SIGNIFICANT_STEPS_PER_S = 10_000
"""Less sampled work than this cannot explain why a node is busy.

It is about 300 small requests a second. The cheapest loads that saturate a slow node, such as
grants of leases, are sampled as half as much again.
"""

NO_CULPRIT = (
    "its clients' requests are too few to explain the load: look at the leader's writes, which"
    " every replica applies, or at a lack of CPU"
)

SMALL_GROUP_SHARE = 0.05
"""A group of keys with less of the work of its client and operation becomes `OTHER_KEYS`.

A client that spreads its requests over thousands of groups would otherwise have no large row.
"""

OTHER_KEYS = b"*"

Grouping = Literal["client", "keys"]


class WorkRow(NamedTuple):
    """One line of the table. Its texts are printable, and empty if they do not apply."""

    work_percent: float  # of all the work, including that outside the prefix
    calls_per_s: float
    bytes_per_s: int
    client: str
    user: str
    operation: str
    space: str
    keys: str


class _Rate(NamedTuple):
    """A sample's figures per second. Nodes report periods of different lengths."""

    sample: WorkSample
    keys: bytes  # the group of the sample's key
    steps: float
    calls: float
    size: float


def has_significant_work(workload: Workload) -> bool:
    """Return whether a node's clients cause enough work for one of them to be named as a cause."""
    steps = sum(sample.steps for sample in workload.samples)
    return 1000 * steps >= SIGNIFICANT_STEPS_PER_S * workload.duration_ms


def describe_unexplained(workloads: Mapping[str, Workload | None]) -> list[str]:
    """Return a sentence for each node, by name, that is saturated without a client to blame."""
    return [
        f"{name} is saturated, but {NO_CULPRIT}"
        for name, workload in workloads.items()
        if workload and workload.busy_percent >= SATURATED_PERCENT
        if not has_significant_work(workload)
    ]


def work_rows(
    workloads: Iterable[Workload], prefix: bytes = b"", by: Grouping | None = None
) -> list[WorkRow]:
    """Return a row for each client, operation and group of keys, the largest first.

    Args:
        workloads: The nodes' reports.
        prefix: Leaves out other keys, and groups the keys by the segment that follows it.
        by: Adds up the rows of each program and user, or those of each group of keys.
    """
    # A leading separator, as in etcd's `/registry/pods`, would put all keys in one group.
    start = max(1, len(prefix))
    rates = _rates(workloads, lambda key: first_segment(key, start))
    total_steps = _steps(rates)
    rates = [rate for rate in rates if rate.sample.key.startswith(prefix)]
    if not prefix and by is None:
        rates = _merge_small_groups(rates)
    return _rows(rates, total_steps, by)


def rows_without_secrets(workloads: Iterable[Workload]) -> list[WorkRow]:
    """Like `work_rows`, for text that others may read. A whole key can be a secret."""

    def group_of(key: bytes) -> bytes:
        segment = first_segment(key, 1)
        return segment if segment and segment[-1] in SEPARATORS else OTHER_KEYS

    rates = _rates(workloads, group_of)
    return _rows(_merge_small_groups(rates), _steps(rates), None)


def _rates(workloads: Iterable[Workload], group_of: Callable[[bytes], bytes]) -> list[_Rate]:
    rates = []
    for workload in workloads:
        seconds = workload.duration_ms / 1000
        for sample in workload.samples:
            figures = sample.steps / seconds, sample.calls / seconds, sample.size / seconds
            rates.append(_Rate(sample, group_of(sample.key) or OTHER_KEYS, *figures))
    return rates


def _merge_small_groups(rates: list[_Rate]) -> list[_Rate]:
    merged = []
    for of_operation in _partition(rates, _operation_of):
        steps_min = SMALL_GROUP_SHARE * _steps(of_operation)
        for group in _partition(of_operation, _keys_of):
            is_small = _steps(group) < steps_min
            merged += [rate._replace(keys=OTHER_KEYS) for rate in group] if is_small else group
    return merged


def _rows(rates: list[_Rate], total_steps: float, by: Grouping | None) -> list[WorkRow]:
    row_of = {None: _everything_of, "client": _program_of, "keys": _keys_of}[by]
    groups = sorted(_partition(rates, row_of), key=_steps, reverse=True)
    return [_row(group, total_steps, by) for group in groups]


def _row(group: list[_Rate], total_steps: float, by: Grouping | None) -> WorkRow:
    sample = group[0].sample
    row = WorkRow(
        work_percent=round(100 * _steps(group) / total_steps, 1),
        calls_per_s=round(sum(rate.calls for rate in group), 1),
        bytes_per_s=round(sum(rate.size for rate in group)),
        client=_describe_client([rate.sample for rate in group]),
        user=_describe_user(sample.user),
        operation=sample.operation,
        space=_printable(sample.space),
        keys=_printable(group[0].keys),
    )
    if by == "client":
        return row._replace(operation="", space="", keys="")
    if by == "keys":
        return row._replace(client="", user="", operation="")
    return row


def _partition(rates: list[_Rate], label_of: Callable[[_Rate], Hashable]) -> list[list[_Rate]]:
    groups = defaultdict[Hashable, list[_Rate]](list)
    for rate in rates:
        groups[label_of(rate)].append(rate)
    return list(groups.values())


def _program_of(rate: _Rate) -> Hashable:
    return rate.sample.program, rate.sample.user


def _operation_of(rate: _Rate) -> Hashable:
    return _program_of(rate), rate.sample.pid, rate.sample.address, rate.sample.operation


def _keys_of(rate: _Rate) -> Hashable:
    return rate.sample.space, rate.keys


def _everything_of(rate: _Rate) -> Hashable:
    return _operation_of(rate), _keys_of(rate)


def _steps(rates: list[_Rate]) -> float:
    return sum(rate.steps for rate in rates)


def _describe_client(samples: list[WorkSample]) -> str:
    """Name one program's processes, as in `report.py[4711] on 10.0.0.7`."""
    first = samples[0]
    processes = {(sample.address, sample.pid) for sample in samples}
    addresses = {sample.address for sample in samples}
    name = _printable(first.program) or "unnamed"
    if len(processes) > 1:
        name += f" ({len(processes)} processes)"
    elif first.pid:
        name += f"[{first.pid}]"
    if len(addresses) > 1:
        return f"{name} on {len(addresses)} hosts"
    return f"{name} on {first.address}" if first.address else name


def _describe_user(user: bytes | None) -> str:
    return "(cluster key)" if user == OPERATOR else _printable(user or b"")


def _printable(untrusted: bytes) -> str:
    """Escape what could start a new line in a log, or control a terminal."""
    text = untrusted.decode(errors="backslashreplace")
    return "".join(
        character if character.isprintable() else character.encode("unicode_escape").decode()
        for character in text
    )
