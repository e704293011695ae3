"""A node divides a limited address space among its files, and refuses what does not fit."""

import sys
from contextlib import closing

import pytest

from kvorum.messages.regions import STORE_PEERS_MAX
from kvorum.platforms.memory import ADDRESS_SPACE_BYTES_MAX
from kvorum.storage import address_space, peers
from kvorum.storage.address_space import ADDRESS_SPACE_BYTES_MIN, MIB, MapSizes, divide
from kvorum.storage.errors import OutOfSpace, StorageUnusable
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.peers import PeerDirectory
from kvorum.storage.state import StateStore
from tests.storage.fakes import IDENTITY, fill


@pytest.mark.parametrize(
    ("total_bytes", "regions_min"),
    [
        (ADDRESS_SPACE_BYTES_MIN, 4),
        (4_000_000 * 1_024, 8),
        (1 << 39, 32),
        (ADDRESS_SPACE_BYTES_MAX, STORE_PEERS_MAX),
    ],
)
def test_all_maps_fit_beside_the_process(total_bytes, regions_min):
    map_bytes, region_map_bytes, regions_max = divide(total_bytes)

    assert regions_max >= regions_min
    mapped_bytes = 2 * map_bytes + regions_max * region_map_bytes
    assert mapped_bytes + address_space.PROCESS_BYTES <= total_bytes


def test_too_little_address_space_is_refused():
    with pytest.raises(StorageUnusable, match="ulimit -v"):
        divide(ADDRESS_SPACE_BYTES_MIN - 1)


def test_a_32_bit_python_is_refused(monkeypatch):
    monkeypatch.setattr(sys, "maxsize", 2**31 - 1)

    with pytest.raises(StorageUnusable, match="64-bit"):
        address_space.map_sizes.__wrapped__()


def test_a_replica_that_does_not_fit_has_to_wait_for_a_deletion(directory, monkeypatch):
    monkeypatch.setattr(peers, "map_sizes", lambda: MapSizes(MIB, 16 * MIB, regions_max=1))
    with closing(PeerDirectory(directory, IDENTITY, 0)) as states:
        states.create(1, 1)

        with pytest.raises(OutOfSpace, match="address space"):
            states.create(2, 2)
        states.delete(1, 1)
        states.create(2, 2)


def test_a_state_is_full_while_its_map_still_has_room_to_flush_deletions(directory):
    environment = open_environment(directory / "state", IDENTITY, map_bytes=8 * MIB)
    with closing(environment), closing(StateStore(environment, reserve_bytes=MIB)) as state:
        keys: list[bytes] = []
        while state.has_space():
            keys.append(b"%d" % len(keys))
            fill(state, len(keys), {keys[-1]: bytes(100_000)})
        assert state.is_map_full

        fill(state, len(keys) + 1, dict.fromkeys(keys), compacted=len(keys) + 1)

        assert state.has_space()
