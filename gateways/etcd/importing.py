"""Copies all keys from an etcd cluster into a running Kvorum cluster.

The keys are read at a single revision through etcd's JSON API. Leases keep their IDs and restart
with their full TTL.
"""

import base64
import json
import urllib.request
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit

from ...client import Clerk, op
from ...config import ConfigError

PAGE_KEYS = 200
"""How many keys to request from etcd at once. Each value can be up to 1.5 MiB."""

TIMEOUT_S = 30.0

RESPONSE_BYTES_MAX = 1_073_741_824


class EtcdError(Exception):
    """etcd is unreachable, or returned an error or an unexpected response."""


class EtcdKey(NamedTuple):
    """A key read from etcd. Its lease is 0 if it has none."""

    key: bytes
    value: bytes
    lease: int


class EtcdReader:
    """Reads the keys of an etcd cluster at the revision that is current when it is created.

    Args:
        endpoint: etcd's client address, as host:port or a URL.

    Raises:
        ConfigError: The endpoint's scheme is not http or https.
        EtcdError: etcd cannot be read.
    """

    def __init__(self, endpoint: str) -> None:
        self._url = endpoint if "//" in endpoint else f"http://{endpoint}"
        if urlsplit(self._url).scheme not in ("http", "https"):
            raise ConfigError(f"expected etcd's host:port or an http(s) URL, not {endpoint}")
        response = self._call("kv/range", _range(b"\0", count_only=True))
        self.revision = int(response["header"]["revision"])
        self.count = int(response.get("count", 0))

    def pages(self) -> Iterator[list[EtcdKey]]:
        """Yield all keys, one page at a time."""
        start, has_more = b"\0", True
        while has_more:
            request = _range(start, limit=PAGE_KEYS, revision=self.revision)
            response = self._call("kv/range", request)
            page = [
                EtcdKey(_bytes(kv, "key"), _bytes(kv, "value"), int(kv.get("lease", 0)))
                for kv in response.get("kvs", [])
            ]
            yield page
            has_more = bool(response.get("more"))
            start = page[-1].key + b"\0" if page else start

    def ttl(self, lease: int) -> int:
        """Return the TTL in seconds with which a lease was granted, or 0 if it has expired."""
        response = self._call("lease/timetolive", {"ID": str(lease)})
        return int(response.get("grantedTTL", 0)) if int(response.get("TTL", 0)) >= 0 else 0

    def _call(self, path: str, message: dict[str, Any]) -> dict[str, Any]:
        request = urllib.request.Request(  # noqa: S310 - http or https, as checked above
            f"{self._url}/v3/{path}", json.dumps(message).encode()
        )
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as reply:  # noqa: S310
                response = json.loads(reply.read(RESPONSE_BYTES_MAX))
        except HTTPError as error:
            raise EtcdError(
                f"etcd rejected the request: {error.read(1_000).decode(errors='replace')}"
            ) from None
        except (URLError, OSError) as error:
            raise EtcdError(f"cannot reach etcd at {self._url}: {error}") from None
        except ValueError:
            raise EtcdError(f"the server at {self._url} is not etcd") from None
        if not isinstance(response, dict) or "header" not in response:
            raise EtcdError(f"the server at {self._url} is not etcd")
        return response


def import_keys(etcd: EtcdReader, clerk: Clerk) -> Iterator[int]:
    """Copy all keys and their leases, yielding the number of keys written for each page."""
    leases: dict[int, bool] = {0: True}
    for page in etcd.pages():
        yield _put(clerk, etcd, page, leases)


def _put(clerk: Clerk, etcd: EtcdReader, page: list[EtcdKey], leases: dict[int, bool]) -> int:
    """Write a page of etcd's keys to Kvorum, and return how many were written.

    Keys whose lease has expired are skipped. `leases` caches whether each lease ID is still alive.
    """
    for lease in {key.lease for key in page} - leases.keys():
        ttl = etcd.ttl(lease)
        if ttl:
            clerk.grant(ttl, lease=lease)  # does nothing if the lease exists
        leases[lease] = ttl > 0
    alive = [key for key in page if leases[key.lease]]
    clerk.batch(op.put(key, value, lease=lease) for key, value, lease in alive)
    return len(alive)


def _range(start: bytes, **options: Any) -> dict[str, Any]:  # noqa: ANN401 - any JSON values
    """Build a range request for all keys from `start` on."""
    bounds = {"key": start, "range_end": b"\0"}
    return {name: base64.b64encode(bound).decode() for name, bound in bounds.items()} | options


def _bytes(kv: dict[str, Any], field: str) -> bytes:
    return base64.b64decode(kv.get(field, ""))
