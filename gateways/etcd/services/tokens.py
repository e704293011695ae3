"""Tokens of etcd's API: a login and the time of its Authenticate, encrypted and signed.

The login is encrypted because its secret never expires, and the nodes' own port accepts it.
The standard library has no cipher, so the HMAC of the content is both its signature and the nonce
of a SHAKE-256 key stream (the SIV construction).
"""

import hashlib
import hmac

IDLE_S = 300
"""A token expires when it was not used for so long, as by etcd's default. A fixed lifetime would
lock out clients that authenticate only once, such as python-etcd3."""

TOKENS_MAX = 10_000
"""The most tokens whose last use is known; beyond it the one that was idle longest is forgotten."""

SIGNATURE_BYTES, TIME_BYTES = 32, 8


class Tokens:
    """Gateways with the same secret accept each other's tokens; each notes the uses it sees."""

    def __init__(self, secret: bytes) -> None:
        self._signing_key = hmac.digest(secret, b"sign tokens", "sha256")
        self._stream_key = hmac.digest(secret, b"encrypt tokens", "sha256")
        self._used: dict[bytes, tuple[str, float]] = {}  # login and last use, the latest one last

    def issue(self, login: str, now_s: float) -> str:
        """A token for this login; the time is the wall clock's, which gateways share."""
        content = int(now_s).to_bytes(TIME_BYTES) + login.encode()
        signature = self._sign(content)
        return (signature + self._xor_stream(content, signature)).hex()

    def use(self, token: str, now_s: float) -> str | None:
        """Return a token's login and restart its idle time; None if it is forged or has expired."""
        try:
            sealed = bytes.fromhex(token)
            login, used_s = self._used.pop(sealed) if sealed in self._used else self._open(sealed)
        except ValueError:
            return None
        if abs(now_s - used_s) > IDLE_S:
            return None
        if len(self._used) >= TOKENS_MAX:
            del self._used[next(iter(self._used))]
        self._used[sealed] = login, now_s
        return login

    def _open(self, sealed: bytes) -> tuple[str, float]:
        signature = sealed[:SIGNATURE_BYTES]
        content = self._xor_stream(sealed[SIGNATURE_BYTES:], signature)
        if not hmac.compare_digest(signature, self._sign(content)):
            raise ValueError("the signature is wrong")
        return content[TIME_BYTES:].decode(), int.from_bytes(content[:TIME_BYTES])

    def _sign(self, content: bytes) -> bytes:
        return hmac.digest(self._signing_key, content, "sha256")

    def _xor_stream(self, content: bytes, nonce: bytes) -> bytes:
        stream = hashlib.shake_256(self._stream_key + nonce).digest(len(content))
        return (int.from_bytes(content) ^ int.from_bytes(stream)).to_bytes(len(content))
