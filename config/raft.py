"""Derives the Raft core's configuration from the settings."""

from ..raft.state.record import RaftConfig
from .settings import Config
from .values import MIB

LAG_MAX = RaftConfig().promote_lag_entries_max
"""A learner has caught up, and can be promoted, once it is at most this many entries behind."""

LARGE_VALUE_BYTES, ELECTION_MS_PER_MIB = 5 * MIB, 40
"""Election timeouts are extended if the value size limit is above LARGE_VALUE_BYTES.

The timeout is then at least ELECTION_MS_PER_MIB per MiB of that limit, because a node is
unresponsive while it copies and encrypts a value.
"""

DISK_STALL_MS = 1_000
"""A leader whose write takes this long gives way to faster nodes."""

DISK_STALL_MS_PER_MIB = 250
"""Above LARGE_VALUE_BYTES, the least time that counts as a stall, per MiB of the value size limit.

If writing one value counted as a stall, each new leader would step down at the client's retry.
"""

TRANSFER_TIMEOUT_MS = 300
"""A leadership transfer is aborted after this long (thesis §3.10)."""

SNAPSHOT_RETRY_MS = 200
"""After this long without an acknowledgement, a leader checks whether chunks were lost."""


def raft_config(config: Config) -> RaftConfig:
    """Return the settings of the Raft core, with durations converted to ticks."""
    raft, replication = config.raft, config.replication

    def ticks(milliseconds: int) -> int:
        return max(1, milliseconds // raft.tick_ms)

    needed_ms = ELECTION_MS_PER_MIB * config.limits.value_bytes_max // MIB
    is_large = config.limits.value_bytes_max > LARGE_VALUE_BYTES
    extra_ms = max(0, needed_ms - raft.election_timeout_ms_min) if is_large else 0
    stall_ms = DISK_STALL_MS_PER_MIB * config.limits.value_bytes_max // MIB if is_large else 0
    # A node without an address needs its last entry to tell for how long it was stopped.
    trailing_entries_min = 0 if any(node.client_port for node in config.nodes) else 1
    return RaftConfig(
        election_ticks_min=ticks(raft.election_timeout_ms_min + extra_ms),
        election_ticks_max=ticks(raft.election_timeout_ms_max + 2 * extra_ms),
        heartbeat_ticks=ticks(raft.heartbeat_ms),
        transfer_ticks_max=ticks(TRANSFER_TIMEOUT_MS),
        disk_stall_ticks_max=ticks(max(DISK_STALL_MS, stall_ms)),
        check_quorum=raft.check_quorum,
        lease_reads=raft.lease_reads,
        unapplied_bytes_max=replication.unapplied_bytes_max,
        log_trailing_entries=max(replication.log_trailing_entries, trailing_entries_min),
        log_behind_bytes_max=replication.log_behind_bytes_max,
        snapshot_retry_ticks=ticks(SNAPSHOT_RETRY_MS),
        reads_max=config.limits.reads_max,
    )
