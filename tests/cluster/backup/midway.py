"""Runs a `kvorum` command that suspends itself in the middle of an upload or a restore."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from io import BytesIO
from unittest.mock import patch

from kvorum.backup.restore import restore_backup
from kvorum.cli.kvorum.main import main
from tests import ROOT


@contextmanager
def suspended_midway(*words: str) -> Iterator[subprocess.Popen[str]]:
    """Yield the command's process once it is suspended, and kill it afterwards."""
    command = [sys.executable, "-m", "tests.cluster.backup.midway", *words]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as process:
        try:
            _, status = os.waitpid(process.pid, os.WUNTRACED)
            assert os.WIFSTOPPED(status), process.communicate()
            yield process
        finally:
            process.kill()


class _SuspendsAtSecondPart(BytesIO):
    def read(self, size: int | None = -1) -> bytes:
        if self.tell() == size:
            signal.raise_signal(signal.SIGSTOP)
        return super().read(size)


def _restore_some_keys(clerk, backup, *_callbacks: object):
    def on_progress(keys: int) -> None:
        if keys:
            signal.raise_signal(signal.SIGSTOP)

    restore_backup(clerk, backup, on_progress)


if __name__ == "__main__":
    from kvorum.backup.bucket import Bucket

    upload = Bucket._upload

    def upload_one_part(bucket, file, name):
        file.seek(0)
        upload(bucket, _SuspendsAtSecondPart(file.read()), name)

    with (
        patch.object(Bucket, "_upload", upload_one_part),
        patch("kvorum.backup.bucket.RETRY_TIME", timedelta(seconds=0.5)),
        patch("kvorum.cli.kvorum.restore.restore_backup", _restore_some_keys),
    ):
        sys.exit(main(sys.argv[1:]))
