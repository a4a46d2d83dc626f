"""Backup and restore with ``tenure snapshot``, as described in docs/operations/backup.md."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import socket
import stat
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import tenure
from cluster import (
    TIMING,
    Cluster,
    assert_same_decisions,
    free_address,
    host,
    wait_for_members,
    wait_for_rejection,
)
from dictdb import HALF, PATIENT, Database, Writers, both_have_primaries, wait_registered
from docpages import examples
from fencedwriter import Writer
from shell import COMMAND, tenure_command, values
from waiting import LIMIT, scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

SESSION_TTL_MS = scaled_ms(4_000)
"""The shortest TTL that ``TIMING`` allows. A restore waits this long."""
SETTINGS = {**TIMING, "session_ttl": SESSION_TTL_MS / 1000}
SLOW_MACHINE = {"TENURE_REQUEST_TIMEOUT_MS": str(scaled_ms(30_000))}
ACL = "* * lock read revoke schedule ddl admin\nbatch quota 50%\n"


def snapshot(*arguments):
    """Runs ``tenure snapshot``. Returns the exit status, and the result or error as JSON."""
    ttl = f"--set=session_ttl_ms={SESSION_TTL_MS}"
    result = tenure_command("snapshot", *arguments, ttl, "--json", **SLOW_MACHINE)
    return result.returncode, values(result.stdout or result.stderr)[-1]


def succeeds(*arguments):
    status, result = snapshot(*arguments)
    assert status == 0, result
    return result


@contextlib.contextmanager
def sole_member(data_dir: Path, address: str, **settings) -> Iterator[tenure.Node]:
    """Runs member ``a`` in this process, as the only peer."""
    identity = {"node_id": "a", "data_dir": data_dir, "listen": address, "peers": {"a": address}}
    with tenure.Node(**identity, **{**SETTINGS, **settings}) as node:
        node.wait_ready(timeout=LIMIT)
        yield node


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """Snapshot of a cluster that is no longer running."""
    root, address = tmp_path_factory.mktemp("saved"), free_address()
    with sole_member(root / "a", address):
        succeeds("save", root / "snapshot", "--connect", address)
    return root / "snapshot"


@pytest.mark.suite("variants")
def test_snapshot_larger_than_a_frame_contains_every_acknowledged_grant(tmp_path):
    file = tmp_path / "backup/snapshot"
    file.parent.mkdir()
    # The member snapshots and purges its log meanwhile.
    address, settings = free_address(), {"snapshot_bytes": 1 << 20, "session_ttl": LIMIT}
    with sole_member(tmp_path / "a", address, **settings) as node:
        succeeds("save", file, "--connect", address)
        grants = [node.acquire(f"{n:01000}", metadata="m" * 1000) for n in range(600)]
        result = succeeds("save", file, "--connect", address)
    assert (result["locks"], result["last_token"]) == (len(grants), grants[-1].token)
    assert result["bytes"] == file.stat().st_size > 1 << 20
    assert (stat.S_IMODE(file.stat().st_mode), list(file.parent.iterdir())) == (0o600, [file])
    assert succeeds("status", file) == result
    assert re.search(r"^locks: +600$", tenure_command("snapshot", "status", file).stdout, re.M)


def test_failed_save_leaves_the_file_unchanged(tmp_path):
    file, link, address = tmp_path / "snapshot", tmp_path / "link", free_address()
    file.write_text("an older backup")
    link.symlink_to(file)
    with sole_member(tmp_path / "a", address) as node:
        for path in (link, tmp_path, tmp_path / "missing/snapshot"):
            status, error = snapshot("save", path, "--connect", address)
            assert (status, f"cannot write snapshot {path}:" in error["message"]) == (1, True)
        node.admin.set_acl("* * lock read revoke schedule\nops * admin")
        status, error = snapshot("save", file, "--connect", address)
        assert (status, error["error"]) == (1, "FORBIDDEN")
    assert (file.read_text(), link.is_symlink()) == ("an older backup", True)


def test_save_replaces_only_a_snapshot_or_an_empty_file(tmp_path):
    file, address = tmp_path / "a.conf", free_address()
    with sole_member(tmp_path / "a", address):
        file.write_text("node_id = a\n")
        status, error = snapshot("save", file, "--connect", address)
        assert (status, "is not a snapshot" in error["message"]) == (1, True)
        assert file.read_text() == "node_id = a\n"
        file.write_text("")
        for _ in range(2):
            assert succeeds("save", file, "--connect", address) == succeeds("status", file)


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        pytest.param(lambda data: b"", "DATA_CORRUPT", id="empty"),
        pytest.param(lambda data: data[:-1], "DATA_CORRUPT", id="truncated"),
        pytest.param(lambda data: data + b"\n", "DATA_CORRUPT", id="extended"),
        pytest.param(lambda data: data.replace(b"tenure", b"Tenure"), "DATA_CORRUPT", id="changed"),
        pytest.param(lambda data: b"SQLite format 3\0" + data, "DATA_FOREIGN", id="foreign"),
    ],
)
def test_bad_file_is_rejected_and_nothing_is_created(saved, tmp_path, damage, expected):
    file = tmp_path / "snapshot"
    file.write_bytes(damage(saved.read_bytes()))
    for action in (["status"], ["restore", "--node-id=a", "--data-dir", tmp_path / "a"]):
        status, error = snapshot(*action, file)
        assert (status, error["error"], str(file) in error["message"]) == (1, expected, True)
    assert list(tmp_path.iterdir()) == [file]


def test_restore_rejects_a_used_directory_another_cluster_and_a_running_member(saved, tmp_path):
    def rejection(data_dir, *options):
        return snapshot("restore", saved, "--node-id=a", "--data-dir", data_dir, *options)[1]

    used = saved.parent / "a"
    before = {file: file.read_bytes() for file in used.iterdir()}
    assert rejection(used)["error"] == "EXISTS"
    assert {file: file.read_bytes() for file in used.iterdir()} == before
    assert rejection(tmp_path / "a", "--set=cluster_id=other")["error"] == "DATA_FOREIGN"
    assert "tokens_above" in rejection(tmp_path / "a", f"--tokens-above={2**63}")["message"]
    with sole_member(used, succeeds("status", saved)["members"]["a"]):
        assert "member a is reachable" in rejection(tmp_path / "a")["message"]
    assert not list(tmp_path.iterdir())


def test_restore_repeats_no_tick_epoch_or_id_from_after_the_snapshot(tmp_path):
    file, address, ticks, runs = tmp_path / "snapshot", free_address(), [], []

    def run_ticks(node):
        with node.orchestrator() as orchestrator:
            enough = len(ticks) + 2

            @orchestrator.task("record")
            def record(task):
                ticks.append(task.tick)
                runs.append(task.run)

            wait_until(lambda: len(ticks) >= enough, "two ticks have run")

    with sole_member(tmp_path / "old", address) as node:
        with node.orchestrator() as orchestrator:
            orchestrator.schedule(
                "s", "record", every=1, scope="singleton", misfire={"run_all": 100}
            )
            orchestrator.run_now("s")
        with node.granter("controller") as granter:
            granter.promote("known", "old-primary")
            succeeds("save", file, "--connect", address)
            epoch = max(granter.promote(key, "new-primary") for key in ("known", "unknown"))
        run_ticks(node)
        claimed = node.once("report", tick := time.time())
    restored = succeeds("restore", file, "--node-id=a", "--data-dir", tmp_path / "new")
    assert restored["last_token"] > claimed.token
    with sole_member(tmp_path / "new", free_address()) as node, node.gate("writes") as gate:
        assert node.once("report", tick) is None
        assert node.once("report", time.time()).token > restored["last_token"]
        run_ticks(node)
        assert len(set(ticks)) == len(set(runs)) == len(ticks)
        with node.granter("controller") as granter:
            with pytest.raises(tenure.errors.NotHolderError):
                granter.heartbeat("known", ttl=LIMIT, nonce=gate.next_nonce())
            assert min(granter.promote(key, "primary") for key in ("known", "unknown")) > epoch
            lease = granter.heartbeat("known", ttl=scaled(30.0), nonce=gate.next_nonce())
            gate.heartbeat(lease.epoch, ttl=lease.ttl, nonce=lease.nonce)


@pytest.mark.suite("variants")
def test_old_members_are_shut_down_even_if_they_joined_after_the_snapshot(tmp_path):
    file = tmp_path / "snapshot"
    with Cluster(tmp_path, 2, timing=SETTINGS) as cluster:
        cluster.leader()
        before = succeeds("save", file, "--connect", cluster.addresses[0])
        late = cluster.start_member("n2", free_address(), peers=None, seeds=cluster.addresses)
        cluster.members.append(late)
        wait_for_members(late, "n0", "n1", "n2")
        wait_until(lambda: all(m["voter"] for m in late.admin.members()), "n2 is a voter")
        for i in range(3):
            cluster.kill(i)
        cluster.wipe("n0")
        after = succeeds("restore", file, "--node-id=n0", "--data-dir", tmp_path / "n0")
        assert after["incarnation"] != before["incarnation"]
        cluster.restart(0)
        for i in (2, 1):
            assert "restored without it" in wait_for_rejection(cluster.restart(i, wait=False))
        wait_for_members(cluster[0], "n0")

        cluster.kill(1)
        cluster.wipe("n1")
        cluster.restart(1, peers=None, seeds=[cluster.addresses[0]])
        assert_same_decisions(cluster[0], cluster[1])


class Shell:
    """Runs scripts in one directory. Their background processes run until :meth:`kill`."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.groups = directory, []

    def run(self, script: str) -> None:
        path = f"{Path(COMMAND[0]).parent}:{os.environ['PATH']}"
        log = self.directory / "shell.log"
        with log.open("a") as output:
            shell = subprocess.Popen(
                ["bash", "-ec", script.replace("127.0.0.1:7", f"{host()}:17")],
                cwd=self.directory,
                env={**os.environ, **SLOW_MACHINE, "PATH": path},
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.groups.append(shell.pid)
        assert shell.wait(3 * LIMIT) == 0, log.read_text()

    def kill(self) -> None:
        while self.groups:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.groups.pop(), signal.SIGKILL)


@pytest.fixture
def shell(tmp_path):
    shell = Shell(tmp_path)
    yield shell
    shell.kill()


@pytest.mark.suite("slow")
def test_backup_guide_commands_work(shell):
    (script,) = examples("backup")
    shell.run(script)


BOOTSTRAP = """
mkdir data
peers=a=127.0.0.1:7001,b=127.0.0.1:7002,c=127.0.0.1:7003
for peer in ${peers//,/ }; do
  tenure node --node-id ${peer%=*} --data-dir data/${peer%=*} --listen ${peer#*=} --peers $peers &
done
until tenure status --connect 127.0.0.1:7001; do sleep 1; done
"""


TLS_BACKUP = """
tenure cert init a
mkdir data
tenure node --config certs/a.conf --data-dir data/a --listen 127.0.0.1:7001 \\
  --peers a=127.0.0.1:7001 &
member=$!
export TENURE_CONFIG=certs/admin.conf TENURE_CONNECT=127.0.0.1:7001
until tenure status; do sleep 1; done
echo 'admin * read lock admin' | tenure acl set -
tenure snapshot save backup.snapshot
kill $member; wait $member
rm -r data/a

tenure snapshot restore backup.snapshot --config certs/a.conf --data-dir data/a
tenure node --config certs/a.conf --data-dir data/a --listen 127.0.0.1:7001 \\
  --peers a=127.0.0.1:7001 &
until tenure acl show > restored.acl; do sleep 1; done
"""


@pytest.mark.suite("slow")
def test_snapshot_is_saved_and_restored_with_certificates_from_the_command(shell, tmp_path):
    shell.run(TLS_BACKUP)
    assert (tmp_path / "restored.acl").read_text().strip() == "admin * read lock admin"
    plain = tenure_command("snapshot", "save", tmp_path / "plain", "--connect", f"{host()}:17001")
    assert (plain.returncode != 0, "TLS" in plain.stderr) == (True, True)


@pytest.mark.suite("slow")
@pytest.mark.parametrize("interface", ["command", "python"])
def test_shards_that_moved_after_the_snapshot_are_assigned_and_confirmed(tmp_path, interface):
    file, address, moved = tmp_path / "snapshot", free_address(), f"0-{HALF}"
    key = "b"  # Its slot is in the lower half.

    def shard(*arguments, noun="shard"):
        result = tenure_command(noun, *arguments, "--json", "--connect", address, **SLOW_MACHINE)
        assert result.returncode == 0, result
        return values(result.stdout)[-1]

    with contextlib.ExitStack() as member:
        member.enter_context(sole_member(tmp_path / "old", address))
        with Database([address], ["s1", "s2", "s3", "s4"]) as db:
            configure(db)
            db.put(key, 1)
            succeeds("save", file, "--connect", address)
            shard("migrate", moved, "g2", "--wait")
            db.put(key, 2)
            member.close()
            succeeds("restore", file, "--node-id=a", "--data-dir", tmp_path / "new")
            member.enter_context(sole_member(tmp_path / "new", address))
            assert [row["group"] for row in shard("list")["ranges"]] == ["g1", "g2"]
            if interface == "command":
                assert shard("assign", moved, "g2") == {"assigned": moved, "group": "g2"}
                assert shard("confirm", noun="group") == {"confirmed": True}
            else:
                with (
                    tenure.connect(address, request_timeout=LIMIT) as node,
                    node.shards() as shards,
                ):
                    shards.assign(moved, "g2")
                    node.groups.confirm()
            assert {row["group"] for row in shard("list")["ranges"]} == {"g2"}
            assert db.get(key) == 2
            db.put(key, 3)


def is_listening(address):
    ip, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((ip, int(port))) == 0


def configuration(addresses):
    """Returns the ACL, the schedules, the catalog and the shards' owners."""
    with tenure.connect(addresses, request_timeout=scaled(30.0)) as client:
        wait_until(
            lambda: sum(member.voter for member in client.admin.members()) == 3,
            "the cluster has three voters",
        )
        with client.shards() as shards:
            owners = wait_until(lambda: [shards.locate(n).group for n in (0, HALF, HALF + 1)])
        with client.orchestrator(drive=False) as orchestrator:
            definitions = [schedule["definition"] for schedule in orchestrator.schedules()]
        schedules = {definition["id"]: definition["cron"] for definition in definitions}
        rows = client.admin.execute("SHOW OBJECTS").dicts()
        objects = {row["name"]: row["payload"] for row in rows}
        return client.admin.acl(), schedules, objects, owners


def configure(db):
    node = db["s1"].node
    admin, shards = node.admin, db["s1"].shards
    admin.set_acl(ACL)
    admin.execute("CREATE COLLECTION orders AS 'id int'")
    nightly = '{"cron": "0 3 * * *", "scope": "singleton", "tasks": [{"kind": "compact"}]}'
    admin.execute(f"CREATE SCHEDULE nightly AS '{nightly}'")
    wait_registered(node, *db.servers)
    node.groups.create("g1", ["s1", "s2"], mode="sync", **PATIENT)
    node.groups.create("g2", ["s3", "s4"], mode="sync", **PATIENT)
    shards.define(owners={"g1": f"0-{HALF}", "g2": f"{HALF + 1}-16383"})
    wait_until(lambda: both_have_primaries(node), "both groups have a primary")


@pytest.mark.suite("slow")
def test_cluster_is_restored_twice_by_its_help_text_after_all_disks_are_destroyed(shell, tmp_path):
    help_text = tenure_command("snapshot", "restore", "--help").stdout
    procedure = help_text[help_text.index("To restore a cluster") :]
    commands = "\n".join(line for line in procedure.splitlines() if line.startswith("    "))
    addresses = [f"{host()}:{port}" for port in (17001, 17002, 17003)]
    expected = (ACL, {"nightly": "0 3 * * *"}, {"orders": "id int"}, ["g1", "g1", "g2"])

    def destroy_and_restore():
        shell.kill()
        wait_until(lambda: not any(map(is_listening, addresses)), "the members have exited")
        shutil.rmtree(tmp_path / "data")
        shell.run(commands)

    def assert_restored():
        assert configuration(addresses) == expected
        assert {key: db.get(key) for key in writers.written} == writers.written
        # A later write would hide a lost one, so look for each in the primary's log.
        for key, last in writers.written.items():
            owner = wait_until(lambda k=key: (o := db["s1"].shards.locate(k)).node and o)
            log = db[owner.node].snapshot()[owner.group]
            assert {record.values.get(key) for record in log.records} >= set(range(1, last + 1))

    shell.run(BOOTSTRAP)
    with Database(addresses, ["s1", "s2", "s3", "s4"]) as db:
        configure(db)
        with contextlib.closing(Writer(addresses, tmp_path / "table")) as first:
            with Writers(db, ["a", "b"]) as writers:
                writers.wait_for_progress()
                acknowledged = wait_until(lambda: first.tokens[-1:])[0]
                result = succeeds("save", tmp_path / "backup.snapshot", "--connect", addresses[1])
                assert result["last_token"] >= acknowledged
                # The snapshot lacks this epoch, and the writes in it.
                db["s1"].node.groups.switchover("g1", timeout=LIMIT)
                writers.wait_for_progress()
                first.wait_for_progress()
                destroy_and_restore()
                # The client and the database servers follow the cluster without a restart.
                first.wait_for_progress()
                writers.wait_for_progress()
            assert_restored()
            # They are now pinned to an incarnation that the snapshot does not know.
            disks = {name: db.crash(name)[0] for name in list(db.servers)}
            destroy_and_restore()
        for name, disk in disks.items():
            db.start(name, disk)
        assert_restored()
    with contextlib.closing(Writer(addresses, tmp_path / "table")) as second:
        second.wait_for_progress()
    tokens = first.tokens + second.tokens
    assert (tokens, first.fenced, second.fenced) == (sorted(set(tokens)), 0, 0)
