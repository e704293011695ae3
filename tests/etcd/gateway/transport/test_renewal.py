"""Replacing a gateway's certificate while it runs."""

import ssl
from datetime import timedelta
from pathlib import Path

import pytest

from kvorum.gateways.etcd.transport.renewal import RenewingContext
from kvorum.gateways.etcd.transport.tls import load_tls
from kvorum.host.logging import EventLog
from kvorum.messages.gateway_health import GatewayState
from tests.etcd.certificates import AUTHORITY_PEM, certificate, connect, crl, server_pem

LOG = EventLog("node1", "info", "human")
EXPIRED = timedelta(hours=-1)


def install(directory: Path, pem: str) -> None:
    for name in ("cert", "key"):
        (directory / name).write_text(pem)


def serve(
    directory: Path, pem: str, client_ca=None, client_crl=None, **options: ssl.TLSVersion
) -> RenewingContext:
    install(directory, pem)
    server = load_tls(
        LOG, directory / "cert", directory / "key", client_ca, client_crl, (), **options
    )
    assert server
    return server


def new_client() -> ssl.SSLContext:
    return ssl.create_default_context(cadata=AUTHORITY_PEM)


def serves(server: RenewingContext, pem: str) -> bool:
    connection = connect(server, new_client())
    assert connection
    served = connection.getpeercert(binary_form=True)
    assert served
    return ssl.DER_cert_to_PEM_cert(served) in pem


DAMAGE = {
    "missing": lambda directory: (directory / "key").unlink(),
    "empty": lambda directory: (directory / "cert").write_text(""),
    "mismatched": lambda directory: (directory / "cert").write_text(server_pem()),
    "expired": lambda directory: install(directory, server_pem(EXPIRED)),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_the_old_certificate_is_served_until_the_new_files_are_usable(tmp_path, capsys, damage):
    old, new = server_pem(), server_pem()
    server = serve(tmp_path, old)
    healthy = server.check()

    DAMAGE[damage](tmp_path)
    assert serves(server, old)
    assert server.check() == healthy._replace(is_certificate_stale=True)
    assert capsys.readouterr().err.count("certificate not reloaded") == 1

    install(tmp_path, new)
    assert serves(server, new)
    assert not server.check().is_certificate_stale


def test_a_renewal_keeps_the_restrictions_on_clients(tmp_path):
    client_files = certificate(tmp_path, "client")
    revocations = tmp_path / "crl"
    revocations.write_bytes(crl())
    server = serve(
        tmp_path, server_pem(), client_files[0], revocations, version_max=ssl.TLSVersion.TLSv1_2
    )
    client = new_client()
    client.load_cert_chain(*client_files)

    install(tmp_path, server_pem())
    connection = connect(server, client)
    assert connection
    assert connection.version() == "TLSv1.2"
    assert not connect(server, new_client())
    revocations.write_bytes(crl(client_files[0]))
    assert not connect(server, client)


def test_a_chain_expires_with_its_earliest_certificate(tmp_path):
    server = serve(tmp_path, server_pem() + server_pem(EXPIRED))
    assert server.check().state is GatewayState.CERTIFICATE_INVALID


@pytest.mark.parametrize(("days", "warnings"), [(13, 1), (15, 0)])
def test_the_log_warns_once_two_weeks_before_the_expiry(tmp_path, capsys, days, warnings):
    server = serve(tmp_path, server_pem(timedelta(days=days)))
    server.check()
    server.check()
    assert capsys.readouterr().err.count("certificate expiring") == warnings
