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
    """Build artifacts: the library, and the extension that the command needs."""
    directory = tmp_path_factory.mktemp("artifacts")
    for name in ("libtenure.so", "libtenure.a"):
        (directory / name).symlink_to(DEV_BUILD / name)
    (directory / "lib_core.so").symlink_to(tenure._core.__file__)
    return directory


@pytest.fixture(scope="module")
def loader(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A fake ``ldconfig`` that reports configurable search directories and records its calls."""
    directory = tmp_path_factory.mktemp("loader")
    (directory / "ldconfig").write_text(
        f'#!/bin/sh\necho "ldconfig $*" >> {directory}/calls\n'
        f"[ $# = 0 ] || cat {directory}/search_path\n"
    )
    (directory / "ldconfig").chmod(0o755)
    return directory


@pytest.fixture(scope="module")
def installed(artifacts: Path, loader: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    prefix = tmp_path_factory.mktemp("prefix")
    (loader / "search_path").write_text(
        f"/lib: (builtin)\n{prefix}/{LIBDIR}: (from /etc/ld.so.conf:1)\n"
    )
    environment = {**os.environ, "LIBDIR": LIBDIR, "PATH": f"{loader}:{os.environ['PATH']}"}
    result = run([ROOT / "bindings/cpp/install.sh", prefix, artifacts], env=environment)
    assert result.stdout == ""
    return prefix


def test_command_is_installed(installed: Path) -> None:
    """The installed command works without other packages."""
    # With -S Python finds no other installed packages.
    command = [sys.executable, "-S", installed / "bin/tenure"]
    assert run([*command, "--version"]).stdout.startswith(f"tenure {tenure.__version__} ")
    assert "FAILED" not in run([*command, "doctor"], cwd="/").stdout


def test_installer_runs_ldconfig(installed: Path, loader: Path) -> None:
    """The installer runs ``ldconfig`` if the loader searches the library's directory."""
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
def test_libdir_outside_the_prefix_is_rejected(
    artifacts: Path, tmp_path: Path, libdir: str
) -> None:
    with pytest.raises(AssertionError, match="LIBDIR must be a directory inside PREFIX"):
        run(
            [ROOT / "bindings/cpp/install.sh", tmp_path, artifacts],
            env={**os.environ, "LIBDIR": libdir},
        )
    assert not list(tmp_path.iterdir())
