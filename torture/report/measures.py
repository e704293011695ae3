"""The figures and descriptions that the report derives from a history."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence

from ..checker.model import show
from ..history import History, Operation, Settings, Version, Write

VERSIONS_SHOWN = 6


def longest_outages(history: History) -> dict[str, float]:
    """Return, for each kind of fault, the longest time that a shard key accepted no writes.

    An outage lasts from the start of a write until any write to its shard key is acknowledged.
    """
    writes = [each for each in history.operations if each.writes and not each.user]
    writes.sort(key=lambda each: each.start)
    acknowledged = defaultdict(list)
    for write in sorted(writes, key=lambda each: each.end):
        if write.is_ok:
            acknowledged[write.shard].append(write.end)
    starts = [each.start for each in writes]
    outages = {fault.kind: 0.0 for fault in history.faults}
    for fault in history.faults:
        during = writes[bisect_left(starts, fault.start) : bisect_left(starts, fault.end)]
        for write in during:
            times = acknowledged[write.shard]
            index = bisect_left(times, write.start)
            end = times[index] if index < len(times) else history.end.time
            outages[fault.kind] = max(outages[fault.kind], end - write.start)
    return outages


def command_line(settings: Settings) -> str:
    """Return the command that repeats a run."""
    words = ["kvorum torture", f"--seed {settings.seed}", f"--nodes {settings.nodes}"]
    minutes = f"--minutes {settings.seconds / 60:g}"
    words += [f"--rounds {settings.rounds}" if settings.rounds else minutes]
    words += ["--sharded"] if settings.sharded else []
    words += ["--auth"] if settings.auth else []
    words += [f"--consistency {settings.consistency}"]
    words += [f"--workloads {','.join(settings.workloads)}"]
    words += [f"--faults {','.join(settings.faults) or 'none'}"]
    return " ".join(words)


def describe(call: Operation) -> str:
    """Return an operation's request and result in one line."""
    parts = [*call.keys]
    parts += [f"{call.prefix}*"] if call.prefix is not None else []
    parts += [f"{'after' if call.watch else 'at'} revision {call.at}"] if call.at else []
    parts += [f"if {show(each)}" for each in call.when]
    parts += [_describe_write(each).removeprefix(f"{call.kind} ") for each in call.writes]
    details = {"lease": call.lease, "ttl": call.ttl, "token": call.token, "job": call.job}
    parts += [f"{name} {value}" for name, value in details.items() if value]
    if not call.is_ok:
        result = call.error or call.outcome
    else:
        result = "ok" if call.succeeded else "refused"
        result += f" at revision {call.revision}" if call.revision else ""
        result += _describe_versions(call.reads or call.events)
    return f"{call.kind} {', '.join(parts)} -> {result}"


def _describe_write(write: Write) -> str:
    text = f"{write.action} {write.key} {write.value}".strip()
    text += f" with ttl {write.ttl:g}" if write.ttl else ""
    return text + (f" on lease {write.lease}" if write.lease else "")


def _describe_versions(versions: Sequence[Version]) -> str:
    shown = [show(each) for each in versions[:VERSIONS_SHOWN]]
    if len(versions) > VERSIONS_SHOWN:
        shown.append(f"and {len(versions) - VERSIONS_SHOWN} more")
    return f": {', '.join(shown)}" if shown else ""
