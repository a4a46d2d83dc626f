"""PostgreSQL under a real Patroni, configured and operated with the extension's README."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

from pgviews import AS_OWNER

import native
from cluster import free_address
from docpages import parse
from etcdserver import EtcdServer
from paths import ROOT
from pgservers import Database, Installation
from waiting import LIMIT, wait_until

PAGE = "integrations/postgres/README.md"
README = {block.example: block.text for block in parse(PAGE, (ROOT / PAGE).read_text())}
# Patroni allows no shorter TTL. It waits that long after a crash, and after a rejected promotion.
TIMING = {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}
PATRONI_LIMIT = 3 * LIMIT
CLIENT_RULE = "host all all 127.0.0.0/8 trust"


def documented(block: str, setting: str) -> str:
    """Returns the value that a command in the README gives to a setting."""
    return dict(word.partition("=")[::2] for word in shlex.split(README[block]))[setting]


@dataclass
class Deployment:
    """What the servers of a test share."""

    installation: Installation
    python: Path
    root: Path
    etcd: list[EtcdServer]
    etcd_password: str | None = None
    servers: list[DetachedServer] = field(default_factory=list)

    def __post_init__(self) -> None:
        # The installed script names the original Python, which the servers' user may be denied.
        script = self.root / "patronictl"
        script.write_text(f'#!/bin/sh\nexec {self.python} {self.python.parent}/patronictl "$@"\n')
        script.chmod(0o755)

    def start(self, name: str, **options: object) -> Member:
        member = Member(self, name, **options)
        member.start()
        return member

    def bootstrap(self, name: str = "pg1", **options: object) -> Member:
        leader = self.start(name, **options)
        leader.wait_leader()
        wait_until(lambda: name in leader.get("/failsafe"))
        leader.retry("CREATE TABLE IF NOT EXISTS t (id bigint)")
        return leader

    def pair(self, **options: object) -> tuple[Member, Member]:
        leader, replica = self.bootstrap(**options), self.start("pg2", **options)
        replica.wait_following(leader)
        return leader, replica

    def close(self) -> None:
        for server in self.servers:
            server.crash()
            sys.stderr.write(f"--- {server.name}\n{server.log[-12000:]}\n")


class DetachedServer(Database):
    """A server whose postmaster is not a child of the test."""

    def __init__(self, deployment: Deployment, name: str) -> None:
        super().__init__(deployment.root, name)
        self.deployment = deployment
        self.environment = {
            "PATH": f"{deployment.installation.programs}:{deployment.root}:{os.defpath}",
            "LD_LIBRARY_PATH": str(deployment.installation.libraries),
            "HOME": str(deployment.root),
            "PGHOST": self.host,
            "PGPORT": self.port,
            "PGUSER": "postgres",
        }
        self._as_owner = {"cwd": deployment.root, "env": self.environment, **AS_OWNER}
        self.write_private(self._log, "")
        deployment.servers.append(self)

    def write_private(self, path: Path, text: str) -> None:
        path.touch(0o600)
        path.write_text(text)
        shutil.chown(path, self.deployment.root.owner())

    def shell(self, script: str) -> str:
        """Runs commands as an operator on this server's machine, and returns their output."""
        return native.run(["sh", "-ec", f"exec 2>&1; {script}"], **self._as_owner).stdout

    def crash(self) -> None:
        self.shell(f"pg_ctl -D {self.data} -m immediate stop || true")


class Member(DetachedServer):
    """A Patroni and its server."""

    def __init__(
        self, deployment: Deployment, name: str, *, scope: str = "main", stock: bool = False
    ) -> None:
        super().__init__(deployment, name)
        self.api = free_address()
        self.patroni: subprocess.Popen[bytes] | None = None
        self._yaml = deployment.root / f"{name}.yml"
        self.environment["PATRONICTL_CONFIG_FILE"] = str(self._yaml)

        urls = [member.url for member in deployment.etcd]
        etcd = {"hosts": [url.removeprefix("http://") for url in urls]}
        settings = re.sub("http:.*", ",".join(urls), README["config-file"].replace("pg1", name))
        if deployment.etcd_password:
            etcd |= {"username": "patroni", "password": deployment.etcd_password}
            settings += README["password"].replace("/etc/tenure", str(deployment.root))
            self.write_private(deployment.root / "etcd-password", deployment.etcd_password)
        self.write_private(self.config_file, settings)
        config = {
            "scope": scope,
            "name": name,
            "restapi": {"listen": self.api, "connect_address": self.api},
            "etcd3": etcd,
            "watchdog": {"mode": "off"},
            "log": {"deduplicate_heartbeat_logs": True},
            "bootstrap": self._bootstrap_section(stock=stock),
            "postgresql": self._postgresql_section(),
        }
        self.write_private(self._yaml, json.dumps(config))

    def _bootstrap_section(self, *, stock: bool) -> dict[str, object]:
        parameters = {"wal_level": "logical", "max_prepared_transactions": 4}
        # A bootstrap and a clean shutdown need the lease, even on a slow machine.
        parameters["tenure.lease_ttl"] = "10s"
        postgresql = {"use_pg_rewind": True, "parameters": parameters}
        section = {
            "initdb": ["no-sync", "no-locale", {"wal-segsize": "1"}, {"encoding": "UTF8"}],
            "dcs": {**TIMING, "failsafe_mode": True, "postgresql": postgresql},
        }
        if not stock:
            parameters["shared_preload_libraries"] = "pg_tenure"
            check = self._localized(documented("enforce", "postgresql.pre_promote"))
            postgresql["pre_promote"] = self.shell(f"echo {check}").strip()
            section["post_bootstrap"] = 'psql -c "CREATE EXTENSION pg_tenure"'
        return section

    def _postgresql_section(self) -> dict[str, object]:
        manager_command = documented("load", "tenure.manager_command")
        return {
            "listen": self.address,
            "connect_address": self.address,
            "data_dir": str(self.data),
            "pgpass": f"{self.data}.pgpass",
            "basebackup": ["no-sync", {"checkpoint": "fast"}],
            "pg_hba": [CLIENT_RULE, "host replication all 127.0.0.0/8 trust"],
            "authentication": {
                "superuser": {"username": "postgres", "password": "p"},
                "replication": {"username": "replicator", "password": "p"},
            },
            "parameters": {
                "unix_socket_directories": "",
                "shared_buffers": "16MB",
                "fsync": "off",
                "tenure.config_file": str(self.config_file),
                "tenure.manager_command": manager_command.replace("127.0.0.1:8008", self.api),
            },
        }

    def start(self) -> None:
        command = [self.deployment.python, "-m", "patroni", self._yaml]
        with self._log.open("ab") as log:
            self.patroni = subprocess.Popen(command, stdout=log, stderr=log, **self._as_owner)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Stops Patroni. With SIGTERM, Patroni shuts the server down first."""
        self.patroni.send_signal(how)
        self.patroni.wait(LIMIT)

    def crash(self) -> None:
        self.stop(signal.SIGKILL)
        super().crash()

    def replace_etcd(self, old: EtcdServer, new: EtcdServer) -> None:
        """Corrects the files of Patroni and of the extension."""
        addresses = [member.url.removeprefix("http://") for member in (old, new)]
        for file in self._yaml, self.config_file:
            file.write_text(file.read_text().replace(*addresses))

    def _localized(self, command: str) -> str:
        return command.replace("/etc/patroni.yml", str(self._yaml))

    def follow_readme(self, block: str) -> str:
        return self.shell(f"PATRONI_PID={self.patroni.pid}; {self._localized(README[block])}")

    def get(self, path: str) -> dict[str, object]:
        """Returns a response of the REST API, which is empty unless its status is 200."""
        assert self.patroni.poll() is None, f"Patroni has exited on {self.name}"
        connection = http.client.HTTPConnection(self.api, timeout=LIMIT)
        with contextlib.suppress(OSError), contextlib.closing(connection):
            connection.request("GET", path)
            with connection.getresponse() as response:
                body = response.read()
                return json.loads(body) if response.status == http.client.OK else {}
        return {}

    def wait_leader(self) -> None:
        wait_until(
            lambda: self.get("/primary").get("role") == "primary",
            f"{self.name} is the leader",
            PATRONI_LIMIT,
        )

    def wait_following(self, leader: Member) -> None:
        """Waits until Patroni would consider this server for a failover."""

        def is_candidate():
            members = {
                member["name"]: member for member in leader.get("/cluster").get("members", [])
            }
            return (
                members.get(self.name, {}).get("state") == "streaming"
                and self.name in leader.get("/failsafe")
                and self.get("/replica").get("timeline", 0)
                == leader.get("/primary").get("timeline")
            )

        wait_until(is_candidate, f"{self.name} follows {leader.name}", PATRONI_LIMIT)

    def wait_pending_restart(self) -> None:
        wait_until(lambda: self.get("/patroni").get("pending_restart"))

    def wait_promotion_rejected(self) -> None:
        wait_until(lambda: "Promotion cancelled" in self.log, timeout=PATRONI_LIMIT)
        assert self.retry("SELECT pg_is_in_recovery()") == [True]

    def reject_standbys(self) -> None:
        """Stops replication until Patroni next starts the server."""
        (self.data / "pg_hba.conf").write_text(f"{CLIENT_RULE}\n")
        self.execute("SELECT pg_reload_conf()")

        def is_rejecting():
            self.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
            return "no pg_hba.conf entry for replication" in self.log

        wait_until(is_rejecting)
        wait_until(lambda: is_rejecting() and not self.execute("SELECT 1 FROM pg_stat_replication"))

    def restore_copy(self, name: str, *, new_timeline: bool) -> DetachedServer:
        """Starts a backup of this server as a primary, with all of this server's settings."""
        copy = DetachedServer(self.deployment, name)
        self.shell(f"pg_basebackup --no-sync -c fast -D {name}; rm -f {name}/standby.signal")
        if new_timeline:
            self.shell(f"touch {name}/recovery.signal")
        options = f"-p {copy.port} -c restore_command=false"
        copy.shell(f"pg_ctl -D {name} -l {name}.log -o '{options}' start")
        wait_until(lambda: copy.retry("SELECT pg_is_in_recovery()") == [False])
        return copy
