"""Copies all keys of an etcd cluster into a running Kvorum cluster.

It reads etcd's JSON API, as of one revision. Leases keep their ids, and begin with their full time.
"""

import base64
import json
import urllib.request
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit

from ...client.clerk import Clerk
from ...config import ConfigError
from ...kv.client import op
from ...kv.client.op import Request

PAGE_KEYS = 200
"""The keys in one answer of etcd; each value may have 1.5 MiB."""

TIMEOUT_S = 30.0

ANSWER_BYTES_MAX = 1_073_741_824


class EtcdFailed(Exception):  # noqa: N818 - named as the outcomes of calls are
    """etcd has not answered, or not as it should."""


class EtcdKey(NamedTuple):
    """A key of etcd, its value, and the lease that ends it, 0: none."""

    key: bytes
    value: bytes
    lease: int


class EtcdReader:
    """The keys of an etcd cluster at one revision."""

    def __init__(self, endpoint: str) -> None:
        """Endpoint: host:port, or a URL."""
        self._url = endpoint if "//" in endpoint else f"http://{endpoint}"
        if urlsplit(self._url).scheme not in ("http", "https"):
            raise ConfigError(f"etcd is found at host:port or http://host:port, not at {endpoint}")
        found = self._call("kv/range", _range(b"\0", count_only=True))
        self.revision = int(found["header"]["revision"])
        self.count = int(found.get("count", 0))

    def pages(self) -> Iterator[list[EtcdKey]]:
        """All keys, a page at a time."""
        first, is_more = b"\0", True
        while is_more:
            asked = _range(first, limit=PAGE_KEYS, revision=self.revision)
            found = self._call("kv/range", asked)
            page = [
                EtcdKey(_bytes(kv, "key"), _bytes(kv, "value"), int(kv.get("lease", 0)))
                for kv in found.get("kvs", [])
            ]
            yield page
            is_more = bool(found.get("more"))
            first = page[-1].key + b"\0" if page else first

    def ttl(self, lease: int) -> int:
        """The seconds for which the lease was granted; 0 if it has expired."""
        found = self._call("lease/timetolive", {"ID": str(lease)})
        return int(found.get("grantedTTL", 0)) if int(found.get("TTL", 0)) >= 0 else 0

    def _call(self, path: str, message: dict[str, Any]) -> dict[str, Any]:
        request = urllib.request.Request(  # noqa: S310 - http or https, as checked above
            f"{self._url}/v3/{path}", json.dumps(message).encode()
        )
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:  # noqa: S310
                found = json.loads(answer.read(ANSWER_BYTES_MAX))
        except HTTPError as error:
            raise EtcdFailed(
                f"etcd refuses: {error.read(1_000).decode(errors='replace')}"
            ) from None
        except (URLError, OSError) as error:
            raise EtcdFailed(f"no etcd answers at {self._url}: {error}") from None
        except ValueError:
            raise EtcdFailed(f"what answers at {self._url} is no etcd") from None
        if not isinstance(found, dict) or "header" not in found:
            raise EtcdFailed(f"what answers at {self._url} is no etcd")
        return found


def import_keys(etcd: EtcdReader, clerk: Clerk) -> Iterator[int]:
    """Copy all keys and their leases, yielding the number of keys written for each page."""
    leases: dict[int, bool] = {0: True}
    for page in etcd.pages():
        yield _put(clerk, etcd, page, leases)


def _put(clerk: Clerk, etcd: EtcdReader, page: list[EtcdKey], leases: dict[int, bool]) -> int:
    """Set these keys, but for those whose lease has ended; returns how many."""
    for lease in {key.lease for key in page} - leases.keys():
        ttl = etcd.ttl(lease)
        if ttl:
            clerk.grant(ttl, lease=lease)  # an existing lease stays as it is
        leases[lease] = ttl > 0
    alive = [key for key in page if leases[key.lease]]
    clerk.batch(_put_one(*key) for key in alive)
    return len(alive)


def _put_one(key: bytes, value: bytes, lease: int) -> Request[Any]:
    return op.put(key, value, lease=lease)


def _range(first: bytes, **options: Any) -> dict[str, Any]:  # noqa: ANN401 - as JSON has them
    """All keys from `first` on."""
    bounds = {"key": first, "range_end": b"\0"}
    return {name: base64.b64encode(bound).decode() for name, bound in bounds.items()} | options


def _bytes(kv: dict[str, Any], field: str) -> bytes:
    return base64.b64decode(kv.get(field, ""))
