"""What a node tells clerks about itself: its name, its limits, how far its log is, what it has."""

from typing import NamedTuple

from ...messages.client import (
    VERSION,
    ClientList,
    Counted,
    ListedMember,
    MemberList,
    Status,
    Welcome,
)
from ...messages.hello import node_of
from ...messages.local import LogStatus, RoleChanged
from ...messages.meta import ENDPOINT, MemberAddress
from ...messages.peer import Membership
from ..region.watches import Watches
from ..state.machine import StateMachine
from .disk_room import DiskRoom

JOINING = "it has no data yet, and takes it over from the others before it takes part"

REMOVED = "it was removed from the cluster: stop it, and take its data away"


FOUNDER = MemberAddress("", "", "")
"""Stands for a founder that has never moved: only the configuration has its address."""


SESSIONS_LISTED = 100


class Limits(NamedTuple):
    """What this node takes; all of it from the config, each refused when passed."""

    key_bytes_max: int
    value_bytes_max: int
    pending_bytes_max: int  # requests whose answers are due: OVERLOADED
    client_frames_max: int  # of one connection, with answers due: OVERLOADED
    reads_max: int  # read frames waiting: OVERLOADED
    history_ms: int  # how long the past can be read,
    history_bytes: int  # unless so much was written since


class Backlog(NamedTuple):
    """What is owed to clients; each has its bound, and all are 0 when everything is answered."""

    request_bytes: int
    reads: int
    parked: int
    status: int


class About(NamedTuple):
    """This node, as clerks know it."""

    cluster: str
    node: int
    name: str
    pid: int
    endpoints: dict[int, str]  # node id -> client endpoint
    cluster_id: str = ""
    server: int = 0  # its id in Raft, which is another one after it has lost its disk
    operator_digest: bytes = b""  # of the operator's secret, which is derived from cluster.key


def welcome(
    about: About, limits: Limits, leader: str, open_before_ms: int, request_id: int
) -> Welcome:
    """The answer to a Hello; `leader` is the leader's client endpoint, or nothing."""
    return Welcome(
        request_id=request_id,
        version=VERSION,
        cluster=about.cluster,
        node=about.node,
        leader=leader,
        key_bytes_max=limits.key_bytes_max,
        value_bytes_max=limits.value_bytes_max,
        open_before_ms=open_before_ms,
    )


def status(
    about: About, role: RoleChanged, machine: StateMachine, marks: LogStatus, request_id: int
) -> Status:
    """The answer to an AskStatus, once Raft has told how far the log is."""
    return Status(
        request_id=request_id,
        cluster=about.cluster,
        node=about.node,
        name=about.name,
        role=role.role,
        leader=node_of(role.leader_id),
        term=role.term,
        commit_index=marks.commit_index,
        applied_index=machine.applied_index,
        last_index=marks.last_index,
        truncated_index=marks.truncated_index,
        writes=machine.operations_executed,
        pid=about.pid,
        cluster_id=about.cluster_id,
        reason=_reason(about, machine),
        members=_members(machine.membership),
    )


def valid_endpoint(endpoint: str) -> str:
    """An endpoint from the replicated state; empty if it is missing or malformed.

    Any client may have written it, and a socket that is told to connect to nonsense ends the node.
    """
    return endpoint if ENDPOINT.fullmatch(endpoint) else ""


def member_list(about: About, machine: StateMachine, request_id: int) -> MemberList:
    """The answer to an AskMembers: what an operator wants, and what Raft has made of it."""
    voters, outgoing, *_ = machine.membership
    voting = {node_of(server) for server in (*voters, *outgoing)}
    present = {node_of(server) for server in machine.membership.servers()}
    listed = []
    for node in sorted(present | machine.members.keys()):
        wanted = machine.members.get(node, FOUNDER)
        if node in voting:
            kind = "voter"
        elif wanted is None:
            kind = "learner" if node in present else "removed"
        else:
            kind = "joining" if wanted.votes else "learner"
        name, client, peer, _ = wanted or FOUNDER
        client = valid_endpoint(client) or about.endpoints.get(node, "")
        listed.append(ListedMember(node, kind, name, client, peer))
    return MemberList(request_id, tuple(listed))


def client_list(
    machine: StateMachine, watches: Watches, ahead_ms: int, request_id: int
) -> ClientList:
    """The answer to an AskClients.

    A client that knows a session's number can write in it, so only the number's end is listed.
    """
    now_ms = machine.sessions.clock_ms + ahead_ms
    sessions = [
        (session.number % 2**16, now_ms - session.used_at, session.last_sequence)
        for session in machine.sessions.latest(SESSIONS_LISTED)
    ]
    return ClientList(request_id, tuple(sessions), watches.listed())


def gauges(machine: StateMachine, backlog: Backlog, watches: int, room: DiskRoom) -> Counted:
    """What a node has now, in Counters: these may also fall."""
    return (
        ("operations", machine.operations_executed),
        ("revision", machine.revision),
        ("compacted", machine.compacted),
        ("sessions", len(machine.sessions)),
        ("leases", len(machine.leases)),
        ("watches", watches),
        ("spaces", len(machine.spaces)),
        ("waiting_write_bytes", backlog.request_bytes),
        ("waiting_reads", backlog.reads),
        ("waiting_for_leader", backlog.parked),
        ("disk_full", int(not room.has_space)),
    )


def _members(membership: Membership) -> Counted:
    """The nodes, and what they are."""
    learners = {*membership.learners, *membership.learners_next}
    kinds = (("voter", membership.voters), ("learner", learners))
    return tuple((kind, node_of(server)) for kind, servers in kinds for server in sorted(servers))


def _reason(about: About, machine: StateMachine) -> str:
    """Why the node does not take part.

    It does not stop by itself: until the others are a majority without it, they still need it.
    """
    wanted = machine.members.get(about.node, FOUNDER)
    voters, outgoing, learners, *_ = machine.membership
    if wanted is None:
        return "" if voters == (about.server,) else REMOVED  # the last voter has the only data
    is_settled = about.server in voters and about.server in (outgoing or voters)
    is_learner = about.server in learners and not wanted.votes
    return "" if is_settled or is_learner else JOINING
