"""``node.once`` and ``tenure once``: each tick of a job starts once across the cluster."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import socket
import struct
import subprocess
from datetime import datetime, timedelta, timezone

import pytest

import tenure
import tenure.aio
from cluster import Cluster, free_address
from shell import LONG_TIMEOUTS, STATUS_TIMEOUT, tenure_command, values
from sweep import SEED
from waiting import LIMIT, scaled, wait_until

HOUR = 3600
TICKS = int(os.environ.get("TENURE_TICKS", "60"))
"""Number of ticks in the longest test."""
TICK = datetime(2026, 3, 1, 3, tzinfo=timezone.utc)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 1) as cluster:
        yield cluster


def client(cluster, **options) -> tenure.Node:
    return tenure.connect(cluster.addresses, **{"request_timeout": LIMIT, **options})


def test_tick_is_identified_by_its_instant(node):
    first = node.once("report", TICK)
    assert (first.job, first.tick, first.node) == (b"report", TICK, "n1")
    assert node.once(b"report", TICK.timestamp()) is None
    assert node.once("report", TICK.astimezone(timezone(timedelta(hours=5)))) is None
    assert node.once("report", TICK - timedelta(hours=1)) is None
    later = node.once("report", TICK.timestamp() + 0.001)
    assert later.token > first.token
    assert [(tick.tick, tick.token) for tick in node.job_ticks("rep")] == [
        (TICK + timedelta(milliseconds=1), later.token)
    ]
    assert node.job_ticks("other") == []
    with pytest.raises(tenure.InvalidArgumentError, match="has no time zone"):
        node.once("report", datetime(2026, 3, 1))
    with pytest.raises(tenure.InvalidArgumentError, match="ahead of this node's clock"):
        node.once("report", 1000 * TICK.timestamp())
    with pytest.raises(tenure.InvalidArgumentError, match="not a valid Unix timestamp"):
        node.once("report", float("nan"))
    with pytest.raises(TypeError, match="tick"):
        node.once("report", "now")


def test_due_returns_the_nearest_tick():
    second = timedelta(seconds=1)
    assert tenure.due(HOUR, now=TICK + 1799 * second) == TICK
    assert tenure.due(timedelta(hours=1), now=TICK - 30 * second) == TICK
    assert tenure.due(cron="0 4 * * *", zone="Europe/Berlin", now=TICK - second) == TICK
    assert abs(tenure.due(1) - datetime.now(timezone.utc)) < timedelta(seconds=LIMIT)
    for wrong in ({}, {"every": 1, "cron": "* * * * *"}, {"every": 0}, {"cron": "* *"}):
        with pytest.raises(tenure.InvalidArgumentError):
            tenure.due(**wrong)
    assert tenure.due(HOUR, zone="Etc/UTC", now=TICK) == TICK
    for zone in ("Asia/Tokyo", "Europe/London"):
        with pytest.raises(tenure.InvalidArgumentError, match="use a cron expression"):
            tenure.due(24 * HOUR, zone=zone)


# A lock would not be enough: the job can finish before the last host requests the lock.
@pytest.mark.suite("integration")
def test_hosts_with_skewed_clocks_run_each_tick_once(cluster):
    rng, runs = random.Random(SEED), []
    hosts = [client(cluster) for _ in range(3)]
    ticks = [TICK + number * timedelta(hours=1) for number in range(TICKS)]
    for tick in ticks:
        for node in rng.sample(hosts, 3):
            clock = tick + timedelta(seconds=rng.uniform(-0.05, 0.05))
            claimed = node.once("skewed", tenure.due(HOUR, now=clock))
            if claimed:
                runs.append(claimed)
    for node in hosts:
        node.close()
    assert [run.tick for run in runs] == ticks
    assert sorted({run.token for run in runs}) == [run.token for run in runs]


@pytest.mark.suite("integration")
def test_once_command_runs_a_program_on_one_host_per_tick(cluster):
    options = ["--connect", cluster.addresses[0], "-w", LIMIT]
    show = ["sh", "-c", 'echo "$TENURE_JOB $TENURE_TICK $TENURE_TOKEN $1"; exit 3', "-", "--"]
    missing = tenure_command("once", "job", "--every", "1h", *options, "--", "no-such-program")
    assert (missing.returncode, missing.stdout) == (127, "")
    assert "no-such-program: not found" in missing.stderr
    tick = TICK.isoformat()
    first = tenure_command("once", "job", "--tick", tick, *options, "--", *show)
    assert first.returncode == 3, first.stderr
    job, at_tick, token, argument = first.stdout.split()
    assert (job, at_tick, int(token) > 0, argument) == ("job", tick, True, "--")
    second = tenure_command("once", *options, "--tick", tick, "job", "--", *show)
    assert (second.returncode, second.stdout, second.stderr) == (0, "", "")
    third = tenure_command("once", *options, "-v", "-E", "9", "--tick", tick, "job", "true")
    assert (third.returncode, "claimed by another machine" in third.stderr) == (9, True)
    assert (
        tenure_command("once", "job", "--cron", "* * * * *", *options, "--", "true").returncode == 0
    )
    (row,) = values(
        tenure_command("schedule", "jobs", "job", "--json", "--connect", options[1]).stdout
    )
    assert int(row["token"]) > int(token)


@pytest.mark.suite("integration")
def test_failed_job_shows_beside_its_claim(service):
    at = ["--connect", service.address, *LONG_TIMEOUTS]

    def listed():
        (row,) = values(tenure_command("schedule", "jobs", "--json", *at).stdout)
        return row

    def fails():
        # Recording the result has a short timeout, which a busy machine can exceed.
        tick = (TICK + timedelta(hours=next(hours))).isoformat()
        result = tenure_command("once", "job", "--tick", tick, *at, "--", "sh", "-c", "exit 3")
        assert (result.returncode, result.stderr) == (3, "")
        return listed()["finished_tick"] == listed()["tick"]

    hours = itertools.count()
    wait_until(fails, "the result")
    failed = listed()
    assert (failed["exit_status"], failed["duration"] >= 0) == (3, True)
    with tenure.connect(service.address, request_timeout=LIMIT) as node:
        assert node.once("job", TICK + timedelta(hours=next(hours)))
    assert listed()["finished_tick"] == failed["tick"] != listed()["tick"]
    assert "has not finished" in tenure_command("schedule", "jobs", *at).stderr


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["job", "--", "true"], "--every"),
        (["job", "--every", "1h", "--cron", "* * * * *", "--", "true"], "--every"),
        (["job", "--every", "1h"], "<COMMAND>"),
        (["--every", "1h", "job"], "<COMMAND>"),
        (["job", "--every", "1x", "--", "true"], "--every"),
        (["job", "--cron", "* *", "--", "true"], "cron"),
        (["job", "--every", "1d", "--zone", "Asia/Tokyo", "--", "true"], "use a cron expression"),
        (["job", "--tick", TICK.isoformat(), "--zone", "Asia/Tokyo", "--", "true"], "--zone"),
        (["job", "--cron", "0 3 * * *", "--zone", "", "--", "true"], "zone: is empty"),
    ],
)
def test_invalid_command_line_is_rejected(arguments, message):
    result = tenure_command("once", "--connect", "127.0.0.1:1", *arguments)
    assert result.returncode == 64
    assert message in result.stderr


# A call that fails may still have claimed the tick. The next call on that node resolves it.
@pytest.mark.suite("integration")
def test_quorum_loss_runs_nothing_and_loses_no_tick(tmp_path):
    with Cluster(tmp_path, 3) as cluster, client(cluster) as other:
        node = client(cluster, request_timeout=scaled(1.0))
        wait_until(lambda: node.once("job", TICK), "a first tick")
        followers = cluster.others(cluster.leader())
        for i in followers:
            cluster.pause(i)
        tick = TICK + timedelta(hours=1)
        with pytest.raises(tenure.UnavailableError):
            node.once("job", tick)
        result = tenure_command(
            *("once", "other", "--connect", ",".join(cluster.addresses), "-w", scaled(1.0)),
            *("--tick", tick.isoformat(), "--", "echo", "it runs"),
        )
        assert (result.returncode, result.stdout) == (69, "")
        assert "cannot start other for tick" in result.stderr
        for i in followers:
            cluster.resume(i)
        # The leader has logged the claim, and commits it unless it was deposed in the meantime.
        theirs = wait_until(lambda: [other.once("job", tick)], "the cluster is available")[0]
        ours = wait_until(lambda: [node.once("job", tick)], "the cluster is available")[0]
        assert (theirs is None) == (ours is not None)
        node.close()


async def test_cancelled_call_loses_no_tick():
    async with tenure.aio.Node() as node:
        call = asyncio.create_task(node.once("job", TICK))
        await asyncio.sleep(0)
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        claimed = await node.once("job", TICK)
        assert claimed is not None
        assert await node.once("job", TICK) is None
        assert [tick.token for tick in await node.job_ticks()] == [claimed.token]


def test_cron_line_in_two_zones_runs_once_and_names_the_mismatch(service):
    def once(zone, *options):
        arguments = ["once", "j", "--cron", "0 3 1 1 *", *options, "--", "echo", "ran"]
        return tenure_command(*arguments, TENURE_CONNECT=service.address, TZ=zone)

    first, second = sorted(
        ["UTC", "Asia/Tokyo"], key=lambda z: tenure.due(cron="0 3 1 1 *", zone=z)
    )
    assert once(first).stdout == "ran\n"
    rejected = once(second)
    assert (rejected.returncode, rejected.stdout) == (64, "")
    assert second in rejected.stderr
    assert f"{socket.gethostname()[:20]}" in rejected.stderr, "a client's name shows its host"
    assert once(second, "--zone", second).stdout == "ran\n"


class MonthlyJob:
    """A job that cron starts in this minute, on a machine where Tokyo is at UTC+``hours``."""

    def __init__(self, service, directory, hours):
        self.environment = {"TENURE_CONNECT": service.address, "TZDIR": str(directory)}
        (directory / "Asia").mkdir()
        fields = struct.pack(">6llbb", 0, 0, 0, 0, 1, 4, hours * HOUR, 0, 0)
        (directory / "Asia/Tokyo").write_bytes(b"TZif" + bytes(16) + fields + b"NEW\0")
        local = datetime.now(timezone(timedelta(hours=hours)))
        self.cron = f"{local.minute} {local.hour} {local.day} * *"

    def run(self, *arguments, **environment):
        return tenure_command(*arguments, **self.environment, **environment)

    def start(self, *options, **environment):
        return self.run("once", "j", "--cron", self.cron, *options, "echo", "ran", **environment)

    def run_last_month(self, zone):
        now = datetime.now(timezone.utc) - timedelta(days=2)
        tick = tenure.due(cron=self.cron, zone=zone, now=now).isoformat()
        assert self.run("once", "j", "--tick", tick, "true").returncode == 0


@pytest.mark.parametrize("options", [(), ("--zone", "Asia/Tokyo")])
def test_machine_that_is_ahead_of_the_zone_data_names_the_disagreement(service, tmp_path, options):
    job = MonthlyJob(service, tmp_path, 10)
    rejected = job.start(*options, TZ="Asia/Tokyo")
    assert (rejected.returncode, rejected.stdout) == (64, "")
    conflict = "Asia/Tokyo is UTC+10 on this machine, but UTC+09 in Tenure's zone data"
    assert conflict in rejected.stderr
    assert conflict in job.run("status", *STATUS_TIMEOUT, TZ="Asia/Tokyo").stdout
    assert "zone" not in job.run("status", *STATUS_TIMEOUT, TZ="Etc/UTC").stdout
    assert "Etc/GMT-10" in rejected.stderr
    repeated = [job.start("--zone", "Etc/GMT-10", TZ="Asia/Tokyo") for _ in range(2)]
    assert [(run.returncode, run.stdout) for run in repeated] == [(0, "ran\n"), (0, "")]


@pytest.mark.parametrize(
    ("hours", "environment"),
    [(8, {"TZ": "Asia/Tokyo"}), (9, {"CRON_TZ": "Asia/Tokyo", "TZ": "UTC"})],
    ids=["behind", "CRON_TZ"],
)
def test_start_that_has_a_tick_runs_once(service, tmp_path, hours, environment):
    job = MonthlyJob(service, tmp_path, hours)
    job.run_last_month("Asia/Tokyo")
    repeated = [job.start(**environment) for _ in range(2)]
    assert [(run.returncode, run.stdout) for run in repeated] == [(0, "ran\n"), (0, "")]


@pytest.mark.parametrize("ignored", ["TZ", "CRON_TZ"])
def test_zone_that_cron_ignores_does_not_determine_the_tick(service, ignored):
    # Cron keeps to the machine's zone, which `date` uses without these variables.
    now = ["env", "-u", "TZ", "date", "+%M %H %d * *,%s"]
    cron, seconds = subprocess.check_output(now, text=True).split(",")
    command = ["once", "j", "--cron", cron, "--", "sh", "-c", "echo $TENURE_TICK"]
    run = tenure_command(*command, TENURE_CONNECT=service.address, **{ignored: "Pacific/Chatham"})
    tick = datetime.fromisoformat(run.stdout.strip().replace("Z", "+00:00"))
    assert tick.timestamp() == int(seconds) // 60 * 60


def test_tick_in_two_zones_may_follow_a_tick_of_either(service):
    # The job ran an hour ago in UTC. Now the same line matches one hour west of UTC too.
    now = datetime.now(timezone.utc).replace(second=0, microsecond=0)
    last = now - timedelta(hours=1)
    cron = f"{now.minute} {last.hour},{now.hour} * * *"
    zones = {"CRON_TZ": "Etc/GMT+1", "TZ": "UTC", "TENURE_CONNECT": service.address}
    assert tenure_command("once", "j", "--tick", last.isoformat(), "true", **zones).returncode == 0
    assert tenure_command("once", "j", "--cron", cron, "echo", "ran", **zones).stdout == "ran\n"


def test_crontab_in_another_zone_is_never_skipped_silently(service, tmp_path):
    job = MonthlyJob(service, tmp_path, 9)
    assert job.start("--zone", "UTC", TZ="Asia/Tokyo").stdout == "ran\n"
    rejected = job.start("--zone", "UTC", TZ="Asia/Tokyo")
    assert (rejected.returncode, rejected.stdout) == (64, "")
    assert "zone is Asia/Tokyo (UTC+09), but the ticks are in UTC" in rejected.stderr


@pytest.mark.suite("integration")
def test_wait_of_once_is_not_replaced_by_the_request_timeout():
    options = [f"--connect={free_address()}", "--set=request_timeout_ms=600000", "-w", 0.2]
    assert tenure_command("once", "job", "--every=1h", *options, "--", "true").returncode == 69
