"""Lowers size limits, such as keys per scan page, so that simulations reach them.

The limits are constants rather than settings, because all replicas must agree on them. A simulation
has only a few small keys, and would never reach the production values.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import ModuleType

from ...kv.clerk import stream, subscriptions
from ...kv.commands import scan, transaction, watch
from ...kv.region import compaction, proposals
from ...kv.state import budget, leases
from ...kv.state.sharded import two_phase_commit
from ...raft import replication
from ...raftstore import store

TINY_LIMITS: dict[ModuleType, dict[str, int]] = {
    transaction: {"RESULT_BYTES_MAX": 150, "SMALL_RESULT_BYTES": 8},
    scan: {"PAGE_KEYS": 1, "SORTED_KEYS_MAX": 1},
    watch: {"PAGE_EVENTS": 1},
    budget: {"SESSION_STEPS_MAX": 3, "ENTRY_STEPS_MAX": 5},
    two_phase_commit: {"ABORTS_MAX": 2, "LOCKS_MAX": 2, "WAITERS_MAX": 2},
    leases: {"UNSAVED_RENEWALS_MAX": 0},
    proposals: {"BATCH_COST_MAX": 2_000},
    stream: {"CREDIT_BYTES": 200},
    subscriptions: {"CREDIT_BYTES": 200},
    replication: {"PROBE_BYTES_MAX": 100},
    store: {"TURN_TICKS_MAX": 4},
}

SHORT_WAITS: dict[ModuleType, dict[str, int]] = {
    compaction: {"SCAN_IDLE_MS_MIN": 100, "SCAN_IDLE_MS_MAX": 100}
}
"""Otherwise one scan would prevent all compaction for the rest of a simulation."""


@contextmanager
def lowered_limits(*, tiny: bool) -> Iterator[None]:
    """Apply SHORT_WAITS, and with `tiny` also TINY_LIMITS, during a `with` block."""
    with ExitStack() as stack:
        for module, limits in (SHORT_WAITS | (TINY_LIMITS if tiny else {})).items():
            for name, value in limits.items():
                stack.callback(setattr, module, name, getattr(module, name))
                setattr(module, name, value)
        yield
