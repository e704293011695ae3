"""Runs the commands of a transcript and records the cluster's output after each block.

Each command is a `do_*` method of `Runner`. See docs/internals/testing/scenarios.md.
"""

from collections.abc import Callable
from functools import partial
from itertools import takewhile
from typing import Any

from kvorum.messages.peer import HardState, InstallSnapshot, Membership, Message
from kvorum.raft import core
from kvorum.raft.election import campaign
from kvorum.raft.state.record import ProposedAt, Raft, RaftConfig, Refusal
from tests.scenarios import arithmetic, formatting, selection
from tests.scenarios.cluster import CORRUPTION, Cluster, Server, initial_state

SEPARATOR = "----"


def replay(transcript: str) -> str:
    """Run a transcript's commands, and return it with freshly generated output."""
    runner = Runner()
    blocks = [block.splitlines() for block in transcript.strip().split("\n\n")]
    return "\n\n".join("\n".join(_replay_block(runner, block)) for block in blocks) + "\n"


def _replay_block(runner: Runner, block: list[str]) -> list[str]:
    script = list(takewhile(lambda line: line != SEPARATOR, block))
    commands = [line for line in script if not line.startswith("#")]
    if not commands:
        return script  # prose
    output = [line for command in commands for line in runner.run(command)]
    return [*script, SEPARATOR, *(output or ["(no output)"])]


class Runner:
    """Executes transcript commands against one cluster."""

    def __init__(self) -> None:
        self.cluster = Cluster(RaftConfig(), 1)
        self.initial_membership = Membership()

    def run(self, command: str) -> list[str]:
        """Run one command and return its output lines."""
        name, *words = command.split()
        if name == "quietly":
            self.run(" ".join(words))
            return []
        if name in arithmetic.COMMANDS:
            return [arithmetic.COMMANDS[name](words)]
        handler: Callable[..., None] = getattr(self, "do_" + name.replace("-", "_"))
        handler(*words)
        lines = list(self.cluster.lines)
        self.cluster.lines.clear()
        return lines

    # Servers.

    def do_cluster(self, count: str, *words: str) -> None:
        """Create empty servers. Options: `learners`, `chunk` (bytes) and any RaftConfig field."""
        options = arithmetic.options(words)
        learners, chunk = arithmetic.ids(options.pop("learners", "")), options.pop("chunk", "4")
        settings: dict[str, Any] = {name: _value(text) for name, text in options.items()}
        self.cluster = Cluster(RaftConfig()._replace(**settings), int(chunk))
        self.initial_membership = Membership(tuple(range(1, int(count) + 1)), (), learners)
        for number in (*self.initial_membership.voters, *learners):
            self.cluster.add(number, initial_state(self.initial_membership))

    def do_set_state(self, server: str, *words: str) -> None:
        """Restart a server with the given `log` terms, `term`, `vote` and `commit`."""
        options = arithmetic.options(words)
        terms, commit = arithmetic.ids(options.get("log", "")), int(options.get("commit", "0"))
        term = int(options.get("term", max(terms, default=0)))
        hard_state = HardState(term, int(options.get("vote", "0")), commit)
        saved = initial_state(self.initial_membership, terms)._replace(hard_state=hard_state)
        self.cluster.add(_number(server), saved)

    def do_join(self, server: str) -> None:
        """Start a new server with an empty membership."""
        self.cluster.add(_number(server), initial_state(Membership()))

    def do_crash(self, server: str) -> None:
        """Crash a server. Its disk survives, and so do the messages it has already sent."""
        self.cluster.crash(_number(server))

    def do_restart(self, server: str) -> None:
        """Start the server from its disk."""
        self.cluster.start(_number(server))

    # Time, network and disks.

    def do_tick(self, server: str, count: str = "1") -> None:
        """Advance a server's clock, one tick at a time."""
        for _ in range(int(count)):
            self._run(server, core.tick)

    def do_timeout(self, server: str) -> None:
        """Advance a server's clock to its election timeout."""
        raft = self._server(server).running
        for _ in range(raft.election_timeout - raft.election_elapsed):
            self._run(server, core.tick)

    def do_deliver(self, *words: str) -> None:
        """Deliver messages in flight."""
        self.cluster.deliver(self._take(words), together="together" in words)

    def do_duplicate(self, *words: str) -> None:
        """Deliver messages, leaving duplicates in flight."""
        kept = list(self.cluster.in_flight)
        selected = self._take(words)
        self.cluster.in_flight = kept
        self.cluster.deliver(selected)

    def do_drop(self, *words: str) -> None:
        """Drop messages in flight."""
        for message in self._take(words):
            self._print(
                f"S{message.source} -x S{message.target} {formatting.format_message(message)}"
            )

    def do_corrupt(self, *words: str) -> None:
        """Corrupt the first byte of the selected snapshot chunks."""
        for message in self._take(words):
            assert isinstance(message, InstallSnapshot)
            self.cluster.in_flight.append(message._replace(data=CORRUPTION + message.data[1:]))

    def do_stabilize(self, *servers: str) -> None:
        """Deliver messages between these servers (default: all) until none are left."""
        self.cluster.stabilize(set(map(_number, servers)) or set(self.cluster.servers))

    def do_partition(self, *links: str) -> None:
        """Drop all future messages on these links."""
        self.cluster.blocked |= self._links(links)

    def do_heal(self, *links: str) -> None:
        """Restore these links (default: all)."""
        self.cluster.blocked -= self._links(links or ("*->*",))

    def do_disk(self, server: str, action: str) -> None:
        """`pause` stalls writes, `write` completes the current one, `resume` unstalls the disk."""
        node = self._server(server)
        if action == "pause":
            node.disk_paused = True
            return
        node.disk_paused = action != "resume"
        self._print(f"{server} finishes writing")
        self.cluster.finish_write(node)
        self.cluster.work(node.number)

    def do_apply(self, server: str, action: str) -> None:
        """`pause` stops applying committed entries, and `resume` continues."""
        node = self._server(server)
        node.apply_paused = action == "pause"
        if not node.apply_paused:
            self.cluster.apply(node)
            self.cluster.work(node.number)

    # Requests to a server.

    def do_campaign(self, server: str) -> None:
        """Make a server campaign immediately."""
        self._run(server, campaign)

    def do_propose(self, server: str, *names: str) -> None:
        """Propose commands."""
        payloads = [name.encode() for name in names]
        self._run(server, lambda raft: core.propose(raft, payloads))

    def do_change(self, server: str, *words: str) -> None:
        """Propose a membership change, given as action and server ID pairs."""
        changes = arithmetic.changes(words)
        self._run(server, lambda raft: core.propose_membership(raft, changes))

    def do_read(self, server: str, *words: str) -> None:
        """Start reads with these contexts in one turn. The word `lease` makes them lease reads."""
        lease = "lease" in words
        for context in map(int, (word for word in words if word != "lease")):
            self._call(server, partial(core.read, context=context, lease=lease))
        self.cluster.work(_number(server))

    def do_transfer(self, server: str, target: str) -> None:
        """Request a leadership transfer."""
        self._run(server, lambda raft: core.transfer_leader(raft, _number(target)))

    def do_forget(self, server: str) -> None:
        """Make a server forget its leader."""
        self._run(server, core.forget_leader)

    def do_save(self, server: str) -> None:
        """Persist a server's state machine, which may compact its log."""
        self.cluster.save(self._server(server))
        self.cluster.work(_number(server))

    def do_unreachable(self, server: str, peer: str) -> None:
        """Report that the driver lost the connection to peer."""
        self._run(server, lambda raft: core.unreachable(raft, _number(peer)))

    def do_fail_snapshot(self, server: str, peer: str) -> None:
        """Report that the driver can no longer read the snapshot for peer."""
        self._run(server, lambda raft: core.snapshot_failed(raft, _number(peer)))

    # Queries.

    def do_status(self, *servers: str) -> None:
        """Show the role, vote and indexes of these servers (default: all running)."""
        for node in self._select(servers):
            self._print(f"S{node.number} {formatting.format_status(node.running)}")

    def do_log(self, *servers: str) -> None:
        """Show the entries in their logs."""
        for node in self._select(servers):
            self._print(f"S{node.number} {formatting.format_log(node.running.log)}")

    def do_state(self, *servers: str) -> None:
        """Show the commands that they have applied."""
        for node in self._select(servers):
            self._print(f"S{node.number} [{' '.join(node.state)}]")

    def do_members(self, *servers: str) -> None:
        """Show their current membership."""
        for node in self._select(servers):
            self._print(f"S{node.number} {formatting.format_membership(node.running.membership)}")

    def do_progress(self, server: str) -> None:
        """Show a leader's view of each follower."""
        for peer, progress in self._server(server).running.progress.items():
            if peer != _number(server):
                self._print(f"{server} sees S{peer}: {formatting.format_progress(progress)}")

    def do_in_flight(self) -> None:
        """Show the messages in flight."""
        for message in self.cluster.in_flight:
            self._print(
                f"S{message.source} -> S{message.target} {formatting.format_message(message)}"
            )

    def _call(self, server: str, event: Callable[[Raft], ProposedAt | Refusal | None]) -> None:
        outcome = event(self._server(server).running)
        if isinstance(outcome, Refusal):
            self._print(f"{server} refuses: {outcome.value}")
        elif outcome:
            self._print(f"{server} appends {outcome.first_index}..{outcome.last_index}")

    def _run(self, server: str, event: Callable[[Raft], ProposedAt | Refusal | None]) -> None:
        self._call(server, event)
        self.cluster.work(_number(server))

    def _server(self, name: str) -> Server:
        return self.cluster.servers[_number(name)]

    def _select(self, names: tuple[str, ...]) -> list[Server]:
        running = [server for server in self.cluster.servers.values() if server.raft]
        return [self._server(name) for name in names] or running

    def _links(self, words: tuple[str, ...]) -> set[tuple[int, int]]:
        return selection.links(words, self.cluster.servers)

    def _take(self, words: tuple[str, ...]) -> list[Message]:
        """Remove messages from the network, by identity, since two of them may be equal."""
        selected = selection.messages(words, self.cluster.in_flight)
        taken = set(map(id, selected))
        self.cluster.in_flight = [m for m in self.cluster.in_flight if id(m) not in taken]
        return selected

    def _print(self, line: str) -> None:
        self.cluster.lines.append(line)


def _number(name: str) -> int:
    assert name.startswith("S"), f"{name} is not a server name"
    return int(name[1:])


def _value(text: str) -> bool | int:
    return {"yes": True, "no": False}[text] if text in ("yes", "no") else int(text)
