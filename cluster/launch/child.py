"""Runs a node as a child process, for the supervisor, test clusters and `kvorum etcd serve`."""

import math
import os
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, NamedTuple

from ...messages.supervisor import SERVING_STATES, ChildState
from ...platforms.processes import child_options
from ..files.logs import last_reason

REFUSED_CODE = 2
"""The exit code of a node that needs an operator's help, for example because its port is in use."""

WAIT_INTERVAL_S = 0.005

STOPPED_CODES = {0, -signal.SIGTERM}
"""The exit codes that count as a clean stop rather than a crash.

Death by SIGTERM is included, because a starting node may not have a signal handler yet.
"""


ALLOWED_STATES = {
    "kill": {*SERVING_STATES, ChildState.PAUSED, ChildState.STOPPING},
    "crash": {*SERVING_STATES, ChildState.PAUSED, ChildState.STOPPING},
    "pause": SERVING_STATES,
    "resume": {ChildState.PAUSED},
    "partition": {ChildState.RUNNING},
    "heal": {ChildState.PARTITIONED},
}
"""Maps an action, such as "pause", to the process states in which it is allowed.

An action that is not listed here is allowed in every state.
"""


class RestartPolicy(NamedTuple):
    """When to kill a node that does not stop, and when to restart one that crashed."""

    stop_s: float  # between SIGTERM and SIGKILL
    delay_s_min: float = 0.2  # before the first restart; doubles after each crash
    delay_s_max: float = 10
    healthy_s: float = 10  # uptime after which the delay is reset


NEVER_RESTART = RestartPolicy(stop_s=10, delay_s_min=math.inf)


class Child:
    """One node's process, which is restarted with exponential backoff when it crashes.

    Its methods return a message for the supervisor's log, or "" if there is nothing to log.

    Args:
        name: The node's name.
        command: The command line that runs it, from `Selector.node_command`.
        log: The file for its output, or None for this process's own output.
        policy: When to kill and restart it.
        **options: Further arguments of `Popen`.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        log: Path | None,
        policy: RestartPolicy,
        **options: Any,  # noqa: ANN401
    ) -> None:
        self.name = name
        self._state = ChildState.STOPPED
        self.since_ms = 0  # the Unix time of the last change of state
        self.reason = ""  # why the process last exited unexpectedly
        self.error = ""  # what it logged last, if it exited with an error code
        self.starts = 0
        self.exit_code = 0  # of the last process
        self._options = options
        self._command = command
        self._log = log
        self._policy = policy
        self._process: subprocess.Popen[bytes] | None = None
        self._delay_s = policy.delay_s_min
        self._started_at = 0.0
        self._due_at = 0.0  # when to send SIGKILL (STOPPING) or to restart (WAITING)
        self._start_again = False
        self._is_partitioned = False

    @property
    def state(self) -> ChildState:
        """The state of the process."""
        return self._state

    @state.setter
    def state(self, state: ChildState) -> None:
        self._state, self.since_ms = state, time.time_ns() // 1_000_000

    @property
    def pid(self) -> int | None:
        """The process ID, or None if there is no process."""
        return self._process.pid if self._process else None

    def is_alive(self) -> bool:
        """Return whether there is a process, after reaping one that has exited."""
        self.turn(time.monotonic())
        return self._process is not None

    def wait(self) -> int:
        """Wait for a process that was stopped or killed, and return its exit code."""
        while self.is_alive():
            time.sleep(WAIT_INTERVAL_S)
        return self.exit_code

    def wait_until_paused(self) -> bool:
        """Wait until `pause` has taken effect. Return False if the process has exited.

        Call this only once for each pause, because the kernel reports each stop only once.
        """
        if self._process and self._process.returncode is None:
            _, status = os.waitpid(self._process.pid, os.WUNTRACED)
            if not os.WIFSTOPPED(status):
                self._process.returncode = os.waitstatus_to_exitcode(status)
        return self.is_alive()

    def start(self, now: float) -> str:
        """Start the node's process, and reset its restart backoff."""
        if self._process:
            self._start_again = True  # takes effect if the process is stopping
            return f"{self.name} is already running, or will start again once it has stopped"
        self._delay_s = self._policy.delay_s_min
        return self._spawn(now)

    def stop(self, now: float) -> str:
        """Send SIGTERM to the node without restarting it, and return a message for the user."""
        self._start_again = False
        if not self._process:
            self.state = ChildState.STOPPED
            return f"{self.name} is stopped"
        self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)  # a paused process cannot handle SIGTERM
        self.state = ChildState.STOPPING
        self._due_at = now + self._policy.stop_s
        return f"stopping {self.name}"

    def restart(self, now: float) -> str:
        """Stop the node, and start it again once it has exited. Return a message for the user."""
        if not self._process:
            return self.start(now)
        self.stop(now)
        self._start_again = True
        return f"restarting {self.name}"

    def allows(self, action: str) -> bool:
        """Whether an action, such as "pause" or "start", is valid in the process's state."""
        return self.state in ALLOWED_STATES.get(action, ChildState)

    def kill(self) -> str:
        """Kill the process with SIGKILL. It is restarted automatically, as after any crash."""
        self._signal(signal.SIGKILL)
        return ""  # turn() reports the exit

    def crash(self) -> str:
        """Kill the process with SIGKILL, and do not restart it automatically."""
        self._start_again = False
        self._signal(signal.SIGKILL)
        self.state = ChildState.KILLED
        return ""  # turn() reports the exit

    def partition(self) -> str:
        """Isolate the node from the other nodes. Clients can still reach it."""
        self._send("partition")
        self._is_partitioned = True
        self.state = ChildState.PARTITIONED
        return f"{self.name} is partitioned from the other nodes"

    def heal(self) -> str:
        """Reconnect a node that was isolated from the other nodes. A restart also reconnects it."""
        self._send("heal")
        self._is_partitioned = False
        self.state = ChildState.RUNNING
        return f"{self.name} is reconnected to the other nodes"

    def slow_down_disk(self, delay_s: float) -> None:
        """Delay each of the node's synced writes, until this is called with 0 or it restarts."""
        self._send(f"slow-disk {delay_s}")

    def pause(self) -> str:
        """Freeze the process with SIGSTOP."""
        self._signal(signal.SIGSTOP)
        self.state = ChildState.PAUSED
        return f"{self.name} is paused"

    def resume(self) -> str:
        """Unfreeze the process with SIGCONT."""
        self._signal(signal.SIGCONT)
        self.state = ChildState.PARTITIONED if self._is_partitioned else ChildState.RUNNING
        return f"{self.name} resumed"

    def turn(self, now: float) -> str:
        """Check on the process, and return a message about what happened, or "" if nothing did.

        This reaps a process that has exited, kills one that takes too long to stop, and restarts a
        crashed one after its delay. The supervisor calls it in each iteration of its loop.
        """
        if self._process and (code := self._process.poll()) is not None:
            self._close_input()
            self._process = None
            self.exit_code = code
            return self._on_exit(code, now)
        if self.state is ChildState.STOPPING and now >= self._due_at:
            self._due_at = float("inf")
            self._signal(signal.SIGKILL)
            return f"{self.name} did not stop within {self._policy.stop_s:g} s; killing it"
        if self.state is ChildState.WAITING and now >= self._due_at:
            return self._spawn(now)
        return ""

    def _on_exit(self, code: int, now: float) -> str:
        if self.state is ChildState.STOPPING:
            if self._start_again:
                return self.start(now)
            self.state = ChildState.STOPPED
            is_expected = code in STOPPED_CODES
            return f"{self.name} stopped" if is_expected else f"{self.name} {_describe_exit(code)}"
        if self.state is ChildState.KILLED:
            return self.start(now) if self._start_again else f"{self.name} was killed"
        logged = last_reason(self._log) if self._log and code > 0 else ""
        if code == REFUSED_CODE:
            self.state = ChildState.REFUSED
            self.reason = logged or "no reason was logged"
            return f"{self.name} refused to start: {self.reason}"
        self.error = logged
        if now - self._started_at >= self._policy.healthy_s:
            self._delay_s = self._policy.delay_s_min
        return self._schedule_restart(_describe_exit(code), now)

    def _spawn(self, now: float) -> str:
        self.starts += 1
        self._started_at = now
        try:
            with self._log.open("ab") if self._log else nullcontext() as log:
                self._process = subprocess.Popen(  # noqa: S603 - our own command
                    self._command,
                    stdin=subprocess.PIPE,  # cluster/launch/parent.py reads it
                    stdout=log,
                    stderr=log,
                    **child_options(),
                    **self._options,
                )
        except OSError as error:
            return self._schedule_restart(f"could not be started: {error}", now)
        self.state = ChildState.RUNNING
        self._is_partitioned = False
        verb = "restarted" if self.starts > 1 else "started"
        return f"{self.name} {verb} (pid {self._process.pid})"

    def _schedule_restart(self, reason: str, now: float) -> str:
        delay_s = self._delay_s
        self.state = ChildState.WAITING
        self.reason = reason
        self._due_at = now + delay_s
        self._delay_s = min(2 * delay_s, self._policy.delay_s_max)
        return f"{self.name} {reason}; restarting in {delay_s:g} s"

    def _close_input(self) -> None:
        if self._process and self._process.stdin:
            with suppress(OSError):  # closing flushes lines that the node can no longer read
                self._process.stdin.close()

    def _send(self, command: str) -> None:
        """Write a line to the node's standard input, ignoring a node that has just exited."""
        if self._process and self._process.stdin:
            with suppress(OSError):
                self._process.stdin.write(f"{command}\n".encode())
                self._process.stdin.flush()

    def _signal(self, number: signal.Signals) -> None:
        """Send a signal to the node's process, unless the process has already exited."""
        if self._process:
            self._process.send_signal(number)


def _describe_exit(code: int) -> str:
    if code >= 0:
        return f"exited with code {code}"
    try:
        return f"was killed by {signal.Signals(-code).name}"
    except ValueError:
        return f"was killed by signal {-code}"
