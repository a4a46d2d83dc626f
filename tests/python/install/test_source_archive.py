"""FetchContent builds the source archive without a network, also for other platforms."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from native import run, run_build
from paths import ROOT, TARGET

BUILD_TIMEOUT_S = 3600
pytestmark = [pytest.mark.suite("portable"), pytest.mark.timeout(BUILD_TIMEOUT_S)]

TOOLS = TARGET / "tools"
COMPILERS = TOOLS / "compilers"
WITHOUT_NETWORK = ("unshare", "--map-root-user", "--net")
WITH_LOOPBACK = (*WITHOUT_NETWORK, "sh", "-ec", 'ip link set lo up; exec "$@"', "-")


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("archive") / "tenure-source.tar.gz"
    run([ROOT / "scripts/release/source.sh", path], BUILD_TIMEOUT_S)
    return path


def build(archive: Path, folder: Path, *settings: str) -> Path:
    """Builds tests/consumer/source with a cargo that has no crates. Returns its directory."""
    path = os.pathsep.join([str(COMPILERS / "bin"), str(TOOLS / "zig/bin"), os.environ["PATH"]])
    environment = {"PATH": path, "HOME": str(folder), "CARGO_INCREMENTAL": "0"}
    source, output = ROOT / "tests/consumer/source", folder / "build"
    configure = ["-S", source, "-B", output, f"-DARCHIVE={archive}", "-DTENURE_PROFILE=dev"]
    for arguments in ([*configure, *settings], ["--build", output]):
        run_build([*WITHOUT_NETWORK, "cmake", *arguments], env=environment)
    return output


def test_minimal_library_is_built_for_another_cpu(archive, tmp_path):
    compilers = ["-DCMAKE_SYSTEM_NAME=Linux"]
    for language, driver in (("C", "gcc"), ("CXX", "g++")):
        compilers.append(f"-DCMAKE_{language}_COMPILER=aarch64-conda-linux-gnu-{driver}")
    output = build(archive, tmp_path, *compilers, "-DTENURE_MINIMAL=ON")
    runtime = next(COMPILERS.glob("lib/gcc/aarch64-*/*"))
    emulator = ["qemu-aarch64", "-L", COMPILERS / "aarch64-conda-linux-gnu/sysroot"]
    emulator += ["-E", f"LD_LIBRARY_PATH={runtime}"]
    for kind in ("shared", "static"):
        assert run([*emulator, output / f"local_{kind}"]).stdout
        run([*emulator, output / f"minimal_{kind}", "omitted", tmp_path / kind])


def test_library_fails_over_with_musl(archive, tmp_path):
    """Zig stands in for Alpine's compilers, and Debian's musl for its C library."""
    compilers = []
    for language, driver in (("C", "cc"), ("CXX", "c++")):
        wrapper = tmp_path / f"musl-{language}"
        # Like GCC, and unlike Zig, the wrapper links musl dynamically by default.
        # The runtime of Zig's sanitizer needs a later musl than Debian's.
        options = "-target x86_64-linux-musl -dynamic -fno-sanitize=undefined"
        wrapper.write_text(f'#!/bin/sh\nexec cargo-zigbuild zig {driver} -- {options} "$@"\n')
        wrapper.chmod(0o755)
        compilers.append(f"-DCMAKE_{language}_COMPILER={wrapper}")
    output = build(archive, tmp_path, *compilers)
    for kind in ("shared", "static"):
        program = output / f"cluster_{kind}"
        assert "ld-musl" in run(["readelf", "--program-headers", program]).stdout
        (directory := tmp_path / kind).mkdir()
        run([*WITH_LOOPBACK, program, directory, "127.0.0.1:7000"], BUILD_TIMEOUT_S)
