"""Runs a command, and finds the programs that it has started.

A process group would be easier to signal, but only one group can read the terminal and receive
Ctrl-C. The command therefore stays in ours, with the rest of a pipeline such as `| less`.
"""

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress

from ...platforms.processes import descendants, reap_orphans


class ProcessTree:
    """A command and its descendants. Use it while `adopting_orphans`.

    A daemon, which has lost its parent and left our session, is not part of the tree. For example,
    an embedded node may be serving other clients.
    """

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], descriptors: Sequence[int]
    ) -> None:
        self._unrelated = set(descendants(os.getpid()))
        self._command = subprocess.Popen(  # noqa: S603 - the user's own command
            command, env=environment, pass_fds=descriptors
        )
        self._members = [self._command.pid]

    def wait_for_command(self, seconds: float) -> int | None:
        """Return the command's `returncode`, or None if it is still running after this long."""
        with suppress(subprocess.TimeoutExpired):
            self._command.wait(seconds)
        reap_orphans(self._command.pid)
        return self._command.returncode

    def running(self) -> list[int]:
        """Return the IDs of the processes that remain. One that was found once stays a member."""
        self.wait_for_command(0)
        started = [pid for pid in descendants(os.getpid()) if pid not in self._unrelated]
        roots = self._members + [pid for pid in started if _session_of(pid) == os.getsid(0)]
        found = dict.fromkeys(roots + descendants(*roots))
        self._members = [pid for pid in found if _session_of(pid) is not None]
        return self._members

    def is_command_running(self) -> bool:
        """Return whether the command is running, and find its children while it still has them."""
        return self._command.pid in self.running()

    def terminate_command(self) -> None:
        """Send SIGTERM to the command alone, which may need its children in order to stop."""
        if self.is_command_running():
            with suppress(PermissionError):
                self._command.terminate()

    def send_signal(self, number: int) -> None:
        """Signal parents before their children, so that a script does not run its next line."""
        for pid in self.running():
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)


def _session_of(pid: int) -> int | None:
    with suppress(ProcessLookupError):
        return os.getsid(pid)
    return None
