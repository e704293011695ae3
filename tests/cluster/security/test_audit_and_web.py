"""The audit log and `kvorum web`, which share one encrypted cluster with authentication."""

import json
import re
import shutil
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

pytest.importorskip("playwright")

from playwright.sync_api import expect

from kvorum import Clerk, Cluster, PermissionDenied
from kvorum.cli.kvorum.main import main
from kvorum.client import Credentials
from kvorum.client._sync.link import perform
from kvorum.client.admin.auth import add_user
from kvorum.cluster.handle import LAUNCHER
from kvorum.gateways.etcd.services.passwords import etcd_hash
from kvorum.host.audit import AuditReader
from kvorum.messages.access import operator_secret
from kvorum.net.keys import client_port_keys, read_key
from tests.gateways.browser import chromium, needs_chromium
from tests.support.needs import needs_loopback_range
from tests.support.ports import reserve_base_port
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, needs_loopback_range]

PASSWORD, VALUE = "a-secret-password", "a-secret-value"
LOCAL, REMOTE = "127.0.0.1", "127.0.0.9"


class Secured:
    """Two nodes with etcd gateways, the administrator root, and ann, who may read app/."""

    def __init__(self, cluster: Cluster, etcd_port: int) -> None:
        self.cluster, self.etcd_port, key = cluster, etcd_port, read_key(cluster.directory)
        self.url = (
            f"kvorum://{cluster.endpoints[0]}?public_key={client_port_keys(key).public.hex()}"
        )
        self.operator = self.clerk(Credentials(secret=operator_secret(key.secret)))
        admin = self.operator.admin
        admin.grant_permission("root", "admin")
        admin.grant_permission("reader", "read", "app/")
        hashed = etcd_hash(PASSWORD)  # or the first login at the gateway would record an update
        perform(admin, add_user("root", PASSWORD, roles=["root"], etcd_hash=hashed))
        perform(admin, add_user("ann", PASSWORD, roles=["reader"], etcd_hash=hashed))
        admin.enable_auth()
        self.operator.create_space("team")
        self.operator.space("team").put("plan", "launch")
        admin.grant_permission("reader", "read", space="team")
        self.operator.put("app/colour", "green")
        self.operator.put("private", VALUE)

    def clerk(self, login):
        return Clerk(self.url, login=login, timeout=DEADLINE_S)

    def post(self, path, token="", **body: object):
        """Call the etcd JSON API from another address than the gateway's."""
        headers = {"Authorization": token, "X-Forwarded-For": "10.6.6.6"}
        with closing(HTTPConnection(LOCAL, self.etcd_port, DEADLINE_S, (REMOTE, 0))) as http:
            http.request("POST", f"/v3/{path}", json.dumps(body), headers)
            return json.loads(http.getresponse().readline())

    @contextmanager
    def recording(self, *expected: tuple[str, str, str, str]):
        """Check that the block causes exactly these kinds of records."""
        reader = AuditReader(self.cluster.directory)
        earlier = set(map(kind_of, reader.new_records()))  # their counts may be yet to come
        yield
        found = set[object]()

        def has_all():
            found.update(map(kind_of, reader.new_records()))
            return found >= set(expected)

        until(has_all, DEADLINE_S, ok=True)
        assert found - earlier == set(expected)


def kind_of(record):
    return record["actor"], record["source"], record["action"], record["outcome"]


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    config, etcd_port = tmp_path_factory.mktemp("audit") / "config.yaml", reserve_base_port() + 1
    config.write_text(
        "security: {client_encryption: always}\nweb: {access: none}\nlogging: {level: error}\n"
        f"etcd: {{port: {etcd_port}}}\n"
    )
    with Cluster(2, config=config, timeout=DEADLINE_S) as cluster:
        secured = Secured(cluster, etcd_port)
        with secured.operator:
            yield secured


def test_native_failures_are_recorded_and_a_successful_login_is_not(secured):
    secured.operator.create_space("orders", sharded=True)
    actions = "get", "put", "scan", "watch", "delete"
    with (
        secured.recording(
            *(("user:ann", LOCAL, action, "permission_denied") for action in actions),
            ("user:eve\nforged", LOCAL, "login", "invalid_credentials"),
            ("anonymous", LOCAL, "write", "unauthenticated"),
        ),
        secured.clerk(("ann", PASSWORD)) as ann,
        secured.clerk(("eve\nforged", PASSWORD)) as eve,
        secured.clerk(None) as anonymous,
    ):
        for attempt in (
            lambda: ann.get("private"),
            lambda: ann.put("app/colour", VALUE),
            ann.admin.users,
            lambda: next(iter(ann.watch("private", after=1))),
            lambda: ann.space("orders").delete("a/1"),
            lambda: eve.get("private"),
            lambda: anonymous.put("private", VALUE),
        ):
            with pytest.raises(PermissionDenied):
                attempt()
    secured.operator.drop_space("orders")


def test_json_calls_are_attributed_to_the_client_instead_of_the_gateway(secured):
    with secured.recording(
        ("user:root", REMOTE, "login", "invalid_credentials"),
        ("anonymous", REMOTE, "login", "invalid_credentials"),
        (f"user:{128 * 'x'}... (1024 bytes)", REMOTE, "login", "invalid_credentials"),
        ("user:root", REMOTE, "user.add", "ok"),
        ("user:ann", REMOTE, "etcd.UserAdd", "permission_denied"),
        ("user:ann", REMOTE, "etcd.Watch", "permission_denied"),
        ("anonymous", REMOTE, "etcd.Range", "invalid_credentials"),
        ("anonymous", REMOTE, "etcd.Put", "unauthenticated"),
    ):
        for name in ("root", "", 2_000 * "x"):
            secured.post("auth/authenticate", name=name, password=VALUE)
        root, ann = (
            secured.post("auth/authenticate", name=name, password=PASSWORD)["token"]
            for name in ("root", "ann")
        )
        for token in (root, ann):
            secured.post("auth/user/add", token, name="json", password=PASSWORD)
        secured.post("watch", ann, create_request={"key": "eA=="})
        secured.post("kv/range", "forged", key="eA==")
        secured.post("kv/put", key="eA==")


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")
def test_a_snapshot_over_grpc_is_recorded(secured, tmp_path):
    with secured.recording(
        ("user:root", LOCAL, "backup.etcd_snapshot", "ok"),
        ("user:ann", LOCAL, "etcd.Snapshot", "permission_denied"),
    ):
        for name in ("root", "ann"):
            options = f"--endpoints={LOCAL}:{secured.etcd_port}", f"--user={name}:{PASSWORD}"
            command = ["etcdctl", *options, "--dial-timeout=60s", "snapshot", "save", name]
            subprocess.run(command, cwd=tmp_path, check=name == "root", timeout=DEADLINE_S)


@pytest.fixture(scope="module")
def link(secured, tmp_path_factory):
    """Run `kvorum web` as ann, without the data directory and with one node's address."""
    command = [sys.executable, str(LAUNCHER), "web", "--json", "--endpoints", secured.url]
    with subprocess.Popen(
        [*command, "--user", f"ann:{PASSWORD}"],
        cwd=tmp_path_factory.mktemp("laptop"),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        try:
            assert process.stdout
            yield json.loads(process.stdout.readline())["url"]
        finally:
            process.terminate()
        assert (process.communicate(timeout=DEADLINE_S)[0], process.returncode) == (b"", 0)


def test_other_users_and_sites_get_nothing_from_the_page(link):
    url = urlsplit(link)

    def status(path, method="GET", host=LOCAL, **headers: str):
        with closing(HTTPConnection(host, url.port, DEADLINE_S)) as http:
            http.request(method, path, headers=headers)
            return http.getresponse().status

    for path in ("", "main.js", "api/live", "api/watch?prefix=app/", "api/keys?prefix=app/"):
        assert status(url.path + path) == 200
        assert status(f"/{path}") == status(f"{url.path[:-2]}/{path}") == 403
    assert status(url.path, Host=f"evil.test:{url.port}") == 403
    assert status(url.path, Origin=f"http://{LOCAL}:1") == 403
    assert status(f"{url.path}api/nodes/node1/kill", "POST") == 409
    assert status(url.path.rstrip("/")) == 307
    with pytest.raises(ConnectionRefusedError):
        status(url.path, host=REMOTE)


def test_the_page_is_not_served_after_a_failed_login(secured, capsys):
    assert main(["web", "--endpoints", secured.url, "--user", "ann:wrong"]) != 0
    assert "password" in capsys.readouterr().err


@needs_chromium
def test_the_page_has_the_permissions_of_its_user(secured, link):
    expect.set_options(timeout=DEADLINE_S * 1000)
    with chromium() as browser:
        page, errors, referrers = browser.new_page(), [], set()
        page.on("pageerror", lambda error: errors.append(error.message))
        page.on("request", lambda request: referrers.add(request.headers.get("referer", "")))
        page.goto(link)
        expect(page.locator("#rows > li")).to_have_count(2)
        expect(page.locator("#source")).to_have_text("served by kvorum web")
        expect(page.get_by_role("button", name="Kill")).to_have_count(0)
        page.get_by_role("button", name="Top clients").click()
        expect(page.locator("#side")).to_contain_text("permission")

        page.click("#to-keys")
        page.reload()
        expect(page.locator("#keys")).to_contain_text("a prefix that your user may read")
        with page.expect_response(re.compile("api/watch")):
            page.get_by_label("Key prefix").fill("app/")
        expect(page.locator("ol.keys")).to_contain_text("green")
        deadline = time.monotonic() + DEADLINE_S
        while "blue" not in page.inner_text("ol.keys"):  # the watch starts after its response does
            assert time.monotonic() < deadline
            secured.operator.put("app/colour", "blue")

        page.get_by_label("Space").select_option("team")
        expect(page.locator("ol.keys")).to_contain_text("launch")
        assert (errors, referrers, page.context.cookies()) == ([], {""}, [])


def test_each_change_is_shown_once_after_a_crash_and_without_secrets(secured, capsys):
    admin, cluster = secured.operator.admin, secured.cluster
    admin.add_user("bob", PASSWORD)
    key = admin.add_key("bob")
    (bob,) = (user for user in admin.users() if user.name == "bob")
    admin.revoke_key("bob", bob.fingerprints[0])
    admin.set_password("bob", VALUE)
    admin.grant_role("bob", "reader")
    admin.revoke_role("bob", "reader")
    leader = cluster.leader(DEADLINE_S)
    cluster.kill(leader)
    cluster.start(leader)
    admin.delete_user("bob")

    assert main(["logs", "--audit", "--data", str(cluster.directory)]) == 0
    output = capsys.readouterr().out
    pattern = rf"actor=operator source={LOCAL} action=user\.(\w+) outcome=ok name=bob"
    verbs = ["add", "add_key", "revoke_key", "passwd", "grant_role", "revoke_role", "delete"]
    assert re.findall(pattern, output) == verbs
    assert re.findall(pattern, cluster.log(leader)).count("revoke_role") == 1
    assert not any(secret in output for secret in (PASSWORD, VALUE, key.hex(), *bob.fingerprints))
