"""A real S3 server, SeaweedFS, which listens on loopback and checks signatures."""

import json
import subprocess
from pathlib import Path

from tests.support.ports import reserve_base_port
from tests.support.waiting import until

BUCKET = "backups"
ADMIN, READER, SECRET = "admin-key-id", "reader-key-id", "only-for-tests"

SERVICES = "s3", "master", "volume", "filer"


class S3Server:
    """Serves one bucket, whose objects survive `kill` and `start`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._port = reserve_base_port(len(SERVICES))
        self._endpoint = f"http://127.0.0.1:{self._port}"
        self._process: subprocess.Popen[bytes] | None = None
        identities = [
            {
                "name": key,
                "credentials": [{"accessKey": key, "secretKey": SECRET}],
                "actions": actions,
            }
            for key, actions in {ADMIN: ["Admin"], READER: ["Read", "List"]}.items()
        ]
        (directory / "users.json").write_text(json.dumps({"identities": identities}))

    @property
    def variables(self) -> dict[str, str]:
        """A client's environment. Without keys, obstore would search the network for some."""
        return {
            "AWS_ACCESS_KEY_ID": ADMIN,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": self._endpoint,
            "AWS_ALLOW_HTTP": "true",
        }

    def start(self) -> None:
        """Start the server unless it is running, without waiting for it."""
        if self._process:
            return
        command = [
            "weed",
            "-logtostderr",
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
        ]
        command += ["-s3", "-s3.config=users.json", "-s3.port.iceberg=0"]
        command += ["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
        command += ["-master.raftHashicorp", "-master.electionTimeout=300ms"]
        command += ["-master.heartbeatInterval=100ms", "-master.telemetry=false"]
        command += ["-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"]
        for port, service in enumerate(SERVICES, self._port):
            command += [f"-{service}.port={port}", f"-{service}.port.grpc={port + 100}"]
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(command, cwd=self._directory, stdout=log, stderr=log)

    def wait_until_writable(self) -> None:
        def is_writable() -> bool:
            assert self._process and self._process.poll() is None, f"see {self._directory}/log"
            self._put(BUCKET, "")  # fails if the bucket exists
            return self._put(f"{BUCKET}/ready", "yes")

        until(is_writable, what="the S3 server", interval_s=0.2)

    def send_signal(self, number: int) -> None:
        assert self._process
        self._process.send_signal(number)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()
            self._process = None

    def _put(self, path: str, content: str) -> bool:
        """Send a request with curl, because obstore cannot create a bucket."""
        command = ["curl", "--fail", "--noproxy", "*", "--max-time", "10", "--request", "PUT"]
        command += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ADMIN}:{SECRET}"]
        command += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        command += ["--header", "Content-Type: text/plain"]
        command += ["--data", content, f"{self._endpoint}/{path}"]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0
