"""``tenure::GatedDB`` and the C++ examples, on the system's RocksDB and on the newest one."""

from __future__ import annotations

import runpy

import pytest

from native import CXX_NO_EXCEPTIONS, WARNINGS, built, compile_program, dev_prefix, run, run_build
from paths import ROOT, TARGET
from tenure import host_conformance
from waiting import LIMIT

EXAMPLE = ROOT / "examples/cpp/replicated_store"
Store = runpy.run_path(str(EXAMPLE / "conformance.py"))["Store"]
NEWEST = TARGET / "tools/rocksdb"


def run_gated_db(directory, *flags):
    sources, flags = ["tests/cpp/gated_db.cpp"], [*flags, "-Wl,--no-as-needed", "-lrocksdb"]
    program = compile_program(dev_prefix(), sources, directory / "test", *flags, compiler="c++")
    run([program, directory], seconds=4 * LIMIT)


def newest_rocksdb():
    return built(NEWEST, "test-all PARTS=rocksdb")


def build_example(source, build, *prefixes):
    search_path = ";".join(map(str, [dev_prefix(), *prefixes]))
    options = [f"-DCMAKE_PREFIX_PATH={search_path}", f"-DCMAKE_CXX_FLAGS={' '.join(WARNINGS)}"]
    # conda-forge's RocksDB needs the libstdc++ that comes with it.
    options += [f"-DCMAKE_EXE_LINKER_FLAGS=-L{p}/lib -Wl,-rpath,{p}/lib" for p in prefixes]
    run_build(["cmake", "-S", source, "-B", build, "-DCMAKE_BUILD_TYPE=None", *options])
    run_build(["cmake", "--build", build])
    return build / source.name


@pytest.mark.suite("variants")
def test_gated_db(tmp_path):
    run_gated_db(tmp_path, "-std=c++17", *CXX_NO_EXCEPTIONS)


@pytest.mark.suite("rocksdb")
def test_gated_db_on_the_newest_rocksdb(tmp_path):
    prefix = newest_rocksdb()
    paths = [f"-isystem{prefix}/include", f"-L{prefix}/lib", f"-Wl,-rpath,{prefix}/lib"]
    run_gated_db(tmp_path, "-std=c++20", "-fno-rtti", *paths)


@pytest.fixture(scope="session")
def store(tmp_path_factory):
    return Store(build_example(EXAMPLE, tmp_path_factory.mktemp("replicated_store")))


@pytest.mark.suite("slow")
@pytest.mark.parametrize("check", host_conformance.checks(Store(None)), ids=str)
def test_example_conforms(store, check, tmp_path):
    host_conformance.run(store, check, tmp_path, timeout=2 * LIMIT)


@pytest.mark.suite("rocksdb")
@pytest.mark.timeout(20 * LIMIT)
@pytest.mark.parametrize("source", [EXAMPLE, ROOT / "examples/kvgate"], ids=lambda path: path.name)
def test_example_fails_over_on_the_newest_rocksdb(source, tmp_path, monkeypatch):
    program = build_example(source, tmp_path / "build", newest_rocksdb())
    assert str(NEWEST.resolve()) in run(["ldd", program]).stdout
    monkeypatch.setenv("KVGATE", str(program))
    adapters = runpy.run_path(str(source / "conformance.py"))
    adapter = adapters["Store"](program) if source == EXAMPLE else adapters["adapter"]
    for name in ("failover", "empty_disk", "failed_disk"):
        (directory := tmp_path / name).mkdir()
        check = host_conformance.Check(name, "sync")
        host_conformance.run(adapter, check, directory, timeout=2 * LIMIT)
