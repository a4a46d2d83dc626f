"""Durable nodes: state survives a restart, and foreign or damaged directories are rejected."""

from __future__ import annotations

import fcntl
import os
import shutil

import pytest

import tenure
from waiting import LIMIT, wait_until


@pytest.fixture
def data_dir(tmp_path):
    return tmp_path / "n"


def test_tokens_and_node_id_survive_a_restart(data_dir):
    with tenure.Node(data_dir=data_dir) as node:
        assert (node.durable, node.status()["engine"]) == (True, "durable")
        name = node.node_id
        with node.lock("k") as grant:
            first = grant.token
    with tenure.Node(data_dir=str(data_dir)) as node:
        assert node.node_id == name
        assert list(node.locks()) == [], "closing a node releases its locks"
        with node.lock("k") as grant:
            assert grant.token > first


def test_killed_nodes_locks_expire_and_its_tokens_are_not_reused(data_dir, start):
    code = (
        "import sys, tenure\n"
        "node = tenure.Node(data_dir=sys.argv[1], session_ttl=600.0)\n"
        "grants = [node.acquire(f'k{i}', ttl=600.0 if i else 1.0) for i in range(20)]\n"
        "print(grants[-1].token, flush=True)\n"
        "sys.stdin.read()\n"
    )
    holder = start(code, str(data_dir))
    last = int(holder.line())
    holder.kill()
    with tenure.Node(data_dir=data_dir) as node:
        assert len(node.locks()) >= 19, "acknowledged grants survive a kill"
        assert node.holder("k1").token <= last
        assert node.try_acquire("k1") is None
        taken = node.acquire("k0", timeout=LIMIT)
        assert taken.token > last
        taken.release()
        wait_until(lambda: len(node.locks()) == 19)


def test_directory_in_use_is_rejected(data_dir):
    with tenure.Node(data_dir=data_dir), pytest.raises(tenure.errors.DataLockedError) as raised:
        tenure.Node(data_dir=data_dir)
    assert str(data_dir) in str(raised.value)
    tenure.Node(data_dir=data_dir).close()


def test_forked_child_does_not_keep_the_directory_locked(data_dir, program):
    code = (
        "import os, sys, warnings, tenure\n"
        "warnings.simplefilter('ignore', DeprecationWarning)\n"
        "node = tenure.Node(data_dir=sys.argv[1]); grant = node.acquire('k')\n"
        "stay, leave = os.pipe()\n"
        "child = os.fork()\n"
        "if child == 0:\n"
        "    os.close(leave); os.read(stay, 1); sys.exit(0)\n"
        "grant.release(); node.close()\n"
        "with tenure.Node(data_dir=sys.argv[1]) as again, again.lock('k'): "
        "print(os.waitpid(child, os.WNOHANG)[0])\n"
        "os.close(leave)\n"
        "assert os.waitpid(child, 0)[1] == 0\n"
    )
    result = program(code, str(data_dir))
    assert (result.returncode, result.stdout) == (0, "0\n"), result.stderr


def test_foreign_directory_is_rejected(data_dir):
    tenure.Node(data_dir=data_dir, node_id="a1", cluster_id="one").close()
    for other in ({"node_id": "b1", "cluster_id": "one"}, {"node_id": "a1", "cluster_id": "two"}):
        with pytest.raises(tenure.errors.DataForeignError) as raised:
            tenure.Node(data_dir=data_dir, **other)
        assert str(data_dir) in str(raised.value)
    tenure.Node(data_dir=data_dir, node_id="a1", cluster_id="one").close()


def test_directory_with_a_missing_file_is_rejected(data_dir):
    with tenure.Node(data_dir=data_dir) as node, node.lock("k") as first:
        pass
    logs = sorted(data_dir.glob("wal-*"))
    # Removing only the last log file loses nothing: it is preallocated and still empty.
    for lost in ([data_dir / "identity"], [data_dir / "state.redb"], logs[:1], logs):
        kept = {path: path.read_bytes() for path in lost}
        for path in lost:
            path.unlink()
        with pytest.raises(
            (tenure.errors.DataLostError, tenure.errors.DataCorruptError), match=str(data_dir)
        ):
            tenure.Node(data_dir=data_dir)
        assert not any(path.exists() for path in lost), "missing files must not be recreated"
        for path, content in kept.items():
            path.write_bytes(content)
    with tenure.Node(data_dir=data_dir) as node, node.lock("k") as grant:
        assert grant.token > first.token


@pytest.mark.parametrize("ending", ["node.close()", "os.kill(os.getpid(), 9)"])
def test_node_with_a_bad_last_sector_is_rejected_and_starts_over(data_dir, program, ending):
    code = (
        "import os, sys, tenure\n"
        "node = tenure.Node(data_dir=sys.argv[1])\n"
        "grants = [node.acquire(f'k{i}') for i in range(50)]\n"
        "print(grants[-1].token, flush=True)\n"
    )
    last = int(program(code + ending, str(data_dir)).stdout)
    log = min(data_dir.glob("wal-*"))
    content = bytearray(log.read_bytes())
    # The sector of the last grant but one, whose sync the last grant has followed.
    start = content.index(b"k48") // 4096 * 4096
    content[start:] = bytes(len(content) - start)
    log.write_bytes(content)
    with pytest.raises(tenure.errors.DataCorruptError, match=f"{log}: .*marker file"):
        tenure.Node(data_dir=data_dir)

    data_dir.rename(data_dir.with_name("damaged"))
    data_dir.with_name(f".{data_dir.name}.tenure").unlink()
    with tenure.Node(data_dir=data_dir) as node, node.lock("k") as grant:
        assert grant.token > last


def test_unusable_data_dir_is_left_untouched(tmp_path):
    with pytest.raises(tenure.Error) as raised:
        tenure.Node(data_dir=tmp_path / "absent", data_dir_create=False)
    assert isinstance(raised.value, (tenure.errors.DataLostError, tenure.errors.IoError))
    assert list(tmp_path.iterdir()) == []
    file = tmp_path / "file"
    file.write_text("not a directory")
    with pytest.raises(
        (tenure.errors.IoError, tenure.errors.DataForeignError, tenure.errors.DataLostError)
    ) as raised:
        tenure.Node(data_dir=file)
    assert str(file) in str(raised.value)
    assert file.read_text() == "not a directory"
    unrelated = tmp_path / "strange"
    unrelated.mkdir()
    (unrelated / "precious.txt").write_text("somebody's")
    with pytest.raises((tenure.errors.DataForeignError, tenure.errors.DataLostError)):
        tenure.Node(data_dir=unrelated)
    assert os.listdir(unrelated) == ["precious.txt"]


def test_gate_epoch_survives_a_restart(data_dir):
    with tenure.Node(data_dir=data_dir) as node, node.gate("w") as gate:
        gate.heartbeat(9, ttl=60.0, nonce=gate.next_nonce())
    with tenure.Node(data_dir=data_dir) as node, node.gate("w") as gate:
        assert not gate.check(), "the gate must start closed"
        with pytest.raises(tenure.FencedError) as fenced:
            gate.heartbeat(8, ttl=60.0, nonce=gate.next_nonce())
        assert fenced.value.token == 9
        gate.heartbeat(9, ttl=60.0, nonce=gate.next_nonce())


def test_wiped_directory_is_rejected(data_dir):
    tenure.Node(data_dir=data_dir).close()
    shutil.rmtree(data_dir)
    with pytest.raises(tenure.errors.DataLostError, match="shows that it was initialized"):
        tenure.Node(data_dir=data_dir)


def test_member_keeps_only_its_marker_outside_its_directory(member, tmp_path):
    assert sorted(os.listdir(tmp_path)) == [".a.tenure", "a"]


@pytest.mark.parametrize("is_new", [True, False])
def test_lock_file_excludes_other_machines(data_dir, is_new):
    """Of the two locks, a network file system shows another machine only that of the file."""
    data_dir.mkdir(0o700)
    if not is_new:
        tenure.Node(data_dir=data_dir).close()
    with (data_dir / "lock").open("a") as other_machine:
        fcntl.flock(other_machine, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with pytest.raises(tenure.errors.DataLockedError):
            tenure.Node(data_dir=data_dir).close()
        fcntl.flock(other_machine, fcntl.LOCK_UN)
        with tenure.Node(data_dir=data_dir), pytest.raises(BlockingIOError):
            fcntl.flock(other_machine, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(other_machine, fcntl.LOCK_EX | fcntl.LOCK_NB)
