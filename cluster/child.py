"""One node as a subprocess, which is started again, with a growing delay, when it dies."""

import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from .logs import last_reason

REFUSED_CODE = 2
"""The exit code of a node for which a retry is useless: a taken port, another cluster's data."""

DAMAGE_SIGNALS = {signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT}
"""LMDB reads its file through memory: where that is damaged, the system may end the process."""

STOPPED_CODES = {0, -signal.SIGTERM}
"""Exit codes after SIGTERM; the signal itself ends a node that has no handler yet."""


class ChildState(Enum):
    """The state of a node's process, as `status` shows it."""

    STOPPED = "stopped"  # until a command starts it
    KILLED = "killed"  # the same, by SIGKILL
    RUNNING = "running"
    CUT_OFF = "cut off"  # it runs, and nothing passes between it and the other nodes
    PAUSED = "paused"
    STOPPING = "stopping"
    WAITING = "waiting"  # it died, and is started again after a delay
    REFUSED = "refused"  # it ended with REFUSED_CODE; a command may start it again


RUNS = {ChildState.RUNNING, ChildState.CUT_OFF}
"""States in which a node should answer its clients."""

ALLOWED_STATES = {
    "kill": {*RUNS, ChildState.PAUSED, ChildState.STOPPING},
    "crash": {*RUNS, ChildState.PAUSED, ChildState.STOPPING},
    "pause": RUNS,
    "resume": {ChildState.PAUSED},
    "cut": {ChildState.RUNNING},
    "heal": {ChildState.CUT_OFF},
}
"""The states in which a verb is possible; any other verb is in all states."""


class RestartTimes(NamedTuple):
    """When a node that does not stop is killed, and when one that died is started again."""

    stop_s: float  # from SIGTERM to SIGKILL
    delay_s_min: float  # before a restart; it doubles each time
    delay_s_max: float
    healthy_s: float  # after running for so long, the delay is the shortest again


class Child:
    """A node and its process; methods that return text describe what happened, for people."""

    def __init__(self, name: str, command: Sequence[str], log: Path, times: RestartTimes) -> None:
        self.name = name
        self.state = ChildState.STOPPED
        self.reason = ""  # why it last ended without a command
        self.starts = 0
        self._command = command
        self._log = log
        self._times = times
        self._process: subprocess.Popen[bytes] | None = None
        self._delay_s = times.delay_s_min
        self._started_at = 0.0
        self._due_at = 0.0  # when to kill it if STOPPING, when to start it if WAITING
        self._start_again = False
        self._is_cut = False

    @property
    def pid(self) -> int | None:
        """The process id, while there is a process."""
        return self._process.pid if self._process else None

    def start(self, now: float) -> str:
        """Start it on command; its next restart has the shortest delay."""
        if self._process:
            self._start_again = True  # if it is stopping
            return f"{self.name} runs already, or starts again when it has stopped"
        self._delay_s = self._times.delay_s_min
        return self._spawn(now)

    def stop(self, now: float) -> str:
        """Ask it to stop; it stays stopped."""
        self._start_again = False
        if not self._process:
            self.state = ChildState.STOPPED
            return f"{self.name} is stopped"
        self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)  # a paused process receives no SIGTERM
        self.state = ChildState.STOPPING
        self._due_at = now + self._times.stop_s
        return f"{self.name} is asked to stop"

    def restart(self, now: float) -> str:
        """Stop it, and start it as soon as it has stopped."""
        if not self._process:
            return self.start(now)
        self.stop(now)
        self._start_again = True
        return f"{self.name} is asked to stop and start again"

    def can(self, verb: str) -> bool:
        """Whether the verb is possible now."""
        return self.state in ALLOWED_STATES.get(verb, ChildState)

    def kill(self) -> str:
        """Kill it, as a crash would."""
        self._signal(signal.SIGKILL)
        return ""  # turn() describes how it ended

    def crash(self) -> str:
        """Kill the node; it stays dead until a command starts it."""
        self._start_again = False
        self._signal(signal.SIGKILL)
        self.state = ChildState.KILLED
        return ""  # as above

    def cut(self) -> str:
        """Cut the node off from the other nodes; its clients still reach it."""
        self._tell("cut")
        self._is_cut = True
        self.state = ChildState.CUT_OFF
        return f"{self.name} is cut off from the other nodes"

    def heal(self) -> str:
        """Let the node reach the other nodes again; a restart does that too."""
        self._tell("heal")
        self._is_cut = False
        self.state = ChildState.RUNNING
        return f"{self.name} reaches the other nodes again"

    def pause(self) -> str:
        """Let it hang, as an overloaded machine would."""
        self._signal(signal.SIGSTOP)
        self.state = ChildState.PAUSED
        return f"{self.name} is paused"

    def resume(self) -> str:
        """Let it continue."""
        self._signal(signal.SIGCONT)
        self.state = ChildState.CUT_OFF if self._is_cut else ChildState.RUNNING
        return f"{self.name} goes on"

    def turn(self, now: float) -> str:
        """Notice its end, and kill or start it when that is due; empty if nothing happened."""
        if self._process and (code := self._process.poll()) is not None:
            self._close_input()
            self._process = None
            return self._on_end(code, now)
        if self.state is ChildState.STOPPING and now >= self._due_at:
            self._due_at = float("inf")
            self._signal(signal.SIGKILL)
            return f"{self.name} did not stop within {self._times.stop_s:g} s and is killed"
        if self.state is ChildState.WAITING and now >= self._due_at:
            return self._spawn(now)
        return ""

    def _on_end(self, code: int, now: float) -> str:
        if self.state is ChildState.STOPPING:
            if self._start_again:
                return self.start(now)
            self.state = ChildState.STOPPED
            is_expected = code in STOPPED_CODES
            return f"{self.name} stopped" if is_expected else f"{self.name} {_how_it_ended(code)}"
        if self.state is ChildState.KILLED:
            return self.start(now) if self._start_again else f"{self.name} was killed"
        if code == REFUSED_CODE:
            self.state = ChildState.REFUSED
            self.reason = last_reason(self._log) or "it gave no reason"
            return f"{self.name} refused to start: {self.reason}"
        if now - self._started_at >= self._times.healthy_s:
            self._delay_s = self._times.delay_s_min
        return self._wait(_how_it_ended(code), now)

    def _spawn(self, now: float) -> str:
        self.starts += 1
        self._started_at = now
        try:
            with self._log.open("ab") as log:
                self._process = subprocess.Popen(  # noqa: S603 - it is our own command
                    self._command,
                    stdin=subprocess.PIPE,  # cluster/parent.py reads it
                    stdout=log,
                    stderr=log,
                    start_new_session=True,  # Ctrl-C must reach only the supervisor
                )
        except OSError as error:
            return self._wait(f"could not be started: {error}", now)
        self.state = ChildState.RUNNING
        self._is_cut = False
        again = " again" if self.starts > 1 else ""
        return f"{self.name} starts{again}, pid {self._process.pid}"

    def _wait(self, reason: str, now: float) -> str:
        delay_s = self._delay_s
        self.state = ChildState.WAITING
        self.reason = reason
        self._due_at = now + delay_s
        self._delay_s = min(2 * delay_s, self._times.delay_s_max)
        return f"{self.name} {reason}; it starts again in {delay_s:g} s"

    def _close_input(self) -> None:
        if self._process and self._process.stdin:
            with suppress(OSError):  # closing flushes lines that the node can no longer read
                self._process.stdin.close()

    def _tell(self, order: str) -> None:
        """Send a line to the node's standard input; the node may just have ended."""
        if self._process and self._process.stdin:
            with suppress(OSError):
                self._process.stdin.write(f"{order}\n".encode())
                self._process.stdin.flush()

    def _signal(self, number: signal.Signals) -> None:
        """Popen sends nothing once the process has ended, so no other process is hit."""
        if self._process:
            self._process.send_signal(number)


def _how_it_ended(code: int) -> str:
    if code >= 0:
        return f"ended with exit code {code}"
    hint = ", as a damaged disk may do: see `rebuild`" if -code in DAMAGE_SIGNALS else ""
    try:
        return f"was killed by {signal.Signals(-code).name}{hint}"
    except ValueError:
        return f"was killed by signal {-code}"
