"""``make install`` for users who have a C++ compiler and no wheel."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

import tenure
from native import run
from paths import DEV_BUILD, ROOT

pytestmark = pytest.mark.suite("integration")

LIBDIR = "lib/x86_64-linux-gnu"


@pytest.fixture(scope="module")
def artifacts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build results: the library, and the extension that the command needs."""
    where = tmp_path_factory.mktemp("artifacts")
    for name in ("libtenure.so", "libtenure.a"):
        (where / name).symlink_to(DEV_BUILD / name)
    (where / "lib_core.so").symlink_to(tenure._core.__file__)
    return where


@pytest.fixture(scope="module")
def loader(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Stand-in for ``ldconfig`` that knows one folder and records its calls."""
    where = tmp_path_factory.mktemp("loader")
    (where / "ldconfig").write_text(
        f'#!/bin/sh\necho "ldconfig $*" >> {where}/calls\n[ $# = 0 ] || cat {where}/folders\n'
    )
    (where / "ldconfig").chmod(0o755)
    return where


@pytest.fixture(scope="module")
def installed(artifacts: Path, loader: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    prefix = tmp_path_factory.mktemp("prefix")
    (loader / "folders").write_text(
        f"/lib: (builtin)\n{prefix}/{LIBDIR}: (from /etc/ld.so.conf:1)\n"
    )
    environment = {**os.environ, "LIBDIR": LIBDIR, "PATH": f"{loader}:{os.environ['PATH']}"}
    said = run([ROOT / "bindings/cpp/install.sh", prefix, artifacts], env=environment)
    assert said.stdout == ""
    return prefix


def test_the_command_comes_with_the_library(installed: Path) -> None:
    """The installed command works without other packages."""
    # With -S Python finds no other installed packages.
    command = [sys.executable, "-S", installed / "bin/tenure"]
    assert run([*command, "--version"]).stdout.startswith(f"tenure {tenure.__version__} ")
    assert "FAILED" not in run([*command, "doctor"], cwd="/").stdout


def test_programs_find_the_library(installed: Path, loader: Path) -> None:
    """The installer runs ``ldconfig`` if the loader searches the library's folder."""
    assert (loader / "calls").read_text().splitlines()[-1] == "ldconfig "


def test_no_debugging_information_is_installed(installed: Path, artifacts: Path) -> None:
    for name in ("libtenure.so", "libtenure.a"):
        sections = run(["readelf", "-SW", installed / LIBDIR / name]).stdout
        assert sections.count(" .text") >= 1
        assert ".debug_info" not in sections
        assert (installed / LIBDIR / name).stat().st_size < (artifacts / name).stat().st_size


def test_cmake_finds_a_multiarch_library(installed: Path, tmp_path: Path) -> None:
    source = ROOT / "tests/consumer/find_package"
    run(
        [
            "cmake",
            "-S",
            source,
            "-B",
            tmp_path,
            f"-DCMAKE_PREFIX_PATH={installed}",
            "-DCMAKE_LIBRARY_ARCHITECTURE=x86_64-linux-gnu",
        ]
    )
    run(["cmake", "--build", tmp_path, "--target", "with_tenure"])
    assert run([tmp_path / "with_tenure"]).stdout.strip() == tenure.__version__


def test_pkg_config_finds_a_multiarch_library(installed: Path) -> None:
    """pkg-config finds a library in a multiarch directory and does not list gcc_s.

    The compiler links gcc_s automatically.
    """
    environment = {**os.environ, "PKG_CONFIG_PATH": str(installed / LIBDIR / "pkgconfig")}
    flags = run(
        ["pkg-config", "--static", "--cflags", "--libs", "tenure"], env=environment
    ).stdout.split()
    assert flags[:3] == [f"-I{installed}/include", f"-L{installed}/{LIBDIR}", "-ltenure"]
    assert "-lgcc_s" not in flags


@pytest.mark.parametrize("libdir", ["/elsewhere/lib", "../lib"])
def test_a_library_outside_of_the_prefix_is_refused(
    artifacts: Path, tmp_path: Path, libdir: str
) -> None:
    with pytest.raises(AssertionError, match="LIBDIR must be a folder inside PREFIX"):
        run(
            [ROOT / "bindings/cpp/install.sh", tmp_path, artifacts],
            env={**os.environ, "LIBDIR": libdir},
        )
    assert not list(tmp_path.iterdir())
