"""raftstore/addresses.py: nodes tell addresses that the others may have missed."""

from random import Random

from kvorum.messages.codec import MEMBERS_MAX
from kvorum.messages.local import DesiredMembers
from kvorum.messages.peer import SYSTEM_REGION, HardState, Membership, PeerAddress, Snapshot
from kvorum.raft.core import start
from kvorum.raft.state.record import PersistentState, RaftConfig
from kvorum.raftstore.addresses import BELIEVED_TICKS
from kvorum.raftstore.peer import Driver


def driver_at(index: int) -> Driver:
    """Server 1, which has applied so many entries."""
    saved = PersistentState(
        HardState(1, 0, index), Snapshot(index, 1, Membership((1, 2))), (), index
    )
    return Driver(start(0, 1, RaftConfig(), Random(1), saved))


def test_only_a_node_that_was_added_or_moved_tells_its_address():
    """All others are where every configuration says."""
    driver = driver_at(5)
    assert driver.addresses.announcements() == []

    driver.on_local(DesiredMembers(SYSTEM_REGION, ((1, "here:1"),), (), ()))
    assert driver.addresses.announcements() == [PeerAddress(0, 1, 2, 5, b"here:1")]


def test_an_address_is_believed_only_if_it_is_newer_than_the_own_log():
    """A late message would lead back to the place that a node has left."""
    driver = driver_at(5)
    for index, endpoint in ((6, b"there:2"), (5, b"earlier:2"), (7, b"\xff nowhere")):
        driver.on_peer(PeerAddress(0, 2, 1, index, endpoint))

    assert driver.addresses.endpoints() == {2: "there:2"}
    for _ in range(BELIEVED_TICKS):
        driver.tick()
    assert driver.addresses.endpoints() == {}


def test_a_removed_node_is_forgotten_when_raft_has_removed_it():
    """Until then it may be needed for a majority; afterwards its sockets would only reconnect."""
    driver = driver_at(5)
    driver.on_local(DesiredMembers(SYSTEM_REGION, ((2, "member:2"), (3, "no-member:3")), (), ()))
    driver.on_local(DesiredMembers(SYSTEM_REGION, (), (2, 3), ()))

    assert driver.addresses.endpoints() == {2: "member:2"}


def test_no_more_addresses_are_believed_than_a_cluster_has_members():
    """Each of them costs two sockets."""
    addresses = driver_at(5).addresses
    for node in range(2, 99):
        addresses.on_announcement(PeerAddress(0, node, 1, 6, b"there:2"))

    assert len(addresses.endpoints()) == MEMBERS_MAX
