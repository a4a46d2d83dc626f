"""The Debian packages. Only those for x86-64 are installed."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from artifacts import CPUS, SLOW, TOOLS, VERSION, X86_64, artifact, write_programs
from docpages import examples
from native import run

pytestmark = [pytest.mark.suite("release"), pytest.mark.timeout(2 * SLOW)]


@pytest.fixture
def debian_root(tmp_path: Path) -> Iterator[Path]:
    """Private copy of a minimal Debian system that has a C++ compiler."""
    root = tmp_path / "root"
    run(["cp", "-a", TOOLS / "debian", root], SLOW)
    yield root
    shutil.rmtree(root)


def shell(root: Path, script: str) -> str:
    """Runs a script in the /tmp directory of a root, and returns its output."""
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    command = ["chroot", root, "sh", "-ec", f"cd /tmp; {script}"]
    return run(command, SLOW, env=environment).stdout


def without_static_library(package: Path, folder: Path) -> Path:
    """Returns a copy of a package from which libtenure.a is removed.

    lintian's run time is quadratic in the number of an archive's object files and sections, which
    makes libtenure.a too slow to check.
    """
    tree = folder / "tree"
    run(["dpkg-deb", "--raw-extract", package, tree], SLOW)
    (archive,) = tree.rglob("libtenure.a")
    archive.unlink()
    run(["sed", "-i", f"/{archive.name}$/d", tree / "DEBIAN/md5sums"])
    run(["dpkg-deb", "-Zxz", "-z0", "--build", tree, folder / package.name], SLOW)
    return folder / package.name


@pytest.mark.timeout(4 * SLOW)
@pytest.mark.parametrize("cpu", CPUS, ids=str)
def test_lintian_finds_no_errors(cpu, tmp_path):
    runtime, development, *others = map(artifact, cpu.debian_packages)
    packages = [runtime, without_static_library(development, tmp_path), *others]
    print(run(["lintian", "--allow-root", "--fail-on=error", *packages], 3 * SLOW).stdout)


@pytest.mark.parametrize("cpu", CPUS, ids=str)
def test_packages_contain_the_binaries_of_the_tarball(unpacked, cpu):
    """The tarball's tests thus cover the Arm packages, which cannot be installed here."""
    binaries = [f"libtenure.so.{VERSION}", "libtenure.a", "bin/tenure"]
    for package, binary in zip(cpu.debian_packages[:3], binaries, strict=True):
        run(["cmp", *unpacked(package).rglob(binary), *unpacked(cpu.tarball).rglob(binary)])


def test_programs_build_from_the_packages_without_python(debian_root):
    assert not list(debian_root.glob("usr/bin/python*"))
    for package in X86_64.debian_packages:
        shutil.copy(artifact(package), debian_root / "tmp")
    write_programs(debian_root / "tmp")
    (install_and_compile,) = examples("install-debian")
    shell(debian_root, install_and_compile.replace("sudo ", ""))

    assert "acknowledged" in shell(debian_root, "./a.out")
    assert shell(debian_root, "cc program.c $(pkg-config --cflags --libs tenure); ./a.out")
    assert shell(debian_root, "tenure version").startswith(f"tenure {VERSION} ")
    assert shell(debian_root, "tenure-sql version").startswith(f"tenure-sql {VERSION} ")
    drop_ins = "{tenure@,redis-server,valkey-server}.service.d/*.conf"
    units = f"cd /lib/systemd/system; ls tenure@.service {drop_ins}"
    shell(debian_root, f"bash -c '{units}'")
    module = "/usr/lib/x86_64-linux-gnu/tenure/tenure_redis.so"
    assert "linux-gnu/libtenure.so" in shell(debian_root, f"test -x {module}; ldd {module}")
