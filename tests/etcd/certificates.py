"""Certificates, revocation lists, and TLS handshakes in memory."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from unittest.mock import patch

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from kvorum.gateways.etcd import certificates

AUTHORITY = certificates.new_authority("tests")
AUTHORITY_PEM = certificates.certificate_of(AUTHORITY)

YEAR = timedelta(days=365)

LOOPBACK = ip_address("127.0.0.1")


def server_pem(lifetime: timedelta = YEAR) -> str:
    """Return a key and a certificate for 127.0.0.1, which is valid since yesterday."""
    with patch.object(certificates, "LIFETIME", lifetime):
        return certificates.issue(AUTHORITY, "server", "127.0.0.1")


def certificate(directory: Path, name: str) -> tuple[Path, Path]:
    """Create a self-signed certificate for 127.0.0.1 and return its path and its key's path."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    now, day = datetime.now(UTC), timedelta(days=1)
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
    signed = (
        x509.CertificateBuilder(
            subject,
            subject,
            key.public_key(),
            x509.random_serial_number(),
            now - day,
            now + 2 * day,
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(LOOPBACK)]), critical=False)
        .sign(key, SHA256())
    )
    certificate_file, key_file = directory / f"{name}.pem", directory / f"{name}.key"
    certificate_file.write_bytes(signed.public_bytes(Encoding.PEM))
    key_file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return certificate_file, key_file


def bare_certificate(directory: Path) -> Path:
    """Create a file with a key, and a certificate from `AUTHORITY` that has no extensions."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "bare")])
    issuer = x509.load_pem_x509_certificate(AUTHORITY_PEM.encode()).subject
    issuer_key = load_pem_private_key(AUTHORITY.encode(), None)
    assert isinstance(issuer_key, ec.EllipticCurvePrivateKey)
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1, now - YEAR, now + YEAR)
    file = directory / "bare.pem"
    file.write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        + builder.sign(issuer_key, SHA256()).public_bytes(Encoding.PEM)
    )
    return file


def crl(*certificates: Path, encoding: Encoding = Encoding.DER) -> bytes:
    """Return a list that is out of date and signed by a stranger, neither of which etcd minds."""
    past = datetime(2020, 1, 1, tzinfo=UTC)
    builder = x509.CertificateRevocationListBuilder(x509.Name([]), past, past)
    for path in certificates:
        serial = x509.load_pem_x509_certificate(path.read_bytes()).serial_number
        builder = builder.add_revoked_certificate(
            x509.RevokedCertificateBuilder(serial, past).build()
        )
    return builder.sign(ec.generate_private_key(ec.SECP256R1()), SHA256()).public_bytes(encoding)


def connect(server: ssl.SSLContext, client: ssl.SSLContext, session=None) -> ssl.SSLObject | None:
    """Return the client's end of a connection in memory, or None if the handshake fails."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(down, up, server_hostname="127.0.0.1", session=session)
    far = server.wrap_bio(up, down, server_side=True)
    try:
        for step in (near.do_handshake, far.do_handshake) * 3 + (near.read,):
            with suppress(ssl.SSLWantReadError):
                step()
    except ssl.SSLError:
        return None
    return near
