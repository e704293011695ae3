"""Takes the next step of each move, split, merge or deletion that has begun. It starts no copy."""

from ...messages.hello import node_of
from ...messages.regions import DRAINED, SCANNED, SEALED, WATCHED, RegionState
from ..commands.command import Command
from ..commands.regions import AdvanceRegion, DropPeer, DropRegion
from .capacity import Capacity
from .view import Copy, CopyPhase, ObservedRegion, View

PREPARE_REPORTS = 60
"""How many report intervals a split waits for a copy that lacks room or makes no progress."""

ONE_LEADER_REPORTS = 10
"""How many report intervals a merge waits for one node to lead both parents.

A store builds the child only once it has both seals. Two leaders that cannot reach each other would
each miss the other's seal. The wait outlasts the handover after a broken link, so if two leaders
are left, they are connected. A slow link has kept them from handing over.
"""

SHORT_HISTORY_MS = 60_000
"""How long a sealed region is kept if it takes more disk space than its stores can spare."""


def advance(view: View, region: ObservedRegion, capacity: Capacity) -> list[Command]:
    """Return the commands that continue a region's change, or none if it has to wait."""
    if region.departed:
        return [DropPeer(region.id, peer) for peer in region.departed]
    if _can_drop(view, region, capacity):
        return [DropRegion(region.id)]
    if region.state is RegionState.ACTIVE and view.is_dropping(region):
        return [_advance_to(region, RegionState.SEALING)]
    if region.id in view.copies:
        return _advance_copy(view, region, view.copies[region.id])
    if region.state is RegionState.SEALING and view.acts_for_partners(region):
        are_sealed = all(map(_is_sealed, view.partners(region)))
        return [_advance_to(region, RegionState.SEALED)] if are_sealed else []
    return []


def _advance_copy(view: View, region: ObservedRegion, copy: Copy) -> list[Command]:
    abandon = _advance_to(region, RegionState.ACTIVE)
    close = _advance_to(region, RegionState.SPLITTING, is_closing=True)
    reopen = _advance_to(region, RegionState.SPLITTING)
    seal = _advance_to(region, RegionState.SEALING)
    is_overdue = copy.phase_ms >= PREPARE_REPORTS * view.settings.report_ms
    if view.is_dropping(region):
        return [abandon]
    match copy.phase:
        case CopyPhase.BROKEN:
            return [abandon]
        case CopyPhase.NO_ROOM if is_overdue:
            return [abandon]
        case CopyPhase.STRAGGLING if is_overdue and view.can_drain(region):
            return [close]
        case CopyPhase.PREPARED if view.can_drain(region) and not _awaits_one_leader(view, region):
            return [close]
        # A seal cannot be undone, so nothing may be left to wait for.
        case CopyPhase.CLOSING if all(map(_is_drained, view.partners(region))):
            return [seal]
        case CopyPhase.CLOSING if not view.can_drain(region):
            return [reopen]
    return []


def _advance_to(region: ObservedRegion, state: RegionState, *, is_closing: bool = False) -> Command:
    return AdvanceRegion(region.id, region.record.generation, state, int(is_closing))


def _awaits_one_leader(view: View, region: ObservedRegion) -> bool:
    nodes = {node_of(each.leader.peer) for each in view.partners(region) if each.leader}
    waited_ms = view.copies[region.id].phase_ms
    return len(nodes) > 1 and waited_ms < ONE_LEADER_REPORTS * view.settings.report_ms


def _is_drained(region: ObservedRegion) -> bool:
    leader = region.leader
    return bool(leader and leader.flags & DRAINED and leader.generation == region.record.generation)


def _is_sealed(region: ObservedRegion) -> bool:
    return any(peer.has(SEALED) for peer in region.peers)


def _can_drop(view: View, region: ObservedRegion, capacity: Capacity) -> bool:
    if region.state is not RegionState.SEALED:
        return region.is_unplaced and view.is_dropping(region)
    if view.is_needed_by_children(region) or view.cluster.catalog.has_older_history(region.record):
        return False
    return view.is_dropping(region) or _has_expired(view, region, capacity)


def _has_expired(view: View, region: ObservedRegion, capacity: Capacity) -> bool:
    age_ms = view.sealed_for_ms[region.id]
    if age_ms < min(view.cluster.history_ms, SHORT_HISTORY_MS):
        return False
    stores = filter(None, map(view.stores.get, region.nodes))
    is_short_of_space = any(store.free_bytes <= region.disk_bytes for store in stores)
    if is_short_of_space or capacity.has_too_many_peers(region.nodes):
        return True
    peers = [peer for parent in view.partners(region) for peer in parent.peers]
    if any(peer.has(SCANNED) for peer in peers):
        return False
    if region.id in view.excess_history and not any(peer.has(WATCHED) for peer in peers):
        return True
    return age_ms >= view.cluster.history_ms
