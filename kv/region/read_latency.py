"""Measures how long read requests take, from their arrival until their responses are sent."""

from collections import defaultdict

from ...messages.client import Durations


class ReadLatency:
    """A histogram of all regions' reads. The actor supplies the times, twice in each turn.

    Attributes:
        received_ns: When the first request of the current turn arrived.
    """

    def __init__(self) -> None:
        self.durations = Durations()
        self.received_ns = 0
        self._answered = defaultdict[int, int](int)  # this turn's responses, by `received_ns`

    def on_first_request(self, now_ns: int) -> None:
        self.received_ns = now_ns

    def on_answered(self, received_ns: int) -> None:
        self._answered[received_ns] += 1

    def on_responses_sent(self, now_ns: int) -> None:
        for received_ns, count in self._answered.items():
            self.durations.add(now_ns - received_ns, count)
        self._answered.clear()
