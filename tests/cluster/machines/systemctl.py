"""A stand-in for systemctl, which runs a unit's ExecStart line as the unit's user.

Like systemd, it returns once a Type=notify service has sent READY=1, or a oneshot has exited.
"""

import os
import shlex
import socket
import subprocess
import sys
from configparser import ConfigParser, SectionProxy
from pathlib import Path

UNITS, RUN = Path("/etc/systemd/system"), Path("/var/units")
DEADLINE_S = 90


def start(name: str, service: SectionProxy) -> None:
    # The capability only allows reading, in case the checkout is in a private home directory.
    user, capability = service["User"], "+dac_read_search"
    command = ["setpriv", "--reuid", user, "--regid", user, "--clear-groups"]
    command += ["--inh-caps", capability, "--ambient-caps", capability]
    command += shlex.split(service["ExecStart"])
    umask = int(service["UMask"], 8)
    if service["Type"] == "oneshot":
        subprocess.run(command, cwd="/", env={"PATH": os.defpath}, umask=umask, check=True)
        return
    assert service["Type"] == "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind("\0notify")
        notifications.settimeout(DEADLINE_S)
        environment = {"PATH": os.defpath, "NOTIFY_SOCKET": "@notify"}
        with Path(os.environ["HOME"], "journal").open("a") as log:
            process = subprocess.Popen(
                command,
                cwd="/",
                env=environment,
                umask=umask,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        (RUN / name).write_text(str(process.pid))
        while b"READY=1" not in notifications.recv(4_096).split(b"\n"):
            pass


def stop(name: str) -> None:
    if not (RUN / name).exists():
        return
    pid = int((RUN / name).read_text())
    script = f"kill {pid}; while [ -e /proc/{pid}/exe ]; do sleep 0.02; done"  # a zombie has no exe
    subprocess.run(["sh", "-ec", script], check=True, timeout=DEADLINE_S)
    (RUN / name).unlink()


def main(action: str, *words: str) -> None:
    if action == "restart":
        main("stop", *words)
        action = "start"
    elif action in {"enable", "disable"}:
        assert words[0] == "--now"
        action = "start" if action == "enable" else "stop"
    assert action in {"daemon-reload", "start", "stop"}
    RUN.mkdir(exist_ok=True)
    for word in (word for word in words if word != "--now"):
        name = word if "." in word else f"{word}.service"
        unit = ConfigParser(interpolation=None, strict=False)  # keys may be repeated
        unit.read_string((UNITS / name).read_text())
        if name.endswith(".timer"):
            assert (UNITS / name).with_suffix(".service").exists()
        elif action == "stop":
            stop(name)
        elif not (RUN / name).exists():
            start(name, unit["Service"])


if __name__ == "__main__":
    main(*sys.argv[1:])
