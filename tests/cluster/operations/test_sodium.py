"""Kvorum's own processes use the system's libsodium on processors that AVX-512 slows down."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum import Cluster
from kvorum.platforms import sodium
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

CPUINFO = "vendor_id\t: GenuineIntel\ncpu family\t: 6\nmodel\t\t: {}\nflags\t\t: fpu {}\n\n"

needs_sodium = pytest.mark.skipif(
    not sodium.sodium_without_avx512(), reason="libsodium 1.0.21 or older is not installed"
)


@pytest.mark.parametrize(
    ("model", "flag", "is_slowed"),
    [(85, "avx512f", True), (85, "avx2", False), (106, "avx512f", False)],
)
def test_only_one_model_is_affected(monkeypatch, tmp_path, model, flag, is_slowed):
    monkeypatch.setattr(sodium, "PROC", tmp_path)
    assert not sodium.is_slowed_by_avx512()
    (tmp_path / "cpuinfo").write_text(CPUINFO.format(model, flag))
    assert sodium.is_slowed_by_avx512() == is_slowed


@needs_sodium
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("SODIUM_NAMES", ["libmissing.so", "libc.so.6"]),
        ("SODIUM_VERSION_MAX", (1, 0, 0)),
        ("SODIUM_FUNCTIONS", ["crypto_box", "missing"]),
    ],
)
def test_a_library_that_is_missing_too_new_or_incomplete_is_ignored(monkeypatch, name, value):
    monkeypatch.setattr(sodium, name, value)
    assert sodium.sodium_without_avx512() is None


def functions_from_the_system(log: Path) -> set[str]:
    """Return what the dynamic linker has bound from libzmq to the system's libsodium."""
    pattern = r"binding file \S*libzmq\S* .* to \S*/libsodium\.so\S* .* symbol `(\w+)'"
    return set(re.findall(pattern, log.read_text()))


@needs_sodium
def test_nodes_with_either_library_form_a_cluster_and_serve_encrypted_clients(
    monkeypatch, tmp_path
):
    (tmp_path / "sitecustomize.py").write_text(
        "import sys, kvorum.platforms.sodium\n"
        "kvorum.platforms.sodium.is_slowed_by_avx512 = lambda: 'node2' not in sys.orig_argv\n"
    )
    config = tmp_path / "config.yaml"
    config.write_text("security: {client_encryption: always}")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("LD_DEBUG", "bindings")
    monkeypatch.setenv("LD_DEBUG_OUTPUT", str(tmp_path / "bindings"))

    with Cluster(2, config=config, timeout=DEADLINE_S) as cluster, cluster.clerk(DEADLINE_S) as db:
        db.put("key", bytes(100_000))  # both nodes must store it
        assert db.get("key") == bytes(100_000)
        pids = [db.admin.status(name).pid for name in cluster.names]
    with subprocess.Popen([sys.executable, "-c", "from kvorum import Clerk, open"]) as application:
        pids.append(application.pid)

    bound = [functions_from_the_system(tmp_path / f"bindings.{pid}") for pid in pids]
    assert bound == [set(sodium.SODIUM_FUNCTIONS), set(), set()]
