"""`kvorum doctor`: check a host or a cluster, and say how to fix what is wrong."""

from collections import Counter

import click

from ...client.target import operator_target
from ...cluster.doctor.checks import Finding, Result, diagnose
from ...cluster.doctor.jobs import check_jobs
from ...cluster.doctor.load import check_load
from ...cluster.doctor.survey import survey_local, survey_remote
from ...cluster.handle import ClusterHandle, Selector
from ..commands import Command
from ..durations import Period
from ..options import ConnectionOptions, connection_options, named_after_command
from ..output import ExitCode, format_table, report, wants_json
from ..progress import spinner
from .connection import client_target, node_timeout_option
from .selection import cluster_options

COLOURS = {Result.OK: "green", Result.WARNING: "yellow", Result.FAILED: "red"}


@click.command(
    cls=Command,
    examples=[
        "kvorum doctor",
        "kvorum doctor --config /etc/kvorum/config.yaml --data /var/lib/kvorum",
        "kvorum doctor --endpoints 10.0.0.1:7101 --public-key 5f3a... --strict",
    ],
    exit_codes={
        ExitCode.OK: "No check failed. There may be warnings.",
        ExitCode.FAILED: "A check failed or, with --strict, gave a warning.",
    },
)
@click.option("--strict", is_flag=True, help="Exit with 1 on warnings too.")
@click.option(
    "--backup-age",
    default="26h",
    show_default=True,
    type=Period(),
    help="The maximum age of the last backup.",
)
@node_timeout_option
@cluster_options
@connection_options
def doctor(
    selector: Selector,
    connection: ConnectionOptions,
    backup_age: float,
    timeout: float,
    *,
    strict: bool,
) -> None:
    """Check this host and its cluster, and say how to fix any problems.

    Checks disks, descriptor limits, the network, the load, versions, access control and backups. It
    works before the first start, needs no login, and changes nothing. With --endpoints, it uses
    only what the nodes report.
    """
    target = client_target(selector, connection) if connection.endpoints else None
    with spinner("Checking"):
        if target:
            survey = survey_remote(target, timeout)
        else:
            cluster = ClusterHandle.select(selector)
            survey = survey_local(cluster, timeout)
            target = named_after_command(operator_target(cluster.config))
        load = check_load(survey, target)  # first, or it would name the search for jobs
        jobs = []
        if survey.leader:
            jobs = check_jobs(target.starting_at([survey.leader.endpoint], survey.origin))
    findings = diagnose(survey, backup_age) + load + jobs
    counts = Counter(finding.result for finding in findings)
    warnings = counts[Result.WARNING]
    summary = (
        f"{counts[Result.FAILED]} failed, {warnings} warning{'s' * (warnings != 1)},"
        f" {counts[Result.OK]} ok, {counts[Result.SKIPPED]} skipped"
    )
    report(
        summary if wants_json() else f"{_format(findings)}\n\n{summary}",
        done=not (counts[Result.FAILED] or (strict and warnings)),
        checks=[finding._asdict() for finding in findings],
    )


def _format(findings: list[Finding]) -> str:
    """Format the findings as a table, followed by a numbered list of suggested fixes.

    Findings that differ only in their subject, such as the node, share a row.
    """
    subjects: dict[Finding, list[str]] = {}
    for finding in findings:
        subjects.setdefault(finding._replace(subject=""), []).append(finding.subject)
    numbers = {fix: n for n, fix in enumerate(dict.fromkeys(f.fix for f in findings if f.fix), 1)}
    rows = [
        (result, check, ", ".join(names), f"{detail} [{numbers[fix]}]" if fix else detail)
        for (check, _, result, detail, fix), names in subjects.items()
    ]
    header, *lines = format_table(("RESULT", "CHECK", "SUBJECT", "DETAIL"), rows).split("\n")
    lines = [
        click.style(row[0], fg=COLOURS.get(row[0])) + line.removeprefix(row[0])
        for row, line in zip(rows, lines, strict=False)
    ]
    fixes = [f"[{number}] {fix}" for fix, number in numbers.items()]
    return "\n".join([header, *lines, *(["", "How to fix:", *fixes] if fixes else [])])
