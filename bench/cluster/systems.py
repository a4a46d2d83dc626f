"""Three servers of Tenure, etcd or ZooKeeper, with default settings, under the driver's load."""

from __future__ import annotations

import abc
import contextlib
import http.client
import itertools
import json
import os
import re
import signal
import socket
import subprocess
import time
from pathlib import Path

SERVERS = range(3)
TIMEOUT_S = 120
# No other process uses this loopback address, so its ports stay free while a server restarts.
HOST = socket.inet_ntoa((127 << 24 | 1 << 23 | os.getpid()).to_bytes(4, "big"))
_ports = itertools.count(7000)


def addresses() -> list[str]:
    return [f"{HOST}:{next(_ports)}" for _ in SERVERS]


def create_identity(directory: Path) -> Path:
    """Creates a file with a key and a self-signed certificate, for a peer's servers and clients."""
    key, certificate, both = (directory / name for name in ("key.pem", "cert.pem", "identity.pem"))
    command = ["openssl", "req", "-x509", "-noenc", "-subj", "/CN=peer"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-addext", f"subjectAltName=IP:{HOST},IP:127.0.0.1,IP:127.128.0.1"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    both.write_text(key.read_text() + certificate.read_text())
    return both


def metric(address: str, name: str) -> float:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    match = re.search(rf"^{name}(?:{{.*}})? (\S+)", text, re.MULTILINE)
    return float(match[1]) if match else 0.0


def raft_role(address: str, prefix: str) -> str | None:
    if not metric(address, f"{prefix}_has_leader"):
        return None
    return "leader" if metric(address, f"{prefix}_is_leader") else "follower"


class System(abc.ABC):
    """A cluster that runs for the duration of a ``with`` block."""

    name: str
    label: str
    """The name and version, as published."""

    def __init__(self, directory: Path, driver: Path) -> None:
        self.directory, self._driver = directory / self.name, driver
        self.directory.mkdir(exist_ok=True)
        self._tls: str | None = None
        """What the driver needs for TLS."""
        self.clients = addresses()
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def enable_tls(self) -> None:
        """Makes the servers require mutual TLS on every connection. Call it before they start."""
        self._tls = str(create_identity(self.directory))

    @abc.abstractmethod
    def command(self, server: int, data: Path) -> list[str | Path]: ...

    @abc.abstractmethod
    def role(self, server: int) -> str | None:
        """Returns "leader" or "follower", or None while the server knows no leader."""

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            for server in SERVERS:
                self._start(server)
            on_failure.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()

    def _start(self, server: int) -> None:
        data = self.directory / str(server)
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        with data.with_suffix(".log").open("ab") as log:
            command = self.command(server, data)
            self._processes[server] = subprocess.Popen(command, stdout=log, stderr=log)

    def _leader_first(self) -> list[int]:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                roles = [self.role(server) for server in SERVERS]
                if None not in roles and roles.count("leader") == 1:
                    return sorted(SERVERS, key=lambda server: roles[server] != "leader")
            if any(process.poll() is not None for process in self._processes.values()):
                break
            time.sleep(0.05)
        logs = (path.read_text()[-2000:] for path in sorted(self.directory.glob("*.log")))
        raise RuntimeError("\n".join([f"{self.label} has no leader; its logs end with:", *logs]))

    def leader_address(self) -> str:
        """Waits for a leader, and returns its address for clients."""
        return self.clients[self._leader_first()[0]]

    def _drive(self, targets: list[int], order: list[int], *workload: object) -> dict[str, float]:
        command = [self._driver, self.name, ",".join(self.clients[server] for server in targets)]
        command += [",".join(str(self._processes[server].pid) for server in order)]
        command += map(str, workload)
        env = os.environ | ({"DRIVER_TLS": self._tls} if self._tls else {})
        return json.loads(subprocess.check_output(command, env=env, timeout=TIMEOUT_S))

    def load(self, *workload: object) -> dict[str, float]:
        """Runs a workload of the driver against the leader."""
        order = self._leader_first()
        return self._drive(order, order, *workload)

    def fail_over(self, fault: signal.Signals) -> float:
        """Signals the leader and then restarts it. Returns the milliseconds to the next grant."""
        leader, *followers = order = self._leader_first()
        # A client of the peers stays with its server, so it gets one that survives.
        result = self._drive([*followers, leader], order, "failover", fault.value)
        self._processes[leader].kill()
        self._processes[leader].wait()
        self._start(leader)
        return result["ms"]


class Tenure(System):
    name = "tenure"
    label = "Tenure"

    def __init__(self, directory: Path, driver: Path, program: Path) -> None:
        super().__init__(directory, driver)
        self._program, self._ops = program, addresses()

    def enable_tls(self) -> None:
        command = [self._program.resolve(), "cert", "init", *(f"n{i}" for i in SERVERS)]
        subprocess.run(command, cwd=self.directory, check=True, capture_output=True)
        self._tls = (self.directory / "certs/admin.conf").read_text()

    def command(self, server: int, data: Path) -> list[str | Path]:
        options = {
            "node-id": f"n{server}",
            "data-dir": data,
            "listen": self.clients[server],
            "peers": ",".join(f"n{i}={self.clients[i]}" for i in SERVERS),
            "set": f"ops_listen={self._ops[server]}",
        }
        if self._tls:
            options["config"] = self.directory / f"certs/n{server}.conf"
        return [self._program, "node", *(f"--{key}={value}" for key, value in options.items())]

    def role(self, server: int) -> str | None:
        return raft_role(self._ops[server], "tenure_raft")


class Etcd(System):
    name = "etcd"

    def __init__(self, directory: Path, driver: Path, packages: Path) -> None:
        super().__init__(directory, driver)
        self._program, self._peers = packages / "usr/bin/etcd", addresses()
        self._http, self._metrics = addresses(), addresses()
        version = subprocess.check_output([self._program, "--version"], text=True)
        self.label = f"etcd {version.split()[2]}"

    def command(self, server: int, data: Path) -> list[str | Path]:
        scheme = "https" if self._tls else "http"
        client, peer = f"{scheme}://{self.clients[server]}", f"{scheme}://{self._peers[server]}"
        options = {
            "name": f"n{server}",
            "data-dir": data,
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(f"n{i}={scheme}://{self._peers[i]}" for i in SERVERS),
            "listen-metrics-urls": f"http://{self._metrics[server]}",
        }
        if self._tls:
            # With TLS, gRPC would take a slower path if it shared its port with HTTP.
            options["listen-client-http-urls"] = f"https://{self._http[server]}"
            for side in ("", "peer-"):
                options[f"{side}client-cert-auth"] = "true"
                options[f"{side}key-file"] = self.directory / "key.pem"
                for name in ("cert-file", "trusted-ca-file"):
                    options[side + name] = self.directory / "cert.pem"
        return [self._program, *(f"--{key}={value}" for key, value in options.items())]

    def role(self, server: int) -> str | None:
        return raft_role(self._metrics[server], "etcd_server")


class ZooKeeper(System):
    name = "zookeeper"

    def __init__(self, directory: Path, driver: Path, packages: Path) -> None:
        super().__init__(directory, driver)
        self._jars = packages / "usr/share/java"
        self._peers, self._elections = addresses(), [next(_ports) for _ in SERVERS]
        self._plain = self.clients
        (jar,) = self._jars.glob("zookeeper-[0-9]*.jar")
        self.label = f"ZooKeeper {jar.stem.partition('-')[2]}"

    def enable_tls(self) -> None:
        super().enable_tls()
        # The plain port remains for `role`.
        self.clients = addresses()

    def command(self, server: int, data: Path) -> list[str | Path]:
        settings = {
            # These three have no default. The values are those of ZooKeeper's zoo_sample.cfg.
            "tickTime": 2000,
            "initLimit": 10,
            "syncLimit": 5,
            "dataDir": data,
            "clientPortAddress": HOST,
            "clientPort": self._plain[server].partition(":")[2],
            # The default admits only 60 connections from one machine.
            "maxClientCnxns": 0,
            "admin.enableServer": "false",
            **{f"server.{i + 1}": f"{self._peers[i]}:{self._elections[i]}" for i in SERVERS},
        }
        if self._tls:
            settings["sslQuorum"] = "true"
            settings["secureClientPort"] = self.clients[server].partition(":")[2]
            settings["secureClientPortAddress"] = HOST
            settings["serverCnxnFactory"] = "org.apache.zookeeper.server.NettyServerCnxnFactory"
            for side in ("ssl", "ssl.quorum"):
                settings[f"{side}.keyStore.location"] = self._tls
                settings[f"{side}.trustStore.location"] = self.directory / "cert.pem"
                settings[f"{side}.hostnameVerification"] = "false"
        (data / "myid").write_text(str(server + 1))
        config = data.with_suffix(".cfg")
        config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        # Debian's folder has several bindings for the log. The first wins, and costs nothing.
        class_path = f"{self._jars}/slf4j-nop.jar:{self._jars}/*"
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        # The heap has the size that zkServer.sh gives it.
        return ["java", "-Xmx1000m", "-cp", class_path, main, config]

    def role(self, server: int) -> str | None:
        host, port = self._plain[server].split(":")
        with socket.create_connection((host, int(port)), timeout=5) as connection:
            connection.sendall(b"srvr")
            with connection.makefile() as response:
                match = re.search(r"^Mode: (leader|follower)", response.read(), re.MULTILINE)
        return match[1] if match else None
