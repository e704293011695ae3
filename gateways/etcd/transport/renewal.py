"""Serves a replaced TLS certificate to new connections, and reports when it expires."""

import ssl
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple, Self

from cryptography import x509

from ....host.logging import EventLog
from ....messages.gateway_health import EXPIRY_WARNING_S, GatewayHealth, GatewayState


class LoadedCertificate(NamedTuple):
    """A certificate chain that can be served, and the period in which all of it is valid."""

    context: ssl.SSLContext
    contents: list[bytes]  # of the files from which it was loaded
    valid_from: datetime
    expiry: datetime

    def problem(self) -> str:
        """Return why clients reject the chain now, or "" if its dates are valid."""
        now = datetime.now(UTC)
        if now < self.valid_from:
            return f"a certificate in the chain is not valid before {self.valid_from.isoformat()}"
        if now > self.expiry:
            return f"a certificate in the chain expired at {self.expiry.isoformat()}"
        return ""


class RenewingContext(ssl.SSLContext):
    """Hands each new connection to a context that was built from the latest usable files.

    Loading the files into a context that is in use would break it if they turned out not to match.

    Args:
        files: The certificate chain, followed by the other files to watch.
        build: Creates a context from the files.
        log: The gateway's event log.

    Raises:
        OSError, ValueError: The files are unusable from the start.
    """

    def __new__(cls, *_: object) -> Self:
        return super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)

    def __init__(
        self, files: Sequence[Path], build: Callable[[], ssl.SSLContext], log: EventLog
    ) -> None:
        self._files = files
        self._build = build
        self._log = log
        self._served = self._load(self._read())
        self._reload_error = ""
        self._warned_expiry: datetime | None = None

    @property
    def current(self) -> ssl.SSLContext:
        """The context that is being served, which does not follow the files."""
        return self._served.context

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:  # noqa: ANN401
        """Start a connection. The event loop calls this for each client."""
        self._refresh()
        return self.current.wrap_bio(*args, **kwargs)

    def check(self) -> GatewayHealth:
        """Follow the files, warn once if the certificate expires soon, and return its health."""
        self._refresh()
        expiry = self._served.expiry
        remaining_s = (expiry - datetime.now(UTC)).total_seconds()
        if remaining_s < EXPIRY_WARNING_S and expiry != self._warned_expiry:
            self._warned_expiry = expiry
            self._log.event(
                "certificate_expiring", "warning", file=self._files[0], expiry=expiry.isoformat()
            )
        problem = self._served.problem()
        return GatewayHealth(
            state=GatewayState.CERTIFICATE_INVALID if problem else GatewayState.SERVING,
            reason=problem,
            certificate_expiry_s=int(expiry.timestamp()),
            is_certificate_stale=bool(self._reload_error),
        )

    def _refresh(self) -> None:
        try:
            contents = self._read()
            if contents != self._served.contents:
                self._replace(self._load(contents))
        except (OSError, ValueError) as error:
            if str(error) != self._reload_error:
                self._log.event(
                    "certificate_not_reloaded", "warning", file=self._files[0], reason=error
                )
            self._reload_error = str(error)
        else:
            self._reload_error = ""

    def _replace(self, replacement: LoadedCertificate) -> None:
        if problem := replacement.problem():
            raise ValueError(problem)
        # This class checks the revocation list, and counts its refusals for the log.
        replacement.context.sslobject_class = self.current.sslobject_class
        self._served = replacement
        expiry = replacement.expiry.isoformat()
        self._log.event("certificate_reloaded", file=self._files[0], expiry=expiry)

    def _read(self) -> list[bytes]:
        return [file.read_bytes() for file in self._files]

    def _load(self, contents: list[bytes]) -> LoadedCertificate:
        context = self._build()
        chain = x509.load_pem_x509_certificates(contents[0])
        valid_from = max(each.not_valid_before_utc for each in chain)
        expiry = min(each.not_valid_after_utc for each in chain)
        return LoadedCertificate(context, contents, valid_from, expiry)
