"""The Grafana dashboard, and the metrics behind it."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import tenure
from cluster import Cluster, connected
from paths import ROOT
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

PANELS = {p["title"]: p for p in json.loads((ROOT / "deploy/grafana.json").read_text())["panels"]}


def test_no_panel_relies_on_a_misleading_default() -> None:
    """Grafana reduces the whole time range, is green below 80, and paints a state's maximum red."""
    for panel in PANELS.values():
        defaults = panel["fieldConfig"]["defaults"]
        if panel["type"] == "stat":
            assert all(target["instant"] for target in panel["targets"])
            assert "green" not in [step["color"] for step in defaults["thresholds"]["steps"]]
        elif panel["type"] == "state-timeline":
            states = defaults["mappings"][0]["options"]
            assert (states["0"]["color"], states["1"]["color"]) == ("gray", "green")
        else:
            assert panel["type"] == "timeseries"


@pytest.mark.skipif(not shutil.which("promtool"), reason="cannot find promtool; install prometheus")
def test_first_rejection_of_a_kind_is_counted(tmp_path: Path) -> None:
    """The old target's series is new. The other target has only just been added."""
    query = PANELS["Rejected connections and client operations"]["targets"][0]["expr"]
    query = query.replace("$job", "j").replace("$__rate_interval", "4m")
    series = {
        'tenure_build_info{job="j",instance="old"}': "1x20",
        'tenure_connections_rejected_total{job="j",instance="old",reason="secret"}': "_x10 1x10",
        'tenure_build_info{job="j",instance="new"}': "_x10 1x10",
        'tenure_connections_rejected_total{job="j",instance="new",reason="secret"}': "_x10 50x10",
    }
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": text} for name, text in series.items()],
        "promql_expr_test": [
            {
                "expr": query,
                "eval_time": at,
                "exp_samples": [{"labels": '{reason="secret"}', "value": count}],
            }
            for at, count in [("11m", 1), ("19m", 0)]
        ],
    }
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [test]}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], timeout=LIMIT, check=True)


def test_client_that_reaches_no_member_blames_none(tmp_path: Path) -> None:
    def alerts() -> set[str]:
        return set(re.findall(r'alert_active\{id="(\w+)"', client.ops("/metrics").body))

    with Cluster(tmp_path, 3) as cluster, connected(cluster) as client:
        cluster.kill(cluster.others(cluster.leader())[0])
        wait_until(lambda: {"member_unreachable", "no_fault_tolerance"} <= alerts())
        running = [number for number, member in enumerate(cluster) if member.alive]
        for number in running:
            cluster.pause(number)
        wait_until(lambda: "no_quorum" in alerts())
        assert "member_unreachable" not in alerts()
        for number in running:
            cluster.resume(number)


def test_first_lost_lock_is_an_increase() -> None:
    sample = 'tenure_locks_lost_total{reason="forced"}'
    with tenure.Node() as node:
        grant = node.acquire("k")
        assert f"{sample} 0\n" in node.ops("/metrics").body
        node.force_release("k")
        assert grant.lost.wait(LIMIT)
        wait_until(lambda: f"{sample} 1\n" in node.ops("/metrics").body)
