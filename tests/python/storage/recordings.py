"""Records data directories and a backup in which every feature has stored something.

``python recordings.py FOLDER`` writes the archives that FOLDER lacks, with the build that
``import tenure`` finds. Each archive also has ``expected.json``: what that build has shown of them.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import tenure
from cluster import free_address
from idlehost import IdleHost
from waiting import LIMIT, wait_until

HOUR = 3600.0
MEMBERS = {"durable-full": ["n0"], "cluster-full": ["n0", "n1", "n2"]}
KINDS = ["table", "index"]
ACL = "* * lock schedule ddl admin\n* tenure/catalog lock\n* tenure/group/* serve\n"


def open_nodes(stack, path, names, **settings):
    """Opens a durable node, or the members of a cluster, on the data directories in ``path``."""
    addresses = {name: free_address() for name in names}
    peers = ",".join(f"{name}={address}" for name, address in addresses.items())
    nodes = []
    for name in names:
        cluster = {"listen": addresses[name], "peers": peers} if len(names) > 1 else {}
        node = tenure.Node(
            node_id=name,
            data_dir=str(path / name),
            session_ttl=HOUR,
            request_timeout=LIMIT,
            wal_segment_bytes=1 << 16,
            **cluster,
            **settings,
        )
        nodes.append(stack.enter_context(node))
    for node in nodes:
        node.wait_ready(timeout=LIMIT)
    return nodes, ",".join(addresses.values())


def observe(node):
    """Returns what a user sees of everything that :func:`fill` has stored."""
    effects = []
    catalog = node.catalog(position=None, kinds=KINDS, apply=lambda b: effects.extend(b.effects))
    with catalog, catalog.lease():
        objects = sorted([e.kind, e.name, e.payload.decode()] for e in effects)
    with node.orchestrator(drive=False) as orch:
        schedules = {row["definition"]["id"]: row["definition"]["cron"] for row in orch.schedules()}
        runs = {name: [[r["run"], r["state"]] for r in orch.history(name)] for name in schedules}
    return {
        "locks": {
            lock.key.decode(): [[holder.token, holder.metadata.decode()] for holder in lock.holders]
            for lock in node.locks("kept/")
        },
        "jobs": [[tick.job.decode(), tick.token] for tick in node.job_ticks()],
        "issued": [
            [lease.key.decode(), lease.holder, lease.epoch] for lease in node.issued_leases()
        ],
        "groups": sorted([row["name"], row["mode"]] for row in node.groups.list()),
        "acl": node.admin.acl() if node.status()["engine"] != "durable" else None,
        "catalog": objects,
        "schedules": schedules,
        "runs": runs,
    }


def fill(stack, node, orch, catalog, half):
    """Stores a row of each kind. Whatever holds one stays open."""
    keep = stack.enter_context
    keep(node.acquire(f"kept/{half}/exclusive", ttl=HOUR, metadata=half))
    keep(node.acquire(f"kept/{half}/shared", ttl=HOUR, mode="shared"))
    keep(node.acquire_all([f"kept/{half}/{name}" for name in "ab"], ttl=HOUR))
    node.once(half, 1_700_000_000)
    keep(node.granter(f"granter/{half}", ttl=HOUR)).promote(f"issued/{half}", "server")
    gate = keep(node.gate(half))
    gate.hold(f"lease/{half}", ttl=HOUR)
    assert gate.wait(timeout=LIMIT)

    orch.set_budget(half, 2)
    orch.schedule(half, "work", cron="0 3 29 2 *", zone="UTC", scope="singleton")
    for count in (1, 2):
        orch.run_now(half)
        wait_until(lambda count=count: len(orch.history(half)) == count, "the run has finished")
    with catalog.change(wait=LIMIT) as change:
        change.create("table", half, b"columns")
        change.create("index", f"{half}_index", b"key", on=half)

    replica = keep(node.replica(half, IdleHost()))
    replica.wait_registered(timeout=LIMIT)
    node.groups.create(half, [node.node_id])
    wait_until(replica.check, "the group has a primary")


def write(name, path):
    """Fills the directories, and dies. One half is in their snapshots, the other in their logs."""
    stack = contextlib.ExitStack()
    nodes, addresses = open_nodes(stack, path, MEMBERS[name], snapshot_bytes=1 << 16)
    node = nodes[0]
    if len(nodes) > 1:
        node.admin.set_acl(ACL)
        # Only a client is charged for its rows.
        node = tenure.connect(addresses, node_id="app", session_ttl=HOUR, request_timeout=LIMIT)
    orch = node.orchestrator()
    orch.task("work")(lambda task: None)
    catalog = stack.enter_context(node.catalog(position=None, kinds=KINDS, apply=lambda _: None))
    fill(stack, node, orch, catalog, "first")
    for _ in range(80):
        with node.lock("busy", metadata=b"x" * 900, timeout=LIMIT):
            pass
    fill(stack, node, orch, catalog, "second")
    if len(nodes) > 1:
        command = [sys.executable, "-m", "tenure", "--connect", addresses, "snapshot", "save"]
        subprocess.run([*command, path / "backup"], check=True)
    orch.close()
    catalog.close()
    seen = observe(node)
    with node.lock("counter", timeout=LIMIT) as grant:
        (path / "expected.json").write_text(json.dumps({"token": grant.token, "seen": seen}))
    os.kill(os.getpid(), 9)


def pack(path, archive):
    with tarfile.open(archive, "x:xz") as files:
        for file in sorted(path.rglob("*")):
            # Without the clock file, the node assumes on any machine that no time has passed.
            if file.is_file() and file.name != "clock":
                entry = tarfile.TarInfo(str(file.relative_to(path)))
                entry.size = file.stat().st_size
                files.addfile(entry, io.BytesIO(file.read_bytes()))


def unpack(archive, path):
    with tarfile.open(archive) as files:
        for file in files:
            (path / file.name).parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            (path / file.name).write_bytes(files.extractfile(file).read())


def record(folder):
    for name in MEMBERS:
        archive = folder / f"{name}.tar.xz"
        if not archive.exists():
            with tempfile.TemporaryDirectory() as path:
                writer = subprocess.run([sys.executable, __file__, name, path], check=False)
                assert writer.returncode == -9
                if (backup := Path(path, "backup")).exists():
                    shutil.move(backup, folder / f"{name}.backup")
                pack(Path(path), archive)


if __name__ == "__main__":
    match sys.argv[1:]:
        case [folder]:
            record(Path(folder))
        case [name, path]:
            write(name, Path(path))
