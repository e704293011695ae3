"""How the commands verify and describe a backup file."""

import time
from collections.abc import Mapping

from ...backup.file import BackupHeader, BackupReader, BackupSummary, SpaceSummary
from ..output import report
from ..progress import KeyCounter


def verify_backup(reader: BackupReader) -> None:
    with KeyCounter(reader.summary.keys, "Verifying") as bar:
        reader.verify(bar.advance)


def report_backup(
    action: str,
    header: BackupHeader,
    summary: BackupSummary,
    started: float,
    details: str = "",
    extra_fields: Mapping[str, object] | None = None,
    *,
    stderr: bool = False,
) -> None:
    elapsed = time.monotonic() - started
    message = (
        f"{action} {summary.keys:,} keys of cluster {header.cluster} at revision"
        f" {header.revision:,} in {elapsed:,.1f} s{describe_omissions(summary)}"
    )
    fields = {**backup_fields(header, summary), **(extra_fields or {})}
    report(message + details, done=True, stderr=stderr, seconds=round(elapsed, 3), **fields)


def describe_omissions(summary: BackupSummary) -> str:
    """Return a clause that names the spaces that a backup left out, or "" if it is complete."""
    return "".join(f", without space {name}" for name in omitted_spaces(summary))


def omitted_spaces(summary: BackupSummary) -> list[str]:
    return [name.decode(errors="replace") for name in summary.without]


def display_name(space: SpaceSummary) -> str:
    return space.name.decode(errors="replace")


def _space_fields(space: SpaceSummary) -> dict[str, object]:
    fields: dict[str, object] = {
        "space": display_name(space),
        "history": space.history,
        "value_bytes_max": space.value_bytes_max,
        "keys": space.keys,
        "bytes": space.size,
    }
    if sharding := space.sharding:
        fields |= {
            "shard_separator": sharding.separator.decode(errors="replace"),
            "replicas": sharding.replicas,
            "splittable": sharding.splittable,
            "regions": len(sharding.boundaries) + 1,
        }
    return fields


def backup_fields(header: BackupHeader, summary: BackupSummary) -> dict[str, object]:
    spaces = list(map(_space_fields, summary.spaces))
    return {
        "cluster_id": header.cluster_id,
        "cluster": header.cluster,
        "revision": header.revision,
        "created_at": header.created_at,
        "keys": summary.keys,
        "leased": summary.leased,
        "spaces": spaces,
        "without": omitted_spaces(summary),
    }
