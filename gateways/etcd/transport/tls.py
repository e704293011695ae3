"""The gateway's TLS settings: certificates, revocation lists and cipher suites."""

import re
import ssl
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path

from cryptography import x509

from ....config import ConfigError
from ....host.logging import EventLog
from ...connections import DropReporter
from .renewal import RenewingContext

_EXCHANGES = {"RSA": "", "ECDHE_RSA": "ECDHE-RSA-", "ECDHE_ECDSA": "ECDHE-ECDSA-"}
_CIPHERS = {
    "AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "AES_128_CBC_SHA256": "AES128-SHA256",
    "AES_128_CBC_SHA": "AES128-SHA",
    "AES_256_CBC_SHA": "AES256-SHA",
    "CHACHA20_POLY1305": "CHACHA20-POLY1305",
    "CHACHA20_POLY1305_SHA256": "CHACHA20-POLY1305",
    "3DES_EDE_CBC_SHA": "DES-CBC3-SHA",
    "RC4_128_SHA": "RC4-SHA",
}

SUITES = {f"TLS_{a}_WITH_{b}": _EXCHANGES[a] + _CIPHERS[b] for a in _EXCHANGES for b in _CIPHERS}
"""Maps etcd's names of the TLS 1.2 suites to those of OpenSSL, which skips any that it lacks."""

SUITES_1_3 = {
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
}
"""As in etcd, these may be listed, but are always enabled."""


def load_tls(
    log: EventLog,
    cert: Path | None,
    key: Path | None,
    client_ca: Path | None,
    client_crl: Path | None,
    cipher_suites: tuple[str, ...],
    *,
    version_min: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2,
    version_max: ssl.TLSVersion = ssl.TLSVersion.MAXIMUM_SUPPORTED,
) -> RenewingContext | None:
    """Return the TLS context of a gateway, or None if it has no certificate."""
    if client_crl and not client_ca:
        raise ConfigError(f"the revocation list {client_crl} needs a CA for clients")
    if cert is None:
        if client_ca or cipher_suites:
            raise ConfigError("a CA for clients and cipher suites need a server certificate")
        return None

    def build() -> ssl.SSLContext:
        context = tls_context(cert, key, client_ca, client_crl, cipher_suites, log.report_growth)
        context.minimum_version = max(context.minimum_version, version_min)
        context.maximum_version = version_max
        return context

    try:
        return RenewingContext([file for file in (cert, key, client_ca) if file], build, log)
    except (OSError, ValueError) as error:
        names = ", ".join(str(file) for file in (cert, key, client_ca, client_crl) if file)
        raise ConfigError(f"cannot load the TLS settings ({names}): {error}") from None


def tls_context(
    certificate: Path,
    key: Path | None,
    client_ca: Path | None = None,
    client_crl: Path | None = None,
    cipher_suites: Sequence[str] = (),
    report: DropReporter = lambda *_: None,
) -> ssl.SSLContext:
    """Create the server's TLS context.

    Args:
        certificate: The server's certificate chain, in PEM format.
        key: The private key, or None if it is in the certificate file.
        client_ca: If set, clients must present a certificate signed by this CA.
        client_crl: A list of revoked client certificates, which is read for every connection.
        cipher_suites: If not empty, the only suites for TLS 1.2.
        report: Called when a client is refused because of `client_crl`.

    Raises:
        OSError: A file is unreadable or invalid.
        ValueError: A cipher suite is unknown, or `client_crl` is invalid.
    """
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=client_ca)
    # Python's defaults refuse client certificates that etcd accepts, such as those without key
    # identifiers, and would trust an intermediate authority in `client_ca` without its root.
    context.verify_flags &= ~(ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN)
    context.load_cert_chain(certificate, key, password="")  # never prompt for one
    if client_ca:
        context.verify_mode = ssl.CERT_REQUIRED
    if client_crl:
        _enforce_crl(context, client_crl, report)
    if unknown := set(cipher_suites) - SUITES.keys() - SUITES_1_3:
        raise ValueError(f"unknown cipher suite {min(unknown)!r}: use Go's names, as for etcd")
    if ciphers := [SUITES[name] for name in cipher_suites if name in SUITES]:
        context.set_ciphers(":".join(ciphers))
    elif cipher_suites:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    # JSON is served only over HTTP/1.1, so prefer it. gRPC clients offer only h2.
    context.set_alpn_protocols(["http/1.1", "h2"])
    return context


def _enforce_crl(context: ssl.SSLContext, file: Path, report: DropReporter) -> None:
    """Refuse clients by serial number, as etcd does.

    OpenSSL's own check would not reload the list, and refuses everyone once it is out of date.
    """
    _revoked_serials(file.read_bytes())
    refusals = Counter[str]()

    class Connection(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            try:
                revoked = _revoked_serials(file.read_bytes())
                chain = self._sslobj.get_unverified_chain()  # type: ignore[attr-defined]
                serials = {abs(int(each.get_info()["serialNumber"], 16)) for each in chain or ()}
                if serials and serials.isdisjoint(revoked):
                    return
                event = "connections_refused_for_revoked_certificates"
            except OSError, ValueError:
                event = "connections_refused_for_unreadable_crl"
            refusals[event] += 1
            report(event, {"total": refusals[event]})
            raise ssl.SSLError(event)

    context.sslobject_class = Connection
    context.options |= ssl.OP_NO_TICKET  # a ticket does not hold the client's chain
    context.num_tickets = 0


@lru_cache(maxsize=1)
def _revoked_serials(data: bytes) -> set[int]:
    blocks = re.findall(rb"(?s)-----BEGIN X509 CRL-----.*?(?:-----END X509 CRL-----|\Z)", data)
    try:
        lists = [*map(x509.load_pem_x509_crl, blocks)] or [x509.load_der_x509_crl(data)]
    except ValueError, x509.InvalidVersion:
        raise ValueError("the revocation list is not a CRL in DER or PEM format") from None
    return {abs(entry.serial_number) for each in lists for entry in each}
