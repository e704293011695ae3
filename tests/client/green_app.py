"""An application for gevent: `green_app.py STEP...` takes the steps in order, and then `check`s.

Most checks wait for another greenlet, so they hang if a call blocks the whole thread.
"""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import gevent
import pytest
from gevent import monkey

from kvorum.jobs import Queue

WAIT_S = 60


def check(db) -> None:
    import kvorum  # noqa: PLC0415 - after the patch, in some orders

    name = f"check{os.getpid()}"
    calls = [gevent.spawn(db.increment, name) for _ in range(20)]
    assert sorted(call.get() for call in calls) == list(range(1, 21))

    with db.watch(f"{name}/") as watch:
        assert watch.poll(0.01) is None
        gevent.spawn_later(0.01, db.put, f"{name}/key", "value")
        assert next(watch).value == b"value"

    worker = gevent.spawn(Queue(db, name).take)
    gevent.spawn_later(0.01, Queue(db, name).put, "job")
    worker.get().done()

    with db.lock(name, ttl=3) as lock:
        waiter = gevent.spawn(db.lock(name).acquire)
        valid_until = lock.lease._state.valid_until
        while lock.lease._state.valid_until == valid_until:
            gevent.sleep(0.01)
        with pytest.raises(gevent.Timeout), gevent.Timeout(0.05):
            db.lock(name).acquire()
        assert db.count(f"{name}//lock/") == 2
    assert waiter.get() > lock.token

    def stay_in(process: int) -> None:
        while os.getpid() == process:
            gevent.sleep(0)
        os._exit(1)

    spinner = gevent.spawn(stay_in, os.getpid())
    subprocess.run(["true"], check=True)
    spinner.kill()

    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        with kvorum.Clerk(endpoint, timeout=None) as unanswered:
            hanging = gevent.spawn(pytest.raises, kvorum.ClerkClosed, unanswered.get, "key")
            with pytest.raises(kvorum.Unavailable):
                unanswered.get("key", timeout=0.05)
        hanging.get()


def main(steps: list[str]) -> None:
    db: Any = None
    watch: Any = None
    name, seen = f"main{os.getpid()}", list[int]()
    for step in steps:
        if step == "patch":
            monkey.patch_all()
        elif step == "import":
            import kvorum  # noqa: PLC0415
        elif step == "open":
            import kvorum  # noqa: PLC0415

            db = kvorum.open("data", timeout=WAIT_S)
        elif step == "use":
            db.lease(3)
            db.watch(name).each(lambda event: seen.append(event.revision))
            watch = db.watch(name)
        elif step == "crash":
            node = db.admin.status("node1").pid
            os.kill(json.loads(Path("data/launcher.json").read_text())["pid"], signal.SIGKILL)
            with suppress(ProcessLookupError):
                os.kill(node, signal.SIGKILL)
        elif child := os.fork():
            sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    check(db)
    if watch:
        writer = gevent.spawn_later(0.01, db.put, name, "")
        revisions = [next(watch).revision, db.put(name, "")]
        while revisions[1] not in seen:
            gevent.sleep(0.01)
        assert seen == revisions and writer.get() == revisions[0]
    db.close()


if __name__ == "__main__":
    main(sys.argv[1:])
