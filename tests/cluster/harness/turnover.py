"""A load for tests in which no request may fail."""

import time
from threading import Event, Thread

from kvorum import Clerk

TIMEOUT_S = 30.0
"""The timeout of each request. It is generous so that a busy machine does not fail one."""


class TurnoverLoad:
    """A client that writes new keys, counts them, and reads each one back."""

    def __init__(self, number: int, endpoint: str, space: str = "") -> None:
        """Start immediately. If `space` is given, it must already exist."""
        self.written = 0
        self.written_at = [time.monotonic()]
        self.failure: Exception | None = None
        self._name = f"turnover/{number}"
        self._clerk = Clerk(endpoint, timeout=TIMEOUT_S)
        self._keys = self._clerk.space(space) if space else self._clerk
        self._stopping = Event()
        self._thread = Thread(target=self._run, daemon=True)
        self._thread.start()

    def end(self) -> list[str]:
        """Stop, compare the stored data with the acknowledged writes, and return any problems."""
        self._stopping.set()
        self._thread.join()
        if self.failure:
            return [f"{self._name}: a request failed: {self.failure!r}"]
        with self._clerk:
            counted = int(self._keys.get(self._name) or 0)
            values = [item.value for item in self._keys.scan(prefix=f"{self._name}/")]
        is_complete = values == [b"%d" % number for number in range(1, self.written + 1)]
        faults = (
            [] if is_complete else [f"{self._name}: {len(values)} keys, {self.written} written"]
        )
        if counted != self.written:
            faults.append(f"{self._name}: counted {counted}, {self.written} written")
        return faults

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                number, key = self.written + 1, f"{self._name}/{self.written + 1:012}"
                self._keys.put(key, str(number))
                self._keys.increment(self._name)
                self.written = number
                self.written_at.append(time.monotonic())
                assert self._keys.get(key) == b"%d" % number, f"{key} is missing"
        except Exception as failure:  # noqa: BLE001 - reported by end()
            self.failure = failure
