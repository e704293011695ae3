"""Applies a rotation of the cluster key to the KVServer."""

from collections.abc import Callable

from ...host.audit import AuditLog
from ...kv.audit.records import AuditRecord, Details
from ...kv.server.server import Server
from ...messages.access import digest_of, operator_secret
from ...net.keys import ClusterKey, CurveKeys, client_port_keys
from ..connections.listener import Listener


class KeyFollower:
    """Keeps the client port's keys and the operator's secret current, and audits each change."""

    def __init__(
        self, current_key: Callable[[], ClusterKey], server: Server, audit: AuditLog
    ) -> None:
        self._current_key = current_key
        self._server = server
        self._audit = audit
        self._set_key(current_key())

    def port_keys(self) -> CurveKeys:
        """Return the keys with which to open an encrypted client port."""
        return client_port_keys(self._key)

    def follow(self, listener: Listener) -> None:
        """Adopt a newer key. A new secret reopens the port, which disconnects all clients."""
        key = self._current_key()
        if key == self._key or not key.may_replace(self._key):
            return
        if key.secret != self._key.secret:
            listener.reopen(client_port_keys(key) if listener.is_encrypted else None)
        self._set_key(key)

    def _set_key(self, key: ClusterKey) -> None:
        self._key = key
        operator_digest = digest_of(operator_secret(key.secret))
        self._server.set_key(operator_digest, key.generation, key.fingerprint)
        if key.generation:  # also at startup, where the ID keeps a known change from being repeated
            action = "key." + ("retire", "introduce", "switch")[key.stage]
            details: Details = {"generation": key.generation, "fingerprint": key.fingerprint}
            change = f"0.{key.generation}.{key.fingerprint}"
            self._audit.write([AuditRecord("operator", "", action, details, id=change)])
