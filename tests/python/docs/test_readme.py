"""The first programs of the README and the tutorial run, and the README's figures are current."""

from __future__ import annotations

import re
import sys

import pytest

import native
from docpages import example_blocks
from paths import ROOT
from tenure.testing import Cluster
from waiting import LIMIT

README = {block.language: block.text for block in example_blocks("readme")}
TUTORIAL = {block.language: block.text for block in example_blocks("tutorial-first")}
# The rows of the performance page that the README's tables repeat.
REDIS_SOURCES = [
    "planned switchover",
    "primary dies",
    "primary's machine is lost",
    "power failure of everything, AOF",
]
PAIR_SOURCES = ["1 on 1", "64 on 64"]
LEADER_SOURCES = ["leader killed", "leader frozen"]
# The figures in the README's prose, each as the README and the performance page word it.
CONDITIONS = [
    (r"(\S+ ms) per disk sync", r"a sync takes (\S+ ms)"),
    (r"(\S+ ms) per round trip", r"a round trip takes (\S+ ms)"),
    (r"needs (\S+ s) to leave a frozen leader", r"needed (\S+ s) to leave a frozen leader"),
    (r"a failure timeout of (\S+ s)", r"`failure_timeout` are all (\S+ s)"),
    (r"take (\S+ ns) around an empty write", r"\| guarded write \| (\S+ ns)"),
]


def build_and_run(prefix, directory, text):
    """Runs the README's commands on a program, which must print no error."""
    (directory / ".local").symlink_to(prefix)
    # A busy machine may stall a gate for longer than its refresh window. The lease outlasts the
    # time limit of the run.
    gate = 'gate("writes", {{"gate.refresh_window_ms", "10000"}})'
    (directory / "first.cpp").write_text(text.replace('gate("writes")', gate))
    *build, start = README["sh"].splitlines()
    native.run_build(["env", f"HOME={directory}", "bash", "-ec", "\n".join(build)], cwd=directory)
    result = native.run(["bash", "-ec", start], cwd=directory)
    assert result.stderr == ""
    return result.stdout


def test_cpp_program_prints_the_documented_output(prefix, tmp_path):
    assert build_and_run(prefix, tmp_path, README["cpp"]) == README["text"]


@pytest.mark.suite("variants")
def test_cpp_program_does_the_same_on_a_cluster(prefix, tmp_path):
    with Cluster(tmp_path / "cluster", 1) as cluster:
        settings = f'{{{{"request_timeout_ms", "{LIMIT * 1000:.0f}"}}}}'
        connect = f'tenure::connect("{cluster.address}", {settings})'
        text = README["cpp"].replace("tenure::Node::open()", connect)
        assert connect in text
        # A cluster's tokens start at its clock.
        output = re.sub(r"token \d{16}\b", "token 1", build_and_run(prefix, tmp_path, text))
        assert output == README["text"]


@pytest.mark.suite("integration")
def test_pytest_example_passes(tmp_path):
    (tmp_path / "test_lock.py").write_text(README["python"])
    # Only an installed wheel registers the plugin.
    options = ["-p", "tenure.pytest_plugin", f"--basetemp={tmp_path / 'temporary'}"]
    command = [sys.executable, "-m", "pytest", *options]
    output = native.run(command, 4 * LIMIT, cwd=tmp_path).stdout
    assert " 1 passed" in output
    assert "RuntimeWarning" not in output


def test_first_screen_has_the_demo_and_the_tests():
    screen = (ROOT / "README.md").read_text().splitlines()[:25]
    assert {"make demo", "make test"} <= {line.partition("#")[0].strip() for line in screen}


def test_python_program_prints_the_documented_output(program):
    gate = 'gate("writes", refresh_window=10)'
    result = program(TUTORIAL["python"].replace('gate("writes")', gate))
    assert (result.stdout, result.stderr) == (TUTORIAL["text"], "")


def tables(page):
    """Returns the rows of each table, by its first heading. A row maps its name to its cells."""
    found = {}
    for text in re.findall(r"(?m)(?:^\|.*\n)+", (ROOT / page).read_text()):
        header, _, *rows = (re.split(r" *\| *", line)[1:-1] for line in text.splitlines())
        found.setdefault(header[0], {}).update({name: cells for name, *cells in rows})
    return found


def test_tables_have_the_figures_of_the_performance_page():
    page, readme = tables("docs/reference/performance.md"), tables("README.md")
    expected = [page["fault"][row][::-1] for row in REDIS_SOURCES]
    assert list(readme["Time without writes to Redis"].values()) == expected
    expected = [page["lock pairs per second, with delays"][row][:3] for row in PAIR_SOURCES]
    assert list(readme["Lock pairs per second, on three servers"].values()) == expected
    expected = [page["time to the next grant, ms"][row][:3] for row in LEADER_SOURCES]
    assert list(readme["Time until the next grant, in ms"].values()) == expected


@pytest.mark.parametrize(("in_readme", "on_page"), CONDITIONS)
def test_prose_has_the_figures_of_the_performance_page(in_readme, on_page):
    def figure(page, pattern):
        (found,) = re.findall(pattern, " ".join((ROOT / page).read_text().split()))
        return found

    assert figure("README.md", in_readme) == figure("docs/reference/performance.md", on_page)
