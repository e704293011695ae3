"""`kvorum torture`: check the guarantees on a temporary cluster under faults."""

import math
import secrets
import time
import traceback
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ...config import ConfigError
from ...torture.checker import Verdict, check
from ...torture.checker.findings import Rule
from ...torture.faults import FAULTS, FaultKind
from ...torture.history import HistoryError, Settings, read_history
from ...torture.report import render
from ...torture.report.measures import describe
from ...torture.run import INTERRUPTED, record_run
from ...torture.workloads import WORKLOADS, Workload
from ..commands import Command, CommandError
from ..output import ExitCode, print_json, wants_json
from .selection import has_etcd_extra

CODES = {"passed": ExitCode.OK, "failed": ExitCode.FAILED, "incomplete": ExitCode.UNKNOWN}
COLOURS = {"passed": "green", "failed": "red", "incomplete": "yellow"}
REQUIREMENTS = {"sharded": "--sharded", "auth": "--auth", "etcd": "the kvorum[etcd] extra"}


@click.command(
    cls=Command,
    examples=[
        "kvorum torture",
        "kvorum torture --minutes 30 --sharded --auth --seed 7 --report out.html",
        "kvorum torture --consistency stale    # fails, and shows a stale read",
        "kvorum torture --check out.jsonl",
    ],
    exit_codes={
        ExitCode.OK: "All guarantees held.",
        ExitCode.FAILED: "A guarantee was violated.",
        ExitCode.UNKNOWN: "The run could not finish, or too few operations succeeded.",
        ExitCode.INTERRUPTED: "Interrupted with Ctrl-C, without a violation until then.",
    },
)
@click.option("--minutes", default=1.0, metavar="N", help="How long to run. The default is 1.")
@click.option(
    "--rounds",
    type=click.IntRange(min=1),
    metavar="N",
    help="Instead of --minutes, run until each fault has had N turns.",
)
@click.option("--sharded", is_flag=True, help="Also use a sharded space, whose regions change.")
@click.option("--auth", is_flag=True, help="Enable authentication, and change permissions.")
@click.option(
    "--consistency",
    type=click.Choice(["linearizable", "lease", "stale"]),
    default="linearizable",
    help="How clients read. The checker always demands linearizability.",
)
@click.option("--seed", type=int, metavar="N", help="Repeat the random choices of another run.")
@click.option(
    "--nodes", type=click.IntRange(3, 9), metavar="N", help="The default is 3, or 4 with --sharded."
)
@click.option("--workloads", metavar="NAME,...", help=f"Only some of: {', '.join(WORKLOADS)}.")
@click.option("--faults", metavar="NAME,...", help=f"`none`, or only some of: {', '.join(FAULTS)}.")
@click.option(
    "--data",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help="The disk to test. The cluster gets a temporary directory inside DIR.",
)
@click.option(
    "--report",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The HTML report. The history (.jsonl) and the nodes' logs (.log) are saved next to it.",
)
@click.option(
    "--check",
    "saved",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="Check a saved history instead of running a cluster.",
)
def torture(report: Path | None, saved: Path | None, **options: Any) -> None:  # noqa: ANN401
    """Check Kvorum's guarantees under faults.

    Starts a temporary cluster, runs clients while it kills, partitions and damages the nodes, and
    checks every result. It never touches an existing cluster, and ignores config files and KVORUM_*
    variables. Ctrl-C ends the run early, and checks what was recorded.
    """
    source = click.get_current_context().get_parameter_source
    given = [name for name in options if source(name) is ParameterSource.COMMANDLINE]
    if saved and given:
        raise ConfigError(f"--check runs no cluster, so it cannot be used with --{given[0]}")
    if {"minutes", "rounds"} <= set(given):
        raise ConfigError("pass either --minutes or --rounds, not both")
    settings = _settings(options)
    default = saved or Path(f"torture-{time.strftime('%Y%m%d-%H%M%S')}-{settings.seed}")
    report = report or default.with_suffix(".html")
    files = {"report": report, "history": saved or report.with_suffix(".jsonl")}
    files |= {} if saved else {"logs": report.with_suffix(".log")}
    if len({path.resolve() for path in files.values()}) < len(files):
        raise ConfigError(f"{report} is needed for the history or the logs: pass another --report")
    try:
        if data := options["data"]:
            data.mkdir(parents=True, exist_ok=True)
        if not saved:
            record_run(settings, data, files["history"], files["logs"], _show_progress)
        history = read_history(files["history"])
        _show_progress(f"Checking {len(history.operations):,} operations")
        verdict = check(history)
        report.write_text(render(history, verdict), encoding="utf-8")
    except HistoryError as error:
        raise ConfigError(str(error)) from None
    except OSError:
        raise
    except Exception as error:  # Python would exit with 1, which means a violation
        traceback.print_exc()
        raise CommandError(f"could not finish: {error!r}", ExitCode.UNKNOWN) from error
    with suppress(BrokenPipeError):  # the exit code must still give the verdict
        _print_verdict(verdict, files)
    if verdict.result == "incomplete" and history.end.problem == INTERRUPTED and not saved:
        raise click.exceptions.Exit(ExitCode.INTERRUPTED)
    raise click.exceptions.Exit(CODES[verdict.result])


def _settings(options: Mapping[str, Any]) -> Settings:
    sharded, auth, minutes = options["sharded"], options["auth"], options["minutes"]
    if not 0 < 60 * minutes < math.inf:
        raise ConfigError(f"--minutes must be a positive number, not {minutes:g}")
    if sharded and options["nodes"] == 3:
        raise ConfigError("--sharded needs at least 4 nodes, so that replicas can move")
    has_faults = options["faults"] != "none"
    if options["rounds"] and not has_faults:
        raise ConfigError("--rounds counts faults: use --minutes with `--faults none`")
    available = {"": True, "sharded": sharded, "auth": auth, "etcd": has_etcd_extra()}
    return Settings(
        seed=secrets.randbelow(10**6) if options["seed"] is None else options["seed"],
        seconds=60 * minutes,
        rounds=options["rounds"] or 0,
        nodes=options["nodes"] or (4 if sharded else 3),
        workloads=_select("workload", options["workloads"], WORKLOADS, available),
        faults=_select("fault", options["faults"], FAULTS, available) if has_faults else (),
        sharded=sharded,
        auth=auth,
        consistency=options["consistency"],
    )


def _select(
    noun: str,
    names: str | None,
    table: Mapping[str, Workload | FaultKind],
    available: Mapping[str, bool],
) -> tuple[str, ...]:
    if names is None:
        return tuple(name for name, entry in table.items() if available[entry.needs])
    selected = tuple(dict.fromkeys(name.strip() for name in names.split(",")))
    for name in selected:
        if name not in table:
            raise ConfigError(f"unknown {noun} {name!r}: choose from {', '.join(table)}")
        if not available[table[name].needs]:
            raise ConfigError(f"the {noun} {name} needs {REQUIREMENTS[table[name].needs]}")
    return selected


def _show_progress(line: str) -> None:
    with suppress(OSError):  # the terminal may be gone
        click.echo(line, err=True)


def _print_verdict(verdict: Verdict, files: Mapping[str, Path]) -> None:
    findings = verdict.findings
    paths = {name: str(path.absolute()) for name, path in files.items()}
    if wants_json():
        print_json(
            {
                "done": verdict.result == "passed",
                "message": verdict.summary,
                "result": verdict.result,
                "checks": {rule.label: findings.checks[rule] for rule in Rule},
                "violations": {rule.label: count for rule, count in findings.failures.items()},
                **paths,
            }
        )
        return
    for violation in findings.violations[:1]:
        click.echo(f"\n{violation.rule.label}: {violation.message}")
        for call in sorted(violation.operations, key=lambda each: each.start):
            click.echo(f"  {call.start:.4f} to {call.end:.4f} s  {call.client}: {describe(call)}")
    result = click.style(verdict.result.upper(), fg=COLOURS[verdict.result], bold=True)
    click.echo(f"\n{result}: {verdict.summary}")
    for name, path in paths.items():
        click.echo(f"{name.capitalize() + ':':9}{path}")
