"""TLS client authentication and protocol negotiation."""

import asyncio
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
import uvloop
from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.gateways.connections import EVICTED, ConnectionTracker
from kvorum.gateways.etcd.calls import Api
from kvorum.gateways.etcd.transport.port import Port
from kvorum.gateways.etcd.transport.tls import tls_context
from tests.etcd.certificates import AUTHORITY_PEM, bare_certificate, certificate, connect, crl

REQUEST = b"GET /nothing HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_every_connection_is_checked_against_the_current_crl(tmp_path, version):
    own, other = certificate(tmp_path, "own"), certificate(tmp_path, "other")
    file, events = tmp_path / "crl", []
    file.write_bytes(crl(other[0]))
    server = tls_context(*own, own[0], file, report=lambda event, _: events.append(event))
    client = ssl.create_default_context(cafile=own[0])
    client.maximum_version = version
    client.load_cert_chain(*own)
    first = connect(server, client)
    assert first
    assert connect(server, client, first.session)

    bundle = b"".join(crl(each[0], encoding=Encoding.PEM) for each in (other, own))
    for contents in (crl(own[0]), bundle, bundle[:-40], b""):
        file.write_bytes(contents)
        assert not connect(server, client)
        assert not connect(server, client, first.session)
    assert [event.rpartition("_for_")[2] for event in events[::4]] == [
        "revoked_certificates",
        "unreadable_crl",
    ]

    file.write_bytes(crl(other[0]))
    assert connect(server, client)
    (tmp_path / "chain").write_bytes(own[0].read_bytes() + other[0].read_bytes())
    client.load_cert_chain(tmp_path / "chain", own[1])
    assert not connect(server, client)


def test_a_client_certificate_needs_no_key_identifiers(tmp_path):
    own, authority = certificate(tmp_path, "own"), tmp_path / "authority.pem"
    authority.write_text(AUTHORITY_PEM)
    client = ssl.create_default_context(cafile=own[0])
    client.load_cert_chain(bare_certificate(tmp_path))
    assert connect(tls_context(*own, authority), client)


def test_cipher_suites_restrict_only_tls_1_2(tmp_path):
    own = certificate(tmp_path, "own")

    def accepted(*suites: str) -> list[bool]:
        server, results = tls_context(*own, cipher_suites=suites), []
        for cipher in ("CHACHA20", "AES128+AESGCM", None):
            client = ssl.create_default_context(cafile=own[0])
            if cipher:
                client.maximum_version = ssl.TLSVersion.TLSv1_2
                client.set_ciphers(cipher)
            results.append(bool(connect(server, client)))
        return results

    assert accepted() == [True, True, True]
    listed = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_RC4_128_SHA"
    assert accepted(*listed) == [True, False, True]
    assert accepted("TLS_AES_128_GCM_SHA256") == [False, False, True]


def test_clients_need_a_trusted_certificate_and_http1_is_preferred(tmp_path: Path):
    server, client = certificate(tmp_path, "server"), certificate(tmp_path, "client")

    async def probe(
        address: tuple[str, int], protocols: list[str], client_cert: tuple[Path, Path] | None
    ) -> tuple[str, bytes]:
        """Return the negotiated protocol and the response's status line, if any."""
        context = ssl.create_default_context(cafile=server[0])
        context.set_alpn_protocols(protocols)
        if client_cert:
            context.load_cert_chain(*client_cert)
        reader, writer = await asyncio.open_connection(*address, ssl=context)
        negotiated = writer.get_extra_info("ssl_object").selected_alpn_protocol()
        writer.write(REQUEST)
        line = b""
        with suppress(ssl.SSLError, ConnectionError):
            line = await reader.readline()
        writer.close()
        return negotiated, line

    async def run() -> None:
        port = Port(Api([]))
        listener = socket.create_server(("127.0.0.1", 0))
        address = listener.getsockname()
        await port.open(listener, tls_context(*server, client_ca=client[0]))
        assert await probe(address, ["h2", "http/1.1"], client) == (
            "http/1.1",
            b"HTTP/1.1 404 \r\n",
        )
        assert (await probe(address, ["h2"], client))[0] == "h2"
        assert (await probe(address, ["http/1.1"], None))[1] == b""
        await port.close()

    uvloop.run(run())


def test_connections_count_toward_the_limit_before_and_after_their_tls_session(tmp_path: Path):
    own = certificate(tmp_path, "own")
    context = ssl.create_default_context(cafile=own[0])

    def get_without_closing(
        address: tuple[str, int], request: bytes
    ) -> tuple[socket.socket, bytes]:
        client = context.wrap_socket(socket.create_connection(address), server_hostname=address[0])
        client.sendall(request)
        return client, client.recv(len(b"HTTP/1.1 200"))

    async def run() -> None:
        logged: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, error: logged.append(error))
        port = Port(Api([]), ConnectionTracker(1))
        listener = socket.create_server(("127.0.0.1", 0))
        address = listener.getsockname()
        await port.open(listener, tls_context(*own))
        reader, silent = await asyncio.open_connection(*address)
        served, status = await asyncio.to_thread(get_without_closing, address, REQUEST)
        assert (status, await reader.read()) == (b"HTTP/1.1 404", b"")
        while await asyncio.to_thread(served.recv, 1_000):
            pass
        rejected, status = await asyncio.to_thread(get_without_closing, address, b"?\r\n\r\n")
        assert (status, port.connections.dropped) == (b"HTTP/1.1 400", {EVICTED: 2})
        for client in (silent, served, rejected):
            client.close()
        await port.close()
        assert not logged

    uvloop.run(run())
