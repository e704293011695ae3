"""The command `kvorum`: starts, shows, disturbs and stops a cluster."""

import argparse
import importlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from ... import __version__
from ...actors.host.logging import EventLog
from ...actors.host.members_file import read_members_file
from ...actors.host.sidecars import beside
from ...actors.net.curve import NoPublicKey, encryption_of
from ...actors.net.keys import FILE, client_port_keys, make_key, read_key, renew_key
from ...client.errors import KvorumError
from ...client.status import ask_all
from ...cluster import data_directory, detach
from ...cluster.child import REFUSED_CODE, ChildState
from ...cluster.control import Report
from ...cluster.logs import LogTail, log_of, merged
from ...cluster.members import MembersPoller
from ...cluster.parent import end_with_parent, obey_parent
from ...cluster.supervisor import StartGoal, Supervisor, is_local
from ...config import ConfigError, seconds
from ...gateways.etcd.sidecar import etcd_gateway
from ...gateways.web.settings import web_gateway
from .. import interrupt as ctrl_c
from . import members, screen, users
from .catch_up import has_caught_up
from .progress import waiting_for
from .screen import Screen
from .selection import (
    CommandFailed,
    NoSupervisor,
    SelectedCluster,
    ask_supervisor,
    cluster_options,
    endpoints_to_ask,
    provide_key,
    reports_about,
    select,
    start_options,
)
from .status import STATUS_TIMEOUT_S, status

SELF = Path(__file__).parents[2] / "launcher.py"
"""The program that runs a supervisor and its nodes."""

ctrl_c.raises()

if not __debug__:
    sys.exit("assert is part of the safety case: do not run with -O")

Verb = Callable[[argparse.Namespace], int]

STOP_S = 5.0  # for the supervisor, after the time that its nodes have
TIMEOUT_S = 30.0
LOG_LINES = 100
LOG_LINES_MAX = 10**9
LOG_CHECK_S = 0.2
ETCD_ENDPOINT = "127.0.0.1:2379"

NODE_VERBS: dict[str, tuple[str, Callable[[Report, Report], bool]]] = {
    "start": ("start a node that was stopped", lambda now, _: now["answers"]),
    "stop": ("stop a node, until it is started", lambda now, _: now["state"] == "stopped"),
    "kill": ("SIGKILL: it is started again", lambda now, old: now["pid"] != old["pid"]),
    "restart": (
        "stop a node and start it; without NODE all, one after the other",
        lambda now, old: now["answers"] and now["pid"] != old["pid"],
    ),
    "pause": ("SIGSTOP: let a node hang", lambda now, _: now["state"] == "paused"),
    "resume": ("SIGCONT: let it go on", lambda now, _: now["state"] in {"running", "cut off"}),
    "crash": ("SIGKILL: it stays dead until it is started", lambda now, _: not now["pid"]),
    "cut": (
        "let nothing pass between a node and the others; its clients reach it",
        lambda now, _: now["state"] == "cut off",
    ),
    "heal": ("let it reach the others again", lambda now, _: now["state"] == "running"),
}
"""Verbs for one node: their help, and whether they are done, given the reports now and before."""

BACKUP_VERBS = {
    "backup": "write all keys of the running cluster to a file",
    "restore": "put all that a backup has into a new cluster",
    "inspect": "show what a backup has",
    "verify": "read all of a backup, and check it",
}
"""Verbs for the file of a backup, and their help."""

WITHOUT_JSON = {"logs", "node", "etcd-gateway", "import-etcd", *users.FAMILIES}
"""Verbs without a --json of their own: they print no result, or their subcommands take it."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run a command line; returns 0 if it is done, 1 if not, 2 if it was refused."""
    arguments = argparse.Namespace(json=False)
    try:
        _parse(sys.argv[1:] if argv is None else argv, arguments)
        run: Verb = arguments.run
        return run(arguments)
    except ConfigError as error:
        return _fail(arguments, str(error), REFUSED_CODE)
    except (CommandFailed, KvorumError) as error:
        return _fail(arguments, str(error), 1)
    except KeyboardInterrupt:
        ctrl_c.ends_the_program()  # a second one, while Python ends
        return 130
    except BrokenPipeError:  # the reader has closed the pipe, as `head` does
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except OSError as error:  # no permission, a full disk
        return _fail(arguments, f"{error.filename or 'the system'}: {error.strerror}", REFUSED_CODE)


def up(arguments: argparse.Namespace) -> int:
    """Start the cluster, and supervise it until it is stopped."""
    seconds("--timeout", arguments.timeout)
    if arguments.json and not arguments.detach:
        raise ConfigError("--json needs --detach: --log-format json prints events as objects")
    cluster = select(arguments, as_recorded=False)
    if data_directory.has_supervisor(cluster.data):
        raise ConfigError(f"{cluster.data} is in use: `down` stops the cluster that runs there")
    cluster.data.mkdir(mode=0o700, parents=True, exist_ok=True)
    provide_key(cluster)
    if not _has_node_here(cluster):
        with MembersPoller(cluster) as poller:
            poller.first()  # a node may have been added since a supervisor last ran here
            poller.remember()
        cluster = select(arguments, as_recorded=False)
        if not _has_node_here(cluster):
            raise ConfigError(
                "no node of the cluster belongs on this machine: `add` one, or see `host` in the"
                " config"
            )
    if arguments.detach:
        return _up_detached(cluster, arguments)
    page = _page_of(cluster)
    if not sys.stdout.isatty():
        lines = screen.LineScreen(cluster.config.logging.format)
        if page and not arguments.result_fd:
            lines.add_event(f"see it at {page}")
        return _supervise(cluster, lines, arguments)
    kept = f"data and logs are in {cluster.data}"
    hint, farewell = f"Ctrl-C stops the cluster; {kept}", f"It is stopped; {kept}"
    if page:
        hint = f"See it at {page}\n{hint}"
    with screen.LiveScreen(screen.console(), hint, farewell) as live:
        return _supervise(cluster, live, arguments)


def key(arguments: argparse.Namespace) -> int:
    """Make the key of a new cluster on several hosts, renew it, or print its public half."""
    data = select(arguments, as_recorded=False).data
    if arguments.public:
        return _done(arguments, client_port_keys(read_key(data)).public.hex())
    file = data / FILE
    if arguments.renew:
        _check_stopped(select(arguments))
        renew_key(data)
        return _done(
            arguments,
            f"{file} has a new secret: copy it to every host before the nodes start again",
            "clients on other machines need the new public key: `kvorum key --public`",
        )
    if file.exists():
        raise ConfigError(f"{file} is there already: copy it to the data directory of every host")
    data.mkdir(mode=0o700, parents=True, exist_ok=True)
    return _done(
        arguments,
        f"cluster {make_key(data).cluster} has its key in {file}",
        "copy it to the data directory of every host; keep it as secret as the data",
    )


def down(arguments: argparse.Namespace) -> int:
    """Stop the cluster, and return when it has stopped."""
    cluster = select(arguments)
    kept = data_directory.read_record(cluster.data)
    if kept is None or not data_directory.has_supervisor(cluster.data):
        return _done(arguments, f"nothing is started in {cluster.data}")
    with suppress(NoSupervisor, ProcessLookupError):
        os.kill(kept.pid, signal.SIGCONT)  # Ctrl-Z may have suspended it
        ask_supervisor(cluster, "down")
    deadline = time.monotonic() + cluster.config.supervisor.stop_timeout_ms / 1000 + STOP_S
    with waiting_for("the nodes write their state, and stop"):
        while data_directory.has_supervisor(cluster.data) and time.monotonic() < deadline:
            time.sleep(0.02)
    if data_directory.has_supervisor(cluster.data):
        os.kill(kept.pid, signal.SIGKILL)  # its nodes end with it
        raise CommandFailed(f"the supervisor, pid {kept.pid}, did not stop in time and was killed")
    return _done(arguments, "stopped")


def act(arguments: argparse.Namespace) -> int:
    """Run a verb of NODE_VERBS, and return when it is done."""
    cluster = select(arguments)
    if arguments.node is None:
        return _restart_all(cluster, force=arguments.force, as_json=arguments.json)
    cluster.config.node(arguments.node)
    return _act(cluster, arguments.verb, arguments.node, as_json=arguments.json)


def _restart_all(cluster: SelectedCluster, *, force: bool, as_json: bool) -> int:
    """Restart each node here as soon as the one before has caught up; the leader comes last."""
    names = list(ask_supervisor(cluster, "report")["nodes"])
    for number, name in enumerate(members.in_restart_order(cluster, names, force=force), 1):
        _act(cluster, "restart", name, f" ({number} of {len(names)})", as_json=as_json)
        if not has_caught_up(cluster, name):
            raise CommandFailed(
                f"{name} does not catch up: see `logs {name}`. The others still run"
            )
    return 0


def _act(cluster: SelectedCluster, verb: str, name: str, which: str = "", *, as_json: bool) -> int:
    before = ask_supervisor(cluster, "report")["nodes"].get(name)
    ask_supervisor(cluster, verb, name)
    now: Report = {"state": ""}
    is_done = False
    with waiting_for(f"{verb} {name}{which}"):
        for now in reports_about(cluster, name, TIMEOUT_S):
            is_done = NODE_VERBS[verb][1](now, before)
            has_failed = verb in {"start", "restart"} and now["state"] in {"refused", "waiting"}
            if is_done or has_failed:
                break
    if is_done:
        sentence = f"{name} was killed" if verb == "kill" else f"{name} is {now['state']}"
        members.say(sentence, cluster.config.node(name), is_done=True, as_json=as_json)
        return 0
    if now["state"] in {"refused", "waiting"}:
        raise CommandFailed(_why_down(name, now))
    raise CommandFailed(f"{name} is still {now['state']} after {TIMEOUT_S:g} s: see `logs {name}`")


def logs(arguments: argparse.Namespace) -> int:
    """Print the end of the logs; with --follow also all that is written later."""
    if arguments.lines < 0:
        raise ConfigError("--lines must not be negative")
    cluster = select(arguments)
    every = [*(node.name for node in cluster.config.nodes), "launcher"]
    names = [arguments.node] if arguments.node else every
    if names[0] not in {
        "launcher",
        *(node.name for node in read_members_file(cluster.data).removed),
    }:
        cluster.config.node(names[0])
    files = {name: log_of(cluster.data, name) for name in names}
    if not arguments.follow and not any(file.exists() for file in files.values()):
        raise CommandFailed(f"no log of {arguments.node or 'anybody'} is in {cluster.data}")
    tails = {name: LogTail(file, arguments.lines) for name, file in files.items()}
    while True:
        for name, line in merged(tails):
            print(f"{name:<8} | {line}" if len(names) > 1 else line, flush=arguments.follow)
        if not arguments.follow:
            return 0
        time.sleep(LOG_CHECK_S)


def wipe_data(arguments: argparse.Namespace) -> int:
    """Remove all data of a cluster that is not running."""
    cluster = select(arguments)
    _check_stopped(cluster)
    nodes = (*cluster.config.nodes, *read_members_file(cluster.data).removed)
    names = dict.fromkeys(node.name for node in nodes)
    found = data_directory.files_of_cluster(cluster.data, names)
    if not found:
        return _done(arguments, f"nothing is left in {cluster.data}")
    if not arguments.yes:
        listed = ", ".join(str(path) for path in found)
        raise ConfigError(f"this would remove {listed}: say --yes if you mean it")
    data_directory.remove(cluster.data, found)
    return _done(arguments, f"wiped {cluster.data}")


def node(arguments: argparse.Namespace) -> int:
    """Run one node in the foreground, for a supervisor, systemd or a container."""
    if arguments.supervisor:
        end_with_parent(arguments.supervisor)
    cluster = select(arguments, as_recorded=False)
    config, name = cluster.config, arguments.node
    config.node(name)
    record = data_directory.read_record(cluster.data) if arguments.supervisor else None
    gateways = [
        *web_gateway(config, name, record.orders if record else ""),
        *etcd_gateway(config, name, _gateway_command(cluster, name)),
    ]
    module = importlib.import_module("kvorum.actors.node")  # only this verb needs LMDB
    log, cut_off = EventLog(name, config.logging.level, config.logging.format), threading.Event()
    if arguments.supervisor:
        obey_parent(cut_off, log)
    with beside(gateways, log):
        code: int = module.run(config, name, cluster.data, cut_off)
    return code


def rescue(arguments: argparse.Namespace) -> int:
    """Begin a new cluster with what one node has."""
    module = importlib.import_module("kvorum.cli.kvorum.recover")  # only this verb needs LMDB
    code: int = module.rescue(arguments)
    return code


def use_backup(arguments: argparse.Namespace) -> int:
    """Run one of BACKUP_VERBS."""
    module = importlib.import_module("kvorum.cli.kvorum.backup")  # only these verbs need a clerk
    code: int = module.run(arguments)
    return code


def import_etcd(arguments: argparse.Namespace) -> int:
    """Copy the keys of an etcd cluster into the running one."""
    module = importlib.import_module("kvorum.gateways.etcd.importing")
    code: int = module.run(arguments)
    return code


def serve_etcd(arguments: argparse.Namespace) -> int:
    """Serve etcd's API apart from the nodes."""
    module = importlib.import_module("kvorum.cli.kvorum.etcd")  # it loads gRPC
    code: int = module.run(arguments, select(arguments, as_recorded=False).config)
    return code


def _check_stopped(cluster: SelectedCluster) -> None:
    if data_directory.has_supervisor(cluster.data):
        raise ConfigError(f"the cluster in {cluster.data} runs: `down` stops it")
    endpoints, encryption = endpoints_to_ask(cluster, {}), encryption_of(cluster.config)
    with suppress(NoPublicKey):  # then cluster.key is missing, and no node can run
        if answering := ask_all(endpoints, STATUS_TIMEOUT_S / 2, encryption):
            raise ConfigError(f"{', '.join(answering)} of it run: stop them first")


def _up_detached(cluster: SelectedCluster, arguments: argparse.Namespace) -> int:
    timeout_s = arguments.timeout
    command = [sys.executable, str(SELF), "up", *cluster.arguments(), "--timeout", str(timeout_s)]
    with waiting_for("the nodes start, and choose a leader"):
        code, reason = detach.start_detached(command, log_of(cluster.data, "launcher"))
    if code:
        return _fail(arguments, f"the cluster did not start: {reason}", code)
    nodes = ask_supervisor(cluster, "report")["nodes"]
    for name, report in nodes.items():
        if report["state"] != ChildState.RUNNING.value:
            print(f"kvorum: {_why_down(name, report)}", file=sys.stderr)
    for reason in sorted({report["waits"] for report in nodes.values()} - {""}):
        print(f"kvorum: {reason}", file=sys.stderr)
    clients = ",".join(node.client for node in cluster.config.nodes)
    lines = []
    if not all(report["waits"] for report in nodes.values()):
        lines.append(f"{cluster.config.cluster} takes writes at {clients}")
    if urls := ",".join(filter(None, map(cluster.config.etcd_url, cluster.config.nodes))):
        lines.append(f"etcd's clients use it at {urls}")
    if page := _page_of(cluster):
        lines.append(f"see it at {page}")
    return _done(arguments, *lines, "`status` shows it, `down` stops it")


def _has_node_here(cluster: SelectedCluster) -> bool:
    return any(is_local(node.host) for node in cluster.config.nodes)


def _page_of(cluster: SelectedCluster) -> str:
    """The link to the first node's web page; every node has one, if any has."""
    config = cluster.config
    places = (config.page_address(node) for node in config.nodes if is_local(node.host))
    return next((f"http://{place}/" for place in places if place), "")


def _why_down(name: str, report: Report) -> str:
    state, reason = report["state"], report["reason"]
    state = "refused to start" if state == ChildState.REFUSED.value else f"is {state}"
    return f"{name} {state}: {reason}" if reason else f"{name} {state}"


def _supervise(cluster: SelectedCluster, where: Screen, arguments: argparse.Namespace) -> int:
    if not data_directory.become_supervisor(cluster.data):
        raise ConfigError(f"{cluster.data} is in use by another supervisor")
    goal = None
    if arguments.result_fd:
        goal = StartGoal(arguments.timeout, detach.result_writer(arguments.result_fd))
    socket = data_directory.socket_path(cluster.data)
    socket.unlink(missing_ok=True)

    supervisor = Supervisor(cluster.config, _node_command(cluster), f"ipc://{socket}", where, goal)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: supervisor.request_stop())
    data_directory.write_record(cluster.data, cluster.record(os.getpid(), f"ipc://{socket}"))
    try:
        return supervisor.run()
    finally:
        data_directory.remove_socket(cluster.data, socket)


def _node_command(cluster: SelectedCluster) -> Callable[[str], list[str]]:
    options = [*cluster.arguments(), "--supervisor", str(os.getpid())]
    return lambda name: [sys.executable, str(SELF), "node", name, *options]


def _gateway_command(cluster: SelectedCluster, name: str) -> list[str]:
    options = [*cluster.arguments(), "--node", name, "--inherited"]
    return [sys.executable, str(SELF), "etcd-gateway", *options]


def _done(arguments: argparse.Namespace, *lines: str) -> int:
    members.say("\n".join(lines), None, is_done=True, as_json=arguments.json)
    return 0


def _fail(arguments: argparse.Namespace, sentence: str, code: int) -> int:
    if arguments.json:
        members.say(sentence, None, is_done=False, as_json=True)
    print(f"kvorum: {sentence}", file=sys.stderr)
    return code


def _parse(words: Sequence[str], arguments: argparse.Namespace) -> None:
    try:
        _parser().parse_args(words, arguments)
    except SystemExit as ended:
        if ended.code and "--json" in words:
            sentence = "the command line is invalid: standard error says why"
            members.say(sentence, None, is_done=False, as_json=True)
        raise


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description="Start, show, disturb and stop a cluster.",
        epilog="VERB --help tells what a verb takes.",
    )
    parser.add_argument("--version", action="version", version=f"kvorum {__version__}")
    verbs = parser.add_subparsers(required=True, metavar="VERB")

    def verb(
        name: str, text: str, run: Verb, *more: argparse.ArgumentParser
    ) -> argparse.ArgumentParser:
        added = verbs.add_parser(
            name, help=text, description=text, parents=[cluster_options(), *more]
        )
        if name not in WITHOUT_JSON:
            added.add_argument("--json", action="store_true", help="one JSON object a result")
        added.set_defaults(run=run, verb=name)
        return added

    _add_up_options(verb("up", "start the cluster and show it", up, start_options()))
    _add_key_options(verb("key", "make the key of a new cluster on several hosts", key))
    verb("down", "stop the cluster", down)
    status_parser = verb("status", "show how the cluster is", status)
    status_parser.add_argument("--watch", action="store_true", help="again and again, until Ctrl-C")
    for name, (text, _) in NODE_VERBS.items():
        _add_node_options(verb(name, text, act), name)
    verb("members", "show who belongs to the cluster", members.members)
    for name, (text, _) in members.VERBS.items():
        members.add_options(verb(name, text, members.run), name)
    for name, (text, _) in users.FAMILIES.items():
        users.add_actions(verb(name, text, users.run), name)
    _add_logs_options(verb("logs", "print the logs", logs))
    for name, text in BACKUP_VERBS.items():
        _add_backup_options(verb(name, text, use_backup), name)
    import_parser = verb("import-etcd", "copy all keys of an etcd cluster", import_etcd)
    import_parser.add_argument("endpoint", metavar="ENDPOINT", help="host:port, or a URL")
    _add_rescue_options(verb("rescue", "begin a new cluster with what one node has", rescue))
    wipe_parser = verb("wipe", "remove all data of the cluster", wipe_data)
    wipe_parser.add_argument(
        "--yes", action="store_true", help="without it: say what it would remove"
    )
    text = "let etcd's clients use the cluster, from a process apart"
    _add_gateway_options(verb("etcd-gateway", text, serve_etcd))
    node_parser = verb("node", "run one node in the foreground", node, start_options())
    node_parser.add_argument("node", metavar="NAME")
    node_parser.add_argument("--supervisor", type=int, help=argparse.SUPPRESS)
    return parser


def _add_up_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--detach", action="store_true", help="return as soon as it takes writes")
    about = f"how many seconds --detach waits for that; default: {TIMEOUT_S:g}"
    parser.add_argument("--timeout", type=float, default=TIMEOUT_S, metavar="S", help=about)
    parser.add_argument(detach.ARGUMENT, type=int, help=argparse.SUPPRESS)


def _add_node_options(parser: argparse.ArgumentParser, name: str) -> None:
    nargs = "?" if name == "restart" else None
    parser.add_argument("node", metavar="NODE", nargs=nargs)
    if name == "restart":
        about = "all of them, also if clients must wait meanwhile"
        parser.add_argument("--force", action="store_true", help=about)


def _add_key_options(parser: argparse.ArgumentParser) -> None:
    either = parser.add_mutually_exclusive_group()
    about = "print what clients on other machines need to know of it"
    either.add_argument("--public", action="store_true", help=about)
    about = "give a stopped cluster a new secret, as the old one was stolen"
    either.add_argument("--renew", action="store_true", help=about)


def _add_logs_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("node", nargs="?", metavar="NODE", help="or launcher; default: all")
    parser.add_argument("-f", "--follow", action="store_true", help="go on until Ctrl-C")
    about = f"how many of each log's end; default: {LOG_LINES}"
    parser.add_argument("-n", "--lines", type=int, default=LOG_LINES, metavar="N", help=about)


def _add_rescue_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("node", metavar="NODE")
    about = "the new data directory; default: the old one's name and -rescued"
    parser.add_argument("--into", type=Path, metavar="DIR", help=about)
    about = "without it: say what the node has"
    parser.add_argument("--yes", action="store_true", help=about)


def _add_backup_options(parser: argparse.ArgumentParser, name: str) -> None:
    parser.add_argument("file", type=Path, metavar="FILE")
    if name == "backup":
        parser.add_argument("--fast", action="store_true", help="do not pause while clients write")
        about = "leave that space out; may be given several times"
        parser.add_argument("--without", action="append", default=[], metavar="SPACE", help=about)
    if name == "restore":
        about = "also into a cluster that has keys; keys that are in both are overwritten"
        parser.add_argument("--force", action="store_true", help=about)


def _add_gateway_options(parser: argparse.ArgumentParser) -> None:
    about = "where some nodes take clerks, with commas; default: the config's nodes"
    parser.add_argument("--endpoints", metavar="HOST:PORT,...", help=about)
    about = f"where etcd's clients connect; default: {ETCD_ENDPOINT}"
    parser.add_argument("--listen", default=ETCD_ENDPOINT, metavar="HOST:PORT", help=about)
    about = "the URL that clients are told to use; default: where it listens"
    parser.add_argument("--advertise", metavar="URL", help=about)
    about = "serve TLS, with this certificate and all between it and its authority"
    parser.add_argument("--cert", type=Path, metavar="FILE", help=about)
    parser.add_argument("--key", type=Path, metavar="FILE", help="its key; default: in that file")
    about = "serve only clients with a certificate of this authority"
    parser.add_argument("--client-ca", type=Path, metavar="FILE", help=about)
    for option in ("--node", "--log-format"):  # these are for the gateway beside a node
        parser.add_argument(option, help=argparse.SUPPRESS)
    parser.add_argument("--etcd", type=int, dest="etcd_port", help=argparse.SUPPRESS)
    parser.add_argument("--inherited", type=int, nargs=2, help=argparse.SUPPRESS)
