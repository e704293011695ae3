"""Finds out why handshakes fail: the server may have another key, or only one side encrypts."""

from collections.abc import Sequence

import zmq
from zmq.utils.monitor import parse_monitor_message

from kvorum.actors.encryption import Encryption
from kvorum.actors.sockets import Context, tcp_dealer
from kvorum.kv.client.outcomes import Failed, Settled, Why

MISMATCH, HUNG_UP = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
"""One side encrypts and the other does not; the server closed the connection. The second may come
in the place of the first, if the server is quicker."""

RECEIVED_BYTES_MAX = 4_096

ATTEMPT_S = 0.5
"""How long one handshake may take; then another server is tried."""


class Handshake:
    """One attempt to connect, made only to learn how it fails: libzmq tells that to a monitor."""

    def __init__(self, context: Context, endpoint: str, encryption: Encryption) -> None:
        self._is_encrypted = encryption.covers(endpoint)
        keys = encryption.keys_for(endpoint)
        self._socket = tcp_dealer(context, endpoint, RECEIVED_BYTES_MAX, keys, is_repeated=False)
        self._monitor = self._socket.get_monitor_socket(MISMATCH | HUNG_UP)

    def fault(self) -> Why | None:
        """Why the handshake failed; None if it has not failed so far."""
        if not self._monitor.poll(0):
            return None
        event = parse_monitor_message(self._monitor.recv_multipart())["event"]
        if event == HUNG_UP:
            return Why.HUNG_UP
        return Why.NOT_ENCRYPTED if self._is_encrypted else Why.ENCRYPTED

    def close(self) -> None:
        """End the attempt."""
        self._socket.disable_monitor()
        self._monitor.close()
        self._socket.close()


class FirstContact:
    """Finds out whether keys are the reason that servers cannot be reached."""

    def __init__(self, context: Context, encryption: Encryption) -> None:
        self.faults: dict[str, Why] = {}  # by server, as its latest handshake has ended
        self._context = context
        self._encryption = encryption
        self._handshake: Handshake | None = None
        self._endpoint = ""
        self._ends_at = 0.0
        self._attempts = 0

    def look(self, endpoints: Sequence[str], now: float) -> None:
        """Try the next of these servers, unless one is being tried."""
        if self._handshake:
            fault = self._handshake.fault()
            if not fault and now < self._ends_at:
                return
            self.close()
            if not fault:
                self.faults.pop(self._endpoint, None)
            elif fault is not Why.HUNG_UP or self._endpoint not in self.faults:
                self.faults[self._endpoint] = fault
        self._endpoint = endpoints[self._attempts % len(endpoints)]
        self._attempts += 1
        self._ends_at = now + ATTEMPT_S
        self._handshake = Handshake(self._context, self._endpoint, self._encryption)

    def explain(self, settled: list[Settled]) -> list[Settled]:
        """Return these calls, with the reason added to each one that reached no server."""
        silent = Failed(Why.UNAVAILABLE)
        explained = Failed(next(iter(self.faults.values()), Why.UNAVAILABLE))
        return [(token, explained if how == silent else how) for token, how in settled]

    def close(self) -> None:
        """Try no more."""
        if self._handshake:
            self._handshake.close()
            self._handshake = None
