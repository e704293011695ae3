"""Runs the commands of the deployment guide on hosts that are network and mount namespaces."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest
import yaml

from kvorum.cluster.handle import LAUNCHER
from tests import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

HOSTS = [f"10.0.0.{number}" for number in range(1, 5)]

TO_IPV6 = [
    (r"(scp .*?) (\$host|[\d.]+):", r'\1 "[\2]:"'),
    (r"--endpoints ([\d.]+),([\d.]+),([\d.]+)", r"--endpoints '[\1],[\2],[\3]'"),
    (r"10\.0\.0\.(\d+):", r"[fd00::\1]:"),
    (r"10\.0\.0\.(\d+)", r"fd00::\1"),
    (r"/24 dev", "/64 nodad dev"),
]

STAND_INS = {
    "kvorum": f'exec {sys.executable} {LAUNCHER} "$@"',
    "clerk": f'exec {sys.executable} -m kvorum.cli.clerk.main "$@"',
    "python": f'exec {sys.executable} "$@"',
    "systemctl": f'exec {sys.executable} -S {Path(__file__).with_name("systemctl.py")} "$@"',
    "sudo": 'exec "$@"',
    # See systemctl.py for the capability.
    "runuser": """
        user=$2 read=+dac_read_search; shift 3
        exec setpriv --reuid $user --inh-caps $read --ambient-caps $read "$@"
    """,
    "scp": r"""
        [ $1 = -r ] && shift
        case $2 in \[*) host=${2#?}; host=${host%]:} ;; *) host=${2%%:*} ;; esac
        test -d "$MACHINES/$host" && exec cp -r "$1" "$MACHINES/$host/"
    """,
    "ssh": """
        export HOME=$MACHINES/$1; shift; ns=/proc/$(cat "$HOME/pid")/ns
        exec nsenter --net=$ns/net --mount=$ns/mnt --pid=$ns/pid_for_children sh -c "cd && $*"
    """,
    "prometheus": '! command -v promtool || exec promtool check config "${1#--config.file=}"',
}

BOOT = """
set -e
mount -t tmpfs disk disk
for tree in etc opt var; do
    mkdir disk/$tree disk/$tree.work
    upper=$PWD/disk/$tree
    mount -t overlay $tree -o lowerdir=/$tree,upperdir=$upper,workdir=$upper.work /$tree
done
for volume in /var/lib/kvorum /var/backups/kvorum; do
    mkdir -p $volume
    mount -t tmpfs volume $volume
    mkdir -m 700 $volume/lost+found
done
install -D "$(command -v kvorum)" /opt/kvorum/bin/kvorum
echo ready
cat
"""
"""Gives a host its own /etc, /opt, /var and volumes. Its processes end with its standard input."""

GREETING = "clerk --endpoints 10.0.0.1 --login shop.key --timeout 60 get shop/greeting"

FETCH = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"


INCREMENT = """
import sys
from kvorum import Clerk

with Clerk(sys.argv[1], login="admin.key", timeout=60) as clerk:
    for space in (clerk, clerk.space("orders")):
        for key in "abcd":
            space.increment(key)
            print(space.get(key))
"""
"""Increments and prints four unsharded counters, and one in each region of `orders`."""

INTERRUPT = """
set +e
: > steps
step() {{
    command "$@" || return
    echo "$1" >> steps
    [ $(wc -l < steps) != {step} ] || return 99
}}
for program in ssh sh kvorum clerk mv cp tar touch; do
    eval "$program() {{ step $program \\"\\$@\\"; }}"
done
{runbook}
echo exit $? after $(wc -l < steps)
"""
"""Runs a runbook in an operator's shell, and makes one step fail after it has taken effect."""


def blocks(section: str, language: str = "sh") -> str:
    """Return the code in a section of the page."""
    page = (ROOT / "docs/guides/operations/deploy.md").read_text()
    text = page.split(f"## {section}\n")[1].split("\n##")[0]
    code = re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)
    assert code
    return "".join(code)


class Site:
    """A workstation, and hosts on which Kvorum is installed, all on one bridge.

    With `ipv6`, the bridge has no IPv4 addresses, and scripts are translated to match.
    """

    def __init__(self, directory: Path, stack: ExitStack, *, ipv6: bool = False) -> None:
        self.directory, self._stack, self._ipv6 = directory, stack, ipv6
        programs = directory / "bin"
        programs.mkdir()
        for name, script in STAND_INS.items():
            (programs / name).write_text(f"#!/bin/sh\n{script}\n")
            (programs / name).chmod(0o755)
        path = f"{programs}:{os.environ['PATH']}:/usr/sbin:/sbin"
        self._environment = {"PATH": path, "MACHINES": str(directory)}
        self._machines: dict[str, subprocess.Popen[str]] = {}
        self._boot("workstation", "--net", "sh", "-c", "echo ready; cat")
        self.run("ip link add lan up type bridge; ip address add 10.0.0.100/24 dev lan")
        self.run("ip link set lo up")
        for number, host in enumerate(HOSTS):
            pid = self._boot(host, "--net", "--pid", "--fork", "--mount-proc", "sh", "-c", BOOT)
            self.run(f"""
                ip link add port{number} up master lan type veth peer name eth0 netns {pid}
                ssh {host} 'ip address add {host}/24 dev eth0; ip link set eth0 up'
                ssh {host} ip link set lo up
            """)

    def translate(self, text: str) -> str:
        """Return a script for 10.0.0.0/24 as a user of this network would write it."""
        for pattern, replacement in TO_IPV6 if self._ipv6 else ():
            text = re.sub(pattern, replacement, text)
        return text

    def run(self, script: str, code: int = 0) -> str:
        """Run a script on the workstation, in the output of `kvorum init` once that exists."""
        output = self.directory / "kvorum-deploy"
        network = f"--net=/proc/{self._machines['workstation'].pid}/ns/net"
        done = subprocess.run(
            ["nsenter", network, "sh", "-ec", self.translate(script)],
            cwd=output if output.exists() else self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == code, f"{done.stdout}\nsee the journals in {self.directory}"
        return done.stdout

    def python(self, program: str, *arguments: str) -> str:
        return self.run(f"python - {shlex.join(arguments)} <<'END'\n{program}\nEND")

    def power_off(self, host: str) -> None:
        self._machines[host].communicate()

    def _boot(self, name: str, *words: str) -> int:
        home, pipe = self.directory / self.translate(name), subprocess.PIPE
        (home / "disk").mkdir(parents=True)
        process = subprocess.Popen(
            ["unshare", *words], cwd=home, env=self._environment, stdin=pipe, stdout=pipe, text=True
        )
        self._machines[name] = self._stack.enter_context(process)
        assert process.stdout is not None
        if process.stdout.readline() != "ready\n":
            pytest.skip("namespaces and overlay mounts need root")
        (home / "pid").write_text(str(process.pid))
        return process.pid


@pytest.fixture(params=["ipv4", "ipv6"])
def site(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    if missing := [tool for tool in ("ip", "unshare", "setpriv") if not shutil.which(tool)]:
        pytest.skip(f"{missing[0]} is not installed")
    with ExitStack() as stack:
        yield Site(tmp_path, stack, ipv6=request.param == "ipv6")


def test_deploy_a_cluster_then_replace_a_host_restore_a_backup_and_recover(site):
    steps = site.run(blocks("Write the files"))
    for section in ("Start the cluster", "Give applications a login"):
        site.run(blocks(section))
        printed = [line for line in blocks(section).splitlines() if line != "kvorum status"]
        assert [line for line in printed if site.translate(line) not in steps] == []
    assert "hello" in site.python(blocks("Give applications a login", "python"))
    anonymous = 'clerk --endpoints 10.0.0.1 --public-key "$(kvorum key show)" get shop/greeting'
    assert "authentication is enabled" in site.run(anonymous, code=1)

    # A busy test machine may fail the doctor's latency checks.
    report = site.run(blocks("Check backups and monitoring").replace("doctor", "doctor || true"))
    assert re.search(r"(?m)^ok +backup", report)
    assert re.findall(r"(?im)^(?:fail|warn)\w* +(?!peer|fsync|speed)\S.*", report) == []
    config = yaml.safe_load(site.run("cat monitoring/prometheus.yaml"))
    for target in config["scrape_configs"][0]["static_configs"][0]["targets"]:
        metrics = site.python(FETCH, f"http://{target}/metrics")
        assert "\nkvorum_backup_age_seconds" in metrics

    wrong_host = "scp -r hosts/10.0.0.2 10.0.0.1: && ssh 10.0.0.1 sh 10.0.0.2/install.sh"
    assert "this host runs node1, but these files are for node2" in site.run(wrong_host, code=1)

    site.power_off("10.0.0.3")
    site.run("cp -r . ../outdated")
    site.run(blocks("Replace a host"))
    outdated = "cd ../outdated; kvorum init --add 10.0.0.5; kvorum member replace node2 node4"
    assert "already a member at" in site.run(outdated, code=2)
    assert "only 2 voters" in site.run("kvorum member replace node2 node4", code=2)
    admin = "--endpoints 10.0.0.4 --login admin.key"
    members = json.loads(site.run(f"kvorum member list --json {admin}"))["members"]
    assert [member["id"] for member in members if member["role"] in {"voter", "leader"}] == [
        1,
        2,
        4,
    ]

    site.run(f"clerk {admin} put shop/greeting overwritten")
    site.run(blocks("Restore a backup"))
    assert site.run(GREETING) == "hello"
    assert "authentication is enabled" in site.run(anonymous, code=1)

    audit = site.run("ssh 10.0.0.1 kvorum logs --audit --config /etc/kvorum/config.yaml")
    for action in ("backup.create", "member.remove", "raft.reconfigure", "backup.restore"):
        assert f"action={action} outcome=ok" in audit

    site.run(f"clerk {admin} put shop/greeting after-the-backup")
    site.run("kvorum member transfer node1")  # so that the survivor has the write
    assert "after-the-backup" in site.run(blocks("Recover from a lost quorum"))


@pytest.mark.parametrize("site", ["ipv4"], indirect=True)
@pytest.mark.parametrize("section", ["Restore a backup", "Recover from a lost quorum"])
def test_a_runbook_stops_at_the_first_error_and_can_start_over_after_each_step(site, section):
    site.run("kvorum init --hosts 10.0.0.1,10.0.0.2,10.0.0.4")
    for setup in ("Start the cluster", "Give applications a login"):
        site.run(blocks(setup).replace("10.0.0.3", "10.0.0.4"))
    site.run("ssh 10.0.0.1 systemctl start kvorum-backup")  # the first host's backup is stale
    site.run("clerk space create orders --sharded; kvorum region split orders c")
    site.python(INCREMENT, "10.0.0.1")
    read_all = "clerk export 2>/dev/null; clerk export --space orders 2>/dev/null"
    keys = site.run(read_all)
    assert len(keys.splitlines()) == 9
    site.run("ssh 10.0.0.2 systemctl start kvorum-backup")
    for host in ("10.0.0.2", "10.0.0.4"):
        site.run(f"ssh {host} 'systemctl stop kvorum; rm -r /var/lib/kvorum/node*'")
    runbook = blocks(section).partition("\n)\n")[0] + "\n)"

    for step in count(1):
        if (site.directory / "kvorum-deploy/hosts-emptied").exists():
            site.run(runbook)  # it skips the earlier steps, so it would not reach the next one
            assert site.run(read_all) == keys
        output = site.run(INTERRUPT.format(step=step, runbook=runbook))
        if not output.endswith(f"exit 99 after {step}\n"):
            assert step > 1 and output.endswith(f"exit 0 after {step - 1}\n"), output
            break

    assert site.run(read_all) == keys
    until(lambda: voters(site) == [1, 2, 3], 60)


@pytest.mark.parametrize("site", ["ipv4"], indirect=True)
def test_a_rotation_fails_no_request_and_locks_out_the_old_key(site):
    site.run("kvorum init --hosts 10.0.0.1,10.0.0.2,10.0.0.4 --etcd; cp -r kvorum-deploy stale")
    for section in ("Start the cluster", "Give applications a login"):
        site.run(blocks(section).replace("10.0.0.3", "10.0.0.4"))
    _, *scripts = re.split(
        "(?m)^(?=kvorum key (?:introduce|switch))", blocks("Rotate the cluster key")
    )

    site.python(
        f"import sys; sys.path.append({str(ROOT)!r})\n"
        f"from tests.cluster.machines.rotation import main; main(*{scripts!r})"
    )

    assert (
        site.run("kvorum key show").strip() == json.loads(site.run("cat admin.key"))["public_key"]
    )
    reinstall = "scp -r hosts/10.0.0.1 10.0.0.1: && ssh 10.0.0.1 sh 10.0.0.1/install.sh"
    assert "the key was rotated" in site.run(f"cd ../stale && {reinstall}", code=2)
    other = f"kvorum init --hosts 10.0.0.1 --output ../other && cd ../other && {reinstall}"
    assert "another cluster" in site.run(other, code=1)


@pytest.mark.parametrize("site", ["ipv4"], indirect=True)
def test_a_lost_site_comes_back_on_another_host_with_the_same_logins(site):
    site.run("kvorum init --hosts 10.0.0.2")
    site.run(blocks("Start the cluster") + blocks("Give applications a login"))
    site.run("kvorum backup run ../saved")
    site.power_off("10.0.0.2")

    site.run("sed -i s/10.0.0.2/10.0.0.1/ config.yaml; kvorum init --update")
    site.run(blocks("If everything is lost").replace("s3://backups/prod", "../saved"))

    assert site.run(GREETING) == "hello"


def voters(site: Site) -> list[int]:
    members = json.loads(site.run("kvorum member list --json"))["members"]
    return [each["id"] for each in members if each["alive"] and each["role"] in {"voter", "leader"}]


@pytest.mark.parametrize("site", ["ipv4"], indirect=True)
def test_three_hosts_with_two_nodes_each_survive_the_loss_of_each_host(site):
    def check_counters(expected: int) -> None:
        output = site.python(INCREMENT, ",".join(HOSTS))
        assert re.findall(r"\d+", output) == [str(expected)] * 8

    for section in ("Several nodes per host", "Start the cluster", "Give applications a login"):
        site.run(blocks(section))
    site.run("clerk space create orders --sharded")
    site.run("for key in b c d; do kvorum region split orders $key; done")
    config = yaml.safe_load(site.run("cat monitoring/prometheus.yaml"))
    targets = config["scrape_configs"][0]["static_configs"][0]["targets"]
    assert len(set(targets)) == 6
    for target in targets:
        assert "\nkvorum_" in site.python(FETCH, f"http://{target}/metrics")

    for number in range(3):
        site.run(f"ip link set port{number} nomaster")
        check_counters(number + 1)
        site.run(f"ip link set port{number} master lan")
        until(lambda: voters(site) == [1, 2, 3, 4, 5, 6], 60)

    site.power_off("10.0.0.3")
    site.run(blocks("Replace a host with several nodes"))
    assert voters(site) == [1, 2, 3, 4, 7, 8]
    site.run(blocks("Upgrade"))
    check_counters(4)

    site.run("ssh 10.0.0.1 sudo systemctl start kvorum-backup")
    check_counters(5)
    site.run(blocks("Restore a backup"))
    check_counters(5)

    site.run(blocks("Rotate the cluster key"))
    until(lambda: len(re.findall(r"node\d +retired", site.run("kvorum key status"))) == 6, 60)
    check_counters(6)


@pytest.mark.parametrize("site", ["ipv4"], indirect=True)
def test_a_host_goes_from_one_node_to_two_and_back(site):
    running = "ssh 10.0.0.1 ls /var/units"
    overrides = "/etc/systemd/system/kvorum.service.d"
    site.run("kvorum init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --etcd")
    site.run(blocks("Start the cluster"))
    write, install, add = blocks("Add a node to a host").splitlines()
    site.run(f"{write}; ssh 10.0.0.1 mkdir {overrides}")
    assert "has overrides" in site.run(install, code=1)
    assert site.run(running).split() == ["kvorum.service"]

    site.run(f"ssh 10.0.0.1 rmdir {overrides} && {install} && {add}")
    assert site.run(running).split() == ["kvorum@node1.service", "kvorum@node4.service"]
    assert voters(site) == [1, 2, 3, 4]

    site.run(blocks("Remove a node from a host"))
    assert site.run(running).split() == ["kvorum.service"]
    until(lambda: voters(site) == [1, 2, 3], 60)
