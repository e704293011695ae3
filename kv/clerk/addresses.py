"""Finds the endpoint at which a client reaches each node (decision 0106).

A client is *given* endpoints by its user. From the cluster, it *learns* the addresses that the
nodes *advertise*. Behind a published port, a tunnel or a proxy, the two differ. Two rules apply:

Translation
    From when an advertised address fails until it connects again, the client uses the given
    endpoint at which the same node has answered. A *search* finds that endpoint. It sends each
    given one a Hello, whose Welcome names the node there, and asks for the member list, which names
    the node at each advertised address.

Confirmation
    A learned loopback address may lead to another cluster, on the client's own machine. It is
    *unconfirmed* until its Welcome shows the lineage that a given endpoint has last shown. Until
    then it gets nothing but a Hello, and its messages are ignored. This rule is off if a given
    loopback endpoint has the port of an advertised address, because the cluster is then local. The
    address of a removed member counts too.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from ...messages.client import (
    VERSION,
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Hello,
    ListedMember,
    MemberList,
    MembersRequest,
    Welcome,
)
from ...messages.endpoints import is_loopback, split_endpoint
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from .outcomes import NEVER

SEARCH_S = 1.0
"""How often a search may ask the same given endpoint."""

SEARCH_RETRY_S = 0.05
"""How soon a search may ask a given endpoint again after its connection has failed."""

CONFIRMATION_S = 1.0
"""How long requests wait for an address to be confirmed, before it counts as failed."""

_NO_LINEAGE = -1
"""The lineage recorded for an address that refuses a Hello, as a node that waits to join does."""

_REDIRECTS = ErrorCode.NOT_LEADER, ErrorCode.REGION_NOT_FOUND

Outgoing = tuple[str, ClientRequest]
"""A message and the host:port to send it to."""


class Origin(NamedTuple):
    """What a client inherits if it starts at addresses that another client has found.

    With the members and the lineage, it can use those addresses even if the given endpoints have
    failed meanwhile.

    Attributes:
        given: The endpoints that the user gave.
        members: The latest member list, if any.
        lineage: The lineage that a given endpoint has last shown, if any.
        ports: The client ports in all member lists so far, including those of removed members.
    """

    given: tuple[str, ...]
    members: tuple[ListedMember, ...] = ()
    lineage: int | None = None
    ports: frozenset[str] = frozenset()


@dataclass(slots=True)
class _Confirmation:
    """The wait for an unconfirmed address's answer to a Hello."""

    deadline: float
    held: list[ClientRequest] = field(default_factory=list)
    is_answered: bool = False


class AddressBook:
    """Applies the two rules above to one client's messages.

    Args:
        endpoints: Where the client starts.
        origin: None if the user gave `endpoints`.
        request_id: The ID for the book's own requests.

    Attributes:
        origin: What this client knows, for those that are derived from it. Any thread may read it.
        unconfirmed: The addresses that must get nothing but a Hello.
        needs_turn: Whether the next turn must call `unconfirmable` and `screen`.
        leader: The advertised address of the leader that the latest Welcome has named, or "".
    """

    def __init__(self, endpoints: Iterable[str], origin: Origin | None, request_id: int) -> None:
        endpoints = tuple(endpoints)
        self.origin = origin or Origin(endpoints)
        given = self.origin.given
        self.unconfirmed: set[str] = set()
        self.needs_turn = False
        self.leader = ""
        self._request_id = request_id
        self._given = given
        self._learned: set[str] = set()
        self._node_by_address: dict[str, int] = {}  # according to the member lists

        self._failed: set[str] = set()
        self._node_by_endpoint: dict[str, int] = {}  # who has answered on each given connection
        self._sought: set[str] = set()  # the addresses for which the next turn starts a search
        self._search_at = dict.fromkeys(given, -NEVER)

        self._shown: dict[str, int] = {}  # the lineage on each learned address's connection
        self._confirmations: dict[str, _Confirmation] = {}

        self._learn(endpoint for endpoint in endpoints if endpoint not in given)
        self._on_members(self.origin.members)

    def translate(self, address: str) -> str:
        """Return the endpoint to use for an address, which is usually that address itself."""
        if address in self._failed and (node := self.node_at(address)):
            for endpoint in self._given:
                if self._node_by_endpoint.get(endpoint) == node:
                    return endpoint
        return address

    def node_at(self, address: str) -> int:
        """Return the ID of the node that advertises an address, or 0 if that is unknown."""
        return self._node_by_address.get(address, 0)

    def is_rejected(self, address: str) -> bool:
        """Return whether an unconfirmed address has answered, but not with the right lineage."""
        has_answered = address in self._shown and self.origin.lineage is not None
        return has_answered and address in self.unconfirmed

    def candidates(self, address: str) -> list[str]:
        """Return the given endpoints that a search may still find to replace an address."""
        if address not in self._failed or not self._may_be_advertised(address):
            return []
        return [each for each in self._aliases() if each not in self._node_by_endpoint]

    # Events from the connections

    def on_connected(self, endpoint: str) -> None:
        self._failed.discard(endpoint)

    def on_closed(self, endpoint: str) -> None:
        """Forget who was at the other end, because the next connection may lead elsewhere."""
        self._node_by_endpoint.pop(endpoint, None)
        if self._shown.pop(endpoint, None) is not None:
            self._update_unconfirmed()

    def on_failed(self, endpoint: str, now: float) -> None:
        """Drop the requests that wait for an endpoint, and look for another way to its node."""
        self._failed.add(endpoint)
        self._confirmations.pop(endpoint, None)
        if endpoint in self._given:
            self._search_at[endpoint] = min(self._search_at[endpoint], now + SEARCH_RETRY_S)
        if self._may_be_advertised(endpoint) and self.translate(endpoint) == endpoint:
            self._sought.add(endpoint)
            self.needs_turn = True

    def admits(self, endpoint: str, reply: ClientReply) -> bool:
        """Note the lineage in a Welcome, and return whether the sender may be believed."""
        if type(reply) is Welcome:
            self._on_lineage(endpoint, reply.lineage)
        elif endpoint in self._confirmations:
            self._shown.setdefault(endpoint, _NO_LINEAGE)
        if confirmation := self._confirmations.get(endpoint):
            confirmation.is_answered = True
        return endpoint not in self.unconfirmed

    def on_reply(self, endpoint: str, reply: ClientReply) -> ClientReply:
        """Learn from a reply that is believed, and return it with its leader translated."""
        if endpoint not in self._given and endpoint not in self._learned:
            return reply  # the application has named this address, which may be any cluster's
        if isinstance(reply, MemberList):
            self._on_members(reply.members)
            return reply
        assert isinstance(reply, (Welcome, ErrorResponse))
        if isinstance(reply, Welcome):
            self.leader = reply.leader
            if endpoint in self._given:
                self._node_by_endpoint[endpoint] = reply.node
        elif reply.code in _REDIRECTS and self.translate(reply.leader) == endpoint:
            self._node_by_endpoint.pop(endpoint, None)  # a load balancer has chosen another node
        if reply.leader and reply.leader not in self._learned:
            self._learn([reply.leader])
        if reply.leader in self._failed:
            return reply._replace(leader=self.translate(reply.leader))
        return reply

    # Turns

    def unconfirmable(self, now: float) -> list[str]:
        """Return the addresses whose confirmation has failed. Report each one to `on_failed`."""
        failed = []
        for address, confirmation in self._confirmations.items():
            is_decided = confirmation.is_answered and self.origin.lineage is not None
            if address in self.unconfirmed and (is_decided or now >= confirmation.deadline):
                failed.append(address)
        return failed

    def screen(self, messages: list[Outgoing], now: float) -> list[Outgoing]:
        """Hold back the messages for unconfirmed addresses, and return those to send now."""
        outgoing = self._release_confirmed()
        for endpoint, message in messages:
            if endpoint in self.unconfirmed:
                outgoing += self._hold(endpoint, message, now)
            else:
                outgoing.append((endpoint, message))
        if self.origin.lineage is None:
            self._sought.update(self._confirmations)
        if self._sought:
            outgoing += self._search(now)
        self.needs_turn = bool(self.unconfirmed)
        return outgoing

    # Translation

    def _learn(self, addresses: Iterable[str]) -> None:
        self._learned.update(addresses)
        self._update_unconfirmed()

    def _on_members(self, members: tuple[ListedMember, ...]) -> None:
        ports = self.origin.ports | {_port(member.client) for member in members if member.client}
        self.origin = self.origin._replace(members=members or self.origin.members, ports=ports)
        current = [member for member in members if member.client and member.kind != "removed"]
        self._node_by_address |= {member.client: member.node for member in current}
        self._learn(self._node_by_address)

    def _may_be_advertised(self, endpoint: str) -> bool:
        if endpoint in self._given:
            return endpoint in self._node_by_address
        return endpoint in self._learned or not self._node_by_address

    def _aliases(self) -> list[str]:
        """Return the given endpoints that are not advertised, and so may lead to any node."""
        return [each for each in self._given if each not in self._node_by_address]

    def _search(self, now: float) -> list[Outgoing]:
        sought, self._sought = self._sought, set()
        needs_lineage = not sought.isdisjoint(self.unconfirmed)
        outgoing: list[Outgoing] = []
        for endpoint in self._given if needs_lineage else self._aliases():
            if now >= self._search_at[endpoint]:
                self._search_at[endpoint] = now + SEARCH_S
                outgoing.append((endpoint, Hello(self._request_id, VERSION)))
                outgoing.append((endpoint, MembersRequest(self._request_id)))
        return outgoing

    # Confirmation

    def _on_lineage(self, endpoint: str, lineage: int) -> None:
        if endpoint in self._given:
            has_changed = lineage != self.origin.lineage
            self.origin = self.origin._replace(lineage=lineage)
        else:
            has_changed = lineage != self._shown.get(endpoint)
            self._shown[endpoint] = lineage
        if has_changed:
            self._update_unconfirmed()

    def _update_unconfirmed(self) -> None:
        suspects = set() if self._is_cluster_local() else self._learned.difference(self._given)
        confirmed = {each for each, shown in self._shown.items() if shown == self.origin.lineage}
        self.unconfirmed = set(filter(_is_loopback_endpoint, suspects - confirmed))
        self.needs_turn |= bool(self.unconfirmed)

    def _is_cluster_local(self) -> bool:
        """Return whether a given loopback endpoint has the port of an advertised address.

        Such a client must keep working after a recovery has changed the lineage, even if none of
        its given endpoints has survived.
        """
        given_ports = {_port(each) for each in self._given if _is_loopback_endpoint(each)}
        advertised_ports = self.origin.ports.union(map(_port, self._learned))
        return not given_ports.isdisjoint(advertised_ports)

    def _hold(self, address: str, message: ClientRequest, now: float) -> list[Outgoing]:
        """Keep a message for later, and return the Hello that starts a confirmation, if any."""
        if confirmation := self._confirmations.get(address):
            confirmation.held.append(message)
            return []
        confirmation = self._confirmations[address] = _Confirmation(now + CONFIRMATION_S)
        is_system_hello = type(message) is Hello and message.region == SYSTEM_REGION
        if is_system_hello and self.origin.lineage is not None:
            return [(address, message)]  # its Welcome confirms the address, and is then believed
        confirmation.held.append(message)
        return [(address, Hello(self._request_id, VERSION))]

    def _release_confirmed(self) -> list[Outgoing]:
        outgoing: list[Outgoing] = []
        for address in [each for each in self._confirmations if each not in self.unconfirmed]:
            outgoing += [(address, message) for message in self._confirmations.pop(address).held]
            if not self._node_by_address:  # the list may show that the cluster is local
                outgoing.append((address, MembersRequest(self._request_id)))
        return outgoing


def _is_loopback_endpoint(endpoint: str) -> bool:
    return is_loopback(split_endpoint(endpoint)[0])


def _port(endpoint: str) -> str:
    return split_endpoint(endpoint)[1]
