"""The wheels and the sdist, installed into fresh environments."""

from __future__ import annotations

import email
import re
from pathlib import Path

import pytest

from artifacts import (
    AARCH64,
    CPUS,
    DIST,
    SDIST,
    SLOW,
    TOOLS,
    VERSION,
    X86_64,
    artifact,
)
from cluster import free_address
from docpages import examples, parse
from native import broken_personalities, run
from paths import ROOT
from waiting import LIMIT

pytestmark = [pytest.mark.suite("release"), pytest.mark.timeout(2 * SLOW)]

CHECKERS = TOOLS / "checkers/bin"
TUTORIAL = ROOT / "tests/python/support/tutorial.py"

LOCK_TWICE = """
import platform, sys, tenure
limit = float(sys.argv[2])
with tenure.connect(sys.argv[1], request_timeout=limit) as node:
    with node.lock("key", ttl=limit, timeout=limit) as first:
        pass
    with node.lock("key", ttl=limit, timeout=limit) as second:
        print(platform.machine(), first.token < second.token)
"""


def fresh_environment(version: str, folder: Path) -> Path:
    """Creates a virtual environment, and returns its interpreter."""
    run([TOOLS / f"python-{version}-x86_64/bin/python", "-m", "venv", folder], SLOW)
    return folder / "bin/python"


def install_wheel(python: Path, *options: str | Path) -> None:
    source = ["--no-index", "--find-links", DIST, "--only-binary=:all:"]
    run([python, "-m", "pip", "install", *source, *options, "tenure"], SLOW)


def run_example(python: Path, description: str) -> None:
    (block,) = parse("PKG-INFO", description)
    assert run([python, "-c", block.text]).stdout.startswith("fencing token ")


@pytest.fixture
def description(unpacked) -> str:
    """The text that PyPI would show."""
    metadata = (unpacked(SDIST) / "PKG-INFO").read_text()
    return email.message_from_string(metadata).get_payload()


@pytest.mark.parametrize("cpu", CPUS, ids=str)
def test_wheel_is_manylinux2014(cpu):
    report = run([CHECKERS / "auditwheel", "show", artifact(cpu.wheel)], SLOW).stdout
    assert f'following platform tag: "manylinux_2_17_{cpu}"' in " ".join(report.split())


@pytest.mark.parametrize("cpu", CPUS, ids=str)
def test_wheel_uses_only_the_stable_abi(cpu):
    run([CHECKERS / "abi3audit", "--strict", artifact(cpu.wheel)], SLOW)


@pytest.mark.parametrize("cpu", CPUS, ids=str)
def test_wheel_can_unwind(unpacked, cpu):
    (extension,) = unpacked(cpu.wheel).rglob("_core.abi3.so")
    assert broken_personalities(extension) == []


def test_metadata_passes_twine():
    packages = [artifact(name) for name in (SDIST, X86_64.wheel, AARCH64.wheel)]
    run([CHECKERS / "twine", "check", "--strict", *packages], SLOW)


def test_description_has_no_relative_links(description):
    targets = re.findall(r"""(?:\]\(|\]: |(?:href|src)=["'])(\S+)""", description)
    assert [target for target in targets if not target.startswith("https://")] == []


@pytest.mark.parametrize("version", ["3.10", "3.15"])
def test_tutorial_and_description_run(description, tmp_path, version):
    python = fresh_environment(version, tmp_path / "venv")
    install_wheel(python)
    run_example(python, description)
    run([python, "-m", "tenure.demo"], SLOW, cwd=tmp_path)
    run([python, TUTORIAL], SLOW, cwd=tmp_path)


def test_installation_guide_works(tmp_path):
    python = fresh_environment("3.15", tmp_path / "venv")
    (tmp_path / X86_64.wheel).symlink_to(artifact(X86_64.wheel))
    (install_and_check,) = examples("install-wheel")
    run(["bash", "-ec", f". {python.parent}/activate\n{install_and_check}"], SLOW, cwd=tmp_path)


def test_arm_wheel_is_a_client_of_x86_members(start, tmp_path):
    python = fresh_environment("3.15", tmp_path / "venv")
    install_wheel(python)
    install_wheel(python, "--platform=manylinux2014_aarch64", "--target", tmp_path / "arm")
    members = {name: free_address() for name in "abc"}
    peers = ",".join(f"{name}={address}" for name, address in members.items())
    for name, address in members.items():
        options = ["--node-id", name, "--listen", address, "--peers", peers]
        start(command=[python.with_name("tenure"), "node", *options, "--data-dir", tmp_path / name])

    arm_python = ["qemu-aarch64", "-L", AARCH64.sysroot, TOOLS / "python-3.14-aarch64/bin/python"]
    client = [*arm_python, "-c", LOCK_TWICE, ",".join(members.values()), str(LIMIT)]
    assert run(client, SLOW, cwd=tmp_path / "arm").stdout == "aarch64 True\n"


def test_free_threaded_python_is_refused(tmp_path):
    python = fresh_environment("3.14t", tmp_path / "venv")
    with pytest.raises(AssertionError, match="No matching distribution"):
        install_wheel(python)
    for source in (artifact(SDIST), ROOT):
        with pytest.raises(AssertionError, match="cannot install Tenure on a free-threaded Python"):
            run([python, "-m", "pip", "install", "--no-cache-dir", source], SLOW)


@pytest.mark.timeout(0)
def test_sdist_installs(build, description, monkeypatch, tmp_path):
    # Optimization would take much longer, and does not depend on the sdist's contents.
    monkeypatch.setenv("MATURIN_PEP517_ARGS", "--profile=dev --locked")
    python = fresh_environment("3.15", tmp_path / "venv")
    # The sdist's files have the time of the commit, so cargo could reuse a build of other sources.
    packages = ("tenure", "tenure-cli", "tenure-program", "tenure-python", "tenure-sentinel")
    build(["cargo", "clean", "-q", *(f"--package={name}" for name in packages)], ROOT)
    # Without -v, pip hides cargo's progress.
    build([python, "-m", "pip", "install", "-v", "--no-cache-dir", artifact(SDIST)], tmp_path)
    assert run([python.with_name("tenure"), "version"]).stdout.startswith(f"tenure {VERSION} ")
    run_example(python, description)
