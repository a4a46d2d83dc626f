"""The manifests in ``deploy/kubernetes``, and the steps in ``docs/operations/kubernetes.md``."""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml

from docpages import examples
from kubelet import MANIFESTS, RESTORE, Kubelet, manifest
from machine import needs_root
from netns import Network
from paths import DEV_BUILD, ROOT
from waiting import LIMIT, wait_until

STATEFUL_SET = manifest("StatefulSet")["spec"]
MEMBERS = [f"tenure-{ordinal}" for ordinal in range(STATEFUL_SET["replicas"])]


@pytest.mark.suite("slow")
def test_manifests_match_the_kubernetes_schema(tmp_path):
    def validate(*paths):
        command = [Path(sys.executable).with_name("kubernetes-validate"), "--strict", *paths]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    paths = [*MANIFESTS, *RESTORE.iterdir()]
    result = validate(*paths)
    assert (result.returncode, result.stdout.count(" passed ")) == (0, len(paths)), result
    misspelled = tmp_path / "misspelled.yaml"
    misspelled.write_text(MANIFESTS[-1].read_text().replace("fsGroup", "fsGruop"))
    assert validate(misspelled).returncode != 0


def test_manifests_agree_with_each_other():
    """Covers the references that neither the schema nor the namespace tests check."""
    pod, service = STATEFUL_SET["template"], manifest("Service")
    (container,) = pod["spec"]["containers"]
    budget = manifest("PodDisruptionBudget")["spec"]
    assert STATEFUL_SET["serviceName"] == service["metadata"]["name"]
    assert STATEFUL_SET["podManagementPolicy"] == "Parallel"
    assert STATEFUL_SET["selector"] == {"matchLabels": pod["metadata"]["labels"]}
    assert budget["selector"] == STATEFUL_SET["selector"]
    assert 2 * budget["maxUnavailable"] < len(MEMBERS)
    assert service["spec"]["clusterIP"] == "None"
    assert {port["name"]: port["port"] for port in service["spec"]["ports"]} == {
        port["name"]: port["containerPort"] for port in container["ports"]
    }
    assert container["securityContext"]["readOnlyRootFilesystem"]
    claim = yaml.safe_load((RESTORE / "claim.yaml").read_text())
    assert [claim["spec"]] == [volume["spec"] for volume in STATEFUL_SET["volumeClaimTemplates"]]
    image = (ROOT / "deploy/Containerfile").read_text()
    assert "USER {runAsUser}:{runAsGroup}\n".format(**pod["spec"]["securityContext"]) in image


def create_secrets(directory, program):
    """Runs the guide's commands that create the Secrets, and returns the files of each Secret."""
    (script,) = examples("kubernetes-secrets")
    directory.mkdir()
    output = subprocess.check_output(
        [
            "bash",
            "-ec",
            f'PATH={program.parent}:$PATH; kubectl() {{ echo kubectl "$@"; }}\n{script}',
        ],
        cwd=directory,
        text=True,
    )
    secrets = {}
    for name, options in re.findall(r"^kubectl create secret generic (\S+) (.*)", output, re.M):
        paths = (directory / option.removeprefix("--from-file=") for option in options.split())
        secrets[name] = {path.name: path.read_bytes() for path in paths}
    return secrets


class Deployment:
    """The resources of ``deploy/kubernetes``, and the StatefulSet controller's actions on them."""

    def __init__(self, kubelet: Kubelet) -> None:
        self.kubelet = kubelet
        self.admin = kubelet.start("tenure-admin", manifest("Pod"))

    def start(self, *names):
        """Starts members, and waits until they are ready."""
        pods = [self.kubelet.start(name, STATEFUL_SET["template"]) for name in names]
        wait_until(lambda: all(pod.probe("readinessProbe") for pod in pods), f"{names} are ready")

    def tenure(self, *arguments):
        """Repeats a command in the admin pod until it succeeds, and returns its output."""

        def attempt():
            status, output = self.admin.run("tenure", *arguments)
            return [output] if status == 0 else None

        return wait_until(attempt, f"tenure {arguments} succeeds")[0]

    def rows(self, *arguments):
        return [json.loads(line) for line in self.tenure(*arguments, "--json").splitlines()]

    def wait_until_healthy(self):
        """Waits until the cluster has adopted every pod's address and replicates to it."""
        pods = [pod for pod in self.kubelet.pods.values() if pod is not self.admin]
        expected = {pod.name: f"{pod.address}:7001" for pod in pods}
        wait_until(
            lambda: {m["name"]: m["address"] for m in self.rows("member", "list")} == expected
        )
        self.tenure("status")

    def next_token(self):
        return int(self.tenure("lock", "probe", "--", "sh", "-c", "echo $TENURE_LOCK_TOKEN"))

    @contextlib.contextmanager
    def lease(self, *options):
        """Holds a lock in a client, and checks that the client never loses it."""
        job = ("sh", "-c", "echo $TENURE_LOCK_TOKEN; exec cat")
        command = ("tenure", "lock", *options, "lease", "--", *job)
        with self.admin.exec(*command, stdin=subprocess.PIPE) as holder:
            token = int(holder.stdout.readline())
            yield token
            assert [lock["token"] for lock in self.rows("locks", "list", "lease")] == [token]
        assert holder.returncode == 0
        assert self.rows("locks", "list", "lease") == [], "the client must reach the new addresses"


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """The ``tenure`` program, as ``make install`` installs it."""
    needs_root("containers")
    prefix = tmp_path_factory.mktemp("prefix")
    command = ["env", "STATIC=0", ROOT / "bindings/cpp/install.sh", prefix, DEV_BUILD]
    subprocess.run(command, check=True)
    yield prefix / "bin/tenure"
    shutil.rmtree(prefix)


@pytest.fixture
def deployment(tmp_path, installed):
    with contextlib.closing(Network("tk")) as network:
        if network.missing is not None:
            pytest.skip(network.missing)
        with contextlib.closing(Kubelet(tmp_path, network, installed)) as kubelet:
            kubelet.secrets = create_secrets(tmp_path / "workstation", installed)
            deployment = Deployment(kubelet)
            deployment.start(*MEMBERS)
            deployment.wait_until_healthy()
            yield deployment


@pytest.mark.suite("faults")
def test_lease_survives_a_rolling_restart_in_which_every_address_changes(deployment):
    member = deployment.kubelet.pods[MEMBERS[0]]
    assert member.run("sh", "-c", "command -v python3 python")[0] != 0
    assert member.run("sh", "-c", "echo > /file")[0] != 0
    with deployment.lease() as token:
        for name in reversed(MEMBERS):
            deployment.kubelet.delete(name)
            deployment.start(name)
            # The controller waits for nothing but readiness before it replaces the next pod.
            time.sleep(STATEFUL_SET["minReadySeconds"])
        deployment.wait_until_healthy()
    assert deployment.next_token() > token


@pytest.mark.suite("faults")
def test_cluster_recovers_when_all_members_move_at_once(deployment):
    # No lease survives an outage that is longer than its TTL, and a slow machine prolongs this one.
    with deployment.lease(f"--set=session_ttl_ms={4 * LIMIT * 1000:.0f}") as token:
        deployment.kubelet.delete(*MEMBERS, force=True)
        deployment.start(*MEMBERS)
        deployment.wait_until_healthy()
    assert deployment.next_token() > token


@pytest.mark.suite("faults")
def test_member_whose_volume_is_lost_is_replaced(deployment):
    kubelet, lost, token = deployment.kubelet, MEMBERS[2], deployment.next_token()
    kubelet.delete(lost, force=True)
    shutil.rmtree(kubelet.volume(lost, "data"))
    deployment.tenure("member", "remove", lost)
    join_token = deployment.tenure("member", "join-token", lost).strip()
    kubelet.secrets["tenure-join"] = {"token": join_token.encode()}
    deployment.start(lost)
    deployment.wait_until_healthy()
    # A member that restarts while the Secret still exists must ignore the used token.
    kubelet.delete(MEMBERS[0])
    deployment.start(MEMBERS[0])
    deployment.wait_until_healthy()
    assert deployment.next_token() > token


@pytest.mark.suite("faults")
def test_backup_is_restored_after_all_volumes_are_lost(deployment, tmp_path):
    def run(pod, script):
        script, count = re.subn(
            f"kubectl exec (-i )?{pod.name} --", shlex.join(pod.enter()), script
        )
        assert count
        subprocess.run(["bash", "-ec", script], cwd=tmp_path, check=True)

    kubelet, acl = deployment.kubelet, "admin * admin lock"
    run(deployment.admin, f"echo '{acl}' | kubectl exec -i tenure-admin -- tenure acl set -")
    run(deployment.admin, *examples("kubernetes-backup"))
    token = deployment.next_token()
    kubelet.delete(*MEMBERS, force=True)
    for name in MEMBERS:
        shutil.rmtree(kubelet.volume(name, "data"))

    pod = kubelet.start("tenure-restore", yaml.safe_load((RESTORE / "pod.yaml").read_text()))
    run(pod, *re.findall(".* snapshot restore .*", *examples("kubernetes-restore")))
    kubelet.delete(pod.name, force=True)
    deployment.start(MEMBERS[0])
    for name in MEMBERS[1:]:
        join_token = deployment.tenure("member", "join-token", name).strip()
        kubelet.secrets["tenure-join"] = {"token": join_token.encode()}
        deployment.start(name)
    deployment.tenure("group", "confirm")
    deployment.wait_until_healthy()
    assert deployment.tenure("acl", "show").strip() == acl
    assert deployment.next_token() > token


@pytest.mark.suite("faults")
def test_member_reloads_a_certificate_from_an_updated_secret(deployment, tmp_path, installed):
    pod, workstation = deployment.kubelet.pods[MEMBERS[0]], tmp_path / "workstation"
    renew = [installed, "cert", "issue", "--days=1", pod.name]
    subprocess.run(renew, cwd=workstation, check=True)
    for name in (f"{pod.name}.pem", f"{pod.name}.key"):
        content = (workstation / "certs" / name).read_bytes()
        deployment.kubelet.secrets["tenure-members"][name] = content
    pod.sync_secrets()

    def remaining_days():
        (seconds,) = re.findall(
            r"^tenure_certificate_expiry_seconds\S* (\S+)", pod.get("ops", "/metrics")[1], re.M
        )
        return float(seconds) / 86_400

    wait_until(lambda: remaining_days() < 2)
