"""Epoch fences at a resource: the epoch record and the fence file."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

import pytest

import tenure
from waiting import LIMIT


def test_epoch_record_rejects_stale_epochs_and_corruption():
    first = tenure.admit_epoch(None, 7)
    assert first.raised
    assert tenure.admit_epoch(first.record, 7) == (first.record, False)
    with pytest.raises(tenure.FencedError) as fenced:
        tenure.admit_epoch(first.record, 6)
    assert fenced.value.token == 7
    assert (
        tenure.read_epoch(None),
        tenure.read_epoch(tenure.admit_epoch(first.record, 9).record),
    ) == (0, 9)
    with pytest.raises(tenure.errors.DataCorruptError):
        tenure.admit_epoch(first.record[:-1], 8)
    for epoch in (0, 1 << 63):
        with pytest.raises(tenure.InvalidArgumentError):
            tenure.admit_epoch(None, epoch)


def test_fence_file_must_be_created_explicitly_and_only_once(tmp_path):
    path = tmp_path / "fence"
    with pytest.raises(tenure.errors.DataLostError, match="fence"):
        tenure.EpochFence(path)
    tenure.EpochFence.create(path)
    with pytest.raises(tenure.errors.ExistsError):
        tenure.EpochFence.create(path)
    with tenure.EpochFence(path) as fence:
        with pytest.raises(tenure.errors.DataLockedError):
            tenure.EpochFence(str(path))
        with fence.enter(5, "a") as entry:
            assert entry.epoch == 5
    with pytest.raises(tenure.ClosedError):
        fence.enter(5)
    path.write_bytes(path.read_bytes()[:-1] + b"\0")
    with pytest.raises(tenure.errors.DataCorruptError):
        tenure.EpochFence(path)


def test_higher_epoch_waits_for_operations_in_flight(tmp_path):
    tenure.EpochFence.create(tmp_path / "fence")
    with tenure.EpochFence(tmp_path / "fence") as fence:
        old = fence.enter(5)
        with pytest.raises(tenure.OperationTimeout):
            fence.enter(6, timeout=0)
        with pytest.raises(tenure.FencedError) as fenced:
            fence.enter(5)
        assert (fenced.value.token, fence.highest()) == (6, 6)
        entered = threading.Event()

        def successor() -> None:
            with fence.enter(6, timeout=LIMIT):
                entered.set()

        thread = threading.Thread(target=successor)
        thread.start()
        assert not entered.is_set()
        old.leave()
        thread.join(LIMIT)
        assert entered.is_set()


@pytest.mark.suite("integration")
def test_forked_child_cannot_enter_the_fence(tmp_path):
    tenure.EpochFence.create(tmp_path / "fence")
    with tenure.EpochFence(tmp_path / "fence") as fence:
        child = os.fork()
        if child == 0:
            try:
                fence.enter(1)
            except tenure.ForkedError:
                os._exit(0)
            os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert fence.highest() == 0


@pytest.mark.suite("integration")
def test_fence_opens_after_a_crash_although_a_forked_child_lives(tmp_path):
    tenure.EpochFence.create(tmp_path / "fence")
    script = """
import os, sys, tenure
fence = tenure.EpochFence(sys.argv[1])
if os.fork() == 0:
    print(flush=True)
    sys.stdin.read()
os._exit(0)
"""
    command = [sys.executable, "-c", script, tmp_path / "fence"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as crashed:
        assert crashed.stdout
        assert crashed.stdout.readline()
        crashed.wait(LIMIT)
        with tenure.EpochFence(tmp_path / "fence") as fence:
            assert fence.highest() == 0
