"""The report: one HTML file without scripts or external resources.

Read this file first, which fills in `page.html`.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from html import escape
from pathlib import Path
from string import Template

from ..checker import Verdict
from ..checker.findings import Rule, Violation
from ..history import History, Operation
from .charts import overview, timeline
from .measures import command_line, describe, longest_outages

TEMPLATE = Path(__file__).with_name("page.html")


def render(history: History, verdict: Verdict) -> str:
    """Return the report's HTML."""
    findings = verdict.findings
    rules = [
        (each.label, each.value, findings.checks[each], findings.failures[each]) for each in Rule
    ]
    return Template(TEMPLATE.read_text(encoding="utf-8")).substitute(
        result=verdict.result,
        summary=escape(verdict.summary[0].upper() + verdict.summary[1:]),
        command=escape(command_line(history.settings)),
        violations="".join(_violation(each, history) for each in findings.violations),
        overview=overview(history),
        outages=_outages(history),
        rules=_table(("Rule", "Meaning", "Checks", "Violations"), rules),
        workloads=_workloads(history),
    )


def _violation(violation: Violation, history: History) -> str:
    calls = sorted(violation.operations, key=lambda each: each.start)
    rows = [
        (f"#{each.id}", each.client, f"{each.start:.4f}", f"{each.end:.4f}", describe(each))
        for each in calls
    ]
    return (
        f'<section class="violation"><h2>Violation of {violation.rule.label}</h2>'
        f"<p>{escape(violation.message)}</p>"
        f"{timeline(calls, violation.operations[0], history.faults)}"
        f"{_table(('ID', 'Client', 'Start', 'End', 'Operation'), rows)}</section>"
    )


def _outages(history: History) -> str:
    counts = Counter(fault.kind for fault in history.faults)
    outages = sorted(longest_outages(history).items(), key=lambda each: -each[1])
    rows: list[Sequence[object]] = [(kind, counts[kind], round(1000 * s)) for kind, s in outages]
    rows += [(kind, 0, "–") for kind in history.settings.faults if kind not in counts]
    return _table(("Fault", "Injected", "Longest outage (ms)"), rows)


def _workloads(history: History) -> str:
    workloads: dict[str, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        workloads[operation.workload].append(operation)
    rows = []
    for name, calls in sorted(workloads.items()):
        outcomes = Counter(each.outcome for each in calls)
        errors = Counter(each.error for each in calls if each.outcome == "not-applied")
        reasons = ", ".join(f"{count:,} {error}" for error, count in errors.most_common())
        rows.append((name, outcomes["ok"], outcomes["unknown"], outcomes["not-applied"], reasons))
    return _table(("Workload", "Succeeded", "Unknown", "Not applied", "Reasons"), rows)


def _table(header: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    numeric = {index for row in rows for index, cell in enumerate(row) if isinstance(cell, int)}

    def line(tag: str, row: Iterable[object]) -> str:
        cells = ""
        for index, cell in enumerate(row):
            style = ' class="number"' if index in numeric else ""
            text = f"{cell:,}" if isinstance(cell, int) else escape(str(cell))
            cells += f"<{tag}{style}>{text}</{tag}>"
        return f"<tr>{cells}</tr>"

    body = "\n".join(line("td", row) for row in rows)
    return f'<div class="scroll"><table>{line("th", header)}{body}</table></div>'
