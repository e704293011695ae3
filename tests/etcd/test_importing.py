"""`kvorum etcd import` and `export`, with the installed etcd and, if it is built, with etcd 3.7."""

import json
import shutil
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

import bcrypt
import pytest

from kvorum import Clerk, Cluster
from kvorum.cli.kvorum.main import main
from kvorum.client import Item, PermissionDenied, Unavailable, op
from kvorum.client.target import operator_target
from kvorum.config import load
from kvorum.gateways.etcd import bbolt
from kvorum.gateways.etcd.migration import MigrationError
from kvorum.gateways.etcd.migration.importing import Import
from kvorum.gateways.etcd.migration.source import EtcdSnapshot, open_snapshot
from kvorum.gateways.etcd.migration.users import access_records
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf.snapshotpb_pb2 import Lease
from kvorum.gateways.etcd.services import errors
from kvorum.gateways.etcd.snapshot import EMPTY_BUCKETS, write_snapshot
from kvorum.gateways.etcd.snapshot_users import etcd_access
from kvorum.kv.clerk.op.requests import renew_leases
from kvorum.kv.clerk.op.values import TTL_S_MAX
from kvorum.messages import access
from tests.etcd.differential.client import EtcdConnection
from tests.etcd.servers import REFERENCE, is_up, needs_reference, running_etcd
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

LONG_PASSWORD = "p" * 72
LEASES = {7: 600, 2**63 - 1: 700, 9: 800}  # the last one has no keys

ACCESS = f"""\
user add root:secret
user grant-role root root
user add ann:{LONG_PASSWORD}
user add bob:old
user add robot --no-password
role add app
role grant-permission app readwrite app/ --prefix
role grant-permission app read one
role grant-permission app write b d
role grant-permission app read x --from-key
user grant-role ann app
auth enable"""


class Source(NamedTuple):
    program: str
    endpoint: str
    tls: list[str]  # the arguments that import over TLS, as root
    snapshot: Path
    contents: tuple[object, ...]  # when the snapshot was taken


def call(endpoint, method, request, token=""):
    with closing(EtcdConnection(endpoint)) as connection:
        return connection.unary(method, request, token)


def log_in(endpoint, name="root", password="secret"):
    return call(endpoint, "Auth/Authenticate", pb.AuthenticateRequest(name=name, password=password))


def contents(endpoint, token=""):
    """Return the revision, keys and leases."""
    keys = call(endpoint, "KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0"), token)
    leases = call(endpoint, "Lease/LeaseLeases", pb.LeaseLeasesRequest(), token).leases
    requests = [pb.LeaseTimeToLiveRequest(ID=each.ID, keys=True) for each in leases]
    infos = [call(endpoint, "Lease/LeaseTimeToLive", each, token) for each in requests]
    ttls = {each.ID: (each.grantedTTL, sorted(each.keys)) for each in infos}
    return keys.header.revision, list(keys.kvs), ttls


def fill(endpoint):
    for lease, ttl in LEASES.items():
        call(endpoint, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=ttl))
    for number in range(60):
        lease = (0, 7, 2**63 - 1)[number % 3]
        put = pb.PutRequest(key=b"app/%d" % (number % 25), value=b"v" * 200 * number, lease=lease)
        call(endpoint, "KV/Put", put)
    call(endpoint, "KV/Compact", pb.CompactionRequest(revision=30))
    call(endpoint, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"app/1", range_end=b"app/2"))
    for key in (b"app/1", b"\xff" * 16_384):
        call(endpoint, "KV/Put", pb.PutRequest(key=key))
    call(endpoint, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"app/3"))


def run(*command: str | Path):
    subprocess.run(command, check=True, timeout=60)


def certificate_of_root(directory):
    """Return the flags of a server that trusts a certificate named root, and of its client."""
    cert, key = directory / "cert.pem", directory / "key.pem"
    subject = "-subj", "/CN=root", "-addext", "subjectAltName=IP:127.0.0.1"
    run("openssl", "req", "-x509", "-nodes", *subject, "-keyout", key, "-out", cert)
    server = f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={cert}"
    return (*server, "--client-cert-auth"), (f"--cacert={cert}", f"--cert={cert}", f"--key={key}")


@pytest.fixture(scope="module", params=["etcd", str(REFERENCE / "etcd")], ids=["installed", "3.7"])
def source(request, tmp_path_factory) -> Iterator[Source]:
    if not all(map(shutil.which, (request.param, "etcdctl", "openssl"))):
        pytest.skip(f"needs {request.param}, etcdctl and openssl")
    directory, url = tmp_path_factory.mktemp("etcd"), f"https://127.0.0.1:{reserve_base_port(1)}"
    (flags, as_root), snapshot = certificate_of_root(directory), directory / "snapshot.db"
    with running_etcd(request.param, directory, *flags, other_url=url) as etcd:
        fill(etcd)
        expected = contents(etcd)
        for line in (*ACCESS.splitlines(), f"--user root:secret snapshot save {snapshot}"):
            run("etcdctl", "--endpoints", etcd, *line.split())
        yield Source(request.param, etcd, [url, *as_root], snapshot, expected)


class Destination(NamedTuple):
    cluster: Cluster
    operator: Clerk
    gateway: str

    def kvorum(self, *arguments: object) -> int:
        place = (
            "--base-port",
            self.cluster._config.nodes[0].client_port - 1,
            "--data",
            self.cluster.directory,
        )
        return main(list(map(str, (*arguments, "--nodes", 1, *place))))


@contextmanager
def destination(directory: Path, settings: str = "") -> Iterator[Destination]:
    port, config = reserve_base_port(1), directory / "node.yaml"
    config.write_text(f"etcd: {{port: {port}}}\n{settings}")
    with Cluster(nodes=1, config=config) as cluster:
        target = operator_target(load(config, data=cluster.directory))
        with Clerk(target._replace(endpoints=cluster.endpoints), timeout=30) as operator:
            until(lambda: is_up(f"127.0.0.1:{port}"), what="the gateway starts")
            yield Destination(cluster, operator, f"127.0.0.1:{port}")


@pytest.fixture(scope="module")
def imported(source, tmp_path_factory) -> Iterator[Destination]:
    with destination(tmp_path_factory.mktemp("kvorum")) as new:
        assert new.kvorum("etcd", "import", source.snapshot) == 0
        yield new


def snapshot_of(*items: Item) -> bytes:
    write_snapshot(file := BytesIO(), 9, items, {})
    return file.getvalue() + sha256(file.getvalue()).digest()


def opened(data, *, needs_hash=True):
    return open_snapshot(BytesIO(data), "file", lambda *_: None, needs_hash=needs_hash)


@pytest.mark.slow
def test_revisions_keys_and_leases_are_preserved(source, imported, capsys):
    assert contents(imported.gateway, log_in(imported.gateway).token) == source.contents

    assert imported.kvorum("etcd", "import", source.snapshot, "--json") == 0
    result = json.loads(capsys.readouterr().out)
    assert result["message"].startswith("already imported")
    assert result["users_without_password"] == ["robot"]


def test_users_keep_their_passwords_and_permissions(source, imported):
    gateway, role = imported.gateway, pb.AuthRoleGetRequest(role="app")
    for name, password in (("ann", "wrong"), ("robot", ""), ("nobody", "secret")):
        assert log_in(gateway, name, password) == errors.AUTH_FAILED
    with ThreadPoolExecutor() as pool:  # only one of them converts the password
        tokens = list(pool.map(lambda _: log_in(gateway, "ann", LONG_PASSWORD).token, range(3)))

    permissions = call(source.endpoint, "Auth/RoleGet", role, log_in(source.endpoint).token).perm
    assert call(gateway, "Auth/RoleGet", role, tokens[0]).perm == permissions
    assert call(gateway, "KV/Range", pb.RangeRequest(key=b"app/0")) == errors.USER_EMPTY
    with imported.operator.as_user(("ann", LONG_PASSWORD)) as ann:
        assert ann.get("app/0")
        assert list(ann.call(renew_leases(7))) == [LEASES[7]]
        with pytest.raises(PermissionDenied):
            ann.get("other")


def test_a_new_password_revokes_the_imported_one(imported):
    imported.operator.admin.set_password("bob", "new")
    assert log_in(imported.gateway, "bob", "old") == errors.AUTH_FAILED
    assert log_in(imported.gateway, "bob", "new").token


@pytest.mark.slow
def test_etcd_restores_an_export(source, imported, tmp_path, capsys):
    assert imported.kvorum("etcd", "export", tmp_path / "back.db") == 0
    assert "need a new password in etcd: robot\n" in capsys.readouterr().out

    tool = "etcdctl" if source.program == "etcd" else REFERENCE / "etcdutl"
    run(tool, "snapshot", "restore", tmp_path / "back.db", "--data-dir", tmp_path / "data")
    with running_etcd(source.program, tmp_path) as etcd:
        assert contents(etcd, log_in(etcd).token) == source.contents
        assert log_in(etcd, "ann", LONG_PASSWORD).token


def add_users_that_etcd_cannot_express(new, long, prefix):
    admin = new.operator.admin
    new.operator.create_space("other")
    admin.grant_permission("admin", "admin")
    admin.grant_permission("root", "read", "r")
    admin.grant_permission("app", "read", end="b")
    admin.grant_permission("app", "write", end=b"\0")
    admin.grant_permission("app", "write", space="other")
    admin.grant_permission("all", "read")
    for name in ("boss", "unused", "changed", "revoked"):
        admin.add_user(name, "secret", roles=["admin"])
    admin.add_user("long_used", long, roles=["all"])
    passwords = {"ann": "a", "long_set": long, "long_imported": "", "nul": "secret\0secret"}
    for name, password in passwords.items():
        call(new.gateway, "Auth/UserAdd", pb.AuthUserAddRequest(name=name, password=password))
    hashed = b64encode(bcrypt.hashpw(prefix, bcrypt.gensalt(4))).decode()
    change = pb.AuthUserChangePasswordRequest(name="long_imported", hashedPassword=hashed)
    call(new.gateway, "Auth/UserChangePassword", change)
    for role in ("app", "root"):
        admin.grant_role("ann", role)
    admin.enable_auth()
    for name in ("boss", "changed", "revoked"):
        assert log_in(new.gateway, name).token
    assert log_in(new.gateway, "long_imported", long).token
    users = new.operator.space(access.USERS)
    before = users.lookup("user/long_used")
    assert log_in(new.gateway, "long_used", long).token
    assert users.lookup("user/long_used") == before, "or every login would be a write"
    admin.set_password("changed", "new")
    admin.add_key("revoked")
    admin.revoke_key(
        "revoked", next(one.fingerprints[0] for one in admin.users() if one.name == "revoked")
    )


@needs_reference
def test_a_restored_snapshot_is_never_more_open(tmp_path, capsys):
    snapshot, long = tmp_path / "snapshot.db", "é" * 50
    prefix = long.encode()[:72]
    with destination(tmp_path) as new:
        etcdctl = REFERENCE / "etcdctl", "--endpoints", new.gateway
        add_users_that_etcd_cannot_express(new, long, prefix)
        new.operator.call(op.put("brief", "", ttl=5))
        saving = *etcdctl, "--dial-timeout=60s", "snapshot", "save", snapshot
        with pytest.raises(subprocess.CalledProcessError):
            run(*saving, f"--user=long_used:{long}")
        assert new.kvorum("etcd", "export", snapshot, f"--user=long_used:{long}")
        assert "permission" in capsys.readouterr().err
        run(*saving, "--user=boss:secret")
        (log,) = new.cluster.directory.rglob("node1*.log")
        locked_out = "changed", "long_imported", "long_set", "long_used", "nul", "revoked", "unused"
        assert f"new password in etcd: {', '.join(locked_out)}" in log.read_text()
        assert "needs an administrator named root" in log.read_text()

    run(REFERENCE / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", tmp_path / "data")
    (flags, as_root), url = (
        certificate_of_root(tmp_path),
        f"https://127.0.0.1:{reserve_base_port(1)}",
    )
    with running_etcd(str(REFERENCE / "etcd"), tmp_path, *flags, other_url=url) as etcd:
        for name in (*locked_out, "root"):
            for password in ("secret", prefix.decode(), ""):
                assert log_in(etcd, name, password) == errors.AUTH_FAILED
        reading = str(REFERENCE / "etcdctl"), "--endpoints", url, *as_root, "get", "a"
        assert (
            b"permission denied" in subprocess.run(reading, capture_output=True, check=False).stderr
        )
        ann, boss = log_in(etcd, "ann", "a").token, log_in(etcd, "boss").token
        assert call(etcd, "KV/Range", pb.RangeRequest(key=b"a")) == errors.USER_EMPTY
        assert call(etcd, "KV/Range", pb.RangeRequest(key=b"\0", range_end=b"b"), ann).header
        assert call(etcd, "KV/Range", pb.RangeRequest(key=b"b"), ann) == errors.PERMISSION_DENIED
        assert call(etcd, "KV/Put", pb.PutRequest(key=b"a"), ann) == errors.PERMISSION_DENIED
        for line in ("add root --no-password", "grant-role root root"):
            run(
                REFERENCE / "etcdctl",
                "--endpoints",
                etcd,
                "--user=boss:secret",
                "user",
                *line.split(),
            )
        boss = log_in(etcd, "boss").token
        until(lambda: not contents(etcd, boss)[1], what="etcd expires the lease as root")
        change = pb.AuthUserChangePasswordRequest(name="unused", password="secret")
        assert call(etcd, "Auth/UserChangePassword", change, boss).header
        assert log_in(etcd, "unused").token


def test_a_user_named_root_is_no_administrator_after_an_export_and_import():
    records = {
        access.AUTH_ENABLED: b"",
        b"role/root": access.encode_role((access.Permission(access.READ, None),)),
        b"user/root": access.encode_user(access.User("", (), (b"root",))),
    }
    buckets, warnings = etcd_access(records)
    assert any("needs an administrator named root" in each for each in warnings)

    write_snapshot(file := BytesIO(), 2, [], {}, access=buckets)
    with opened(file.getvalue(), needs_hash=False) as snapshot:
        imported = access_records(snapshot, b"")
    assert imported.keys() == {access.AUTH_ENABLED, b"user/root"}
    assert access.decode_user(imported[b"user/root"]).roles == ()


def test_a_source_that_cannot_be_read_completely_is_refused(source, imported, capsys):
    for arguments, message in (
        (["127.0.0.1:1"], "cannot reach etcd"),
        ([source.endpoint], "log in with --user"),
        ([source.endpoint, "--user", "root:wrong"], "authentication failed"),
        ([source.endpoint, "--user", "bob", "--password", "old"], "root role"),
        (source.tls[:1], "certificate verify failed"),
    ):
        assert imported.kvorum("etcd", "import", *arguments) == 1
        assert message in capsys.readouterr().err


def test_an_incomplete_import_serves_nothing_and_can_be_repeated(
    source, tmp_path, monkeypatch, capsys
):
    read_keys, begin, root = EtcdSnapshot.read_keys, Import.begin, log_in(source.endpoint).token

    def lose_keys(attempt):
        begin(attempt)
        monkeypatch.setattr(EtcdSnapshot, "read_keys", lambda self: list(read_keys(self))[::2])

    def change_source(attempt):
        begin(attempt)
        put = call(source.endpoint, "KV/Put", pb.PutRequest(key=b"late"), root)
        call(
            source.endpoint, "KV/Compact", pb.CompactionRequest(revision=put.header.revision), root
        )

    with destination(tmp_path) as new, new.cluster.clerk(timeout=30) as anonymous:
        monkeypatch.setattr(Import, "begin", lose_keys)
        assert new.kvorum("etcd", "import", source.endpoint, "--user", "root:secret") == 1
        assert "differs from the source" in capsys.readouterr().err
        assert log_in(new.gateway) == errors.IMPORTING
        new.cluster.stop_node("node1")
        new.cluster.start("node1")

        with pytest.raises(PermissionDenied):
            anonymous.get("app/0")
        for request in (op.get("app/0"), renew_leases(7)):
            with pytest.raises(Unavailable, match="import has not finished"):
                new.operator.call(request)
        for command in ("status", "doctor"):
            assert new.kvorum(command) == 1
            assert "not finished" in capsys.readouterr().out

        monkeypatch.setattr(EtcdSnapshot, "read_keys", read_keys)
        monkeypatch.setattr(Import, "begin", change_source)
        assert new.kvorum("etcd", "import", *source.tls) == 0
        assert "were not imported" in capsys.readouterr().err
        token = log_in(new.gateway).token
        assert contents(new.gateway, token) == source.contents

        revision = new.operator.put("app/0", "next")
        assert revision == source.contents[0] + 1
        assert first_response(new.gateway, token, revision).events[0].kv.value == b"next"
        deletion = first_response(new.gateway, token, revision - 1).events[0]
        assert (deletion.type, deletion.kv.key) == (deletion.DELETE, b"app/3")
        assert first_response(new.gateway, token, revision - 2).compact_revision == revision - 1


def first_response(endpoint, token, revision):
    with closing(EtcdConnection(endpoint)) as connection:
        watch = connection.begin("Watch/Watch", token)
        create = pb.WatchCreateRequest(key=b"app/", range_end=b"app0", start_revision=revision)
        watch.send(pb.WatchRequest(create_request=create))
        assert watch.until(lambda: len(watch.messages) > 1)
        return watch.messages[1]


def test_nothing_is_written_if_the_cluster_cannot_take_the_data(source, tmp_path, capsys):
    settings = "limits: {value_bytes_max: 20000}\nstorage: {quota_bytes: 1000000}"
    many = [Item(b"%d" % number, bytes(20_000), 1, 2, 2) for number in range(50)]
    with destination(tmp_path, settings) as new:
        assert new.kvorum("etcd", "import", source.snapshot, "--endpoints", *new.cluster.endpoints)
        assert "would lock this command out" in capsys.readouterr().err
        new.operator.admin.grant_permission("app", "admin")
        for data, message in (
            (snapshot_of(Item(bytes(16_385), b"", 1, 2, 2)), "is longer than 16,384 bytes"),
            (snapshot_of(Item(b"k", bytes(20_001), 1, 2, 2)), "limits.value_bytes_max"),
            (snapshot_of(*many), "storage.quota_bytes"),
            (source.snapshot.read_bytes(), "both have role app"),
        ):
            (tmp_path / "file.db").write_bytes(data)
            assert new.kvorum("etcd", "import", tmp_path / "file.db") == 1
            assert message in capsys.readouterr().err
        assert new.operator.put("k", "v") == 2


def test_a_damaged_snapshot_is_rejected():
    data = snapshot_of(Item(b"k", b"value", 1, 2, 2))
    bare, page = data[:-32], bbolt.PAGE_BYTES
    zeroed = bare[:-page] + bytes(page)
    for damaged in (b"", data[:-1], data.replace(b"value", b"VALUE"), bare[:-page], zeroed):
        with pytest.raises(MigrationError, match="damaged"), opened(damaged, needs_hash=False):
            pass
    with pytest.raises(MigrationError, match="--skip-hash-check"), opened(bare):
        pass
    with opened(bare, needs_hash=False) as snapshot:
        assert [each.value for each in snapshot.read_keys()] == [b"value"]


def test_the_events_of_a_compacted_revision_are_unknown_because_deletions_may_be_missing():
    item = Item(b"k", b"", version=1, create_revision=9, mod_revision=9)
    with opened(snapshot_of(item)) as snapshot:
        assert (snapshot.revision, snapshot.event_count, *snapshot.read_events()) == (9, 0)


def test_bumped_revisions_pending_compactions_and_negative_leases_are_understood():
    leases = Lease(id=1, ttl=10), Lease(id=-1, ttl=20)
    buckets = {
        b"key": [((30).to_bytes(8) + b"_" + bytes(8), b"")],
        b"lease": [(each.id.to_bytes(8, signed=True), each.SerializeToString()) for each in leases],
        b"meta": [(b"scheduledCompactRev", (40).to_bytes(8) + b"_" + bytes(8))],
    }
    bbolt.write_store(file := BytesIO(), {**dict.fromkeys(EMPTY_BUCKETS, ()), **buckets})

    with opened(file.getvalue(), needs_hash=False) as snapshot:
        assert (snapshot.revision, snapshot.key_count, snapshot.renumbered) == (40, 0, {-1: 2})
        assert snapshot.leases == [(1, 10_000), (2, 20_000)]


def test_a_snapshot_yields_only_leases_that_could_be_granted():
    write_snapshot(file := BytesIO(), 2, [], {1: TTL_S_MAX + 1})
    with opened(file.getvalue(), needs_hash=False) as snapshot:
        assert snapshot.leases == [(1, 1_000 * TTL_S_MAX)]
    write_snapshot(file := BytesIO(), 2, [], {0: 10})
    with pytest.raises(MigrationError, match="damaged"), opened(file.getvalue(), needs_hash=False):
        pass
