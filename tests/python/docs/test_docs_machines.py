"""The guides' programs, unchanged, on three machines with TLS."""

from __future__ import annotations

import contextlib
import re
import shlex
import sys

import pytest

from containers import Machine
from docpages import BLOCKS, examples
from netns import Network
from paths import DEV_BUILD
from waiting import scaled_ms, wait_until

pytestmark = pytest.mark.suite("variants")

HOSTS = ("db1", "db2", "db3")
# The machines have no SSH server. A busy machine needs a longer timeout than the default.
SETUP = f"""
ln -sf {DEV_BUILD}/tenure /usr/local/bin
export PATH={sys.prefix}/bin:$PATH TENURE_REQUEST_TIMEOUT_MS={scaled_ms(30_000)}
ssh() {{ local pid=pid_$1; nsenter --mount --target=${{!pid}} "${{@:2}}"; }}
scp() {{ local to=${{@: -1}}; local pid=pid_${{to%:*}}
  cp "${{@:1:$#-1}}" /proc/${{!pid}}/root${{to#*:}}; }}
"""
READ_STATUS = """
import http.client, json, sys
page = http.client.HTTPConnection("127.0.0.1", 7080)
token = open(sys.argv[1]).read().strip()
page.request("GET", "/status?cluster", headers={"Authorization": f"Bearer {token}"})
print(*(member["name"] for member in json.load(page.getresponse())["members"]))
"""


def save(machine, name, text):
    machine.run(f"printf %s {shlex.quote(text)} >{name}")


def first_program(page):
    return next(b.text for b in BLOCKS if b.location.startswith(page) and b.language == "python")


@pytest.fixture
def machines(tmp_path):
    """As on Debian, each machine's own name is a loopback address."""
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network("dm")))
        if not network.usable:
            pytest.skip(network.missing)
        machines = {
            host: stack.enter_context(contextlib.closing(Machine(host, network, tmp_path)))
            for host in HOSTS
        }
        for host, machine in machines.items():
            addresses = {name: other.address for name, other in machines.items()}
            addresses[host] = "127.0.1.1"
            save(machine, "/etc/hosts", "".join(f"{a} {n}\n" for n, a in addresses.items()))
            machine.run(SETUP + "".join(f"pid_{n}={m.pid}\n" for n, m in machines.items()))
        yield machines


def test_guides_work_between_machines(machines):
    for block in examples("machines"):
        for host in re.findall(r"db\d", block.splitlines()[0]):
            machines[host].run(block)

    check_status_page(machines)
    check_one_at_a_time(machines, first_program("docs/guides/locks.md"))
    check_one_at_a_time(machines, next(b.text for b in BLOCKS if ").run(work)" in b.text))
    check_crontab(machines)
    check_worker(machines)


def check_status_page(machines):
    for host, machine in machines.items():
        save(machine, "page.py", READ_STATUS)
        assert machine.run(f"python3 page.py /etc/tenure/{host}.token").split() == list(HOSTS)


def check_one_at_a_time(machines, program):
    for machine in machines.values():
        save(machine, "program.py", program)
        machine.run("python3 program.py >program.log & program=$!")
    logs = [machine.run("wait $program; cat program.log") for machine in machines.values()]
    tokens = [re.fullmatch(r"(?:step \d with token (\d+)\n){3}", log)[1] for log in logs]
    assert len(set(tokens)) == len(HOSTS), logs


def check_crontab(machines):
    lines = examples("crontab")[0].splitlines()
    variables = " ".join(line for line in lines if line[0].isupper())
    commands = [line.split(maxsplit=5)[5] for line in lines if not line[0].isupper()]
    ran = []
    for machine in machines.values():
        for job in ("/usr/local/bin/report", "/usr/local/bin/notify", "/usr/local/bin/dump"):
            save(machine, job, '#!/bin/sh\necho "ran $0 $TENURE_TICK" >>jobs.log\n')
            machine.run(f"chmod +x {job}")
        for command in commands:
            machine.run(f"env -i {variables} sh -c {shlex.quote(command)}")
        output = machine.run("touch jobs.log; cat jobs.log; rm jobs.log")
        ran += re.findall(r"^ran (\S+) (\S+)$", output, re.MULTILINE)
    # A new tick may begin during the test.
    assert len(set(ran)) == len(ran)
    assert len({job for job, _ in ran}) == 3


def check_worker(machines):
    def ticks(machine):
        return re.findall(r"compacts for (.+) with token", machine.run("cat server.log"))

    for machine in machines.values():
        save(machine, "server.py", examples("orchestrator-server")[0])
        machine.run("touch server.log; python3 server.py >server.log & server=$!")
    first = wait_until(lambda: next(filter(ticks, machines.values()), None), "the first tick")
    first.run("kill $server; wait $server")
    others = [machine for machine in machines.values() if machine is not first]
    last = max(ticks(first))
    wait_until(lambda: any(t > last for m in others for t in ticks(m)), "a tick on another machine")
    every = [tick for machine in machines.values() for tick in ticks(machine)]
    assert len(set(every)) == len(every)
