"""Runs the steps of the Kubernetes guide in a new namespace, while a client writes.

    python -m tests.cluster.kubernetes --context CONTEXT --image IMAGE

It needs kubectl, helm and prometheus, and a cluster with IPv4 and the domain cluster.local.
"""

import argparse
import json
import re
import shlex
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.request import urlopen

import yaml

from tests import ROOT
from tests.cluster.kubernetes import stale_dns, writer
from tests.cluster.kubernetes.namespace import Namespace, temporary_namespace
from tests.cluster.kubernetes.prometheus import Prometheus, running_prometheus
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

PAUSE_S_MAX = 2.0
TIMEOUT_S = 300
UPGRADE = "helm upgrade kvorum deploy/chart --reset-then-reuse-values"
NODES = "--selector app.kubernetes.io/component=node"
AWAIT_ROLLOUT = "kubectl rollout status statefulset/kvorum"
DESTROY = """
    helm uninstall kvorum --wait --cascade foreground
    kubectl delete pvc --selector app.kubernetes.io/instance=kvorum
"""
BUCKET_VARIABLES = {
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "only-for-tests",
    "AWS_REGION": "us-east-1",
    "AWS_ALLOW_HTTP": "true",
}
S3_SERVER = "weed server -dir=/tmp -s3 -master.volumeSizeLimitMB=64 -volume.max=100"
SMALL_REQUESTS = "resources.requests.cpu=200m"  # so that five nodes fit on two cores


def guide(heading: str, language: str = "sh") -> str:
    """Return the code in a section of the guide."""
    page = (ROOT / "docs/guides/operations/kubernetes.md").read_text()
    section = page.split(f"# {heading}\n")[1].split("\n##")[0]
    blocks = re.findall(f"```{language}\n(.*?)```", section, re.DOTALL)
    assert blocks, heading
    return "".join(blocks)


def runbook(heading: str) -> str:
    """Return the code in a section, after the functions that it may call."""
    return guide("Back up") + guide("What to keep elsewhere") + guide(heading)


def back_up() -> str:
    return guide("Back up") + "back_up\n"


def upgrade_with(setting: str) -> str:
    """Return the guide's upgrade with a new setting, which replaces the pods of any image."""
    return guide("Upgrade").replace("--set ", f"--set config.{setting},")


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


def wait_until(condition: Callable[[], object], what: str) -> None:
    """Poll slowly, because most conditions start kubectl."""
    until(condition, TIMEOUT_S, what, interval_s=1)


class Rehearsal:
    """The steps, each of which leaves a working cluster of three nodes."""

    def __init__(self, namespace: Namespace, prometheus: Prometheus) -> None:
        self._namespace = namespace
        self._run = namespace.run
        self._prometheus = prometheus
        self._dns: dict[str, Any] = {}  # the fields with which a pod uses the stale DNS server

    def repair_installation(self) -> None:
        """The pods have IDs like those that OpenShift assigns."""
        identity = {"runAsUser": 1000680000, "runAsGroup": 0, "fsGroup": 1000680000}
        values = {
            "podSecurityContext": identity,
            "serviceAccount": {"create": True},
            "nodeSelector": {"no-such": "machine"},
        }
        (self._namespace.directory / "platform.yaml").write_text(json.dumps(values))
        install = guide("Install").replace("--wait", "--wait --timeout 10s --values platform.yaml")
        assert "INSTALLATION FAILED" in self._run(f"IMAGE=mistyped\n{install}", fails=True)
        self._run(guide("Repair a failed installation"))
        assert self._run("kubectl exec kvorum-0 -- id -u") == f"{identity['runAsUser']}\n"
        self._run("kubectl exec kvorum-0 -- clerk put greeting hello")
        say("repaired a failed installation")

    def back_up_to_bucket(self, s3_image: str) -> None:
        endpoint = f"http://s3.{self._namespace.name}:8333"
        variables = BUCKET_VARIABLES | {"AWS_ENDPOINT_URL": endpoint}
        lines = "".join(f"{name}={value}\n" for name, value in variables.items())
        (self._namespace.directory / "bucket.env").write_text(lines)
        server = {
            "name": "s3",
            "image": s3_image,
            "command": S3_SERVER.split(),
            "env": [{"name": name, "value": value} for name, value in BUCKET_VARIABLES.items()],
            "readinessProbe": {"tcpSocket": {"port": 8333}, "periodSeconds": 1},
        }
        spec = {"securityContext": {"runAsUser": 1000}, "containers": [server]}
        self._namespace.start_pod("s3", spec)
        self._run("kubectl expose pod s3 --port 8333")
        create_bucket = "s3.bucket.create -name backups\n"
        self._run("kubectl exec -i s3 -- sh -c 'weed shell -master $HOSTNAME:9333'", create_bucket)
        self._run(guide("To a bucket") + back_up())
        say("backed up to S3")

    def lose_site(self, heading: str, interrupt_before: str) -> None:
        """The backup has the greeting "hello"."""
        self._run(guide("What to keep elsewhere") + "save_values kvorum-values.yaml")
        self._run(DESTROY)
        self._interrupt(runbook(heading), interrupt_before)
        self._run(runbook(heading))
        self._run(AWAIT_ROLLOUT)
        assert self._run("kubectl exec kvorum-0 -- clerk get greeting").strip() == "hello"

        self._run("kubectl exec kvorum-0 -- clerk put greeting newer")
        pods = self._pods(".metadata.uid")
        self._run(runbook(heading))
        self._run(f"{UPGRADE} --wait")
        assert self._run("kubectl exec kvorum-0 -- clerk get greeting").strip() == "newer"
        assert self._pods(".metadata.uid") == pods
        self._run("kubectl exec kvorum-0 -- clerk put greeting hello")
        say(f"came back {heading.lower()}; a repetition and an upgrade changed nothing")

    def install_again(self, image: str) -> None:
        self._run(f"""
            {DESTROY}
            kubectl delete pod/s3 secret/kvorum-key
            rm -r new-key
        """)
        install = guide("Install").replace("--set ", f"--set {SMALL_REQUESTS},")
        self._run(f"IMAGE={image}\n{install}")
        self._run(guide("Connect an application"))
        say(f"installed {image}")

    def open_page(self) -> None:
        commands = (
            guide("Monitor").replace("8001", str(reserve_base_port(1) + 1)).replace(" -it", "")
        )
        forward, serve = map(shlex.split, commands.splitlines())
        with self._namespace.running(*forward), self._namespace.running(*serve) as greeting:
            link = greeting.partition("http://")[2]
            with urlopen(f"http://{link}") as page:
                assert b"<title>" in page.read()
        say("opened the page")

    def use_stale_dns(self) -> None:
        self._run("""
            kubectl create serviceaccount dns
            kubectl create role dns --verb list --resource pods
        """)
        name = self._namespace.name
        self._run(f"kubectl create rolebinding dns --role dns --serviceaccount {name}:dns")
        container = self._namespace.python_container("dns", stale_dns)
        self._namespace.start_pod("dns", {"serviceAccountName": "dns", "containers": [container]})
        address = self._run(
            f"kubectl expose pod dns --protocol UDP --port 53 --target-port {stale_dns.PORT}"
            " --output jsonpath={.spec.clusterIP}"
        )
        resolver = {"nameservers": [address], "searches": [f"{name}.svc.cluster.local"]}
        self._dns = {"dnsPolicy": "None", "dnsConfig": resolver}
        patch = json.dumps({"spec": {"template": {"spec": self._dns}}})
        self._run(f"kubectl patch statefulset kvorum --patch '{patch}'")
        self._run(f"kubectl delete pods {NODES}; {AWAIT_ROLLOUT}")

    def change_under_load(self) -> None:
        with self._writing():
            self._measure("upgrade", upgrade_with("storage.history_ms=120000"), new_pods=3)
            for number in (1, 2):
                restart = f"kubectl rollout restart statefulset/kvorum; {AWAIT_ROLLOUT}"
                self._measure(f"rollout {number}", restart, new_pods=3)
            self._set_bad_setting()
            self._try_to_drop_voters()
            self._measure("growing", guide("Grow"), new_pods=2, voters=5)
            self._undo_stuck_upgrade()
            upgrade = upgrade_with("storage.history_ms=60000")
            self._measure("upgrading again", upgrade, new_pods=5, voters=5)
            self._measure("shrinking", guide("Shrink"), new_pods=0)
            self._measure("growing again", guide("Grow"), new_pods=2, voters=5)
            self._measure("shrinking again", guide("Shrink"), new_pods=0)
            self._measure("lost volume", guide("Replace a volume"), new_pods=1)
        assert "member add" not in self._run("kubectl logs kvorum-1")

    def _set_bad_setting(self) -> None:
        refusal = self._run(f"{UPGRADE} --set config.raft.heartbeat_ms=5000", fails=True)
        assert "at least heartbeat_ms" in refusal
        script = f"""
            kubectl delete pod kvorum-1
            {AWAIT_ROLLOUT}
            kubectl exec kvorum-1 -- kvorum status
            {back_up()}
        """
        self._measure("deleting a pod after a bad setting", script, new_pods=1)

    def _try_to_drop_voters(self) -> None:
        pods = self._pods(".metadata.uid")
        self._run(f"{UPGRADE} --set replicas=1", fails=True)
        assert "drop kvorum-1, kvorum-2" in self._run("kubectl logs job/kvorum-check-replicas")
        save = guide("What to keep elsewhere") + "save_values saved.yaml; cat saved.yaml"
        assert "replicas: 1" not in self._run(save)
        self._run(UPGRADE)
        assert "check-replicas" in self._run("helm rollback kvorum", fails=True)
        assert self._pods(".metadata.uid") == pods
        self._run(r"helm rollback kvorum $(helm history kvorum | awk '/\tdeployed/ {print $1}')")
        say("refused to drop two voters")

    def _undo_stuck_upgrade(self) -> None:
        """The chart cannot know that a node needs more memory, so the last pod crashes."""
        memory = "resources.requests.memory=16Mi,resources.limits.memory=16Mi"
        restarts = "jsonpath={.status.containerStatuses[0].restartCount}"
        script = f"""
            {UPGRADE} --set {memory},config.logging.level=debug
            kubectl wait pod/kvorum-4 --for=condition=Ready=false --timeout=5m
            until [ "$(kubectl get pod/kvorum-4 --output {restarts})" -gt 0 ]; do sleep 1; done
            kubectl exec kvorum-0 -- sh -c 'kill 1'
            kubectl wait pod/kvorum-0 --for={restarts}=1 --timeout=5m
            kubectl wait pod/kvorum-0 --for=condition=Ready --timeout=5m
            kubectl exec kvorum-0 -- sh -c 'test -z "$KVORUM_LOGGING_LEVEL"'
            kubectl exec kvorum-0 -- sh -c '! grep debug "$KVORUM_CONFIG"'
            {back_up()}
            {guide("Undo an upgrade")}
        """
        self._measure("undoing a stuck upgrade", script, new_pods=1, voters=5)

    def rotate_key(self) -> None:
        for step in ("introduce", "switch", "retire --yes"):
            with self._writing():  # each writer gets the current public keys
                script = f"{guide('Rotate the cluster key')}step {step}"
                self._measure(f"key {step}", script, new_pods=3)

    def leave_all_pods_pending(self) -> None:
        panel, alerts = self._prometheus.panel, self._prometheus.critical_alerts
        wait_until(lambda: panel("Ready nodes") == {"": 3}, "the dashboard shows three nodes")
        assert panel("Memory").keys() == {"kvorum-0", "kvorum-1", "kvorum-2"}
        assert (len(panel("Leader")), len(panel("Replication lag")), alerts()) == (1, 2, set())

        self._run(f"{UPGRADE} --set nodeSelector.no-such=machine; kubectl delete pods {NODES}")
        wait_until(lambda: self._pods(".status.phase") == ["Pending"] * 3, "all pods are pending")
        wait_until(lambda: "KvorumNoLeader" in alerts(), "the alert fires")
        assert (panel("Leader"), panel("Ready nodes")) == ({}, {"": 0})
        self._run(f"helm rollback kvorum; kubectl delete pods {NODES}; {AWAIT_ROLLOUT}")
        say("with all pods pending, KvorumNoLeader fired")

    def survive_disasters(self) -> None:
        with self._keeping_data("reinstalled"):
            self._run(back_up())
            claims = "kubectl get pvc --output jsonpath={..uid}"
            before = self._run(claims)
            self._interrupt(runbook("Uninstall"), "helm install")
            self._run(runbook("Uninstall"))
            assert self._run(claims) == before
        with self._keeping_data("restored a backup"):
            restore = runbook("Restore")
            self._run("kubectl scale statefulset kvorum --replicas 0")
            self._run(restore.replace("from=/var/", "from=/mistyped/"), fails=True)
            assert self._run(claims) == before
            for command in ("kubectl delete pvc", "mv restoring.yaml"):
                self._interrupt(restore, command)
            self._run(restore)
            assert "\nTo confirm" in self._run(restore, fails=True)
        with self._keeping_data("recovered from a lost quorum"):
            self._run("kubectl delete pvc/data-kvorum-{1,2} pod/kvorum-{1,2}")
            recover = runbook("Recover from a lost quorum")
            for command in ("key=$(", "restart maintenance=false"):
                self._interrupt(recover, command)
            public_key = self._run(recover).split()[-1]
            assert self._run(recover).split()[-1] == public_key
        with self._writing():
            say("the application writes again")

    def lose_all_volumes(self) -> None:
        """The current release was installed with `bootstrap=true`, by the restore."""
        self._run(f"kubectl delete pvc,pods {NODES}")
        self._run(f"{UPGRADE} --set bootstrap=true")
        assert "bootstrap" not in self._run("kubectl get jobs")
        self._run("helm rollback kvorum 1")
        self._run("kubectl wait job/kvorum-bootstrap --for=condition=Complete --timeout=5m")
        wait_until(lambda: self._pods(".status.phase") == ["Running"] * 3, "all pods run")
        self._run("kubectl exec kvorum-0 -- kvorum bootstrap")  # it would fail if a cluster existed
        say("neither an upgrade nor a rollback has bootstrapped the empty volumes")

    def _interrupt(self, script: str, before: str) -> None:
        stopping = script.replace(before, f"exit 130; {before}")
        errors = self._run(stopping, fails=True)
        assert errors.endswith("+ exit 130\n"), errors

    @contextmanager
    def _writing(self) -> Iterator[None]:
        spec = yaml.safe_load(guide("Connect an application", "yaml"))
        public_key = self._run("kubectl exec kvorum-0 -- kvorum key show").strip()
        (container,) = spec["containers"]
        container["env"].append({"name": "KVORUM_PUBLIC_KEY", "value": public_key})
        container.update(self._namespace.python_container("shop", writer))
        container["resources"] = {"requests": {"cpu": "100m"}}  # or a busy machine starves it
        self._namespace.start_pod("shop", spec | self._dns)
        wait_until(self._pauses, "the client writes")
        yield
        self._run("kubectl delete pod shop")

    @contextmanager
    def _keeping_data(self, name: str) -> Iterator[None]:
        get = "kubectl exec kvorum-0 -- clerk get shop/count"
        count = self._run(get)
        yield
        assert (self._run(get), self._voters()) == (count, 3)
        say(f"{name}, with all {count.strip()} writes")

    def _measure(self, name: str, script: str, *, new_pods: int, voters: int = 3) -> None:
        start = len(self._pauses())
        old_pods = set(self._pods(".metadata.uid"))
        stale_before = len(self._namespace.log("dns"))
        self._run(script)
        end = len(self._pauses())
        wait_until(lambda: len(self._pauses()) > end, "the client writes")
        longest = max(self._pauses()[start:])
        stale = len(self._namespace.log("dns")) - stale_before
        say(f"{name}: no request failed, paused for {longest:.2f} s, {stale} outdated DNS answers")
        assert longest <= PAUSE_S_MAX
        assert len(set(self._pods(".metadata.uid")) - old_pods) == new_pods
        assert self._voters() == voters
        if new_pods == voters:
            assert stale, "the DNS answers did not disagree during a rollout"

    def _pauses(self) -> list[float]:
        lines = self._namespace.log("shop")
        complaints = [line for line in lines if not re.fullmatch(r"[\d.]+", line)]
        assert not complaints, "\n".join(complaints)
        return list(map(float, lines))

    def _pods(self, field: str) -> list[str]:
        return self._run(f"kubectl get pods {NODES} -o jsonpath='{{.items[*]{field}}}'").split()

    def _voters(self) -> int:
        listed = json.loads(self._run("kubectl exec kvorum-0 -- kvorum member list --json"))
        return sum(member["role"] in {"voter", "leader"} for member in listed["members"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--context", required=True, help="the cluster's context in your kubeconfig")
    parser.add_argument("--image", required=True, help="an image of deploy/Dockerfile")
    parser.add_argument("--old-image", help="the image to upgrade from; default: the same")
    parser.add_argument("--s3-image", default="chrislusf/seaweedfs", help="default: %(default)s")
    parser.add_argument("--keep", action="store_true", help="do not delete the namespace")
    options = parser.parse_args()
    for program in ("kubectl", "helm", "prometheus"):
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    if not options.context:
        parser.error("--context is empty")  # kubectl would use the current one
    with (
        temporary_namespace(options.context, options.image, keep=options.keep) as namespace,
        running_prometheus(namespace) as prometheus,
    ):
        say(f"using the namespace {namespace.name}")
        rehearsal = Rehearsal(namespace, prometheus)
        rehearsal.repair_installation()
        rehearsal.open_page()
        namespace.run(back_up() + runbook("Copy the backups out"))
        rehearsal.lose_site("From copied backups", interrupt_before="kubectl exec kvorum-0")
        rehearsal.back_up_to_bucket(options.s3_image)
        rehearsal.lose_site("From a bucket", interrupt_before="helm install")
        rehearsal.install_again(options.old_image or options.image)
        rehearsal.use_stale_dns()
        rehearsal.change_under_load()
        rehearsal.rotate_key()
        rehearsal.leave_all_pods_pending()
        rehearsal.survive_disasters()
        rehearsal.lose_all_volumes()
    say("passed")


if __name__ == "__main__":
    main()
