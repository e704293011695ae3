"""A page cache that randomly lacks what a read needs, so that reads pause and overtake others."""

from collections.abc import Callable

from ...messages.history import NotInMemory
from ..timeline import Timeline

SEEDS_PER_COLD_RUN = 7
MISS_CHANCE, ARRIVAL_CHANCE = 0.3, 0.5


def has_cold_data(seed: int) -> bool:
    return (seed + 1) % SEEDS_PER_COLD_RUN == 0


class SimulatedPageCache:
    """Implements `PageCache` in kv/region/disk_queue.py."""

    is_cold = True

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline

    def attach(self, state: object) -> None:
        """Do nothing, because the misses do not depend on the state."""

    def wants_check(self) -> bool:
        return True

    def without_waiting[T](self, read: Callable[[], T]) -> T:
        if self._timeline.random.random() < MISS_CHANCE:
            self._timeline.stats["reads of cold data"] += 1
            raise NotInMemory(range(4_096))
        return read()

    def start_reading(self, extent: range) -> None:
        """Do nothing, because `is_in_memory` decides when the extent has arrived."""

    def is_in_memory(self, _extent: range) -> bool:
        return self._timeline.random.random() < ARRIVAL_CHANCE
