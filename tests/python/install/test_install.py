"""``make install`` for users who have a C++ compiler and no wheel."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

import tenure
from native import run, run_build
from paths import DEV_BUILD, ROOT

pytestmark = pytest.mark.suite("variants")

LIBDIR = "lib/x86_64-linux-gnu"


@pytest.fixture(scope="module")
def artifacts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build artifacts: the library and the programs."""
    directory = tmp_path_factory.mktemp("artifacts")
    for name in ("libtenure.so", "libtenure.a", "tenure", "tenure-sql"):
        (directory / name).symlink_to(DEV_BUILD / name)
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
    environment |= {"PROGRAMS": "tenure tenure-sql", "STATIC": "0"}
    result = run_build([ROOT / "bindings/cpp/install.sh", prefix, artifacts], env=environment)
    assert result.stdout == ""
    return prefix


def test_installed_command_needs_no_python(installed: Path) -> None:
    command, bare = installed / "bin/tenure", {"PATH": "/nonexistent"}
    assert run([command, "--version"], env=bare).stdout.startswith(f"tenure {tenure.__version__} ")
    assert "FAILED" not in run([command, "doctor"], cwd="/", env=bare).stdout
    assert "python" not in run(["readelf", "-d", command]).stdout
    assert not list(installed.rglob("*.py"))


def test_man_pages_are_installed(installed: Path) -> None:
    pages = installed / "share/man/man1"
    assert "transfer" in (pages / "tenure-member.1").read_text()
    assert "TENURE_LOCK_TOKEN" in (pages / "tenure-lock.1").read_text()
    assert (pages / "tenure.1").exists()
    assert (pages / "tenure-sql-serve.1").exists()


def test_completions_are_installed(installed: Path) -> None:
    complete = (
        'source "$0"; COMP_WORDS=(tenure group acc); COMP_CWORD=2; _tenure tenure acc group; '
        'echo "${COMPREPLY[@]}"'
    )
    script = installed / "share/bash-completion/completions/tenure"
    assert run(["bash", "-c", complete, script]).stdout == "accept-loss\n"
    for path in ("zsh/site-functions/_tenure", "fish/vendor_completions.d/tenure.fish"):
        assert "accept-loss" in (installed / "share" / path).read_text()


def test_installer_runs_ldconfig(installed: Path, loader: Path) -> None:
    """The installer runs ``ldconfig`` if the loader searches the library's directory."""
    assert (loader / "calls").read_text().splitlines()[-1] == "ldconfig "


@pytest.mark.suite("slow")
def test_no_debugging_information_is_installed(artifacts: Path, tmp_path: Path) -> None:
    run_build([ROOT / "bindings/cpp/install.sh", tmp_path, artifacts])
    for name in ("libtenure.so", "libtenure.a"):
        sections = run(["readelf", "-SW", tmp_path / "lib" / name]).stdout
        assert sections.count(" .text") >= 1
        assert ".debug_info" not in sections
    # The archive that cargo builds contains the standard library's debugging information.
    assert ".debug_info" in run(["readelf", "-SW", artifacts / "libtenure.a"]).stdout
    shared = "libtenure.so"
    assert (tmp_path / "lib" / shared).stat().st_size < (artifacts / shared).stat().st_size


def test_cmake_finds_a_multiarch_library(installed: Path, tmp_path: Path) -> None:
    source = ROOT / "tests/consumer/find_package"
    run_build(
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
    run_build(["cmake", "--build", tmp_path, "--target", "with_tenure"])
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
        run_build(
            [ROOT / "bindings/cpp/install.sh", tmp_path, artifacts],
            env={**os.environ, "LIBDIR": libdir},
        )
    assert not list(tmp_path.iterdir())
