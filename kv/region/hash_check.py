"""Stops a replica whose state differs from the majority's.

Every few seconds, each replica asks all voters for their state hash at its own applied index and
compares the replies with its hash. A mismatch indicates a bug, a nondeterministic command, or a
corrupt disk. A missing reply proves nothing. Once a majority has agreed, a replica sends no further
requests until it applies another entry, so an idle cluster stays silent.
"""

from ...messages.hello import node_of
from ...messages.peer import Membership, StateHashReply, StateHashRequest
from ..state.machine import StateMachine

CHECK_INTERVAL_MS = 5_000


class StateMismatch(Exception):  # noqa: N818 - names the condition, like CorruptRecord
    """This replica's state differs from the majority's. It must stop serving and voting."""


class HashCheck:
    """Detects diverged replicas by periodically comparing state machine hashes with the others.

    Attributes:
        disagreement: A warning for operators while replicas differ and no majority agrees.
    """

    def __init__(self, region: int, server_id: int, interval_ms: int = CHECK_INTERVAL_MS) -> None:
        self.disagreement = ""
        self._region = region
        self._server_id = server_id
        self._interval_ms = interval_ms
        self._started_ms = -interval_ms
        self._index = 0  # of the current check; replies about any other index are dropped
        self._hashes: dict[int, int] = {}  # the replies, by server
        self._differing: set[int] = set()
        self._agreed_index = 0
        self._requests: dict[int, int] = {}  # the index that each server is waiting for

    def on_request(self, message: StateHashRequest) -> None:
        """Queue another replica's request for this replica's state hash at a log index.

        The reply is sent once this replica has applied the entry at that index.
        """
        self._requests[message.source] = message.log_index

    def on_reply(self, message: StateHashReply, machine: StateMachine) -> None:
        """Compare the state hash in another replica's reply with this replica's own hash.

        Raises:
            StateMismatch: A majority of the voters agrees on a different hash.
        """
        own_hash = machine.hash_at(self._index)
        if message.log_index != self._index or own_hash is None:
            return
        self._hashes[message.source] = message.state_hash
        agreeing = {server for server, value in self._hashes.items() if value == message.state_hash}
        if message.state_hash == own_hash:
            if _is_majority({*agreeing, self._server_id}, machine.membership):
                self._agreed_index, self.disagreement = self._index, ""
            return
        self._differing.add(message.source)
        if _is_majority(agreeing, machine.membership):
            raise StateMismatch(
                f"this node's state at index {self._index} differs from the majority's (nodes"
                f" {_format_nodes(agreeing)})"
            )

    def turn(self, now_ms: int, machine: StateMachine) -> list[StateHashRequest | StateHashReply]:
        """Return the messages to send for comparing state hashes between replicas.

        These are the replies to other replicas' requests, and new requests if it is time for the
        next periodic check.
        """
        messages: list[StateHashRequest | StateHashReply] = []
        for server, index in list(self._requests.items()) if self._requests else ():
            if index <= machine.applied_index:
                del self._requests[server]
                if (value := machine.hash_at(index)) is not None:
                    reply = StateHashReply(self._region, self._server_id, server, index, value)
                    messages.append(reply)
        is_unchecked = machine.applied_index > self._agreed_index
        if is_unchecked and now_ms - self._started_ms >= self._interval_ms:
            self._started_ms = now_ms
            messages += self._start_check(machine)
        return messages

    def _start_check(self, machine: StateMachine) -> list[StateHashRequest]:
        self.disagreement = ""
        if self._differing and self._agreed_index < self._index:
            self.disagreement = (
                f"nodes {_format_nodes({self._server_id, *self._differing})} have different states"
                f" at index {self._index}, and no majority agrees"
            )
        self._index, self._hashes, self._differing = machine.applied_index, {}, set()
        voters, outgoing, *_ = machine.membership
        others = sorted({*voters, *outgoing} - {self._server_id})
        return [StateHashRequest(self._region, self._server_id, to, self._index) for to in others]


def _format_nodes(servers: set[int]) -> str:
    return " and ".join(map(str, sorted(map(node_of, servers))))


def _is_majority(servers: set[int], membership: Membership) -> bool:
    """Return whether `servers` form a majority of the voters.

    During joint consensus, they must be a majority of both the old and the new voters.
    """
    voters, outgoing, *_ = membership
    return all(2 * len(servers & set(group)) > len(group) for group in (voters, outgoing) if group)
