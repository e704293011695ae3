"""Loading and validating config.yaml and the KVORUM_* variables."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import asdict

from kvorum.config import (
    INTERNAL,
    TESTING,
    Config,
    ConfigError,
    NodeAddress,
    WebSettings,
    find_config,
    load,
    local_nodes,
    variable_warnings,
)
from kvorum.config.environment import VARIABLES
from kvorum.config.file import _parse
from kvorum.config.raft import raft_config
from kvorum.config.settings import SECTION_BY_SETTING, SECTIONS
from tests import ROOT

NODE = "{name: a, id: 1, host: h, client_port: 1, peer_port: 2}"
OTHER = "{name: b, id: 2, host: h, client_port: 3, peer_port: 4}"
TICK = "it must be an integer from 1 to 100"

ERRORS = {
    "a: [": "is not valid YAML: line 1: expected the node content, but found '<stream end>'",
    "cluster: 2020-13-45": "is not valid YAML: month must be in 1..12",
    "hello": ": the top level must be a mapping",
    "raft: {heartbeat: 5}": ": unknown setting raft.heartbeat: did you mean heartbeat_ms?",
    "heartbeat: 5": ": unknown setting heartbeat: did you mean raft.heartbeat_ms?",
    "etcd_port: 2379": ": unknown setting etcd_port: did you mean etcd.port?",
    "web: {xyz: 1}": ": unknown setting web.xyz: the valid keys are access, port_offset",
    "tick_ms: 5": ": tick_ms is misplaced: move it to the `raft:` section",
    "raft: {flush_ms: 50}": ": raft.flush_ms is misplaced: move it to the `storage:` section",
    "raft: {cluster: a}": ": raft.cluster is misplaced: move it to the top level",
    "raft: 5": ": raft is 5: it must be a section",
    "raft: {tick_ms: 1, tick_ms: 2}": ": tick_ms appears twice: remove one of them",
    "raft: {tick_ms: true}": f": raft.tick_ms is true: {TICK}",
    "raft: {tick_ms: }": f": raft.tick_ms is null: {TICK}",
    "raft: {tick_ms: 0}": f": raft.tick_ms is 0: {TICK}",
    "raft: {tick_ms: 1.5}": f": raft.tick_ms is 1.5: {TICK}",
    "raft: {lease_reads: 1}": ": raft.lease_reads is 1: it must be true or false",
    f"cluster: {'x' * 64}": f": cluster is '{'x' * 59}...: it must be 1 to 63 letters,",
    "cluster: a b": ": cluster is 'a b': it must be 1 to 63 letters, digits, - or _",
    'cluster: "a\\n"': ": cluster is 'a\\n': it must be 1 to 63 letters",
    "logging: {level: loud}": ": logging.level is 'loud': it must be one of debug, error, info,",
    "data_directory: 3": ": data_directory is 3: it must be a path",
    "etcd: {cipher_suites: A}": ": etcd.cipher_suites is 'A': it must be a list of strings",
    "etcd: {cert: 3}": ": etcd.cert is 3: it must be a path or null",
    "etcd: {node_ports: [1]}": ": etcd.node_ports is [1]: it must be a mapping from node names",
    "security: {public_key: abc}": ": security.public_key is 'abc': it must be the 64 hex digits",
    "raft: {heartbeat_ms: 150}": (
        ": raft.election_timeout_ms_min is 150: it must be at least heartbeat_ms + one tick (160)"
    ),
    "raft: {election_timeout_ms_max: 150}": (
        ": raft.election_timeout_ms_max is 150: it must be at least"
        " election_timeout_ms_min + one tick (160)"
    ),
    "raft: {lease_reads: true, check_quorum: false}": "raft.check_quorum must be true as well",
    "nodes: []": ": nodes is []: it must be a list of 1 to 64 nodes",
    "nodes: [4]": ": nodes[0] is 4: it must be a mapping with the keys name, id, host,",
    "nodes: [{name: a}]": ": nodes[0] is missing id, host, client_port, peer_port",
    f"nodes: [{NODE.replace('host', 'hots')}]": ": unknown key nodes[0].hots: did you mean host?",
    f"nodes: [{NODE.replace('h,', 'tcp://h,')}]": ": nodes[0].host is 'tcp://h': it must be a host",
    f"nodes: [{NODE.replace('h,', '0.0.0.0,')}]": ": nodes[0].host is '0.0.0.0': it must be a host",
    f"nodes: [{NODE.replace('h,', '1.2.3.444,')}]": ": nodes[0].host is '1.2.3.444': it must be",
    f"nodes: [{NODE.replace('id: 1', 'id: 0')}]": ": nodes[0].id is 0: it must be an integer",
    f"nodes: [{NODE.replace('2}', '1}')}]": ": nodes[0].peer_port is 1: it must be different",
    f"nodes: [{NODE.replace('2}', '65536')}}}]": ": nodes[0].peer_port is 65536: it must be an",
    f"nodes: [{NODE.replace('a,', 'launcher,')}]": ": nodes[0].name is 'launcher'",
    f"nodes: [{NODE}, {NODE.replace('a,', 'A,')}]": ": a and A have the same name, A",
    f"nodes: [{NODE}, {NODE.replace('id: 1', 'id: 2')}]": ": a and a have the same name, a",
    f"nodes: [{NODE}, {NODE.replace('a,', 'b,')}]": ": a and b have the same id, 1",
    f"nodes: [{NODE}, {NODE.replace('a, id: 1', 'b, id: 2')}]": (
        ": the client port of a and the client port of b are both 1"
    ),
    f"nodes: [{NODE}, {OTHER}]\nweb: {{port_offset: 2}}": "are both 3: change web.port_offset",
    f"nodes: [{NODE}, {OTHER}]\netcd: {{port: 2379}}": "2379: set another in etcd.node_ports",
}


@pytest.mark.parametrize(("content", "message"), ERRORS.items())
def test_error_is_one_line_that_names_the_file_the_key_and_the_fix(tmp_path, content, message):
    file = tmp_path / "cluster.yaml"
    file.write_text(content)
    with pytest.raises(ConfigError) as raised:
        load(file)
    assert str(raised.value).startswith(str(file))
    assert message in str(raised.value)
    assert "\n" not in str(raised.value)


def test_unreadable_file_is_rejected(tmp_path):
    with pytest.raises(ConfigError, match=r"nothing\.yaml cannot be read: No such file"):
        load(tmp_path / "nothing.yaml")
    (tmp_path / "binary.yaml").write_bytes(b"\xff\xfe\x00")
    with pytest.raises(ConfigError, match=r"binary\.yaml is not UTF-8 text"):
        load(tmp_path / "binary.yaml")
    (tmp_path / "deep.yaml").write_text("[" * 9_999)
    with pytest.raises(ConfigError, match=r"deep\.yaml is nested too deeply"):
        load(tmp_path / "deep.yaml")


def test_shipped_file_matches_the_defaults(monkeypatch):
    monkeypatch.delenv(TESTING)
    assert load(ROOT / "config.yaml", data=Path("data")) == Config()


def test_shipped_file_documents_every_setting():
    lines = (ROOT / "config.yaml").read_text().splitlines()
    settings = [line.strip() for line in lines if re.match(r" *\w", line)]
    expected: list[str] = []
    for key in Config.__struct_fields__:
        fields = SECTIONS[key].__struct_fields__ if key in SECTIONS else ()
        public = [each for each in fields if each not in INTERNAL]
        expected += [key, *public] if public or not fields else []
    assert [line.partition(":")[0] for line in settings] == expected
    assert [line for line in settings if "  # " not in line] == []


@pytest.mark.parametrize("name", ["storage.flush_ms", "supervisor.stop_timeout_ms"])
def test_operator_cannot_set_what_only_tunes_internals(tmp_path, monkeypatch, name):
    monkeypatch.delenv(TESTING)
    monkeypatch.chdir(tmp_path)
    section, setting = name.split(".")
    variable = f"KVORUM_{section}_{setting}".upper()
    Path("config.yaml").write_text(f"{section}: {{{setting}: 500}}")

    with pytest.raises(ConfigError, match=f"{name} has a fixed value.*remove it"):
        load(find_config())
    with pytest.raises(ConfigError, match=f"{variable} has a fixed value"):
        load(None, environment={variable: "500"})


@pytest.mark.parametrize("content", ["storage: {flush: 1}", "flush_m: 1", "supervisors: {}"])
def test_errors_do_not_suggest_internals(content):
    with pytest.raises(ConfigError) as raised:
        _parse(content, Path())
    assert not {*INTERNAL, "supervisor"} & set(re.findall(r"\w+", str(raised.value)))


def test_setting_names_are_unique_across_sections():
    """The error for a misplaced setting relies on this to name its section."""
    count = sum(len(section.__struct_fields__) for section in SECTIONS.values())
    assert len(SECTION_BY_SETTING) == count


def test_paths_are_relative_to_the_config_file(tmp_path):
    file = tmp_path / "cluster.yaml"
    file.write_text("data_directory: here\netcd: {cert: server.pem}")
    assert load(file).data_directory == tmp_path / "here"
    assert load(file).etcd.cert == tmp_path / "server.pem"
    assert load(file, data=Path("there")).data_directory == Path("there")
    file.write_text("data_directory: /far/away")
    assert load(file).data_directory == Path("/far/away")


def test_nodes_and_base_port_override_only_the_nodes(tmp_path):
    file = tmp_path / "cluster.yaml"
    file.write_text("storage: {flush_ms: 77}")
    config = load(file, nodes=2, base_port=9000)
    assert config.storage.flush_ms == 77
    assert [(node.name, node.node_id) for node in config.nodes] == [("node1", 1), ("node2", 2)]
    assert [node.client for node in config.nodes] == ["127.0.0.1:9001", "127.0.0.1:9002"]
    assert [node.peer for node in config.nodes] == ["127.0.0.1:9101", "127.0.0.1:9102"]
    assert len(load(file, base_port=9000).nodes) == 3
    assert load(file, nodes=3).nodes == Config().nodes
    for count, base_port in ((0, 9000), (65, 9000), (3, 65_400), (3, 0)):
        with pytest.raises(ConfigError, match="it must be an integer from 1 to"):
            load(file, nodes=count, base_port=base_port)


@pytest.mark.parametrize(
    ("access", "on_loopback", "on_network"),
    [
        ("loopback", (7301, True), (7301, False)),
        ("network", (7301, True), (7301, True)),
        ("metrics", (7301, False), (7301, False)),
        ("none", (None, False), (None, False)),
    ],
)
def test_web_access_controls_the_port_and_the_page(access, on_loopback, on_network):
    config = Config(web=WebSettings(access=access))
    local = config.nodes[0]
    remote = local._replace(host="10.0.0.1")
    assert (config.web_port(local), config.has_page(local)) == on_loopback
    assert (config.web_port(remote), config.has_page(remote)) == on_network


def test_ports_do_not_depend_on_the_other_members():
    config = load(None, etcd_port=2379)
    node1, node2, node3, node4 = local_nodes(7100, 4)
    before = [config.etcd_url(node) for node in (node1, node2, node3)]
    assert before == [f"http://127.0.0.1:{port}" for port in (2379, 2380, 2381)]

    changed = config.with_nodes([node2, node3, node4])

    assert [changed.etcd_url(node) for node in (node2, node3)] == before[1:]
    assert changed.etcd_url(node4) == "http://127.0.0.1:2382"
    intruder = node4._replace(client_port=7302)
    assert config.with_nodes([node2, intruder]).ports(node2) == config.ports(node2)


def test_every_host_can_use_the_same_etcd_port(tmp_path):
    file = tmp_path / "cluster.yaml"
    file.write_text("etcd: {port: 2379, node_ports: {n4: 2479}}")
    config = load(file)
    nodes = [NodeAddress(f"n{n}", n, f"10.0.0.{n}", 7100 + n, 7200) for n in (1, 2, 3, 4)]
    assert [config.etcd_port(node) for node in nodes] == [2379, 2379, 2379, 2479]


@pytest.mark.parametrize(
    ("content", "is_ours"),
    [
        ("cluster: prod", True),
        ("raft: {tick_ms: 0}", True),
        (f"nodes: [{NODE}", True),
        ("database: {url: postgres://db}\nlogging: {level: INFO}", False),
        ("- a\n- b", False),
        ("{{ template }}: [", False),
    ],
)
def test_find_config_ignores_the_file_of_another_program(tmp_path, monkeypatch, content, is_ours):
    monkeypatch.chdir(tmp_path)
    assert find_config() is None
    Path("config.yaml").write_text(content)
    assert (find_config() is not None) == is_ours


@given(st.data())
def test_every_accepted_config_passes_the_assertions_of_raft(data):
    timers = ("tick_ms", "heartbeat_ms", "election_timeout_ms_min", "election_timeout_ms_max")
    variables = {
        f"KVORUM_RAFT_{name.upper()}": str(data.draw(st.integers(1, 400))) for name in timers
    }
    try:
        config = load(None, environment=variables)
    except ConfigError:
        return
    raft_config(config).check()


@pytest.mark.parametrize(
    ("mebibytes", "timeout_ms", "stall_ms"), [(5, 150, 1_000), (16, 640, 4_000)]
)
def test_timeouts_grow_with_very_large_values(mebibytes, timeout_ms, stall_ms):
    config = _parse(f"limits: {{value_bytes_max: {mebibytes * 2**20}}}", Path())

    assert raft_config(config).election_ticks_min * config.raft.tick_ms == timeout_ms
    assert raft_config(config).disk_stall_ticks_max * config.raft.tick_ms == stall_ms


def settings_of(config: Config) -> dict[str, Any]:
    """Return every setting's value by its dotted name."""
    settings = {key: value for key, value in asdict(config).items() if key not in SECTIONS}
    for name in SECTIONS:
        settings |= {f"{name}.{key}": value for key, value in asdict(getattr(config, name)).items()}
    return settings


OTHER_VALUES = {
    "security.initial_admin": 64 * "a",
    "cluster": "shop",
    "data_directory": "/srv/kvorum",
    "nodes": f"[{NODE}, {OTHER}]",
    "security.client_encryption": "never",
    "security.public_key": "ab" * 32,
    "regions.region_bytes_max": "268435456",
    "web.access": "none",
    "moved_from": "{node2: '[fd00::2]:7101'}",
    "etcd.node_ports": "{node2: 2479}",
    "etcd.cert": "/etc/server.pem",
    "etcd.key": "/etc/server.key",
    "etcd.client_ca": "/etc/ca.pem",
    "etcd.client_crl": "/etc/revoked.crl",
    "etcd.cipher_suites": "[TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]",
    "host.listen_address": "0.0.0.0",
    "host.zone": "eu-1a",
    "logging.level": "debug",
    "logging.format": "json",
}


@pytest.mark.parametrize("key", settings_of(Config()))
def test_variable_has_the_same_effect_as_the_setting_in_the_file(tmp_path, key):
    default = settings_of(Config())[key]
    if isinstance(default, bool):
        text = str(not default).lower()
    else:
        text = OTHER_VALUES.get(key) or str((default or 9_000) - 1)
    section, _, setting = key.rpartition(".")
    entry = {setting: yaml.safe_load(text)}
    file = tmp_path / "cluster.yaml"
    file.write_text(yaml.safe_dump({section: entry} if section else entry))
    name = f"KVORUM_{key.replace('.', '_').upper()}"

    settings = settings_of(load(None, environment={name: text}))

    assert settings[key] != default
    assert settings == settings_of(Config()) | {key: settings_of(load(file))[key]}
    with pytest.raises(ConfigError, match=f"^{name}"):
        load(file, environment={name: "[\0"})


def test_option_overrides_variable_overrides_file(tmp_path):
    file = tmp_path / "cluster.yaml"
    file.write_text("cluster: a\nraft: {heartbeat_ms: 200}\netcd: {port: 1000, cert: a.pem}")
    environment = {
        "KVORUM_CLUSTER": "",
        "KVORUM_ETCD_PORT": "2000",
        "KVORUM_ETCD_CERT": "null",
        "KVORUM_DATA_DIRECTORY": "here #1",
        "KVORUM_SECURITY_PUBLIC_KEY": "1" * 64,
        "KVORUM_RAFT_ELECTION_TIMEOUT_MS_MIN": "600",  # without these, the file is invalid
        "KVORUM_RAFT_ELECTION_TIMEOUT_MS_MAX": "1200",
    }
    config = load(file, environment=environment)
    assert (config.cluster, config.etcd.port, config.etcd.cert) == ("a", 2000, None)
    assert (config.data_directory, config.security.public_key) == (Path("here #1"), "1" * 64)
    assert load(file, etcd_port=3000, environment=environment).etcd.port == 3000


@pytest.mark.parametrize(
    ("variable", "message"),
    [
        ("RAFT_TICK_MS=0", f"KVORUM_RAFT_TICK_MS is 0: {TICK}"),
        ("RAFT_TICK_MS=5ms", f"KVORUM_RAFT_TICK_MS is '5ms': {TICK}"),
        ("RAFT_LEASE_READS=1", "KVORUM_RAFT_LEASE_READS is 1: it must be true or false"),
        ("RAFT_HEARTBEAT_MS=150", "KVORUM_RAFT_HEARTBEAT_MS: raft.election_timeout_ms_min is 150"),
        ("ETCD_PORT=7101", "KVORUM_ETCD_PORT: the client port of node1 and the etcd port of"),
        ("NODES=[{name: a}]", "KVORUM_NODES: nodes[0] is missing id"),
        ("HOST_LISTEN_ADDRESS=0.0.0.0:1", "KVORUM_HOST_LISTEN_ADDRESS is '0.0.0.0:1': it must be"),
        ("HOST_LISTEN_ADDRESS=1:::", "host.listen_address is '1:::': it must be a valid IP"),
        ("HOST_LISTEN_PEER_PORT=7101", "KVORUM_HOST_LISTEN_PEER_PORT: node1 would listen on 7101"),
        ("RAFT_HEARTBEAT=5", "KVORUM_RAFT_HEARTBEAT: did you mean KVORUM_RAFT_HEARTBEAT_MS?"),
        ("LISTEN_ADDRESS=0.0.0.0", "did you mean KVORUM_HOST_LISTEN_ADDRESS?"),
        ("LOG_LEVEL=debug", "unknown variable KVORUM_LOG_LEVEL: did you mean KVORUM_LOGGING_LEVEL"),
    ],
)
def test_error_names_the_variable_that_caused_it(variable, message):
    name, _, value = variable.partition("=")
    with pytest.raises(ConfigError, match=re.escape(message)) as raised:
        load(None, environment={"KVORUM_CLUSTER": "shop", f"KVORUM_{name}": value})
    assert "KVORUM_CLUSTER" not in str(raised.value)


def test_unrelated_variables_are_ignored():
    sources = [file for name in ("cli", "client") for file in (ROOT / name).rglob("*.py")]
    used = {name for file in sources for name in re.findall(r"KVORUM_\w+", file.read_text())}
    environment = dict.fromkeys(used - VARIABLES.keys(), "x")
    for service in ("KVORUM", "KVORUM_CLIENTS", "KVORUM_ETCD", "KVORUM_WEB"):  # set by Kubernetes
        environment |= {
            f"{service}_PORT": "tcp://10.96.0.7:7101",
            f"{service}_PORT_7101_TCP_PORT": "7101",
            f"{service}_SERVICE_HOST": "10.96.0.7",
            f"{service}_SERVICE_PORT_CLIENT": "7101",
        }
    assert load(None, environment=environment) == Config()
    assert variable_warnings(environment) == []

    doubtful = {"KVORUM_NODE": "node1", "KVORUM_WEB_URL": "http://a"}
    assert load(None, environment=doubtful) == Config()
    assert variable_warnings(doubtful) == [
        "ignoring KVORUM_NODE, which is not a setting: did you mean KVORUM_NODES?",
        "ignoring KVORUM_WEB_URL: the web section has no setting url",
    ]


@pytest.mark.parametrize(
    ("address", "encryption", "has_page"),
    [("127.0.0.1", "auto", True), ("0.0.0.0", "always", False), ("10.0.0.1", "always", False)],
)
def test_loopback_node_that_listens_on_the_network_is_protected(address, encryption, has_page):
    config = load(None, environment={"KVORUM_HOST_LISTEN_ADDRESS": address})
    assert (config.client_encryption, config.has_page(config.nodes[0])) == (encryption, has_page)
