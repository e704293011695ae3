"""TLS client authentication and protocol negotiation."""

import asyncio
import shutil
import socket
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
import uvloop

from kvorum.gateways.etcd.calls import Api
from kvorum.gateways.etcd.transport.port import Port, tls_context

REQUEST = b"GET /nothing HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


def certificate(directory: Path, name: str) -> tuple[Path, Path]:
    """Create a self-signed certificate for 127.0.0.1 and return its path and its key's path."""
    paths = directory / f"{name}.pem", directory / f"{name}.key"
    command = ["openssl", "req", "-x509", "-nodes", "-days", "2", "-subj", f"/CN={name}"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]
    command += ["-addext", "keyUsage=critical,digitalSignature,keyCertSign"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1"]
    command += ["-out", str(paths[0]), "-keyout", str(paths[1])]
    subprocess.run(command, check=True, capture_output=True)
    return paths


@pytest.mark.skipif(shutil.which("openssl") is None, reason="requires openssl")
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
