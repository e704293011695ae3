"""Stores the state machine of each region replica in its own LMDB environment.

    regions/REGION-PEER/           a replica's state
    regions/REGION-PEER.damaged/   the same, after it was found damaged

A replica's state is created before its Raft log. A state without a log therefore belongs to a
replica that never voted, and is deleted at startup. A replica that has a log but no state has lost
its data, and is treated as damaged.
"""

import re
import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Thread
from typing import NamedTuple

from ..messages.history import CorruptRecord
from ..messages.meta import ALL_DATABASES, SHARD_DATABASES
from ..messages.peer import SYSTEM_REGION
from ..platforms.files import exists, list_directory, make_directory, sync_directory
from .address_space import RAISE_LIMIT_HINT, map_sizes
from .boot import RecoveredState, load_region
from .damage import check_usable
from .errors import REGIONS, STATE, Damaged, OutOfAddressSpace, OutOfSpace
from .identity import Identity
from .lmdb_env import FULL_BYTES, Disk, ReadFailed, free_bytes, open_environment
from .log import LoadedLog, LogStore
from .state import UNMAP_BYTES, StateStore

SLOW_DELETION_BYTES = 268_435_456
"""A larger file is freed in the background, because flushes and splits would wait for that."""

_NAME = re.compile(r"(\d+)-(\d+)(\.damaged)?")


class StoredPeer(NamedTuple):
    """A region replica that was found on this node's disk at startup."""

    region: int  # 0 if only its log is left
    peer: int
    saved: RecoveredState | None  # None if it is damaged


def check_state(identity: Identity, path: Path) -> None:
    """Read all of a region's stored state, and raise `Damaged` if any page or row is corrupt.

    `path` is the directory of the region's LMDB database, which must not be open.
    """
    check_usable(path)
    numbers = ALL_DATABASES if path.name == STATE else SHARD_DATABASES
    try:
        with closing(open_environment(path, identity, must_exist=True)) as environment:
            Disk(environment).check_pages()
            with closing(StateStore(environment, 0, numbers)) as state:
                verifier = state.new_verifier()
                while not verifier.is_done:
                    state.verify(verifier, UNMAP_BYTES)
    except (ValueError, CorruptRecord, ReadFailed) as error:
        raise Damaged(path.name, error) from error


def _remove(path: Path) -> None:
    """Remove a closed state's directory. The space of a large file is returned shortly after."""
    file = path / "data.mdb"
    last_reference = None
    with suppress(OSError):
        if file.stat().st_size > SLOW_DELETION_BYTES:
            last_reference = file.open("rb")
    shutil.rmtree(path, ignore_errors=True)
    if last_reference is not None:
        Thread(target=last_reference.close, name="deletion", daemon=True).start()


class PeerDirectory:
    """Opens, creates and deletes the key-value store of each region replica on a node.

    Only the StateWriter's thread creates and deletes stores. The KVServer's thread calls `get` once
    it is told that a store exists, and stops using the store before it requests the deletion.

    Args:
        node: The node's data directory.
        identity: The cluster and node that own that directory.
        reserve_bytes: The disk space that is reserved for emergencies.
    """

    def __init__(self, node: Path, identity: Identity, reserve_bytes: int) -> None:
        self._path = node / REGIONS
        self._identity = identity
        self._reserve_bytes = reserve_bytes
        self._open: dict[int, StateStore] = {}  # by replica

    @property
    def is_full(self) -> bool:
        """Whether the address space has no room for the two children of a split."""
        return len(self._open) + 2 > map_sizes().regions_max

    def states(self) -> list[StateStore]:
        """Return the open states."""
        return list(self._open.values())

    def load(
        self, log: LogStore, logs: dict[int, LoadedLog], log_event: Callable[..., None]
    ) -> list[StoredPeer]:
        """Open and return the replicas with a Raft log in `logs`. Delete states without a log."""
        peers = {peer: StoredPeer(0, peer, None) for peer in logs if peer != SYSTEM_REGION}
        for region, peer, is_damaged in self.listing():
            if peer not in peers:
                self.delete(region, peer)
                continue
            saved = None
            try:
                if not is_damaged:
                    state = self._open_state(region, peer, must_exist=True)
                    saved = load_region(log, state, peer, logs[peer])
            except (Damaged, CorruptRecord, ReadFailed) as error:
                log_event("peer_damaged", "error", region=region, reason=error)
                self.set_aside(region, peer)
            peers[peer] = StoredPeer(region, peer, saved)
        return list(peers.values())

    def listing(self) -> list[tuple[int, int, bool]]:
        """Return `(region ID, replica ID, is damaged)` for each replica directory on disk."""
        names = sorted(path.name for path in list_directory(self._path))
        matches = filter(None, map(_NAME.fullmatch, names))
        return [(int(match[1]), int(match[2]), bool(match[3])) for match in matches]

    def path(self, region: int, peer: int) -> Path:
        """Return the directory of a replica's state."""
        return self._path / f"{region}-{peer}"

    def get(self, peer: int) -> StateStore:
        """Return the state store of a replica, which must already be open."""
        return self._open[peer]

    def is_open(self, peer: int) -> bool:
        """Return whether the replica's state exists and is open."""
        return peer in self._open

    def create(self, region: int, peer: int) -> StateStore:
        """Create and open an empty key-value store for a replica, or raise `OutOfSpace`."""
        if free_bytes(self._path.parent) < FULL_BYTES:
            raise OutOfSpace(f"not enough disk space to create {self.path(region, peer)}")
        if not exists(self._path):
            make_directory(self._path)
        try:
            state = self._open_state(region, peer, must_exist=False)
        except OutOfAddressSpace as error:
            raise OutOfSpace(error) from error  # like disk space, a deletion may free some
        sync_directory(self.path(region, peer))
        sync_directory(self._path)
        return state

    def open(self, region: int, peer: int) -> StateStore:
        """Open a replica's existing key-value store, or raise `Damaged`."""
        return self._open_state(region, peer, must_exist=True)

    def delete(self, region: int, peer: int) -> None:
        """Close and delete the key-value store of the replica with ID `peer`, if it exists.

        `region` may be 0 if it is unknown, in which case the store is found by `peer` alone.
        """
        self._close(peer)
        for path in self._path.glob(f"{region or '*'}-{peer}*"):
            if (match := _NAME.fullmatch(path.name)) and int(match[2]) == peer:
                _remove(path)

    def set_aside(self, region: int, peer: int) -> None:
        """Close a replica's damaged store, and keep its files for inspection until `delete`."""
        self._close(peer)
        path = self.path(region, peer)
        with suppress(FileNotFoundError):
            path.rename(path.with_suffix(".damaged"))
            sync_directory(self._path)

    def close(self) -> None:
        """Close all states."""
        for peer in list(self._open):
            self._close(peer)

    def _open_state(self, region: int, peer: int, *, must_exist: bool) -> StateStore:
        path = self.path(region, peer)
        if must_exist:
            check_usable(path)
        sizes = map_sizes()
        if len(self._open) >= sizes.regions_max:
            raise OutOfAddressSpace(
                f"cannot open {path}, because the address space has room for only"
                f" {sizes.regions_max} replicas of regions: {RAISE_LIMIT_HINT}"
            )
        with ExitStack() as cleanup:
            environment = open_environment(
                path, self._identity, must_exist=must_exist, map_bytes=sizes.region_map_bytes
            )
            cleanup.enter_context(closing(environment))
            self._open[peer] = StateStore(environment, self._reserve_bytes, SHARD_DATABASES)
            cleanup.pop_all()
        return self._open[peer]

    def _close(self, peer: int) -> None:
        if state := self._open.pop(peer, None):
            state.close()
            state.disk.environment.close()
