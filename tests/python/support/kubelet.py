"""Runs the pods of ``deploy/kubernetes`` in Linux namespaces, in place of a kubelet.

Each container is process 1 of its own namespaces, with a new IP address and a read-only root that
contains only ``tenure`` and a few tools. Its command line, environment, user, volumes, probes and
hooks come from the manifests. A hosts file takes the place of the cluster's DNS. This needs root.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import yaml

from netns import Network
from paths import ROOT
from volumes import apply_fs_group, create_disk, write_secret
from waiting import LIMIT, wait_until

MANIFESTS = sorted((ROOT / "deploy/kubernetes").glob("*.yaml"))
RESTORE = ROOT / "deploy/kubernetes/restore"
IMAGE_TOOLS = ("sh", "cat", "sleep", "curl")
"""The programs of the base image that the manifests and the tests use."""
RUNTIME_TOOLS = ("umount", "env", "setpriv")
"""Programs that start a container. They are not on its ``PATH``."""


def manifest(kind: str) -> dict[str, Any]:
    """Returns the only resource of this kind."""
    resources = (yaml.safe_load(path.read_text()) for path in MANIFESTS)
    (resource,) = (resource for resource in resources if resource["kind"] == kind)
    return resource


def entrypoint() -> list[str]:
    """Returns the image's entry point."""
    text = (ROOT / "deploy/Containerfile").read_text()
    (command,) = re.findall(r"^ENTRYPOINT (.*)", text, re.MULTILINE)
    return json.loads(command)


def find_tool(name: str) -> Path:
    path = shutil.which(name)
    assert path is not None, f"cannot find {name}"
    return Path(path)


def build_image(image: Path, tenure: Path) -> None:
    """Creates a root file system with the programs and the shared libraries that they need."""
    files = {"usr/local/bin/tenure": tenure}
    files |= {f"usr/bin/{name}": find_tool(name) for name in IMAGE_TOOLS}
    files |= {f"runtime/{name}": find_tool(name) for name in RUNTIME_TOOLS}
    listing = subprocess.check_output(["ldd", *files.values()], text=True)
    files |= {path[1:]: Path(path) for path in re.findall(r"(/\S+) \(0x", listing)}
    for name, source in files.items():
        (image / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, image / name)
    for name in ("dev", "dns", "etc", "host", "proc"):
        (image / name).mkdir()
    (image / "dev/null").touch()
    (image / "etc/hosts").symlink_to("/dns/hosts")
    (image / "etc/host.conf").write_text("multi on\n")
    (image / "etc/nsswitch.conf").write_text("hosts: files\n")


class Kubelet:
    """Starts and stops pods. ``secrets`` holds the files of each Secret, by the Secret's name."""

    def __init__(self, root: Path, network: Network, tenure: Path) -> None:
        self.root, self.network = root, network
        self.image, self.dns = root / "image", root / "dns"
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.pods: dict[str, Pod] = {}
        self._service = manifest("Service")
        build_image(self.image, tenure)
        self.dns.mkdir()

    def start(self, name: str, template: dict[str, Any]) -> Pod:
        """Starts a pod at an address that no pod has had before."""
        pod = self.pods[name] = Pod(self, name, template)
        self._publish()
        pod.start()
        return pod

    def delete(self, *names: str, force: bool = False) -> None:
        """Deletes pods, and then disconnects their addresses. ``force`` skips the grace period."""
        for name in names:
            if not force:
                self.pods[name].terminate()
            self.pods[name].kill()
        for name in names:
            self.network.cut(self.pods.pop(name).namespace, True)
        self._publish()

    def close(self) -> None:
        self.delete(*self.pods, force=True)

    def volume(self, pod: str, name: str) -> Path:
        """Returns the directory of a pod's volume, which outlives the pod."""
        return self.root / f"{name}-{pod}"

    def _publish(self) -> None:
        """Updates the DNS records of the headless Service."""
        name, spec = self._service["metadata"]["name"], self._service["spec"]
        records = [
            f"{pod.address} {name}\n"
            for pod in self.pods.values()
            if spec["selector"].items() <= pod.labels.items()
            and (spec.get("publishNotReadyAddresses") or pod.probe("readinessProbe"))
        ]
        (self.dns / "new").write_text("".join(records))
        (self.dns / "new").replace(self.dns / "hosts")


class Pod:
    """Pod with one container. Its output goes to the test's output."""

    def __init__(self, kubelet: Kubelet, name: str, template: dict[str, Any]) -> None:
        self.name, self.labels, self._kubelet = name, template["metadata"]["labels"], kubelet
        self._spec = template["spec"]
        (self._container,) = self._spec["containers"]
        self.namespace = f"{name}-{len(kubelet.network.names)}"
        self.address, self._enter_network = kubelet.network.add(self.namespace)
        self._environment = self._resolve_environment()
        self._runtime: subprocess.Popen[bytes] | None = None
        self._pid = 0

    def start(self) -> None:
        image = self._kubelet.image
        command = self._container.get("command", entrypoint()) + self._container.get("args", [])
        steps = [
            ["mount", "--bind", image, image],
            ["mount", "--bind", "/dev/null", image / "dev/null"],
            ["mount", "--bind", "-o", "ro", self._kubelet.dns, image / "dns"],
            ["mount", "-t", "proc", "proc", image / "proc"],
            *(self._mount(mount) for mount in self._container["volumeMounts"]),
            ["mount", "-o", "remount,bind,ro", image],
            ["cd", image],
            ["pivot_root", ".", "host"],
            ["/runtime/umount", "--lazy", "/host"],
            [
                "exec",
                *self._as_user(),
                *(self._expand(word, self._environment) for word in command),
            ],
        ]
        script = "\n".join(shlex.join(map(str, step)) for step in steps)
        unshare = ["unshare", "--mount", "--pid", "--kill-child"]
        runtime = self._runtime = subprocess.Popen(
            [*self._enter_network, *unshare, "sh", "-ec", script]
        )

        def container_pid() -> int | None:
            assert runtime.poll() is None, f"{self.name} has exited"
            children = Path(f"/proc/{runtime.pid}/task/{runtime.pid}/children").read_text().split()
            if children and Path(f"/proc/{children[0]}/comm").read_text().strip() == command[0]:
                return int(children[0])
            return None

        self._pid = wait_until(container_pid, f"the container of {self.name} starts")

    def exec(self, *command: str, **options: Any) -> subprocess.Popen[str]:
        """Starts a command in the container, as ``kubectl exec`` does."""
        return subprocess.Popen(
            [*self.enter(), *command], stdout=subprocess.PIPE, text=True, **options
        )

    def enter(self) -> list[str]:
        """Returns the command prefix that runs a program in the container."""
        return ["nsenter", f"--target={self._pid}", "--mount", "--net", "--pid", *self._as_user()]

    def run(self, *command: str) -> tuple[int, str]:
        """Runs a command in the container, and returns its exit status and its output."""
        with self.exec(*command, stdin=subprocess.DEVNULL) as process:
            output, _ = process.communicate()
        return process.returncode, output

    def get(self, port_name: str, path: str) -> tuple[int, str]:
        """Sends an HTTP request from outside the pod. The status is 0 if nothing responds."""
        (port,) = (p["containerPort"] for p in self._container["ports"] if p["name"] == port_name)
        connection = http.client.HTTPConnection(self.address, port, timeout=LIMIT)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError:
            return 0, ""
        finally:
            connection.close()

    def probe(self, kind: str) -> bool:
        """Returns whether ``livenessProbe`` or ``readinessProbe`` succeeds."""
        assert self._runtime is None or self._runtime.poll() is None, f"{self.name} has exited"
        request = self._container[kind]["httpGet"]
        return 200 <= self.get(request["port"], request["path"])[0] < 400

    def terminate(self) -> None:
        """Runs the ``preStop`` hook and sends SIGTERM. Both must succeed."""
        assert self._runtime is not None
        status, output = self.run(*self._container["lifecycle"]["preStop"]["exec"]["command"])
        assert status == 0, output
        assert self.probe("livenessProbe")
        assert not self.probe("readinessProbe")
        os.kill(self._pid, signal.SIGTERM)
        assert self._runtime.wait(LIMIT) == 0

    def kill(self) -> None:
        if self._runtime is not None and self._runtime.poll() is None:
            os.kill(self._pid or self._runtime.pid, signal.SIGKILL)
            self._runtime.wait(LIMIT)

    def sync_secrets(self) -> None:
        """Writes the current content of the pod's Secrets to their volumes."""
        for volume in self._spec["volumes"]:
            files = self._kubelet.secrets[volume["secret"]["secretName"]]
            mode = volume["secret"].get("defaultMode", 0o644)
            path = self._kubelet.volume(self.name, volume["name"])
            write_secret(path, files, mode, self._spec["securityContext"]["fsGroup"])

    def _mount(self, mount: dict[str, Any]) -> list[object]:
        """Prepares a volume, and returns the command that mounts it."""
        source = self._kubelet.volume(self.name, mount["name"])
        target = self._kubelet.image / mount["mountPath"].lstrip("/")
        target.mkdir(parents=True, exist_ok=True)
        volume = next((v for v in self._spec["volumes"] if v["name"] == mount["name"]), {})
        if claim := volume.get("persistentVolumeClaim"):
            source = self._kubelet.root / claim["claimName"]
        if "secret" in volume:
            self.sync_secrets()
        else:
            if not source.exists():
                create_disk(source)
            apply_fs_group(source, self._spec["securityContext"]["fsGroup"])
        return ["mount", "--bind", "-o", "ro" if mount.get("readOnly") else "rw", source, target]

    def _as_user(self) -> list[str]:
        """Returns the command prefix that applies the container's environment and user."""
        context = self._spec["securityContext"]
        return [
            *("/runtime/env", "-i", "PATH=/usr/local/bin:/usr/bin"),
            *(f"{name}={value}" for name, value in self._environment.items()),
            *("/runtime/setpriv", "--no-new-privs", "--bounding-set=-all"),
            f"--reuid={context['runAsUser']}",
            f"--regid={context['runAsGroup']}",
            f"--groups={context['fsGroup']}",
        ]

    def _resolve_environment(self) -> dict[str, str]:
        fields = {"metadata.name": self.name, "status.podIP": self.address}
        environment: dict[str, str] = {}
        for variable in self._container["env"]:
            name, source = variable["name"], variable.get("valueFrom", {})
            if "fieldRef" in source:
                environment[name] = fields[source["fieldRef"]["fieldPath"]]
            elif reference := source.get("secretKeyRef"):
                if reference["name"] in self._kubelet.secrets or not reference.get("optional"):
                    secret = self._kubelet.secrets[reference["name"]]
                    environment[name] = secret[reference["key"]].decode()
            else:
                environment[name] = self._expand(variable["value"], environment)
        return environment

    @staticmethod
    def _expand(text: str, environment: dict[str, str]) -> str:
        """Replaces each ``$(NAME)`` with the value of that variable."""
        return re.sub(r"\$\((\w+)\)", lambda reference: environment[reference[1]], text)
