"""Requests a node's page without a browser."""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from typing import Any


class Page:
    """A minimal client for one node's page."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._headers: dict[str, str] = {}
        match = re.search(r'name="kvorum-token" content="(\w+)"', self.request("GET", "/").decode())
        assert match
        self._headers = {"X-Kvorum-Token": match[1]}

    def request(self, method: str, path: str) -> bytes:
        """Send a request and return the response body."""
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=30)) as connection:
            connection.request(method, path, headers=self._headers)
            response = connection.getresponse()
            assert response.status == 200, response.read()
            return response.read()

    def frames(self) -> Iterator[dict[str, Any]]:
        """Yield the frames from /api/live."""
        connection = HTTPConnection("127.0.0.1", self._port, timeout=30)
        with closing(connection):
            connection.request("GET", "/api/live", headers=self._headers)
            response: HTTPResponse = connection.getresponse()
            while line := response.readline():
                if line.startswith(b"data: "):
                    yield json.loads(line[6:])
