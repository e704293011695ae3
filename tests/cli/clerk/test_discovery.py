"""Clients without endpoints find the cluster that `kvorum up` started in the current directory."""

import pytest

from kvorum import Clerk
from kvorum.cli.clerk.main import main as clerk_main
from kvorum.cli.kvorum.main import main as kvorum_main
from tests.support.ports import reserve_base_port


@pytest.mark.slow
def test_library_and_command_find_a_cluster_on_other_ports(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert kvorum_main(["up", "--detach", "--nodes=1", f"--base-port={reserve_base_port(1)}"]) == 0
    try:
        assert clerk_main(["put", "k", "v", "--command-timeout=30s"]) == 0
        with Clerk(timeout=30) as clerk:
            assert clerk.get("k") == b"v"
    finally:
        assert kvorum_main(["down"]) == 0
