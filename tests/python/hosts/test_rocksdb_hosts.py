"""``tenure::GatedDB``, and the C++ example that is built on it."""

from __future__ import annotations

import runpy

import pytest

from native import CXX_NO_EXCEPTIONS, WARNINGS, compile_program, dev_prefix, run, run_build
from paths import ROOT
from tenure import host_conformance
from waiting import LIMIT

EXAMPLE = ROOT / "examples/cpp/replicated_store"
Store = runpy.run_path(str(EXAMPLE / "conformance.py"))["Store"]


@pytest.mark.suite("variants")
def test_gated_db(tmp_path):
    flags = ["-std=c++17", *CXX_NO_EXCEPTIONS, "-Wl,--no-as-needed", "-lrocksdb"]
    sources = ["tests/cpp/gated_db.cpp"]
    program = compile_program(dev_prefix(), sources, tmp_path / "test", *flags, compiler="c++")
    run([program, tmp_path], seconds=4 * LIMIT)


@pytest.fixture(scope="session")
def store(tmp_path_factory):
    build = tmp_path_factory.mktemp("replicated_store")
    options = [f"-DCMAKE_PREFIX_PATH={dev_prefix()}", f"-DCMAKE_CXX_FLAGS={' '.join(WARNINGS)}"]
    run_build(["cmake", "-S", EXAMPLE, "-B", build, *options])
    run_build(["cmake", "--build", build])
    return Store(build / "replicated_store")


@pytest.mark.suite("slow")
@pytest.mark.parametrize("check", host_conformance.checks(Store(None)), ids=str)
def test_example_conforms(store, check, tmp_path):
    host_conformance.run(store, check, tmp_path, timeout=2 * LIMIT)
