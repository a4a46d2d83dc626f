"""CMake's FetchContent, from the source tree and from a tarball."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

import tenure
from docpages import examples
from fetchcontent import GENERATORS, Consumer
from native import run, run_build
from paths import DEV_BUILD, ROOT

pytestmark = pytest.mark.suite("slow")

EACH_TOOL = pytest.mark.parametrize("tool", GENERATORS)
SOURCE = f"SOURCE_DIR;{ROOT};SOURCE_SUBDIR;bindings/cpp"
CARGO_STUB = """#!/bin/sh -e
PATH=/usr/bin:/bin
[ "$1" != --version ] || {{ echo "host: $(uname -m)-unknown-linux-gnu"; exit; }}
case " $* " in *" --locked "*) ;; *) echo "cargo was run without --locked"; exit 1 ;; esac
while [ "$1" != --target-dir ]; do shift; done
mkdir -p "$2/$4/release"
ln -sf "{libraries}"/libtenure.* "$2/$4/release"
"""
KVROCKS_PROJECT = """cmake_minimum_required(VERSION 3.16)
project(server CXX)
set(CMAKE_CXX_STANDARD 20)
{block}
add_executable(server main.cpp)
target_link_libraries(server PRIVATE ${{EXTERNAL_LIBS}})
"""
KVROCKS_PROGRAM = """#ifdef ENABLE_MASTER_LEASE
#include <cstdio>
#include <tenure/heartbeat_lease.hpp>
int main() { std::puts(to_string(tenure::GateMode::BlockWrite)); }
#else
int main() {}
#endif
"""


def with_cargo_stub(folder: Path, tool: str, libraries: Path = DEV_BUILD) -> Consumer:
    """Returns a project whose cargo delivers existing libraries, instead of compiling them."""
    consumer = Consumer(folder, tool)
    cargo = consumer.tools / "cargo"
    cargo.write_text(CARGO_STUB.format(libraries=libraries))
    cargo.chmod(0o755)
    return consumer


@pytest.fixture(scope="module")
def tarball(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The development build, laid out by the scripts that lay out a release."""
    folder = tmp_path_factory.mktemp("tarball")
    tree, archive = folder / "tenure", folder / "tenure.tar"
    release = {"SOURCE_URL": "https://example.com", "SYMBOLS": "symbols", "VERSION": "0"}
    environment = os.environ | release | {"PROGRAMS": ""}
    run_build([ROOT / "bindings/cpp/install.sh", tree, DEV_BUILD], env=environment)
    run_build([ROOT / "scripts/release/tarball.sh", tree], env=environment)
    run_build(["tar", "-cf", archive, "-C", folder, tree.name])
    shutil.rmtree(tree)
    return archive


@pytest.mark.parametrize(
    ("tool", "static"),
    [
        pytest.param("make", False, id="make-shared", marks=pytest.mark.suite("variants")),
        pytest.param("make", True, id="make-static"),
        pytest.param("ninja", False, id="ninja-shared"),
        pytest.param("ninja", True, id="ninja-static"),
    ],
)
def test_source_is_built_with_cargo(tmp_path, tool, static):
    consumer = with_cargo_stub(tmp_path, tool)
    consumer.configure(SOURCE, static=static)
    consumer.build()
    consumer.check(tenure.__version__, static=static)


@EACH_TOOL
def test_rebuild_links_only_after_a_change_or_a_clean(tmp_path, tool):
    library = Path(shutil.copy(DEV_BUILD / "libtenure.so", tmp_path))
    consumer = with_cargo_stub(tmp_path, tool, libraries=tmp_path)
    consumer.configure(SOURCE)
    consumer.build()
    linked_at = consumer.program.stat().st_mtime_ns
    consumer.build()
    assert consumer.program.stat().st_mtime_ns == linked_at
    library.touch()
    consumer.build()
    assert consumer.program.stat().st_mtime_ns > linked_at
    consumer.build("--clean-first")
    consumer.check(tenure.__version__)


def test_missing_cargo_is_reported_with_the_remedies(tmp_path):
    with pytest.raises(AssertionError, match=r"(?s)Install\s+Rust.*-DCARGO=.*release\s+tarball"):
        Consumer(tmp_path, "make").configure(SOURCE)


@pytest.mark.parametrize("static", [False, True], ids=["shared", "static"])
@EACH_TOOL
def test_tarball_needs_no_rust(tarball, tmp_path, tool, static):
    consumer = Consumer(tmp_path, tool)
    consumer.configure(f"URL;{tarball}", static=static)
    consumer.build()
    consumer.check(tenure.__version__, static=static)


@pytest.mark.parametrize("is_enabled", [False, True], ids=["without", "with"])
def test_kvrocks_page_links_the_tarball_only_on_request(tarball, tmp_path, is_enabled):
    (block,) = examples("master-lease-cmake")
    (tmp_path / "CMakeLists.txt").write_text(KVROCKS_PROJECT.format(block=block))
    (tmp_path / "main.cpp").write_text(KVROCKS_PROGRAM)
    options = [f"-DTENURE_URL={tarball}"] if is_enabled else []
    run_build(["cmake", "-S", tmp_path, "-B", tmp_path / "build", *options])
    run_build(["cmake", "--build", tmp_path / "build"])
    assert run([tmp_path / "build/server"]).stdout == ("block-write\n" if is_enabled else "")
