"""Protects the web page's API against CSRF and DNS rebinding.

Any website can send requests to a port on its visitor's machine, but it cannot read the response to
`/`, which contains the CSRF token. DNS rebinding would let it read that response, so requests with
an unexpected Host header are rejected.
"""

import hmac
from collections.abc import Collection
from hashlib import sha256

from ...config import ALL_INTERFACES, bracketed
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
"""The security headers that are added to every response of the web gateway."""


def page_token(secret: bytes, node: str) -> str:
    """Derive the page's CSRF token. It is stable, so an open page survives a node restart."""
    return hmac.new(secret, b"web page of " + node.encode(), sha256).hexdigest()


def allowed_hosts(host: str, port: int) -> frozenset[str]:
    """Return the Host header values that a gateway on this address accepts."""
    names = set(map(bracketed, {host.lower(), "localhost", "127.0.0.1", "::1"} - ALL_INTERFACES))
    return frozenset(f"{name}:{port}" for name in names) | (names if port == 80 else frozenset())


def check_origin(request: HttpRequest, hosts: Collection[str]) -> str:
    """Check the Host and Origin headers, to block requests made by other websites.

    Returns the reason for rejecting the request, or an empty string if the request is allowed.
    """
    host = request.headers.get("host", "").lower()
    if host not in hosts:
        return f"unexpected Host header: {host}"
    if request.headers.get("origin", f"http://{host}").lower() != f"http://{host}":
        return "cross-origin requests are not allowed"
    return ""


def has_token(request: HttpRequest, token: str) -> bool:
    """Return whether the request carries `token` in its header or its query string."""
    sent = request.headers.get("x-kvorum-token") or request.query.get("token", "")
    return hmac.compare_digest(sent.encode(), token.encode())
