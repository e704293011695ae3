"""Only the page that this node has served may read keys and press buttons.

Any website can send requests to a port of its visitor's machine. It cannot read the answer of `/`,
so it does not know the token. After DNS rebinding it could, but then the Host is another one.
"""

import hmac
from collections.abc import Collection
from hashlib import sha256

from ..http import HttpRequest

CONTENT_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:;"
    " connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)

SECURITY_HEADERS = (
    ("Content-Security-Policy", CONTENT_POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "DENY"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Cache-Control", "no-store"),
)
"""The headers of every answer."""


def token_of(secret: bytes, node: str) -> str:
    """The token of a node's page: a page that is open survives a restart of its node."""
    return hmac.new(secret, b"web page of " + node.encode(), sha256).hexdigest()


def hosts_of(host: str, port: int) -> frozenset[str]:
    """The values of the header Host that this port accepts."""
    names = {host, "localhost", "127.0.0.1"}
    return frozenset(f"{name}:{port}" for name in names) | (names if port == 80 else frozenset())


def fault_of(request: HttpRequest, hosts: Collection[str]) -> str:
    """Why this request may have come from another website; empty if it has not."""
    host = request.headers.get("host", "").lower()
    if host not in hosts:
        return f"this port is not called {host}"
    if request.headers.get("origin", f"http://{host}").lower() != f"http://{host}":
        return "another website has sent this"
    return ""


def has_token(request: HttpRequest, token: str) -> bool:
    """Whether the request has the page's token."""
    sent = request.headers.get("x-kvorum-token") or request.query.get("token", "")
    return hmac.compare_digest(sent.encode(), token.encode())
