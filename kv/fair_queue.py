"""The fair queue that shares a node's time between its clients."""

from collections import deque
from collections.abc import Callable, Hashable
from heapq import heappop, heappush
from itertools import count, filterfalse


class FairQueue[T]:
    """Serves several flows of items, so that each flow gets an equal share of the total cost.

    This is start-time fair queueing. The flow that has been charged least goes next, and its items
    stay in order. An item is charged after it has been served, so its cost need not be known in
    advance. A new flow starts level with the one served last, so it cannot save up credit.

    Attributes:
        size: The number of queued items.
    """

    def __init__(self) -> None:
        self.size = 0
        self._flows: dict[Hashable, deque[T]] = {}
        self._order: list[tuple[float, int, Hashable]] = []  # a heap of (charged, ticket, flow)
        self._tickets = count()
        self._level = 0.0
        self._is_serving = False

    def size_of(self, flow: Hashable) -> int:
        """Return the number of queued items in one flow."""
        return len(self._flows.get(flow, ()))

    def add(self, flow: Hashable, item: T) -> None:
        """Queue an item behind the others of its flow. This may be called during `serve`."""
        if flow not in self._flows:
            self._flows[flow] = deque()
            heappush(self._order, (self._level, next(self._tickets), flow))
        self._flows[flow].append(item)
        self.size += 1

    def serve(self, budget: float, handle: Callable[[T], float], quantum: float = 0) -> None:
        """Pass items to `handle`, which returns their cost, until they have cost `budget`.

        A flow keeps its turn until it has cost more than `quantum`. The last turn may exceed the
        budget, so that large items do not starve.
        """
        self._is_serving = True
        while self.size and budget > 0 and self._is_serving:
            self._level, _, flow = heappop(self._order)
            items, cost = self._flows[flow], 0.0
            if not items:  # it was kept until now, so that it could not shed its debt
                del self._flows[flow]
                continue
            while items and cost <= quantum and self._is_serving:
                self.size -= 1
                cost += handle(items.popleft())
            budget -= cost
            heappush(self._order, (self._level + cost, next(self._tickets), flow))
        if not self.size:
            self._flows, self._order = {}, []

    def interrupt(self) -> None:
        """Make `serve` return after the item that is being handled."""
        self._is_serving = False

    def remove(self, is_unwanted: Callable[[T], bool]) -> list[T]:
        """Remove and return the items for which `is_unwanted` holds."""
        removed = list(filter(is_unwanted, self.items()))
        for flow, items in self._flows.items():
            self._flows[flow] = deque(filterfalse(is_unwanted, items))
        self.size -= len(removed)
        return removed

    def items(self) -> list[T]:
        """Return all queued items, without removing them."""
        return [item for items in self._flows.values() for item in items]
