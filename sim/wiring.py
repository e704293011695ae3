"""The parts from which tests build a cluster in one thread, without sockets.

The caller decides when each core takes a turn, and when its messages arrive. The simulations do not
use these parts, because their nodes can crash at any step.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any

from ..kv.clerk.outcomes import NEVER
from ..kv.containment import BugReporter
from ..kv.placement.peers import StoreSetup
from ..kv.region.replica import DurableState, RegionSetup
from ..kv.region.shared import LargeReply, Limits
from ..kv.server.admin import NodeInfo
from ..kv.server.flush import FlushLimits
from ..kv.server.server import Server
from ..messages import client_codec, local_codec
from ..messages.client import ClientReply
from ..messages.local import FlushReason
from ..messages.peer import SYSTEM_REGION, HardState, Membership, Snapshot
from ..raft import core
from ..raft.state.record import PersistentState, RaftConfig
from ..raftstore.store import Store
from ..storage.identity import Identity
from ..storage.lmdb_env import open_environment
from ..storage.peers import PeerDirectory
from ..storage.snapshot import SnapshotReader, SnapshotWriter
from ..storage.state import StateStore
from ..storage.state_writer import StateWriter

CLUSTER = "test"
TICK_MS = 10
FLUSH_ON_REQUEST = FlushLimits(bytes_max=2**40, keys_max=2**40, age_s_max=NEVER)

Replies = Iterable[tuple[bytes, ClientReply | LargeReply]]


def ignore_event(*_: object, **__: object) -> None:
    """Stand in for a node's event log."""


def node_info(node: int, endpoints: Mapping[int, str]) -> NodeInfo:
    """Describe a node that has been a member since the bootstrap."""
    return NodeInfo(CLUSTER, node, f"node{node}", 0, endpoints, server_id=node)


def empty_log(voters: Iterable[int]) -> PersistentState:
    """Return the Raft state of a cluster that has just been bootstrapped."""
    return PersistentState(HardState(0, 0, 0), Snapshot(0, 0, Membership(tuple(voters))), (), 0)


def start_store(
    node: int,
    saved: PersistentState,
    config: RaftConfig | None = None,
    *,
    random: Random | None = None,
    report_bug: BugReporter | None = None,
    tick_ms: int = TICK_MS,
) -> Store:
    """Start the core of a node's Raft actor, with only the system region."""
    raft = core.start(SYSTEM_REGION, node, config or RaftConfig(), random or Random(node), saved)
    return Store([raft], tick_ms, int, report_bug)


def system_region(
    state: DurableState, node: int = 1, voters: Iterable[int] = (1, 2, 3)
) -> RegionSetup:
    """Describe a node's replica of the system region, whose log has never been compacted."""
    return RegionSetup(SYSTEM_REGION, node, state, Snapshot(0, 0, Membership(tuple(voters))), 0)


class StorageNode:
    """The cores of a node's KVServer and StateWriter, with its keys in LMDB.

    The directory may be new. If it was used before, the node holds all regions that it contains.
    """

    def __init__(
        self,
        directory: Path,
        info: NodeInfo,
        voters: Iterable[int],
        limits: Limits,
        *,
        flush_limits: FlushLimits = FLUSH_ON_REQUEST,
        clock: Callable[[], float] = float,
        store: StoreSetup | None = None,
        is_new_cluster: bool = False,
    ) -> None:
        directory.mkdir(exist_ok=True)
        identity = Identity(info.cluster, info.node)
        self.state = StateStore(open_environment(directory / "state", identity), 0)
        self.peers = PeerDirectory(directory, identity, 0)
        system = system_region(self.state, info.server_id, voters)
        setups = [system._replace(is_new_cluster=is_new_cluster)]
        states = {SYSTEM_REGION: self.state}
        for region, peer, _ in self.peers.listing():
            state = states[region] = self.peers.open(region, peer)
            setups.append(RegionSetup(region, peer, state, state.last_included, 0))
        store = store or StoreSetup()
        store = store._replace(open_state=self.peers.get, free_bytes=lambda: 2**40)
        self.state_writer = StateWriter(
            states, SnapshotReader, SnapshotWriter, clock, ignore_event, NEVER, self.peers
        )
        self.server = Server(info, limits, flush_limits, setups, clock(), store=store)

    def request_flush(self) -> None:
        """Let the server's next turn start to write the changes of all regions to disk."""
        for region in self.server.regions.values():
            region.request_flush(FlushReason.AGE)

    def close(self) -> None:
        self.state_writer.close_readers()
        self.peers.close()
        self.state.close()
        self.state.disk.environment.close()


def between_threads(messages: Sequence[Any]) -> list[Any]:
    """Encode and decode messages, as when one actor sends them to another."""
    return local_codec.decode(local_codec.encode(messages)) if messages else []


def unwrapped(replies: Replies) -> list[tuple[bytes, ClientReply]]:
    """Return the responses without their memory reservations, which stay in place."""
    return [(to, each.reply if isinstance(each, LargeReply) else each) for to, each in replies]


def sent_frames(server: Server, replies: Replies) -> Iterator[tuple[bytes, bytes]]:
    """Yield each response's client and frame, and release the memory that it had reserved."""
    for client, queued in replies:
        if isinstance(queued, LargeReply):
            server.budgets.responses.release(client, queued.reserved_bytes)
            yield client, client_codec.encode(queued.reply)
        else:
            yield client, client_codec.encode(queued)
