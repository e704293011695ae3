"""A private certificate authority for the etcd gateways of one cluster."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256

LIFETIME = timedelta(days=3_650)

CLOCK_SKEW = timedelta(days=1)


def new_authority(cluster: str) -> str:
    """Create a certificate authority (CA), and return its private key and certificate as PEM."""
    key, name = ec.generate_private_key(ec.SECP256R1()), _name(f"{cluster[:60]} CA")
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        _builder(name, name, key)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
    )
    return _pem(key, certificate.sign(key, SHA256()))


def certificate_of(authority: str) -> str:
    """Return a CA's certificate as PEM, given the PEM text of its private key and certificate."""
    certificate = x509.load_pem_x509_certificate(authority.encode())
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def issue(authority: str, node: str, host: str) -> str:
    """Return a private key and a server certificate for a host name or IP address, as PEM.

    Raises:
        ValueError: `authority` is not a result of `new_authority`.
    """
    issuer = x509.load_pem_x509_certificate(authority.encode()).subject
    signer = serialization.load_pem_private_key(authority.encode(), None)
    if not isinstance(signer, ec.EllipticCurvePrivateKey):
        raise ValueError("the CA's private key is not an elliptic curve key")  # noqa: TRY004
    try:
        address: x509.GeneralName = x509.IPAddress(ip_address(host))
    except ValueError:
        address = x509.DNSName(host)
    key = ec.generate_private_key(ec.SECP256R1())
    signer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    certificate = (
        _builder(_name(node), issuer, key)
        .add_extension(x509.SubjectAlternativeName([address]), critical=False)
        .add_extension(x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), critical=False)
        .add_extension(signer_id, critical=False)
    )
    return _pem(key, certificate.sign(signer, SHA256()))


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    now, public_key = datetime.now(UTC), key.public_key()
    return (
        x509.CertificateBuilder(issuer, subject, public_key, x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + LIFETIME)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
    )


def _pem(key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> str:
    pem = serialization.Encoding.PEM
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return (secret + certificate.public_bytes(pem)).decode()
