"""Decides whether a node with an empty directory bootstraps a cluster or joins an existing one.

A data directory may be empty because it is new, or because its node has lost its votes and its log.
To tell the two apart, every directory has a random ID, its *incarnation*, and a cluster remembers
the incarnations of its initial members.

A node with an empty directory is *waiting*. It polls all other configured nodes in rounds, and
counts only the responses to the current round. There are three outcomes:

- The operator permits a bootstrap, and all other nodes are also waiting, with the same incarnations
  as in the previous round. This node is an initial member. All these directories existed when the
  second round began and were still empty after that, so none of them can have replaced a directory
  that held a vote or an entry of the new cluster.
- Another node belongs to a cluster whose initial members include this incarnation. This node is an
  initial member too.
- Another node belongs to a cluster whose initial members do not include this incarnation. This
  node joins as a new member.

One round is not enough: a node that responded early may bootstrap, lose its disk, and wait again.

Nodes with the same configuration agree on the initial members. To ensure this, each request carries
the members that its sender would bootstrap with. If the receiver is waiting and its own previous
round did not find the same members, it restarts its rounds before it responds. The restart
discards any responses from directories that have since been lost.

A node cannot poll a member that it does not know, so rounds cannot prove that no cluster exists.
Only the operator knows that. Without permission, a node never finishes a round, and can only join.

The permission also says whether the cluster starts closed, for a restore. That determines its first
log entry, so the members must agree on it even if two operators ask for different things. A round
therefore counts only nodes that would do the same, and a changed permission restarts the rounds.
"""

from collections.abc import Iterable

from ..messages.codec import MEMBERS_MAX
from ..messages.hello import InitialMembers, MemberStage, MemberState, PeerHello, server_of
from ..messages.peer import NOBODY
from ..raft.state.record import RandomSource

ROUND_NUMBER_BITS = 62
"""The size in bits of the random ID of each round of the startup handshake.

The IDs are large enough not to repeat, even across restarts.
"""


class Bootstrap:
    """One node's side of the startup handshake that decides the cluster's initial members.

    The handshake ends by setting `decision`: this node either bootstraps the cluster or joins it.
    The caller must save the decision to disk and then call `on_saved`. The node sends no handshake
    messages in between.

    Args:
        node: This node's ID.
        others: The IDs of the other configured nodes.
        config_digest: A digest of the node list. All initial members must have the same one.
        state: The membership state that is stored in this node's data directory.
        random: Generates the numbers that identify the handshake's rounds.
        initial_admin: The digest of the first administrator's login key, or "". It is used if this
            node creates the cluster.
    """

    def __init__(
        self,
        node: int,
        others: Iterable[int],
        config_digest: int,
        state: MemberState,
        random: RandomSource,
        initial_admin: str = "",
    ) -> None:
        self.state = state
        self.decision: MemberState | None = None
        self.is_permitted = False  # whether this node may create a cluster
        self.initial_admin = initial_admin
        self.mismatched: set[int] = set()  # nodes whose configuration differs
        self.unlisted: set[int] = set()  # members that are missing from the configuration
        self._starts_closed = False  # according to the permission
        self._joining = NOBODY
        self._node = node
        self._others = frozenset(others)
        self._config_digest = config_digest
        self._random = random
        self._responses: dict[int, int] = {}  # node ID -> incarnation, in this round
        self._previous_round: InitialMembers = ()
        self._restarted_for: InitialMembers = ()
        self._number = random.getrandbits(ROUND_NUMBER_BITS)

    @property
    def silent(self) -> set[int]:
        """The nodes that have not responded in the current round of the startup handshake."""
        return set(self._others - self._responses.keys())

    def permit(self, *, closed: bool = False) -> None:
        """Record the operator's permission for this node to create a new cluster.

        The permission lasts until `revoke` is called or the node restarts.
        """
        is_new = not self.is_permitted or closed != self._starts_closed
        if self.state.stage is MemberStage.WAITING and is_new:
            self.is_permitted = True
            self._starts_closed = closed
            self._begin_round(previous_round=())  # earlier responses may be arbitrarily old
            self._end_rounds()

    def revoke(self) -> None:
        """Undo `permit`: withdraw the operator's permission for this node to create a cluster."""
        self.is_permitted = False
        self._starts_closed = False

    def requests(self, added: Iterable[int] = ()) -> list[PeerHello]:
        """Return the handshake requests to send to the other nodes.

        Call this periodically, because requests may be lost. If this node is joining an existing
        cluster, the requests ask the leader to add this node.

        `added` lists further nodes to ask: members that joined later and are missing from this
        node's configuration. One of them may be the leader.
        """
        if self.state.stage is MemberStage.INITIAL or self.decision:
            return []
        # Nodes that have already responded are asked again. One of them may have created the
        # cluster in the meantime, and then this node can stop waiting for nodes that are down.
        return [self._hello(other, self._number) for other in sorted(self._others.union(added))]

    def on_hello(self, hello: PeerHello) -> list[PeerHello]:
        """Handle a handshake request or response, and return the messages to send."""
        if hello.nodes == self._config_digest:
            self.mismatched.discard(hello.source)
        else:
            self.mismatched.add(hello.source)
        if self.decision:
            return []  # the new state is not durable yet, and the old one is no longer true
        if not hello.is_response:
            return self._on_request(hello)
        if self.state.stage is not MemberStage.WAITING or hello.number != self._number:
            return []
        if hello.nodes != self._config_digest and hello.stage is MemberStage.WAITING:
            return []  # initial members need identical node lists; a cluster may have grown
        return self._on_response(hello)

    def on_member(self, node: int) -> None:
        """Handle a Raft message from `node`, which shows that `node` is a cluster member.

        If this node is still waiting to create or join a cluster, it adds `node` to the nodes that
        it asks whether a cluster exists. The config lists only the initial members, so a wiped node
        might otherwise know of no other member.
        """
        is_unlisted = self.state.stage is MemberStage.WAITING and node not in self._others
        if is_unlisted and len(self._others) < MEMBERS_MAX:
            self.unlisted.add(node)
            self._others |= {node}
            self.decision = None

    def on_saved(self, state: MemberState) -> None:
        """Put the decision to bootstrap or join into effect, now that it has been saved to disk."""
        assert state == self.decision
        self.state, self.decision = state, None

    def take_join_request(self) -> int:
        """Return the ID of the server that last asked to join the cluster, and clear the request.

        Return `NOBODY` if no server has asked since the previous call.
        """
        server, self._joining = self._joining, NOBODY
        return server

    def _on_request(self, hello: PeerHello) -> list[PeerHello]:
        members = hello.initial_members
        if hello.stage is MemberStage.WAITING:
            self._restart_for(members)
        if hello.stage is MemberStage.NEW and members == self.state.initial_members:
            sender = MemberState(hello.incarnation, hello.stage, members)
            self._joining = server_of(hello.source, sender)
        return [self._hello(hello.source, hello.number, is_response=True)]

    def _on_response(self, hello: PeerHello) -> list[PeerHello]:
        if hello.stage is not MemberStage.WAITING:
            is_initial = dict(hello.initial_members).get(self._node) == self.state.incarnation
            stage = MemberStage.INITIAL if is_initial else MemberStage.NEW
            self._decide(
                stage, hello.initial_members, hello.initial_admin, closed=hello.starts_closed
            )
            return []
        if hello.starts_closed != self._starts_closed:
            return []
        self._responses[hello.source] = hello.incarnation
        if self.is_permitted:
            self._end_rounds()
        return [] if self._responses else self.requests()

    def _end_rounds(self) -> None:
        """Finish the current round of the startup handshake, if every node has responded.

        If two rounds in a row found the same nodes with the same data directories, those nodes
        become the cluster's initial members. Otherwise another round begins.
        """
        while not (self.silent or self.decision):
            members = tuple(sorted({**self._responses, self._node: self.state.incarnation}.items()))
            if members == self._previous_round:
                self._decide(
                    MemberStage.INITIAL, members, self.initial_admin, closed=self._starts_closed
                )
                return
            self._begin_round(members)

    def _restart_for(self, members: InitialMembers) -> None:
        """Restart the startup handshake if another node proposes different initial members.

        That node may be about to create a cluster from `members`. The responses that this node has
        collected so far could then be outdated, so they are discarded.
        """
        if members not in ((), self._previous_round, self._restarted_for):
            self._restarted_for = members
            self._begin_round(())

    def _begin_round(self, previous_round: InitialMembers) -> None:
        self._previous_round = previous_round
        self._responses = {}
        self._number = self._random.getrandbits(ROUND_NUMBER_BITS)

    def _decide(
        self, stage: MemberStage, members: InitialMembers, admin: str, *, closed: bool
    ) -> None:
        self.decision = MemberState(self.state.incarnation, stage, members, admin, closed)

    def _hello(self, target: int, number: int, *, is_response: bool = False) -> PeerHello:
        incarnation, stage, members, admin, closed = self.state
        if stage is MemberStage.WAITING:
            closed = self._starts_closed
        header = (self._config_digest, self._node, target, number, is_response)
        return PeerHello(
            *header, incarnation, stage, members or self._previous_round, admin, closed
        )
