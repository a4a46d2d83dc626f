"""Names and contents of the release artifacts, and the tools that test them."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import tenure
from docpages import parse
from native import built, run
from paths import ABI_VERSION, ROOT, TARGET
from waiting import LIMIT

DIST = ROOT / "dist"
TOOLS = TARGET / "tools"
"""Output of ``scripts/tools.sh``."""
VERSION = tenure.__version__
SLOW = 10 * LIMIT
"""Time limit, in seconds, for a tool that reads a whole artifact."""


@dataclasses.dataclass(frozen=True)
class Cpu:
    """A CPU for which binaries are released."""

    name: str
    debian_name: str
    loader: str

    def __str__(self) -> str:
        return self.name

    @property
    def wheel(self) -> str:
        platform = f"manylinux2014_{self}.manylinux_2_17_{self}"
        return f"tenure-{VERSION}-cp310-abi3-{platform}.whl"

    @property
    def tarball(self) -> str:
        return f"tenure-{VERSION}-{self}-linux-gnu.tar.gz"

    @property
    def minimal_tarball(self) -> str:
        return self.tarball.replace(".tar", "-minimal.tar")

    @property
    def symbols(self) -> str:
        return self.tarball.replace(".tar", "-symbols.tar")

    @property
    def debian_packages(self) -> list[str]:
        names = [f"libtenure{ABI_VERSION}", "libtenure-dev", "tenure", "tenure-redis"]
        return [f"{name}_{VERSION}-1_{self.debian_name}.deb" for name in names]

    @property
    def sysroot(self) -> Path:
        """Root directory that contains glibc 2.17."""
        return TOOLS / f"compilers/{self}-conda-linux-gnu/sysroot"

    def compiler(self, source: Path) -> Path:
        """Returns the compiler that builds a C or C++ file for this CPU and glibc 2.17."""
        driver = "gcc" if source.suffix == ".c" else "g++"
        return TOOLS / f"compilers/bin/{self}-conda-linux-gnu-{driver}"

    def launcher(self, *libraries: Path) -> list[str | Path]:
        """Returns the command prefix that runs a program on this CPU with glibc 2.17."""
        runtime = next(TOOLS.glob(f"compilers/lib/gcc/{self}-*/*"))
        search_path = ":".join(map(str, [*libraries, self.sysroot / "lib64", runtime]))
        emulator = [] if self == X86_64 else [f"qemu-{self}"]
        return [*emulator, self.sysroot / "lib64" / self.loader, "--library-path", search_path]


X86_64 = Cpu("x86_64", "amd64", "ld-linux-x86-64.so.2")
AARCH64 = Cpu("aarch64", "arm64", "ld-linux-aarch64.so.1")
CPUS = [X86_64, AARCH64]

SDIST = f"tenure-{VERSION}.tar.gz"
BINARY_ARTIFACTS = [
    name
    for cpu in CPUS
    for name in (cpu.wheel, cpu.tarball, cpu.minimal_tarball, cpu.symbols, *cpu.debian_packages)
]
ARTIFACTS = [*BINARY_ARTIFACTS, SDIST, f"tenure-{VERSION}-source.tar.gz"]


def artifact(name: str) -> Path:
    """Returns the path of an artifact."""
    return built(DIST / name, "dist")


def unpack(name: str, folder: Path) -> Path:
    """Unpacks an artifact into an empty folder, and returns the artifact's top directory."""
    if name.endswith(".deb"):
        run(["dpkg-deb", "--extract", artifact(name), folder], SLOW)
    elif name.endswith(".whl"):
        run(["python3", "-m", "zipfile", "--extract", artifact(name), folder], SLOW)
    else:
        run(["tar", "-xf", artifact(name), "-C", folder], SLOW)
        (folder,) = folder.iterdir()
    return folder


def write_programs(folder: Path) -> list[Path]:
    """Writes a C example and the installation guide's C++ program, and returns their paths."""
    blocks = parse("install.md", (ROOT / "docs/getting-started/install.md").read_text())
    (block,) = (block for block in blocks if block.language == "cpp")
    sources = [folder / "program.c", folder / "program.cpp"]
    sources[0].write_text((ROOT / "examples/c/gated_write.c").read_text())
    sources[1].write_text(block.text)
    return sources
