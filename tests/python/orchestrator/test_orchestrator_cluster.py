"""Orchestrators in a cluster: consistent state, restarts and quorum loss."""

from __future__ import annotations

import contextlib
import gc
import threading
from datetime import datetime, timezone

import pytest

import tenure
from cluster import TIMING, free_address
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")


class Members:
    """Nodes of one cluster in this process.

    Each has an orchestrator with a handler for ``work``.
    """

    def __init__(self, directory, count, **settings):
        self.settings = {**TIMING, **settings}
        names = [f"n{i}" for i in range(count)]
        self.directory, self.listen = directory, {name: free_address() for name in names}
        self.peers = ",".join(f"{name}={address}" for name, address in self.listen.items())
        self.ran: list[datetime] = []
        self.nodes: dict[str, tenure.Node] = {}
        self.orchs: dict[str, tenure.orchestrator.Orchestrator] = {}
        self.start(*names)

    def open(self, name):
        """Opens a node. Returns ``None`` while its directory is still locked by a closed one."""
        gc.collect()
        settings = {
            "node_id": name,
            "data_dir": str(self.directory / name),
            "listen": self.listen[name],
            "peers": self.peers,
        }
        try:
            return tenure.Node(**settings, **self.settings)
        except tenure.errors.DataLockedError:
            return None

    def start(self, *names):
        for name in names:
            self.nodes[name] = wait_until(
                lambda name=name: self.open(name), "the data directory is unlocked"
            )
        for name in names:
            self.nodes[name].wait_ready(timeout=LIMIT)
            self.orchs[name] = self.nodes[name].orchestrator()
            self.orchs[name].task("work")(lambda task: self.ran.append(task.tick))

    def stop(self, *names):
        for name in names:
            with contextlib.suppress(tenure.OperationTimeout, tenure.UnavailableError):
                if name in self.orchs:
                    self.orchs.pop(name).close(timeout=self.close_timeout())
        for name in names:
            timeout = self.close_timeout()
            with contextlib.suppress(tenure.OperationTimeout, tenure.UnavailableError):
                self.nodes.pop(name).close(timeout=timeout)

    def close_timeout(self):
        """Without a quorum a member cannot close its session, so waiting is pointless."""
        return LIMIT if 2 * len(self.nodes) > len(self.listen) else 0.2

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop(*list(self.nodes))


@pytest.mark.suite("slow")
def test_members_agree_after_a_restart_and_no_tick_reruns(tmp_path):
    after = datetime(2026, 3, 28, tzinfo=timezone.utc)
    with Members(tmp_path, 3) as members:
        # This function keeps no reference to an orchestrator, so that closed members can be freed.
        members.orchs["n1"].schedule(
            "s", "work", every=1, scope="singleton", misfire={"run_all": 2}
        )
        members.orchs["n1"].schedule(
            "nightly",
            "work",
            cron="30 2 * * *",
            zone="Europe/Berlin",
            scope="singleton",
            enabled=False,
        )
        wait_until(lambda: len(members.ran) >= 4, "several ticks run")
        members.orchs["n2"].pause("s", note="restart")
        wait_until(lambda: members.orchs["n0"].get("s")["runs"] == [], "active runs finish")

        def snapshot(each):
            return each.history("s"), each.next_fires("nightly", after=after), each.get("s")

        def agreed_snapshot():
            first, *others = [snapshot(each) for each in members.orchs.values()]
            return first if all(each == first for each in others) else None

        before = wait_until(agreed_snapshot, "all members agree")
        history, fires, entry = before
        assert len(fires) == 10
        assert [f"{fire:%d %H:%M}" for fire in fires[:3]] == ["28 01:30", "29 01:00", "30 00:30"]
        succeeded = {record["tick"] for record in history if record["state"] == "succeeded"}
        assert len(succeeded) >= 4
        assert succeeded <= set(members.ran)
        assert entry["paused"]["note"] == "restart"

        members.stop("n0", "n1", "n2")
        members.start("n0", "n1", "n2")
        assert wait_until(lambda: agreed_snapshot() == before, "the state survives the restart")
        first = len(members.ran)
        members.orchs["n0"].resume("s")
        wait_until(lambda: len(members.ran) >= first + 3, "ticks resume")
    assert members.ran == sorted(set(members.ran)), "a tick ran twice"


def test_member_without_quorum_starts_no_run_and_reports_unavailable(tmp_path):
    with Members(tmp_path, 2, request_timeout=scaled(1.0)) as members:
        orch = members.orchs["n0"]
        wait_until(lambda: orch.schedule("s", "work", every=1, scope="singleton"))
        wait_until(lambda: orch.schedule("busy", "work", scope="singleton", budgets={"none": 1}))
        wait_until(lambda: len(members.ran) >= 2, "ticks run")
        members.stop("n1")
        quorum_lost = datetime.now(timezone.utc)
        # Without a quorum the member cannot know whether "busy", "paused" or "no such run" is true.
        requests = [
            lambda: orch.run_now("busy", key="k"),
            lambda: orch.cancel(1),
            lambda: orch.set_budget("none", 1),
        ]
        for request in requests:
            with pytest.raises(tenure.UnavailableError):
                request()
        # Several ticks became due while the requests timed out.
        assert max(members.ran) <= quorum_lost
        members.start("n1")
        wait_until(lambda: max(members.ran) > quorum_lost, "ticks resume")
        run = wait_until(lambda: orch.run_now("busy", key="k"), "the run is accepted")
        assert wait_until(lambda: members.orchs["n1"].run_now("busy", key="k")) == run
    assert len(members.ran) == len(set(members.ran)), "a tick ran twice"


def test_concurrent_requests_with_the_same_key_create_one_run(tmp_path):
    with Members(tmp_path, 3, request_timeout=LIMIT) as members:
        members.orchs["n0"].schedule("s", "work", scope="singleton")
        barrier, runs = threading.Barrier(3), []

        def request_run(orch):
            barrier.wait(LIMIT)
            runs.append(orch.run_now("s", key="deploy-7"))

        threads = [
            threading.Thread(target=request_run, args=(orch,)) for orch in members.orchs.values()
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(runs) == 3
        assert len(set(runs)) == 1
        wait_until(
            lambda: members.orchs["n2"].run(runs[0])["state"] == "succeeded", "the run succeeds"
        )
        assert len(members.ran) == 1
        assert members.orchs["n1"].run_now("s", key="deploy-7") == runs[0]
