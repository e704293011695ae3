"""S6: a node that holds another state than a majority stops serving.

Every few seconds each node asks all voters for the hash of their state at the last index that it
has applied, and compares the answers with its own hash. What could make states differ: a bug, an
operation that does not do the same everywhere, a disk that returned something else.

An answer that is missing decides nothing; the node asks again. After a majority has agreed with it,
it asks nothing until its state changes, so an idle cluster is silent.
"""

from ...messages.hello import node_of
from ...messages.peer import Membership, StateHashReply, StateHashRequest
from ..state.machine import StateMachine

CHECK_MS = 5_000
"""Between two questions of a node. Only one is open at a time: an answer to an older one is
dropped."""


class StateMismatch(Exception):  # noqa: N818 - named as it is said
    """This node's state is not that of the majority: it must neither serve clients nor vote."""


class HashCheck:
    """One node's question to the others, and their questions to it."""

    def __init__(self, node: int, check_ms: int = CHECK_MS) -> None:
        self.disagreement = ""  # for people: nodes differ, and no majority says which is right
        self._node = node
        self._check_ms = check_ms
        self._asked_ms = -check_ms
        self._asked_index = 0
        self._answers: dict[int, int] = {}  # by node
        self._differing: set[int] = set()  # the nodes among them with another hash than this one
        self._agreed_index = 0  # up to here a majority has this node's state
        self._waiting: dict[int, int] = {}  # by node, the latest index that it asked about

    def on_question(self, message: StateHashRequest) -> None:
        """Another node asks; it may be ahead, so the answer waits until that entry is applied."""
        self._waiting[message.source] = message.log_index

    def on_answer(self, message: StateHashReply, machine: StateMachine) -> None:
        """Another node has answered; StateDiffers if this node is wrong."""
        own = machine.hash_at(self._asked_index)
        if message.log_index != self._asked_index or own is None:
            return
        self._answers[message.source] = message.state_hash
        same = {node for node, found in self._answers.items() if found == message.state_hash}
        if message.state_hash == own:
            if _is_majority({*same, self._node}, machine.membership):
                self._agreed_index, self.disagreement = self._asked_index, ""
            return
        self._differing.add(message.source)
        if _is_majority(same, machine.membership):
            raise StateMismatch(
                f"its state at index {self._asked_index} is not that of the majority, nodes"
                f" {_listed(same)}: `kvorum member rebuild` resyncs it from its peers"
            )

    def turn(self, now_ms: int, machine: StateMachine) -> list[StateHashRequest | StateHashReply]:
        """The answers that are due, and a question if it is time."""
        messages: list[StateHashRequest | StateHashReply] = []
        for node, index in list(self._waiting.items()) if self._waiting else ():
            if index <= machine.applied_index:
                del self._waiting[node]
                found = machine.hash_at(index)
                if found is not None:
                    messages.append(StateHashReply(0, self._node, node, index, found))
        is_new = machine.applied_index > self._agreed_index
        if is_new and now_ms - self._asked_ms >= self._check_ms:
            self._asked_ms = now_ms
            messages += self._ask(machine)
        return messages

    def _ask(self, machine: StateMachine) -> list[StateHashRequest]:
        self.disagreement = ""
        if self._differing and self._agreed_index < self._asked_index:
            self.disagreement = (
                f"at index {self._asked_index} the states of nodes"
                f" {_listed({self._node, *self._differing})} differ, and no majority has the same"
            )
        self._asked_index, self._answers, self._differing = machine.applied_index, {}, set()
        voters, outgoing, *_ = machine.membership
        others = sorted({*voters, *outgoing} - {self._node})
        return [StateHashRequest(0, self._node, node, self._asked_index) for node in others]


def _listed(servers: set[int]) -> str:
    return " and ".join(map(str, sorted(map(node_of, servers))))


def _is_majority(nodes: set[int], membership: Membership) -> bool:
    """Of the voters; while the membership is joint, of both groups."""
    voters, outgoing, *_ = membership
    return all(2 * len(nodes & set(group)) > len(group) for group in (voters, outgoing) if group)
