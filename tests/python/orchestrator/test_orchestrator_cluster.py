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

    def __init__(self, where, count, **settings):
        self.settings = {**TIMING, **settings}
        names = [f"n{i}" for i in range(count)]
        self.where, self.listen = where, {name: free_address() for name in names}
        self.peers = ",".join(f"{name}={address}" for name, address in self.listen.items())
        self.ran: list[datetime] = []
        self.nodes: dict[str, tenure.Node] = {}
        self.orchs: dict[str, tenure.orchestrator.Orchestrator] = {}
        self.begin(*names)

    def open(self, name):
        """Opens a node. Returns ``None`` while its directory is still locked by a closed one."""
        gc.collect()
        settings = {
            "node_id": name,
            "data_dir": str(self.where / name),
            "listen": self.listen[name],
            "peers": self.peers,
        }
        try:
            return tenure.Node(**settings, **self.settings)
        except tenure.errors.DataLockedError:
            return None

    def begin(self, *names):
        for name in names:
            self.nodes[name] = wait_until(
                lambda name=name: self.open(name), "its directory is free"
            )
        for name in names:
            self.nodes[name].wait_ready(timeout=LIMIT)
            self.orchs[name] = self.nodes[name].orchestrator(ramp_up=0)
            self.orchs[name].task("work")(lambda task: self.ran.append(task.tick))

    def end(self, *names):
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
        self.end(*list(self.nodes))


@pytest.mark.suite("slow")
def test_every_member_says_the_same_also_after_a_restart_and_nothing_runs_again(tmp_path):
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
        wait_until(lambda: members.orchs["n0"].get("s")["runs"] == [], "what runs has ended")

        def told(one):
            return one.history("s"), one.next_fires("nightly", after=after), one.get("s")

        def alike():
            first, *others = [told(one) for one in members.orchs.values()]
            return first if all(one == first for one in others) else None

        before = wait_until(alike, "all say the same")
        lines, fires, entry = before
        assert len(fires) == 10
        assert [f"{fire:%d %H:%M}" for fire in fires[:3]] == ["28 01:30", "29 01:00", "30 00:30"]
        done = {line["tick"] for line in lines if line["state"] == "succeeded"}
        assert len(done) >= 4
        assert done <= set(members.ran)
        assert entry["paused"]["note"] == "restart"

        members.end("n0", "n1", "n2")
        members.begin("n0", "n1", "n2")
        assert wait_until(lambda: alike() == before, "all say what they said before")
        first = len(members.ran)
        members.orchs["n0"].unpause("s")
        wait_until(lambda: len(members.ran) >= first + 3, "ticks go on")
    assert members.ran == sorted(set(members.ran)), "a tick ran twice"


def test_who_has_no_majority_begins_nothing_and_says_that_it_cannot(tmp_path):
    with Members(tmp_path, 2, request_timeout=scaled(1.0)) as members:
        orch = members.orchs["n0"]
        wait_until(lambda: orch.schedule("s", "work", every=1, scope="singleton"))
        wait_until(lambda: orch.schedule("busy", "work", scope="singleton", budgets={"none": 1}))
        wait_until(lambda: len(members.ran) >= 2, "ticks run")
        members.end("n1")
        quorum_lost = datetime.now(timezone.utc)
        # The answer must not be "busy", "paused" or "no such run", because that is not known.
        asked = [
            lambda: orch.run_now("busy", key="k"),
            lambda: orch.cancel(1),
            lambda: orch.set_budget("none", 1),
        ]
        for ask in asked:
            with pytest.raises(tenure.UnavailableError):
                ask()
        # Several ticks became due while the requests timed out.
        assert max(members.ran) <= quorum_lost
        members.begin("n1")
        wait_until(lambda: max(members.ran) > quorum_lost, "ticks go on")
        run = wait_until(lambda: orch.run_now("busy", key="k"), "it is asked for")
        assert wait_until(lambda: members.orchs["n1"].run_now("busy", key="k")) == run
    assert len(members.ran) == len(set(members.ran)), "a tick ran twice"


def test_a_key_is_one_run_whoever_asks_at_the_same_moment(tmp_path):
    with Members(tmp_path, 3, request_timeout=LIMIT) as members:
        members.orchs["n0"].schedule("s", "work", scope="singleton")
        together, runs = threading.Barrier(3), []

        def ask(orch):
            together.wait(LIMIT)
            runs.append(orch.run_now("s", key="deploy-7"))

        threads = [threading.Thread(target=ask, args=(orch,)) for orch in members.orchs.values()]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(runs) == 3
        assert len(set(runs)) == 1
        wait_until(lambda: members.orchs["n2"].run(runs[0])["state"] == "succeeded", "it has run")
        assert len(members.ran) == 1
        assert members.orchs["n1"].run_now("s", key="deploy-7") == runs[0]
