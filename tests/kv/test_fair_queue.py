"""The fair queue."""

from collections import Counter

from kvorum.kv.fair_queue import FairQueue


def test_flows_get_equal_costs_even_if_some_never_have_a_backlog():
    queue, served = FairQueue[int](), Counter[int]()

    def handle(cost: int) -> int:
        served[cost] += cost
        return cost

    for _ in range(100):
        queue.add("backlog", 100)
    while served.total() < 9_000:
        for cost in (1, 7):
            if not queue.size_of(cost):
                queue.add(cost, cost)
        queue.serve(1, handle)

    assert len(served) == 3 and max(served.values()) - min(served.values()) <= 100


def test_a_flow_keeps_its_turn_for_a_quantum():
    queue, served = FairQueue[str](), []

    def handle(flow: str) -> int:
        served.append(flow)
        return 10

    for flow in 4 * "ab":
        queue.add(flow, flow)
    queue.serve(100, handle, quantum=25)

    assert "".join(served) == "aaabbbab"
