"""Downloads a snapshot from a running etcd.

This uses gRPC, because etcd's JSON API can be disabled and does not log in by certificate.
"""

import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

import ngh2
from google.protobuf.message import DecodeError, Message

from ....config import ConfigError
from ..protobuf import etcdserverpb_pb2 as pb
from ..services import errors
from ..transport.grpc import PREFIX_BYTES, framed
from . import MigrationError
from .source import READ_BYTES, EtcdSnapshot, OnProgress, open_snapshot

CONNECT_TIMEOUT_S, TIMEOUT_S = 10.0, 60.0

WINDOW_BYTES = 16_777_216
"""The default flow control window would allow only 64 KiB per round trip."""

_NEEDS_ROOT = errors.USER_EMPTY.message, errors.PERMISSION_DENIED.message


class Tls(NamedTuple):
    """etcdctl's TLS options."""

    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    insecure_skip_tls_verify: bool = False

    def context(self) -> ssl.SSLContext:
        if self.key and not self.cert:
            raise ConfigError("--key needs --cert")
        # Unlike Python's default context, this one is no stricter than etcdctl.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols(["h2"])
        try:
            if self.cacert:
                context.load_verify_locations(self.cacert)
            else:
                context.load_default_certs()
            if self.cert:
                context.load_cert_chain(self.cert, self.key)
        except OSError as error:
            raise ConfigError(f"cannot load --cacert, --cert or --key: {error}") from None
        if self.insecure_skip_tls_verify:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context


class RefusedError(MigrationError):
    """etcd answered a call with the error `reason`."""

    def __init__(self, reason: str) -> None:
        advice = "; log in with --user, as a user with the root role"
        super().__init__(f"etcd refused: {reason}{advice if reason in _NEEDS_ROOT else ''}")
        self.reason = reason


class LiveEtcd:
    """One member of a running etcd cluster. Its methods raise `MigrationError`.

    Raises:
        ConfigError: The endpoint or the TLS options are invalid.
    """

    def __init__(self, endpoint: str, login: tuple[str, str] | None, tls: Tls) -> None:
        scheme = "https" if any(tls) else "http"
        self._url = endpoint if "://" in endpoint else f"{scheme}://{endpoint}"
        invalid = ConfigError(
            f"{endpoint} is neither a file nor one etcd member's HOST:PORT or URL"
        )
        try:
            url = urlsplit(self._url)
            self._host, self._port = url.hostname or "", url.port or 0
        except ValueError:
            raise invalid from None
        if url.scheme not in ("http", "https") or not (self._host and self._port):
            raise invalid
        self._authority = url.netloc
        self._tls = tls.context() if url.scheme == "https" else None
        self._login = login
        self._token = ""

    def revision(self) -> int:
        """Return the cluster's current revision, from a linearizable read."""
        self._log_in()  # an earlier token may have expired
        request = pb.RangeRequest(key=b"\0", count_only=True)
        return self._call("KV/Range", request, pb.RangeResponse).header.revision

    @contextmanager
    def snapshot(self, on_progress: OnProgress) -> Iterator[EtcdSnapshot]:
        """Download a snapshot into a temporary file, and yield its contents."""
        revision = self.revision()  # a member that lags would send an outdated snapshot
        with TemporaryFile() as file:
            request = pb.SnapshotRequest()
            for part in self._stream("Maintenance/Snapshot", request, pb.SnapshotResponse):
                file.write(part.blob)
                on_progress("downloading", file.tell(), file.tell() + part.remaining_bytes)
            file.flush()
            with open_snapshot(file, f"the snapshot from {self._url}", on_progress) as snapshot:
                if snapshot.revision < revision:
                    raise MigrationError(f"{self._url} sent an outdated snapshot; try again")
                yield snapshot

    def _log_in(self) -> None:
        if not self._login:
            return
        name, password = self._login
        self._token, request = "", pb.AuthenticateRequest(name=name, password=password)
        try:
            self._token = self._call("Auth/Authenticate", request, pb.AuthenticateResponse).token
        except RefusedError as error:
            if error.reason != errors.AUTH_NOT_ENABLED.message:
                raise

    def _call[M: Message](self, method: str, request: Message, response: type[M]) -> M:
        for message in self._stream(method, request, response):
            return message
        raise MigrationError(f"the server at {self._url} is not etcd")

    def _stream[M: Message](self, method: str, request: Message, response: type[M]) -> Iterator[M]:
        body, headers = bytearray(), dict[bytes, bytes]()
        try:
            for event in self._exchange(method, request):
                if isinstance(event, ngh2.ResponseReceived | ngh2.TrailersReceived):
                    headers.update(event.headers)
                elif isinstance(event, ngh2.DataReceived):
                    body += event.data
                while len(body) >= (end := PREFIX_BYTES + int.from_bytes(body[1:PREFIX_BYTES])):
                    yield response.FromString(bytes(body[PREFIX_BYTES:end]))
                    del body[:end]
        except (OSError, UnicodeError, DecodeError, ngh2.NGH2Error) as error:
            raise MigrationError(f"cannot reach etcd at {self._url}: {error}") from None
        if b"grpc-status" not in headers:
            raise MigrationError(
                f"{self._url} hung up: check that it is etcd's client port, and whether it needs"
                " --cacert, --cert and --key"
            )
        if headers[b"grpc-status"] != b"0":
            raise RefusedError(unquote(headers.get(b"grpc-message", b"")))

    def _exchange(self, method: str, request: Message) -> Iterator[ngh2.Event]:
        """Send one request on a new connection, and yield events until its stream ends."""
        headers = {
            ":method": "POST",
            ":scheme": "https" if self._tls else "http",
            ":path": f"/etcdserverpb.{method}",
            ":authority": self._authority,
            "content-type": "application/grpc",
            "te": "trailers",
        } | ({"token": self._token} if self._token else {})
        http2 = ngh2.Connection(ngh2.Role.CLIENT)
        http2.initiate_connection({ngh2.Setting.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        http2.set_local_window_size(WINDOW_BYTES)
        stream = http2.send_request(
            [(key.encode(), text.encode()) for key, text in headers.items()]
        )
        http2.send_data(stream, framed(request), end_stream=True)
        with closing(self._connect()) as connection:
            connection.sendall(http2.data_to_send())
            while data := connection.recv(READ_BYTES):
                http2.receive_data(data)
                for event in http2.events():
                    if isinstance(event, ngh2.StreamClosed):
                        return
                    yield event
                connection.sendall(http2.data_to_send())

    def _connect(self) -> socket.socket:
        connection = socket.create_connection((self._host, self._port), CONNECT_TIMEOUT_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._tls:
            connection = self._tls.wrap_socket(connection, server_hostname=self._host)
        connection.settimeout(TIMEOUT_S)
        return connection
