"""The guide's recipes for deployments, run by real servers and judged by the handlers' output."""

from __future__ import annotations

import contextlib
import shutil
import signal
import socket
import sys
import urllib.request

import pytest

import tenure
from cluster import PATIENT, free_address
from containers import Container
from docpages import examples
from netns import Network
from paths import ROOT
from waiting import LIMIT, wait_until

WSGI = """
def app(environ, start_response):
    start_response("200 OK", [])
    return []
"""
FASTAPI = """
import fastapi
app = fastapi.FastAPI(lifespan=lifespan)
app.get("/")(lambda: "")
"""
GUNICORN = "gunicorn --workers 2 --no-control-socket --bind {host}:{port} site_:app"
UVICORN = "uvicorn --no-access-log --host {host} --port {port} site_:app"
# It outlasts gunicorn's default timeouts of 30 s.
LONG_JOB_S = 40
slow = pytest.mark.suite("slow")


def replace(text, old, new):
    assert old in text
    return text.replace(old, new)


def server_script(work):
    """Returns the guide's `server.py`, with a job that runs only on request and does ``work``."""
    (text,) = examples("orchestrator-server")
    job = f'print("report started", flush=True); {work}; print("report finished", flush=True)  #'
    text = replace(replace(text, 'print(os.getpid(), "compacts', job), "every=5, ", "")
    return "import subprocess\n" + replace(text, '"compact"', '"report"')


class Site:
    def __init__(self, start, directory, name, cluster_address, job_s):
        self.address = free_address()
        host, port = self.address.split(":")
        if name == "script":
            (directory / "server.py").write_text(server_script(f"time.sleep({job_s})"))
            command = ["server.py"]
        else:
            pytest.importorskip("fastapi" if name == "uvicorn" else name)
            is_gunicorn = name == "gunicorn"
            (recipe,) = (
                examples("orchestrator-gunicorn")
                if is_gunicorn
                else examples("orchestrator-uvicorn")
            )
            recipe = replace(replace(recipe, "(120)", f"({job_s})"), ', cron="*/5 * * * *"', "")
            (directory / "gunicorn.conf.py").write_text(recipe)
            (directory / "site_.py").write_text(WSGI if is_gunicorn else recipe + FASTAPI)
            line = GUNICORN if is_gunicorn else UVICORN
            command = ["-m", *line.format(host=host, port=port).split()]
        self.program = start(
            command=["env", "-C", str(directory), sys.executable, *command],
            env={"TENURE_CONNECT": cluster_address},
        )

    def is_listening(self):
        host, port = self.address.split(":")
        with socket.socket() as client:
            return client.connect_ex((host, int(port))) == 0

    def is_serving(self):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.suppress(OSError), direct.open(f"http://{self.address}", timeout=LIMIT):
            return True
        return False


@pytest.fixture
def admin(service):
    with tenure.connect(service.address, **PATIENT) as node:
        yield node.orchestrator()


def start_report(admin, site):
    wait_until(lambda: list(admin.schedules()), "the schedule")
    run = admin.run_now("report")
    site.program.expect("report started")
    return run


@pytest.mark.parametrize(
    ("name", "number", "job_s"),
    [
        ("script", signal.SIGTERM, 4),
        pytest.param("uvicorn", signal.SIGTERM, 10, marks=slow),
        pytest.param("gunicorn", signal.SIGTERM, LONG_JOB_S, marks=slow),
        pytest.param("gunicorn", signal.SIGHUP, LONG_JOB_S, marks=slow),
    ],
)
def test_running_job_survives_a_deployment(start, service, admin, tmp_path, name, number, job_s):
    site = Site(start, tmp_path, name, service.address, job_s)
    run = start_report(admin, site)
    site.program.signal(number)
    if (name, number) == ("gunicorn", signal.SIGTERM):
        wait_until(lambda: not site.is_listening(), "a free port")
        assert admin.run(run)["state"] == "running"
    assert site.program.line(LIMIT + job_s) == "report finished"
    wait_until(lambda: admin.run(run)["state"] == "succeeded")
    if number == signal.SIGHUP:
        start_report(admin, site)
    else:
        assert "Traceback" not in site.program.wait().err


def test_script_stops_if_another_thread_receives_the_signal(start, service, admin):
    script = server_script("signal.raise_signal(signal.SIGTERM)")
    program = start(script, env={"TENURE_CONNECT": service.address})
    wait_until(lambda: list(admin.schedules()), "the schedule")
    admin.run_now("report")
    result = program.wait()
    assert (result.code, result.out) == (0, "report started\nreport finished\n")


@slow
@pytest.mark.parametrize("name", ["gunicorn", "uvicorn"])
def test_site_serves_while_the_cluster_is_down_at_boot(start, service, admin, tmp_path, name):
    service.cluster.pause(0)
    site = Site(start, tmp_path, name, service.address, 0)
    wait_until(site.is_serving)
    # This takes as long to fail as the site's first write of its schedule.
    for _ in range(2):
        with pytest.raises(tenure.UnavailableError), tenure.connect(service.address) as probe:
            probe.orchestrator().get("report")
    assert site.is_serving()
    service.cluster.resume(0)
    start_report(admin, site)
    site.program.expect("report finished")


@pytest.mark.suite("redis")
def test_systemd_lets_a_job_and_its_program_finish(tmp_path):
    """It needs the machines with systemd that the part `redis` sets up."""
    (unit,) = examples("orchestrator-systemd")
    (app := tmp_path / "app").mkdir()
    # The job outlasts systemd's default of 90 s.
    (app / "server.py").write_text(server_script('subprocess.run(["sleep", "95"], check=True)'))
    (app / "jobs.service").write_text(replace(unit, "/opt/app/bin/python", sys.executable))
    with contextlib.closing(Network("oj")) as network:
        if not network.usable:
            pytest.skip(network.missing)
        assert shutil.which("systemd-nspawn"), "`make test-all PARTS=redis` installs systemd"
        binds = [f"--bind={app}:/opt/app", f"--bind-ro={ROOT}"]
        with contextlib.closing(Container("jobs", network, tmp_path, *binds)) as machine:
            machine.run(f"""
                export PATH={sys.prefix}/bin:$PATH TENURE_CONNECT=db1:7001
                echo 127.0.0.1 db1 db2 db3 >/etc/hosts
                tenure cert init db1 --clients app --dir /etc/tenure
                tenure node --config /etc/tenure/db1.conf --data-dir /var/lib/tenure \\
                  --listen 127.0.0.1:7001 --peers db1=db1:7001 2>/dev/null &
                export TENURE_CONFIG=/etc/tenure/app.conf
                tenure status --wait
                cp /opt/app/jobs.service /etc/systemd/system
                systemctl start jobs
                until tenure schedule run report; do sleep 1; done
                until journalctl -u jobs | grep -q "report started"; do sleep 1; done
                systemctl stop --no-block jobs
            """)
            history = "tenure schedule history report"
            wait_until(lambda: "succeeded" in machine.run(history), "the job ends", 95 + LIMIT)
            assert "report finished" in machine.run("journalctl -u jobs")
