"""Issues and validates the auth tokens of the etcd API.

A token holds a user name, the user's secret and the issue time. It is encrypted rather than just
signed, because anyone who could read the secret could log in to the nodes with it even after the
token has expired. The cipher, AES-SIV (RFC 5297), needs no nonce, so gateways only have to share a
key.
"""

from contextlib import suppress
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

IDLE_S = 300
"""A token expires after this long without use, which is etcd's default. A fixed lifetime would
lock out clients that authenticate only once, such as python-etcd3."""

TOKENS_MAX = 10_000
"""The most tokens whose time of last use is tracked.

The idle time of an untracked token is measured from when the token was issued.
"""

KEY_BYTES = 64  # AES-256-SIV takes two 256-bit keys
TIMESTAMP_BYTES = 8


class TokenLifetime(NamedTuple):
    """How long a token lasts: since its last use or, like a JWT, since it was issued."""

    seconds: float = IDLE_S
    is_fixed: bool = False


DEFAULT_LIFETIME = TokenLifetime()


class Tokens:
    """Issues and validates tokens.

    Gateways with the same secret accept each other's tokens, but track idle time separately.
    Tokens are issued with the first secret, and accepted with any.
    """

    def __init__(self, *secrets: bytes, lifetime: TokenLifetime = DEFAULT_LIFETIME) -> None:
        self._lifetime = lifetime
        self._ciphers: dict[bytes, AESSIV] = {}
        # The login, the start of the lifetime and the secret of each token, least recent first.
        self._cache: dict[bytes, tuple[str, float, bytes]] = {}
        self.set_secrets(secrets)

    def set_secrets(self, secrets: tuple[bytes, ...]) -> None:
        """Replace the secrets. Tokens that were issued with any other become invalid."""
        self._ciphers = {secret: self._ciphers.get(secret) or _cipher(secret) for secret in secrets}
        self._cipher = self._ciphers[secrets[0]]

    def issue(self, login: str, now_s: float) -> str:
        """Return an encrypted auth token that contains `login`, the credentials `USER.SECRET`.

        `now_s` must be wall-clock time, because a gateway on another node may check the token's
        age.
        """
        plaintext = int(now_s * 1_000).to_bytes(TIMESTAMP_BYTES) + login.encode()
        return self._cipher.encrypt(plaintext, None).hex()

    def use(self, token: str, now_s: float) -> str | None:
        """Validate an auth token, reset any idle timer, and return the credentials in it.

        The credentials have the form `USER.SECRET`. Returns None if the token is invalid or
        expired.
        """
        try:
            ciphertext = bytes.fromhex(token)
            cached = self._cache.pop(ciphertext, None)
            login, since_s, secret = cached or self._decrypt(ciphertext)
        except ValueError, InvalidTag:
            return None
        if abs(now_s - since_s) > self._lifetime.seconds or secret not in self._ciphers:
            return None
        if len(self._cache) >= TOKENS_MAX:
            del self._cache[next(iter(self._cache))]
        if not self._lifetime.is_fixed:
            since_s = now_s  # each use extends the lifetime
        self._cache[ciphertext] = login, since_s, secret
        return login

    def _decrypt(self, ciphertext: bytes) -> tuple[str, float, bytes]:
        for secret, cipher in self._ciphers.items():
            with suppress(InvalidTag):
                plaintext = cipher.decrypt(ciphertext, None)
                issued_s = int.from_bytes(plaintext[:TIMESTAMP_BYTES]) / 1_000
                return plaintext[TIMESTAMP_BYTES:].decode(), issued_s, secret
        raise InvalidTag


def _cipher(secret: bytes) -> AESSIV:
    return AESSIV(HKDF(SHA256(), KEY_BYTES, salt=None, info=b"kvorum etcd tokens").derive(secret))
