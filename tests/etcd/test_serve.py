"""`kvorum etcd serve` and the `kvorum_etcd` fixture, as stand-ins for the etcd binary."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvorum import Clerk
from kvorum.cli.kvorum import serve as serve_command
from kvorum.cli.kvorum.main import main
from kvorum.cluster.files.data_directory import has_running_node
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.serve.flags import TLS, read_flags
from kvorum.gateways.etcd.services.errors import INVALID_TOKEN
from tests.cluster.embedded.processes import tcp_sockets
from tests.etcd.certificates import certificate, crl
from tests.etcd.differential.client import EtcdConnection
from tests.etcd.gateway.process import COMMAND, call, free_port
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ANY_PORT = "--listen-client-urls=http://127.0.0.1:0"
AUTO_TLS = "--listen-client-urls=https://127.0.0.1:0 --auto-tls"
CONFIG = Path("data/kvorum/config.yaml")


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(serve_command, "prepare_gateway_process", lambda: None)  # for `main`


@contextmanager
def serving(*flags: str):
    """Run the command, and yield its process and its client ports."""
    command = [*COMMAND, "serve", "--json", "--data-dir=data", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            urls = json.loads(process.stdout.readline())["urls"]
            yield process, [int(url.rpartition(":")[2]) for url in urls]
        finally:
            process.kill()


def test_flags_are_read_as_etcd_reads_them():
    warnings: list[str] = []
    args = ["-name", "a", "--quota", "-1", "--experimental-x", "-auto-tls", "--wal-dir="]
    args += ["--client-cert-auth=false", "--snapshot-count", "5", "--bcrypt-cost=4"]
    variables = {"ETCD_KEY_FILE": "k", "ETCD_NAME": "a", "ETCD_VERSION": "3", "ETCDCTL_API": "3"}
    assert read_flags(args, variables, {"name", "quota", *TLS}, warnings.append) == {
        "name": "a",
        "quota": "-1",
        "auto-tls": "true",
        "client-cert-auth": "false",
        "key-file": "k",
    }
    ignored = [warning.split()[1].rstrip(",") for warning in warnings]
    assert ignored == ["ETCD_VERSION", "--bcrypt-cost", "--experimental-x", "--snapshot-count"]


def test_a_config_file_replaces_the_other_flags():
    Path("file").write_text(
        "wal-dir:\nproxy: off\ncipher-suites: []\nclient-transport-security: {auto-tls: true}\n"
    )
    flags = read_flags(
        ["-name=a"], {"ETCD_CONFIG_FILE": "file"}, {"name", "config-file", *TLS}, print
    )
    assert flags == {"auto-tls": "true"}


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--client-cert-auht", "did you mean --client-cert-auth?"),
        ("--client-cert-auth false", "'false' is not a flag"),
        ("--name --client-cert-auth", "--name needs a value"),
        ("--client-cert-auth", "needs --trusted-ca-file"),
        ("--client-crl-file=cn.yaml", "needs --trusted-ca-file"),
        (f"{AUTO_TLS} --cipher-suites=AES128-SHA", "unknown cipher suite"),
        ("--cipher-suites=TLS_AES_128_GCM_SHA256 --tls-min-version=TLS1.3", "only TLS1.3"),
        ("--bcrypt-cost=11", "cannot be ignored"),
        ("--auth-token=jwt,ttl=1s,ttl=1h", "each name once"),
        ("--auth-token=jwt,priv-key=k,ttl=5", "must be a duration"),
        ("--auth-token=jwt,pub-key=k,sign-method=RS256", "only its own tokens"),
        ("--config-file=/dev/null --auth-token=jwt", "move --auth-token into it"),
        ("--discovery-srv=x", "not be replicated"),
        ("--auto-tls", "use https"),
        ("--listen-client-urls=https://127.0.0.1:0", "needs --cert-file"),
        ("--listen-client-urls=https://127.0.0.1:0 --cert-file=cn.yaml", "cannot load"),
        ("--listen-client-urls=127.0.0.1:0", "must be http://HOST:PORT"),
        ("--log-level=debug", "ETCD_LOG_LEVEL conflicts"),
        ("--initial-cluster=default=http://a:1,b=http://b:1", "use `kvorum init`"),
        ("--initial-cluster-state=existing", "cannot join"),
        ("--auto-compaction-retention=soon", "must be a duration"),
        ("--data-dir=old", "kvorum etcd import"),
        ("--config-file=cn.yaml", "allowed-cn is not supported"),
        ("--config-file=/dev/null --auto-tls", "move --auto-tls into it"),
    ],
)
def test_unsafe_flags_are_refused_before_anything_is_written(flags, error, capsys, monkeypatch):
    monkeypatch.setenv("ETCD_LOG_LEVEL", "warn")
    Path("old/member/wal").mkdir(parents=True)
    Path("cn.yaml").write_text("client-transport-security: {allowed-cn: [a]}")
    before = set(Path().rglob("*"))
    assert main(["etcd", "serve", ANY_PORT, *flags.split()]) == 2
    assert error in capsys.readouterr().err
    assert set(Path().rglob("*")) == before


def test_the_script_works_under_the_name_etcd():
    Path("etcd").symlink_to(Path(sys.executable).with_name("kvorum-etcd"))
    assert subprocess.check_output(["./etcd", "-version"]).startswith(b"etcd Version: 3.")


def test_the_fixture_is_an_empty_server(kvorum_etcd):
    assert call(kvorum_etcd.port, "/health") == {"health": "true", "reason": ""}
    assert "kvs" not in call(kvorum_etcd.port, "/v3/kv/range", key="AA==", range_end="AA==")
    (member,) = call(kvorum_etcd.port, "/v3/cluster/member/list")["members"]
    assert (member["name"], member["clientURLs"]) == ("default", [kvorum_etcd.url])


def test_dashboards_see_puts_deletes_and_keys(kvorum_etcd):
    call(kvorum_etcd.port, "/v3/kv/put", key="YQ==")
    puts = [{"request_put": {"key": key}} for key in ("Yg==", "Yw==")]
    call(kvorum_etcd.port, "/v3/kv/txn", success=puts)
    call(kvorum_etcd.port, "/v3/kv/deleterange", key="YQ==")
    call(kvorum_etcd.port, "/v3/auth/role/add", name="uncounted")
    expected = {
        "etcd_mvcc_put_total 3.0",
        "etcd_mvcc_delete_total 1.0",
        "etcd_mvcc_txn_total 1.0",
        "etcd_debugging_mvcc_keys_total 2.0",
        "etcd_debugging_mvcc_current_revision 4.0",
        "etcd_server_proposals_pending 0.0",
    }

    with urlopen(f"{kvorum_etcd.url}/metrics") as response:
        assert expected <= set(response.read().decode().splitlines())


@pytest.mark.exhaustive
def test_a_jwt_lifetime_ends_although_the_token_is_in_use():
    jwt = "--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=1s"
    with (
        serving(ANY_PORT, jwt) as (_, (port,)),
        closing(EtcdConnection(f"127.0.0.1:{port}")) as etcd,
    ):
        call(port, "/v3/auth/user/add", name="root", password="r")
        call(port, "/v3/auth/user/grant", user="root", role="root")
        call(port, "/v3/auth/enable")
        token = call(port, "/v3/auth/authenticate", name="root", password="r")["token"]
        read = pb.RangeRequest(key=b"a")
        until(lambda: etcd.unary("KV/Range", read, token) == INVALID_TOKEN, what="it expires")


def test_both_processes_exit_together_and_the_data_survives(capsys):
    with serving(f"{ANY_PORT},http://localhost:0", "--max-txn-ops=1") as (process, ports):
        assert "header" in call(ports[0], "/v3/kv/put", key="YQ==")
        assert "too many" in call(ports[1], "/v3/kv/txn", compare=[{"key": "YQ=="}] * 2)["error"]
        assert "no peers" in call(ports[0], "/v3/cluster/member/update", ID=1)["error"]
        assert main(["etcd", "serve", ANY_PORT, "--data-dir=data"]) == 2
        assert "is in use" in capsys.readouterr().err
    until(lambda: not has_running_node(CONFIG.parent, "node1"), what="the node exits after SIGKILL")

    with serving(ANY_PORT, "--name=re.named", "--initial-cluster-state=existing") as (
        process,
        ports,
    ):
        assert call(ports[0], "/v3/kv/range", key="YQ==")["count"] == "1"
        with Clerk(CONFIG) as clerk:
            node = clerk.admin.status(clerk.target.endpoints[0], timeout=30).pid
        assert not tcp_sockets(node), "a port would be a way around client certificates"
        os.kill(node, signal.SIGKILL)
        assert process.wait(60) == 1


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
def test_no_port_is_a_way_around_client_certificates(tmp_path):
    certificate(tmp_path, "root")
    port, metrics = free_port(), free_port()
    flags = ["--cert-file=root.pem", "--key-file=root.key", "--trusted-ca-file=root.pem"]
    flags += [f"--listen-client-urls=https://127.0.0.1:{port}"]
    flags += [f"--listen-metrics-urls=http://127.0.0.1:{metrics}"]
    anonymous = f"--endpoints=https://127.0.0.1:{port} --cacert=root.pem"
    root = f"{anonymous} --cert=root.pem --key=root.key --command-timeout=60s"

    def succeeds(arguments):
        return subprocess.call(["etcdctl", "--command-timeout=1s", *arguments.split()]) == 0

    with serving(*flags, "--client-cert-auth") as (process, _):
        assert succeeds(f"{root} put a b")
        assert not succeeds(f"{anonymous} get a")
        assert call(metrics, "/health") == {"health": "true", "reason": ""}
        assert not succeeds(f"--endpoints=127.0.0.1:{metrics} get a")
        with pytest.raises(json.JSONDecodeError):  # "Not Found"
            call(metrics, "/v3/kv/range", key="YQ==")
        for command in ("user add root:secret", "auth enable", "get a"):
            assert succeeds(f"{root} {command}")
        process.terminate()
        assert process.wait(60) == 0
        assert not has_running_node(CONFIG.parent, "node1")

    Path("crl").write_bytes(crl())
    with serving(*flags, "--client-crl-file=crl"):
        # Without --client-cert-auth, a certificate is not a login.
        assert not succeeds(f"{root} get a")
        assert succeeds(f"{root} --user=root:secret --dial-timeout=60s get a")
        Path("crl").write_bytes(crl(Path("root.pem")))
        assert not succeeds(f"{root} --user=root:secret --command-timeout=1s get a")
