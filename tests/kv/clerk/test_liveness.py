"""A clerk that keeps making calls recovers in a bounded time, however short its timeouts are."""

from itertools import count

import pytest

from kvorum.kv.clerk.outcomes import Ok
from kvorum.kv.clerk.selector import RESEND_S
from kvorum.messages.client import Hello, Welcome
from tests.kv.clerk.simulation import NODES, STEP_S, Simulation, Token, check, node_of

PROMPT_S = 0.25
"""Enough for any call that meets no fault, and less than the clerk waits before it probes."""

RECOVERY_S = RESEND_S + 2 * PROMPT_S


class Traffic:
    """One clerk and a healthy cluster, with the time that each call has taken."""

    def __init__(self) -> None:
        self.simulation = Simulation(seed=1, clerks=1)
        self.simulation.heal()
        self.durations: dict[Token, float] = {}
        self._began_at: dict[Token, float] = {}

    def call(self, kind: str, timeout_s: float) -> None:
        simulation = self.simulation
        if kind == "write":
            simulation.write(0, timeout_s, paddings=[0])
        else:
            simulation.read(0, timeout_s)
        self._began_at[simulation.tokens[-1]] = simulation.now

    def run(self, seconds: float) -> None:
        simulation = self.simulation
        for _ in range(round(seconds / STEP_S)):
            simulation.group.commit(100)
            simulation.step()
            for token in simulation.outcomes.keys() - self.durations.keys():
                self.durations[token] = simulation.now - self._began_at[token]

    def keep_calling(self, kind: str, timeout_s: float, interval_s: float, calls: int) -> Token:
        """Make calls at a fixed interval, and return the last one."""
        for _ in range(calls):
            self.call(kind, timeout_s)
            self.run(interval_s)
        return self.simulation.tokens[-1]

    def has_succeeded(self, token: Token) -> bool:
        return isinstance(self.simulation.outcomes.get(token), Ok)

    def lose_message(self, position: int) -> None:
        """Drop one message, counting those in both directions."""
        positions = count()
        self.simulation.is_lost = lambda _node, _message: next(positions) == position


@pytest.mark.parametrize("kind", ["read", "write"])
@pytest.mark.parametrize("still_delivered", [(), (Hello, Welcome)], ids=["frozen", "only-greets"])
@pytest.mark.parametrize(
    ("timeout_s", "interval_s"), [(0.08, 0.26), (PROMPT_S, 0.26), (PROMPT_S, 1.0), (5.0, 0.26)]
)
def test_a_clerk_leaves_a_failed_leader(kind, still_delivered, timeout_s, interval_s):
    traffic = Traffic()
    simulation = traffic.simulation
    assert traffic.has_succeeded(traffic.keep_calling(kind, 5.0, 0.3, calls=1))
    failed = node_of(simulation.clerks[0].session().endpoint)

    simulation.is_lost = lambda node, sent: node == failed and type(sent) not in still_delivered
    simulation.group.change_leader(next(node for node in NODES if node != failed))

    assert traffic.has_succeeded(traffic.keep_calling(kind, timeout_s, interval_s, calls=5))
    check(simulation)


@pytest.mark.parametrize("position", range(16))
def test_a_lost_message_delays_only_its_own_call(position):
    traffic = Traffic()
    traffic.lose_message(position)

    traffic.call("write", 5.0)
    traffic.keep_calling("read", 5.0, 0.2, calls=round(2 * RESEND_S / 0.2))

    assert all(map(traffic.has_succeeded, traffic.simulation.tokens))
    delays = [duration for duration in traffic.durations.values() if duration > PROMPT_S]
    assert len(delays) <= 1
    assert max(delays, default=0) < RECOVERY_S


@pytest.mark.parametrize("position", range(10))
def test_a_lost_message_is_resent_although_every_call_times_out_sooner(position):
    traffic = Traffic()
    traffic.lose_message(position)

    last = traffic.keep_calling("write", PROMPT_S, 0.3, calls=round(RECOVERY_S / 0.3) + 1)

    assert traffic.has_succeeded(last)
