"""`kvorum init`. tests/cluster/machines/test_deploy.py deploys its output."""

import errno
import shutil
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from kvorum.cli.kvorum.main import main
from kvorum.config import load
from kvorum.gateways.etcd.transport.tls import tls_context
from kvorum.platforms.files import write_private_file
from tests.support.needs import needs_program

OUTPUT = Path("kvorum-deploy")


@pytest.fixture(autouse=True)
def empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def secrets() -> dict[Path, bytes]:
    files = (file for file in OUTPUT.rglob("*") if file.suffix in {".key", ".pem"})
    return {file: file.read_bytes() for file in files}


@pytest.mark.parametrize(
    ("hosts", "message"),
    [
        ("", "invalid host ''"),
        ("a,,b", "invalid host ''"),
        ("a:7101,b", "without a user or a port"),
        ("root@a", "without a user or a port"),
        ("../a", "invalid host"),
        ("a..b", "invalid host"),
        ("10.0.0.256", "invalid host"),
        ("0.0.0.0", "invalid host"),
        ("::", "invalid host"),
        ("[fd00::1]:7101", "without a user or a port"),
        ("fd00::1,[FD00:0::1]", "fd00::1 is listed twice"),
        ("a,b,A", "a is listed twice"),
        ("a=,b", "the zone of a"),
        ("a=eu/1", "the zone of a"),
        ("localhost,b,c", "cannot reach localhost"),
        (",".join(f"h{number}" for number in range(100)), "hosts, not 100"),
    ],
    ids=lambda text: text[:20],
)
def test_invalid_hosts_are_rejected_before_anything_is_written(hosts, message, capsys):
    assert main(["init", "--hosts", hosts]) == 2
    assert message in capsys.readouterr().err
    assert not OUTPUT.exists()


@pytest.mark.parametrize("command", [("init", "--hosts", "a,b,c", "-o"), ("backup", "run")])
def test_an_empty_directory_name_does_not_mean_the_current_directory(command, capsys):
    assert main([*command, ""]) == 2
    assert "the path is empty" in capsys.readouterr().err


def test_a_directory_with_other_files_is_rejected(capsys):
    Path("notes").touch()
    assert main(["init", "--hosts", "a,b,c", "--output", "."]) == 2
    assert main(["init", "--update", "--output", "."]) == 2
    assert "is not empty" in capsys.readouterr().err
    assert list(Path().iterdir()) == [Path("notes")]


@pytest.mark.parametrize("file", ["admin.key", "install.sh"])
def test_a_full_disk_is_reported_and_the_same_command_works_later(file, monkeypatch, capsys):
    def fail(path: Path, text: str, mode: int) -> None:
        if path.name == file:
            raise OSError(errno.ENOSPC, "No space left on device")
        write_private_file(path, text, mode=mode)

    with monkeypatch.context() as patch:
        patch.setattr("kvorum.cluster.deployment.bundle.write_private_file", fail)
        assert main(["init", "--hosts", "a,b,c"]) == 2
    assert f"{file}: No space left on device" in capsys.readouterr().err
    assert main(["init", "--hosts", "a,b,c"]) == 0


def test_commands_in_the_wrong_directory_say_so_and_delete_no_key(monkeypatch, capsys):
    assert main(["init", "--hosts", "192.0.2.1"]) == 0
    assert main(["bootstrap"]) == 2
    assert "the directory that `kvorum init` wrote" in capsys.readouterr().err
    monkeypatch.chdir(OUTPUT)
    assert main(["wipe", "--yes"]) == 2
    assert Path("cluster.key").exists()


def test_secrets_are_private_and_never_overwritten(capsys):
    assert main(["init", "--hosts", "a,b,c", "--etcd"]) == 0
    before = secrets()
    assert main(["init", "--hosts", "x,y,z"]) == 2
    assert "already holds a cluster's keys" in capsys.readouterr().err
    assert main(["init", "--add", "d"]) == 0

    assert secrets().items() > before.items()
    assert {file.stat().st_mode & 0o777 for file in secrets()} == {0o600}


@needs_program("git")
def test_git_ignores_the_deployment_files():
    assert main(["init", "--hosts", "a,b,c", "--etcd"]) == 0
    assert main(["init", "--add", "d"]) == 0

    subprocess.run(["git", "init", "--quiet"], check=True)
    assert subprocess.check_output(["git", "status", "--porcelain"]) == b""


@pytest.mark.slow
def test_changes_keep_the_settings_and_never_reuse_an_id(monkeypatch):
    assert main(["init", "--hosts", "a,no,c", "--program", "/usr/bin/kvorum"]) == 0
    monkeypatch.chdir(OUTPUT)
    with Path("config.yaml").open("a") as file:
        file.write("logging: {format: json}")
    assert main(["init", "--remove", "c"]) == 0
    assert main(["init", "--add", "c"]) == 0

    config = load(Path("hosts/c/config.yaml"))
    assert [(node.node_id, node.host) for node in config.nodes] == [(1, "a"), (2, "no"), (4, "c")]
    assert (config.logging.format, config.data_directory) == ("json", Path("/var/lib/kvorum"))
    assert "=/usr/bin/kvorum node run node4 " in Path("hosts/c/kvorum.service").read_text()


@pytest.mark.parametrize("host", ["10.0.0.1", "db.example.com"])
def test_etcd_clients_accept_a_hosts_certificate(host):
    assert main(["init", "--hosts", host, "--etcd"]) == 0
    etcd = load(OUTPUT / "hosts" / host / "config.yaml").etcd
    assert etcd.cert
    context = ssl.create_default_context(cafile=OUTPUT / "etcd-ca.crt")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    requests, responses = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(responses, requests, server_hostname=host)
    server = tls_context(etcd.cert, etcd.key).wrap_bio(requests, responses, server_side=True)
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
@pytest.mark.parametrize("nodes", [1, 2])
def test_systemd_accepts_the_units(nodes):
    assert (
        main(["init", "--hosts", "a", f"--nodes-per-host={nodes}", "--program", "/bin/true"]) == 0
    )
    units = list(OUTPUT.glob("hosts/a/kvorum*"))
    done = subprocess.run(["systemd-analyze", "verify", *units], capture_output=True, check=True)
    assert len(units) == nodes + 2
    assert b"kvorum" not in done.stderr  # an unknown setting is only a warning


def test_removing_a_host_deletes_its_keys_but_not_the_operators_files():
    assert main(["init", "--hosts", "a,b,c", "--etcd"]) == 0
    notes = OUTPUT / "hosts/b/notes"
    notes.touch()
    assert main(["init", "--remove", "b", "--remove", "C"]) == 0

    assert sorted(host.name for host in OUTPUT.glob("hosts/*")) == ["a", "b"]
    assert list(notes.parent.iterdir()) == [notes]


def units(host: str) -> list[str]:
    directory = OUTPUT / "hosts" / host
    listed = (directory / "units").read_text().split()
    assert {file.name for file in directory.glob("*.service")} == {*listed, "kvorum-backup.service"}
    return listed


@pytest.mark.slow
def test_a_new_host_gets_its_zone_and_as_many_nodes_as_the_others():
    assert main(["init", "--hosts", "a=1,b=no,c=z", "--nodes-per-host", "2", "--etcd"]) == 0
    assert main(["init", "--add", "d=Z.2", "--remove", "c"]) == 0

    config = load(OUTPUT / "hosts/d/config.yaml")
    assert [node.zone for node in config.nodes] == ["1", "1", "no", "no", "Z.2", "Z.2"]
    ports = [list(config.ports(node).values()) for node in config.nodes]
    assert ports == [[7101, 7201, 7301, 2379], [7102, 7202, 7302, 2380]] * 3
    assert units("d") == ["kvorum@node7.service", "kvorum@node8.service"]
    assert "node run node8 " in (OUTPUT / "hosts/d/kvorum@node8.service").read_text()
    assert not (OUTPUT / "hosts/c").exists()


def test_a_further_node_inherits_the_zone_and_outlives_its_neighbor(capsys):
    assert main(["init", "--hosts", "a=x", "--etcd"]) == 0
    assert main(["init", "--add", "a", "--nodes-per-host", "2"]) == 0
    assert main(["init", "--remove", "node1"]) == 0

    config = load(OUTPUT / "config.yaml")
    assert [(node.zone, config.etcd_port(node)) for node in config.nodes] == [("x", 2380)]
    assert units("a") == ["kvorum.service"]
    assert "Erase /var/lib/kvorum/node1 on a," in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize(
    "etcd",
    [
        " {port: 2379}",
        " {port: 2379, node_ports: {}}",
        "\n  port: 2379\n  node_ports:\n    y: 2381",
    ],
)
def test_nodes_that_were_added_by_hand_get_units_and_etcd_ports(etcd, capsys):
    assert main(["init", "--hosts", "a,b,c"]) == 0
    file = OUTPUT / "config.yaml"
    added = (
        "nodes:\n"
        "  - {name: x, id: 4, host: a, client_port: 7102, peer_port: 7202}  # a comment\n\n"
        "  - {name: y, id: 5, host: A, client_port: 7103, peer_port: 7203}\n"
    )
    file.write_text(file.read_text().replace("nodes:\n", added) + f"etcd:{etcd}\n")
    assert main(["init", "--update"]) == 0

    assert "the loss of host a:" in capsys.readouterr().err
    assert added in file.read_text()
    assert load(file).etcd.node_ports == {"x": 2380, "y": 2381}
    assert units("a") == ["kvorum@x.service", "kvorum@y.service", "kvorum@node1.service"]
    assert units("b") == ["kvorum.service"]
    assert main(["init", "--add", "d"]) == 0
    assert units("d") == ["kvorum.service"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--add a", "pass --nodes-per-host 2"),
        ("--add a=y --nodes-per-host 2", "node1 on a is not in zone y"),
        ("--add b --nodes-per-host 2", "remove host.listen_peer_port"),
        ("--update --nodes-per-host 2", "needs --hosts, or --add"),
        ("--remove node2", "the nodes are node1"),
    ],
)
def test_an_invalid_change_leaves_the_config_alone(options, message, capsys):
    assert main(["init", "--hosts", "a=x"]) == 0
    file = OUTPUT / "config.yaml"
    before = file.read_text() + "  listen_peer_port: 9000\n"
    file.write_text(before)

    assert main(["init", *options.split()]) == 2
    assert message in capsys.readouterr().err
    assert file.read_text() == before


@pytest.mark.parametrize(
    ("hosts", "warning"),
    [
        ("a,b", "the loss of host a or host b:"),
        ("a=x,b=x,c=y,d=z", "the loss of zone x:"),
        ("a=x,b=y,c", "no zone is set for node3"),
        ("a,b,c,d", "no more failures than 3"),
    ],
)
def test_a_fragile_layout_gets_a_warning(hosts, warning, capsys):
    assert main(["init", "--hosts", hosts]) == 0
    assert warning in capsys.readouterr().err


@pytest.mark.parametrize("hosts", ["a", "a,b,c", "a=x,b=x,c=y,d=y,e=z,f=z"])
def test_a_safe_layout_or_a_single_machine_gets_no_warning(hosts, capsys):
    assert main(["init", "--hosts", hosts, "--nodes-per-host", "2"]) == 0
    assert capsys.readouterr().err == ""


def test_a_bucket_and_its_credentials_reach_hosts_that_are_added_later():
    assert main(["init", "--hosts", "a,b", "--backups", "s3://backups/prod"]) == 0
    (OUTPUT / "backup.env").write_text("AWS_REGION=eu\n")
    assert main(["init", "--add", "c", "--remove", "a"]) == 0

    host = OUTPUT / "hosts/c"
    service = (host / "kvorum-backup.service").read_text()
    assert "backup run s3://backups/prod --keep 48 --keep-daily 14 " in service
    assert "EnvironmentFile=/etc/kvorum/backup.env" in service
    assert "/var/backups" not in service
    assert "OnCalendar=hourly" in (host / "kvorum-backup.timer").read_text()
    assert "backup_age_seconds) > 2 * 3600" in (OUTPUT / "monitoring/alerts.yaml").read_text()
    assert (host / "backup.env").read_text() == "AWS_REGION=eu\n"
    assert (host / "backup.env").stat().st_mode & 0o777 == 0o600
    assert not (OUTPUT / "hosts/a").exists()

    assert main(["init", "--update", "--backups", "/var/backups/kvorum"]) == 0
    assert "s3:" not in (host / "kvorum-backup.service").read_text()


@pytest.mark.parametrize(
    "location", ["", "/mnt", "ftp://b", "s3://me:hunter2@b", "s3://b/%H", "s3://b/one.kvorum"]
)
def test_an_unusable_backup_location_is_rejected_before_anything_is_written(location, capsys):
    assert main(["init", "--hosts", "a", "--backups", location]) == 2
    assert "hunter2" not in capsys.readouterr().err
    assert not OUTPUT.exists()


def test_a_node_may_ask_which_of_its_pages_are_in_memory():
    assert main(["init", "--hosts", "a"]) == 0

    lines = (OUTPUT / "hosts/a/kvorum.service").read_text().splitlines()

    (allowed,) = (line for line in lines if line.startswith("SystemCallFilter="))
    assert "mincore" in allowed.split()
