"""Checksums, notices, build paths and hardening of all artifacts, and their workflow."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from artifacts import ARTIFACTS, BINARY_ARTIFACTS, CPUS, DIST, SLOW, TOOLS
from docpages import examples
from licenses import linked_components, named_components
from native import missing_protections, run
from paths import ROOT, TARGET

pytestmark = pytest.mark.suite("release")

NOTICES = "LICENSE-THIRD-PARTY"


def files(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file() and not path.is_symlink()]


def notices(folder: Path) -> str:
    # The crates in the source archive may have notices of their own.
    (path,) = set(folder.rglob(NOTICES)) - set(folder.glob(f"vendor/*/{NOTICES}"))
    return path.read_text()


def test_checksums_cover_every_file():
    assert {path.name for path in DIST.iterdir()} == {*ARTIFACTS, NOTICES, "SHA256SUMS"}
    run(["sha256sum", "--check", "--strict", "SHA256SUMS"], cwd=DIST)
    (verify,) = examples("install-checksums")
    report = run(["sh", "-ec", verify], cwd=DIST).stdout
    assert set(report.splitlines()) == {f"{name}: OK" for name in [*ARTIFACTS, NOTICES]}


@pytest.mark.parametrize("name", ARTIFACTS)
def test_notices_name_exactly_the_linked_components(unpacked, name):
    is_minimal = name in {cpu.minimal_tarball for cpu in CPUS}
    assert named_components(notices(unpacked(name))) == linked_components(minimal=is_minimal)


@pytest.mark.parametrize(
    "name", [name for cpu in CPUS for name in (cpu.wheel, cpu.tarball, cpu.minimal_tarball)]
)
def test_notices_name_the_crates_in_panic_messages(unpacked, name):
    """Checks the notices against the binaries themselves, independently of ``cargo tree``."""
    source_path = re.compile(rb"/cargo/registry/src/[\w.-]+/([\w-]+?)-(\d+\.\d+\.[\w.+-]+)/")
    folder = unpacked(name)
    found = {match for path in files(folder) for match in source_path.findall(path.read_bytes())}
    assert found
    text = notices(folder)
    assert not [crate for crate in found if f"\n{b' '.join(crate).decode()} (" not in text]


@pytest.mark.parametrize("name", BINARY_ARTIFACTS)
def test_no_build_paths(unpacked, name):
    cargo_home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    for path in files(unpacked(name)):
        content = path.read_bytes()
        leaks = [p for p in (ROOT, TARGET, cargo_home) if os.fsencode(f"{p}/") in content]
        assert not leaks, path


@pytest.mark.parametrize("name", sorted(set(BINARY_ARTIFACTS) - {cpu.symbols for cpu in CPUS}))
def test_binaries_are_hardened(unpacked, name):
    binaries = [path for path in files(unpacked(name)) if path.read_bytes().startswith(b"\x7fELF")]
    # A static library is hardened by the program that links it.
    assert binaries or name.startswith("libtenure-dev")
    for path in binaries:
        assert missing_protections(path) == [], path


def test_workflows_are_valid():
    workflows = sorted((ROOT / ".github/workflows").glob("*.yml"))
    run([TOOLS / "actionlint/bin/actionlint", *workflows], SLOW, cwd=ROOT)
