"""The library in the builds that C++ servers have."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from native import compile_program, install, run, run_build
from paths import ROOT
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")

STORAGE_MODULE = """
#include <tenure/permit.hpp>
thread_local char buffer[65536];
#pragma GCC visibility push(default)
char* scratch() { return buffer; }
extern "C" bool store(const tenure_gate_ref* gate) {
  return tenure::GateRef(gate).borrow_bound(tenure::BorrowFor::AnyWrite).precommit();
}
"""
REPLICA = """
#include <dlfcn.h>
#include <tenure/node.hpp>
#include "check.h"
int main(int, char** argv) {
  void* module = dlopen(argv[1], RTLD_NOW);
  CHECK(module != nullptr);
  const auto store = reinterpret_cast<bool (*)(const tenure_gate_ref*)>(dlsym(module, "store"));
  tenure::Node node = tenure::Node::open().value();
  const tenure::Gate gate = node.gate("writes").value();
  tenure::Permit permit = gate.enter(tenure::WriteClass::Replication);
  CHECK(!store(gate.ref()) && permit.bind() && store(gate.ref()));
}
"""
TWO_COPIES = """
#include <dlfcn.h>
#include <tenure/node.hpp>
#include "check.h"
#define OTHER(name) reinterpret_cast<decltype(&name)>(dlsym(copy, #name))
int main(int, char** argv) {
  void* copy = dlopen(argv[1], RTLD_NOW | RTLD_DEEPBIND);
  CHECK(copy != nullptr);
  tenure::Node node = tenure::Node::open({{"gate.refresh_window_ms", "10000"}}).value();
  tenure::Gate gate = node.gate("writes").value();
  gate.heartbeat({1, std::chrono::minutes(5), gate.next_nonce().value()}).value();
  tenure_node its_own;
  tenure_session session;
  tenure_permit permit;
  CHECK(OTHER(tenure_node_open_abi)(TENURE_ABI_VERSION, nullptr, &its_own, nullptr) == TENURE_OK);
  CHECK(OTHER(tenure_node_session)(node.get(), &session, nullptr) == TENURE_ERR_BAD_HANDLE);
  CHECK(OTHER(tenure_gate_enter)(gate.ref(), &permit) == TENURE_REASON_MISUSE);
  CHECK(gate.enter().finish() == tenure::Verdict::Held && gate.drain(std::chrono::minutes(1)));
}
"""
OTHER_RUST_LIBRARY = '#[no_mangle] pub extern "C" fn other() { println!("linked"); }'
STATIC_HOST = """
#include <math.h>
#include "common.h"
void other(void);
int main(void) {
  volatile double minus_one = -1;
  errno = 0;
  CHECK(isnan(sqrt(minus_one)) && errno == EDOM);
  other();
  tenure_node_free(open_node(NULL));
}
"""


def build(prefix: Path, out: Path, text: str, *flags: str) -> Path:
    source = out.with_suffix(".cpp")
    source.write_text(text)
    flags = ("-std=c++17", f"-I{ROOT}/tests/c", *flags)
    return compile_program(prefix, [str(source)], out, *flags, compiler="c++")


def test_hidden_module_with_thread_local_data_finds_a_bound_permit(prefix, tmp_path):
    flags = ["-O1", "-shared", "-fPIC", "-fvisibility=hidden"]
    module = build(prefix, tmp_path / "storage.so", STORAGE_MODULE, *flags)
    run([build(prefix, tmp_path / "replica", REPLICA), module])


@pytest.mark.suite("variants")
def test_second_copy_of_the_library_rejects_gates_and_handles_of_the_first(prefix, tmp_path):
    copy = shutil.copy(prefix / "lib/libtenure.so", tmp_path / "copy.so")
    run([build(prefix, tmp_path / "server", TWO_COPIES), copy])


@pytest.mark.suite("slow")
@pytest.mark.timeout(20 * LIMIT)
def test_static_library_exposes_only_its_api(tmp_path):
    archive = install(tmp_path, static=True) / "lib/libtenure.a"
    symbols = run(["nm", "--extern-only", "--defined-only", "--print-file-name", archive]).stdout
    exposed = {line.split()[-1] for line in symbols.splitlines()} - {"tenure_test_inject"}
    assert exposed == set((ROOT / "tests/abi/symbols.txt").read_text().split())

    (tmp_path / "other.rs").write_text(OTHER_RUST_LIBRARY)
    (tmp_path / "host.c").write_text(STATIC_HOST)
    run(["rustc", "--crate-type", "staticlib", "other.rs"], cwd=tmp_path)
    # The other library has its own sqrt, so it comes after libm.
    libraries = [archive, "-lm", "libother.a", "-pthread", "-ldl"]
    run_build(["cc", "-Iinclude", f"-I{ROOT}/tests/c", "host.c", *libraries], cwd=tmp_path)
    assert run([tmp_path / "a.out"]).stdout == "linked\n"


@pytest.mark.suite("slow")
def test_installed_suppressions_silence_thread_sanitizer(prefix, tmp_path):
    sources, flags = ["tests/cpp/permits.cpp"], ["-std=c++17", "-fsanitize=thread"]
    program = compile_program(prefix, sources, tmp_path / "permits", *flags, compiler="c++")
    # Older sanitizers cannot start under the address randomization of newer kernels.
    command = ["setarch", "-R", program]
    unsuppressed = subprocess.run(
        ["env", "TSAN_OPTIONS=halt_on_error=1", *command], capture_output=True, check=False
    )
    assert b"data race" in unsuppressed.stderr

    query = ["pkg-config", "--variable=tsan_suppressions", prefix / "lib/pkgconfig/tenure.pc"]
    options = f"suppressions={run(query).stdout.strip()}"
    run(command, env=os.environ | {"TSAN_OPTIONS": options})
