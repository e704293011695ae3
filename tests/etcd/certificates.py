"""Server certificates with a chosen lifetime."""

from datetime import timedelta
from unittest.mock import patch

from kvorum.gateways.etcd import certificates

AUTHORITY = certificates.new_authority("tests")
AUTHORITY_PEM = certificates.certificate_of(AUTHORITY)

YEAR = timedelta(days=365)


def server_pem(lifetime: timedelta = YEAR) -> str:
    """Return a key and a certificate for 127.0.0.1, which is valid since yesterday."""
    with patch.object(certificates, "LIFETIME", lifetime):
        return certificates.issue(AUTHORITY, "server", "127.0.0.1")
