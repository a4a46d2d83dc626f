"""A CMake project that gets Tenure through FetchContent, on a machine without Rust."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from native import run, run_build
from paths import ROOT

GENERATORS = {"make": "Unix Makefiles", "ninja": "Ninja"}
# What bindings/cpp/archive.sh runs.
ARCHIVE_TOOLS = ("ar", "mktemp", "mv", "objcopy", "readelf", "rm", "sed")


class Consumer:
    """A build of tests/consumer/fetch_content with ``tool``, a key of ``GENERATORS``."""

    def __init__(self, folder: Path, tool: str) -> None:
        if tool == "ninja" and not shutil.which(tool):
            pytest.skip("no ninja (scripts/setup.sh VENV ninja)")
        self.generator = GENERATORS[tool]
        self.output = folder / "build"
        self.program = self.output / "consumer"
        self.tools = folder / "bin"
        self.tools.mkdir()
        for name in ("as", "c++", "cmake", "ld", "uname", tool, *ARCHIVE_TOOLS):
            path = shutil.which(name)
            assert path, f"{name} is not installed"
            (self.tools / name).symlink_to(path)
        self.environment = {"PATH": str(self.tools), "HOME": str(folder)}

    def configure(self, origin: str, *, static: bool = False) -> None:
        """Generates the build. ``origin`` is a CMake list of options for FetchContent_Declare."""
        settings = [
            f"-DORIGIN={origin}",
            f"-DTENURE_STATIC={static}",
            # CMake would otherwise find a cargo in /usr/bin, whatever the PATH.
            "-DCMAKE_FIND_USE_CMAKE_SYSTEM_PATH=OFF",
        ]
        source = ROOT / "tests/consumer/fetch_content"
        self._cmake("-G", self.generator, "-S", source, "-B", self.output, *settings)

    def build(self, *options: str) -> None:
        """Builds the program."""
        self._cmake("--build", self.output, *options)

    def check(self, version: str, *, static: bool = False) -> None:
        """Asserts that the program runs, and is linked as requested."""
        assert run([self.program], env=self.environment).stdout.strip() == version
        assert ("libtenure.so" not in run(["readelf", "-d", self.program]).stdout) == static

    def _cmake(self, *arguments: str | Path) -> None:
        run_build(["cmake", *arguments], env=self.environment)
