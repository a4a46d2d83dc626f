"""Runs the examples of the documentation that start a cluster."""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
from pathlib import Path

import pytest

from cluster import free_address
from docpages import examples
from docshell import run_shell
from native import compile_program
from paths import ROOT
from tutorial import follow_tutorial
from waiting import LIMIT, scaled_ms, wait_until

pytestmark = pytest.mark.suite("variants")


def run(blocks: list[str], tmp_path: Path) -> str:
    """Runs the commands in one shell, on free ports. Returns their output."""
    script = "set -e -o pipefail\n" + "\n".join(blocks)
    script = script.replace("node --dev", "node --dev --listen 127.0.0.1:7001")
    for port in sorted(set(re.findall(r"127\.0\.0\.1:\d+", script))):
        script = script.replace(port, free_address())
    # Lengthen the timeouts, because members respond slowly on a busy machine.
    script = re.sub(r"tenure (status|member list)", rf"tenure \1 --timeout {LIMIT / 2}", script)
    script = re.sub(
        r"tenure (locks?|member|acl|once)\b",
        rf"tenure \1 --set request_timeout_ms={scaled_ms(30_000)}",
        script,
    )
    # A new member joins as a learner, so wait for its promotion.
    script = script.replace('grep -q "^d "', 'grep -Eq "^d .*(voter|leader)"')
    return run_shell(script, tmp_path)


def test_tutorial_works(tmp_path: Path) -> None:
    follow_tutorial(tmp_path)


def test_cron_guide_runs_each_tick_once(tmp_path: Path) -> None:
    output = run(examples("cron"), tmp_path)
    # A new hour may begin during the test.
    ticks = re.findall(r"^[abc] runs the report for (\S+)$", output, re.MULTILINE)
    assert 1 <= len(ticks) == len(set(ticks)) <= 2, output


def test_command_reference_examples_work(tmp_path: Path) -> None:
    # The monitoring guide uses the default address of the HTTP endpoint.
    settings = "export TENURE_OPS_LISTEN=127.0.0.1:7080 no_proxy='*'"
    blocks = [settings, *examples("command-start"), *examples("monitoring"), "kill $!; wait"]
    output = run(blocks, tmp_path)
    for text in ("holding the lock", '"ledger_known"', "tenure_last_token"):
        assert text in output


@pytest.mark.suite("slow")
def test_web_guide_elects_a_worker(start, service, tmp_path: Path) -> None:
    hooks, command = examples("web")
    (tmp_path / "gunicorn.conf.py").write_text(hooks)
    command = command.replace("127.0.0.1:7001", service.address)
    command = command.replace("127.0.0.1:8000", free_address())
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    server = start(command=["bash", "-c", f"cd {tmp_path}; exec env {command}"], env={"PATH": path})
    assert server.line().startswith("cleaning with token")
    server.signal(signal.SIGTERM)
    assert server.wait().code == 0


def test_cluster_guide_commands_work(tmp_path: Path) -> None:
    blocks = examples("cluster")
    assert len(blocks) == 4
    # These examples need the TLS cluster.
    blocks[3:3] = [*examples("acl"), "tenure cert issue --client web", *examples("revoke")]
    output = run(blocks, tmp_path)
    # The previous command's session may still be open.
    assert re.search(r"^admin +[1-9] +0$", output, re.MULTILINE), output
    assert re.search(r"lock held, fencing token \d+", output)
    last = output[output.rindex("NAME ") :]
    members = re.findall(r"^(\w) +\S+:\d+ +(?:leader|voter)", last, re.MULTILINE)
    assert sorted(members) == ["a", "b", "d"], "d must have replaced c"
    assert re.fullmatch(r"[0-9A-F:]{95}\n", (tmp_path / "revoked").read_text())


@pytest.mark.suite("slow")
def test_shard_guide_python_host_migrates_a_shard(tmp_path: Path) -> None:
    (script,) = examples("shard-host-python")
    shutil.copy(ROOT / "examples/replica/sharded_store.py", tmp_path)
    script = script.replace("python ", f"{sys.executable} ")
    output = run([f"export TENURE_OPS_LISTEN=off\n{script}"], tmp_path)
    assert "hello" in output.splitlines(), output


def test_security_guide_shared_secret_setup_works(tmp_path: Path) -> None:
    output = run(examples("shared-secret"), tmp_path)
    assert re.search(r"^a +\S+:\d+ +leader", output, re.MULTILINE), output


@pytest.mark.suite("slow")
def test_orchestrator_guide_moves_the_job_of_a_killed_client(tmp_path: Path) -> None:
    (tmp_path / "server.py").write_text(examples("orchestrator-server")[0])
    steps = f"""
        touch log
        {sys.executable} server.py >> log & a=$!
        {sys.executable} server.py >> log & b=$!
        until grep -q "compacts" log && sleep 6; do sleep 0.2; done
        first=$(tail -n 1 log | cut -d ' ' -f 1)
        if [ $first = $a ]; then killed=$a other=$b; else killed=$b other=$a; fi
        kill -9 $killed
        while [ "$(tail -n 1 log | cut -d ' ' -f 1)" = $first ]; do sleep 0.2; done
        kill $other; wait $other
        tenure schedule remove compact
        kill $(jobs -p) || true
    """
    assert "compact: removed" in run([*examples("orchestrator-members"), steps], tmp_path)


@pytest.mark.suite("slow")
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_themisdb_guide_resumes_after_a_server_stops_in_a_job(start, prefix, tmp_path, number):
    (text,) = examples("themisdb-server")
    # clang-format lays out the file differently.
    example = (ROOT / "examples/cpp/themisdb.cpp").read_text()
    assert "".join(text.split()) in "".join(example.split())
    for documented in re.findall(r"127\.0\.0\.1:\d+", text):
        text = text.replace(documented, free_address())
    source, log = tmp_path / "server.cpp", tmp_path / "log"
    source.write_text(text)
    log.touch()
    compile_program(prefix, [str(source)], tmp_path / "server", "-std=c++17", compiler="c++")
    servers = {
        name: start(command=["sh", "-c", f"cd {tmp_path}; exec ./server {name} {address} >>log"])
        for name, address in re.findall(r"(\w)=([\d.:]+)", text)
    }

    def jobs():
        return re.findall(r"^(\w) runs (\S+)$", log.read_text(), re.MULTILINE)

    victim = wait_until(jobs)[0][0]
    servers[victim].signal(number)
    wait_until(lambda: sum(name != victim for name, _ in jobs()) >= 2)
    ticks = [tick for _, tick in jobs()]
    assert len(ticks) == len(set(ticks))
    assert "migrates the schema" in log.read_text()
