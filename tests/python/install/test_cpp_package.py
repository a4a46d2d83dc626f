"""The installed C++ package: CMake's find_package and add_subdirectory, and pkg-config."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest

from native import built, install, run, run_build
from paths import ABI_VERSION, DEV_BUILD, DIST_BUILD, ROOT

pytestmark = pytest.mark.suite("integration")

# Linking the static development library takes several seconds per program.
SLOW = pytest.mark.suite("slow")
VERSION = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE).group(1)
CONSUMER = ROOT / "tests/consumer"


@pytest.fixture(scope="module")
def moved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An installation that was moved to another directory."""
    first = install(tmp_path_factory.mktemp("first"), static=True)
    second = tmp_path_factory.mktemp("second") / "moved"
    shutil.move(first, second)
    return second


def configure_and_build(source: Path, build: Path, *settings: str) -> None:
    run_build(["cmake", "-S", source, "-B", build, *settings])
    run_build(["cmake", "--build", build])


def assert_prints_version(program: Path) -> None:
    assert run([program]).stdout.strip() == VERSION


@SLOW
@pytest.mark.parametrize("static", ["OFF", "ON"])
def test_find_package(moved, tmp_path, static):
    configure_and_build(
        CONSUMER / "find_package",
        tmp_path,
        f"-DCMAKE_PREFIX_PATH={moved}",
        f"-DTENURE_STATIC={static}",
    )
    for kind in ("shared", "static", "tenure"):
        assert_prints_version(tmp_path / f"with_{kind}")
        linked = "libtenure.so" in run(["readelf", "-d", tmp_path / f"with_{kind}"]).stdout
        assert linked == (kind == "shared" or (kind == "tenure" and static == "OFF"))


def test_find_package_rejects_a_request_for_a_later_version(prefix, tmp_path):
    text = (CONSUMER / "find_package/CMakeLists.txt").read_text()
    for requested in ("0.99", "1.0"):
        source = tmp_path / requested
        source.mkdir()
        (source / "CMakeLists.txt").write_text(text.replace("tenure 0.1", f"tenure {requested}"))
        with pytest.raises(AssertionError, match="version"):
            run_build(
                ["cmake", "-S", source, "-B", source / "build", f"-DCMAKE_PREFIX_PATH={prefix}"]
            )


@pytest.mark.parametrize(
    ("requested", "accepted"),
    [
        ("", "0.1.0 0.2.0 0.2.1 0.3.0 0.3.1 0.10.0 1.0.0"),
        ("0.2", "0.2.0 0.2.1 0.3.0 0.3.1 0.10.0 1.0.0"),
        ("0.3.1", "0.3.1 0.10.0 1.0.0"),
        ("1.1", ""),
        ("0.2 EXACT", "0.2.0"),
        ("0.2.1 EXACT", "0.2.1"),
        ("0.1...<0.3", "0.1.0 0.2.0 0.2.1"),
        ("0.1...0.3", "0.1.0 0.2.0 0.2.1 0.3.0"),
        ("0.2.1...<0.3.1", "0.2.1 0.3.0"),
        ("0.2...0.2", "0.2.0"),
        ("0.3...<1", "0.3.0 0.3.1 0.10.0"),
        ("0...<0.1", ""),
        ("0.4...0.9", ""),
    ],
)
def test_find_package_accepts_only_the_requested_versions(tmp_path, requested, accepted):
    template = (ROOT / "bindings/cpp/tenureConfigVersion.cmake.in").read_text()
    script = ""
    for version in ("0.1.0", "0.2.0", "0.2.1", "0.3.0", "0.3.1", "0.10.0", "1.0.0"):
        (folder := tmp_path / version).mkdir()
        (folder / "tenureConfigVersion.cmake").write_text(template.replace("@VERSION@", version))
        # CMake loads this file only if it accepts the version.
        (folder / "tenureConfig.cmake").write_text(f"message({version})")
        script += "unset(tenure_DIR CACHE)\n"
        script += f'find_package(tenure {requested} QUIET PATHS "{folder}" NO_DEFAULT_PATH)\n'
    (tmp_path / "find.cmake").write_text(script)
    assert run_build(["cmake", "-P", tmp_path / "find.cmake"]).stderr.split() == accepted.split()


@SLOW
def test_add_subdirectory(tmp_path):
    configure_and_build(CONSUMER / "subdirectory", tmp_path, f"-DTENURE_LIBRARY_DIR={DEV_BUILD}")
    for kind in ("shared", "static", "tenure"):
        assert_prints_version(tmp_path / f"with_{kind}")


@pytest.mark.parametrize("static", [False, pytest.param(True, marks=SLOW)])
def test_pkg_config(tmp_path, static):
    prefix = install(tmp_path / "prefix", static=static)
    environment = os.environ | {"PKG_CONFIG_PATH": str(prefix / "lib/pkgconfig")}
    query = ["pkg-config", "--cflags", "--libs", *(["--static"] if static else []), "tenure"]
    flags = run(query, env=environment).stdout.split()
    assert run(["pkg-config", "--modversion", "tenure"], env=environment).stdout.strip() == VERSION
    if static:
        flags = [str(prefix / "lib/libtenure.a") if f == "-ltenure" else f for f in flags]
    out = tmp_path / "consumer"
    flags.append(f"-Wl,-rpath,{prefix}/lib")
    run_build(["c++", "-std=c++17", CONSUMER / "main.cpp", "-o", out, *flags])
    assert_prints_version(out)


def test_soname_and_headers_are_installed(prefix):
    """The SONAME is the name of an installed file. Otherwise linked programs cannot start."""
    dynamic = run(["readelf", "-d", prefix / "lib/libtenure.so"]).stdout
    soname = re.search(r"SONAME.*\[(.*)\]", dynamic).group(1)
    assert soname == f"libtenure.so.{ABI_VERSION}"
    assert (prefix / "lib" / soname).resolve() == (
        prefix / "lib" / f"libtenure.so.{VERSION}"
    ).resolve()
    assert {p.name for p in (prefix / "include").iterdir()} == {
        p.name for p in (ROOT / "include").iterdir()
    }


@pytest.mark.suite("dist")
def test_static_link_dependencies_are_declared():
    """tenure.pc and the CMake files list the system libraries that rustc reports for libtenure.a.

    gcc_s is omitted: every compiler driver adds an unwinder, and a fully static program cannot link
    a shared one.
    """
    needed = built(DIST_BUILD / "system-libraries", "test-all PARTS=dist").read_text()
    declared = (
        re.search(r"Libs.private: (.*)", (ROOT / "bindings/cpp/tenure.pc.in").read_text())
        .group(1)
        .split()
    )
    assert needed
    assert set(needed.split()) - {"-lgcc_s"} <= set(declared)
    assert "-lgcc_s" not in declared
    for name in ("CMakeLists.txt", "tenureConfig.cmake.in"):
        listed = re.search(
            r'INTERFACE_LINK_LIBRARIES "(.*)"', (ROOT / "bindings/cpp" / name).read_text()
        ).group(1)
        assert [f"-l{x}" for x in listed.split(";")] == declared
