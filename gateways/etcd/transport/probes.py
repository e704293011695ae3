"""etcd's HTTP health checks: `/livez`, `/readyz` and `/health`."""

from collections.abc import Mapping
from typing import Any, Protocol

from ....client.admin.problems import DISK_EXHAUSTED, DISK_HUNG, DISK_READINESS
from ..calls import CallFailed, StatusCode

CHECKS = {
    "livez": ("serializable_read",),
    "readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner"),
}
"""The checks that each endpoint runs. `/readyz/NAME` runs only one of them."""

_READ = {"key": "aGVhbHRo", "keys_only": True}


class JsonCall(Protocol):
    """Calls a method of etcd's JSON API, such as `/v3/kv/range`, and returns a response dict."""

    async def __call__(self, path: str, fields: dict[str, Any], **metadata: str) -> dict[str, Any]:
        """Call the API method at `path` without logging in, and return its response."""


class Probes:
    """Checks a gateway's health by calling its API."""

    def __init__(self, call: JsonCall) -> None:
        self._call = call

    async def health_problem(self, query: Mapping[str, str]) -> str:
        """Return why `/health` fails, or an empty string if it passes.

        As in etcd, it fails while an alarm is active, unless `?exclude=NAME` names that alarm.
        With `?serializable=true`, which liveness probes use, it needs no leader and no disk.
        """
        is_local = query.get("serializable") == "true"
        if problem := await self._problem("serializable_read" if is_local else "linearizable_read"):
            return "RAFT NO LEADER" if problem.endswith("no leader") else f"RANGE ERROR:{problem}"
        try:
            response = await self._call("/v3/maintenance/alarm", {})
        except CallFailed as failure:
            return _reason(failure)
        active = {each.get("alarm", "NONE") for each in response.get("alarms", ())}
        names = active - set(query.get("exclude", "").split(","))
        if names:
            return f"ALARM {min(map(str, names))}"
        return "" if is_local else await self._disk_problem(query)

    async def run(self, path: str, query: Mapping[str, str]) -> tuple[int, str] | None:
        """Run the health checks for a URL path, and return the HTTP status and body.

        Return None if the path is not a health endpoint.

        As in etcd, `?verbose` lists the checks that passed, and `?exclude=NAME` skips a check.
        """
        endpoint, _, selected = path.removeprefix("/").partition("/")
        names = [name for name in CHECKS.get(endpoint, ()) if selected in ("", name)]
        if not names:
            return None
        excluded = query.get("exclude", "").split(",")
        problems = {name: await self._problem(name) for name in names if name not in excluded}
        # etcd has no such check, so it is listed only if it fails.
        if path == "/readyz" and (problem := await self._disk_problem(query)):
            problems[DISK_READINESS] = problem
        lines = [
            f"[-]{name} failed: {problem}" if problem else f"[+]{name} ok"
            for name, problem in problems.items()
        ]
        if any(problems.values()):
            return 503, "\n".join(lines)
        return 200, "\n".join([*lines, "ok"]) if "verbose" in query else "ok"

    async def _disk_problem(self, query: Mapping[str, str]) -> str:
        """Report a hung or exhausted disk, which does not keep the member from serving reads."""
        if DISK_READINESS in query.get("exclude", "").split(","):
            return ""
        try:
            response = await self._call("/v3/maintenance/status", {})
        except CallFailed:
            return ""  # the other checks decide whether the member serves
        details = DISK_HUNG.detail, DISK_EXHAUSTED.detail
        return next((error for error in response.get("errors", ()) if error in details), "")

    async def _problem(self, check: str) -> str:
        """Return why a check fails, or an empty string if it passes."""
        try:
            match check:
                case "serializable_read":
                    await self._call("/v3/kv/range", _READ | {"serializable": True})
                case "linearizable_read":
                    await self._call("/v3/kv/range", _READ, hasleader="true")
                case "data_corruption":
                    response = await self._call("/v3/maintenance/alarm", {"alarm": "CORRUPT"})
                    return "alarm activated: CORRUPT" if response.get("alarms") else ""
                case "non_learner":
                    response = await self._call("/v3/maintenance/status", {})
                    return "not supported for learner" if response.get("isLearner") else ""
        except CallFailed as failure:
            return _reason(failure)
        return ""


def _reason(failure: CallFailed) -> str:
    # With authentication enabled, a node rejects an anonymous call ("user name is empty").
    # That shows that the node responds, after any `hasleader` check has passed.
    return "" if failure.code == StatusCode.INVALID_ARGUMENT else failure.message
