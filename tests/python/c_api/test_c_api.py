"""The C and C++ interfaces, tested by the programs in tests/c and tests/cpp."""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cluster import free_address
from native import CXX_NO_EXCEPTIONS, WARNINGS, compile_program, run, run_build
from paths import ROOT
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")

SLOW = pytest.mark.suite("slow")
C = ["-std=c11", "-D_GNU_SOURCE", "-DTENURE_ENABLE_INJECT"]
CXX17 = pytest.param(["-std=c++17"], id="c++17")
CXX17_VARIANT = pytest.param(["-std=c++17"], id="c++17", marks=pytest.mark.suite("variants"))
CXX20 = pytest.param(["-std=c++20"], id="c++20", marks=SLOW)
NO_EXCEPTIONS = pytest.param(["-std=c++17", *CXX_NO_EXCEPTIONS], id="no-exceptions", marks=SLOW)


@pytest.fixture
def c_program(prefix: Path, tmp_path: Path):
    def build(name: str, *flags: str) -> Path:
        return compile_program(prefix, [f"tests/c/{name}.c"], tmp_path / name, *C, *flags)

    return build


PROGRAMS = [
    "layout",
    "arguments",
    "arguments_permit",
    "verbs",
    "gates",
    "panics",
    "granter",
    "arguments_granter",
    "panics_granter",
    "arguments_groups",
    "panics_groups",
    "arguments_replica",
    "panics_replica",
    "shards",
    "arguments_shards",
    "panics_shards",
    "arguments_catalog",
    "panics_catalog",
    "gate_fallback",
    "gate_ordering",
    "gate_hot_path",
]


@pytest.mark.parametrize(
    "name",
    [
        *PROGRAMS,
        "orchestrator",
        "orchestrator_host",
        "arguments_orchestrator",
        "panics_orchestrator",
    ],
)
def test_program(c_program, name):
    run([c_program(name)])


@pytest.mark.parametrize("name", ["verbs", "gates", "orchestrator"])
def test_program_on_disk(c_program, tmp_path, name):
    run([c_program(name), tmp_path])


@pytest.mark.parametrize("name", ["fence", "arguments_fence", "panics_fence"])
def test_program_with_a_directory(c_program, tmp_path, name):
    run([c_program(name), tmp_path])


@pytest.mark.parametrize("mode", ["threads", "fork", "exit"])
def test_process(c_program, mode):
    run([c_program("process"), mode])


@pytest.mark.parametrize("kernel", ["ignored", "rejected"])
def test_gates_close_after_fork_without_wipeonfork(c_program, kernel):
    """Gates close in forked children even if the kernel ignores or rejects MADV_WIPEONFORK."""
    run([c_program("process"), "fork", kernel])


def test_descriptors(c_program, tmp_path):
    run([c_program("process"), "fds", tmp_path])


def test_host_closes_library_descriptors(c_program, tmp_path):
    """The host closes the library's descriptors and reuses their numbers for its own files.

    The library must not write to those files.
    """
    run([c_program("process"), "closed", tmp_path])


def test_host_replaces_the_event_descriptor(c_program):
    """The library does not read, write or close an eventfd that reuses the descriptor's number."""
    run([c_program("process"), "replaced"])


@pytest.mark.suite("variants")
def test_small_thread_stacks(c_program, tmp_path):
    """Every kind of call and node works on a thread with 64 KiB of stack."""
    run([c_program("stacks"), tmp_path, free_address()])


def test_callbacks_that_throw(prefix, tmp_path):
    """If a callback throws, the process survives and nothing is written to stderr."""
    run(
        [
            compile_program(
                prefix, ["tests/cpp/throws.cpp"], tmp_path / "throws", "-std=c++17", compiler="c++"
            ),
            tmp_path / "stderr",
        ]
    )


def test_unusable_data_directories_are_rejected(c_program, tmp_path):
    run([c_program("directories"), tmp_path])


@pytest.mark.suite("variants")
def test_random_calls_from_many_threads(c_program):
    run([c_program("fuzz")])


def test_fuzz_corpus_of_call_sequences(c_program):
    inputs = sorted((ROOT / "tests/fuzz/corpus/calls").iterdir())
    assert inputs
    run([c_program("fuzz"), "-", *inputs])


def test_load_and_unload(prefix, tmp_path):
    out = tmp_path / "dlopen"
    run_build(
        [
            "cc",
            *C,
            *WARNINGS,
            "-I",
            prefix / "include",
            ROOT / "tests/c/dlopen.c",
            "-o",
            out,
            "-ldl",
            "-pthread",
        ]
    )
    run([out, prefix / "lib/libtenure.so"])


@pytest.mark.parametrize("standard", ["c99", "c11", "c17", "c++11", "c++14", "c++17", "c++20"])
@pytest.mark.parametrize("compiler", ["gcc", pytest.param("clang", marks=SLOW)])
def test_c_headers_compile_without_warnings(prefix, tmp_path, standard, compiler):
    executable = shutil.which(compiler) or shutil.which(f"{compiler}-14")
    if executable is None:
        pytest.skip(f"{compiler} is not installed")
    language = "c++" if "++" in standard else "c"
    sources = [ROOT / f"tests/c/include_{x}.c" for x in "ab"]
    out = tmp_path / "include"
    # The two translation units share a function, whose name is mangled in C++.
    flags = ["-x", language, f"-std={standard}", *WARNINGS, "-I", prefix / "include"]
    run_build(
        [
            executable,
            *flags,
            *sources,
            "-o",
            out,
            "-L",
            prefix / "lib",
            f"-Wl,-rpath,{prefix}/lib",
            "-ltenure",
        ]
    )
    run([out])


@pytest.mark.parametrize("flags", [CXX17, CXX20, NO_EXCEPTIONS])
def test_cpp_wrapper(prefix, tmp_path, flags):
    run(
        [
            compile_program(
                prefix, ["tests/cpp/wrapper.cpp"], tmp_path / "wrapper", *flags, compiler="c++"
            ),
            tmp_path,
        ]
    )


@pytest.mark.suite("variants")
def test_shared_gate_with_worker_processes(prefix, tmp_path):
    source, out = ["tests/cpp/shared_gate.cpp"], tmp_path / "shared_gate"
    run([compile_program(prefix, source, out, "-std=c++17", compiler="c++")])


@pytest.mark.parametrize("flags", [CXX17_VARIANT, NO_EXCEPTIONS])
def test_owners_and_borrowers_of_permits(prefix, tmp_path, flags):
    source, out = ["tests/cpp/permits.cpp"], tmp_path / "permits"
    run([compile_program(prefix, source, out, *flags, compiler="c++")])


@pytest.mark.parametrize("flags", [CXX17, NO_EXCEPTIONS])
def test_heartbeat_lease(prefix, tmp_path, flags):
    source, out = ["tests/cpp/heartbeat_lease.cpp"], tmp_path / "heartbeat_lease"
    run([compile_program(prefix, source, out, *flags, compiler="c++")])


@pytest.mark.suite("variants")
def test_daemon_logs_the_exception_of_a_callback(prefix, tmp_path):
    source, out = ["tests/cpp/log.cpp"], tmp_path / "log"
    run([compile_program(prefix, source, out, "-std=c++17", compiler="c++")])


C_MISUSE = """#include <tenure.h>
void f(const tenure_gate_ref *gate, tenure_permit *permit, tenure_borrow *borrow) {
  tenure_gate_enter(gate, permit); tenure_permit_borrow(permit, 0, borrow);
  tenure_permit_finish(borrow); // error
  if (tenure_borrow_written(borrow, 1)) {} // error
  tenure_shards *experimental; // error
}
"""
CPP_MISUSE = """#include <tenure.hpp>
using namespace tenure;
void f(Node& node, Session& session, GateRef gate, Permit& permit) {
  permit.borrow().written(1); (void)permit.finish(); node.close().value();
  (void)permit.borrow().finish(); // error
  Borrow dangling = gate.enter().borrow(); // error
  permit.finish_at(1); // error
  permit.bind(); // error
  gate.enter(); // error
  permit.borrow(); // error
  session.try_acquire("key").value(); // error
  node.watch("key", [](auto&) {}).value(); // error
  node.gate("writes").value(); // error
  (void)sizeof(Shards); // error
}
"""


@pytest.mark.suite("variants")
@pytest.mark.parametrize(
    ("name", "standard", "text"),
    [("misuse.c", "c11", C_MISUSE), ("misuse.cpp", "c++17", CPP_MISUSE)],
    ids=["c", "c++"],
)
def test_misuse_does_not_compile(tmp_path, name, standard, text):
    (tmp_path / name).write_text(text)
    command = ["cc", f"-std={standard}", "-Werror", "-fsyntax-only", "-I", ROOT / "include", name]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    rejected = {int(line) for line in re.findall(rf"{name}:(\d+):\d+: error", result.stderr)}
    marked = {n for n, line in enumerate(text.splitlines(), 1) if line.endswith("// error")}
    assert rejected == marked, result.stderr


@pytest.mark.parametrize("call", ["finish(p)", "finish_at(p, 1, 1)", "finish_observed(p, 1, 1)"])
def test_ignored_verdict_draws_a_warning_in_c(tmp_path, call):
    source = f"#include <tenure.h>\nvoid f(tenure_permit *p) {{ tenure_permit_{call}; }}"
    (tmp_path / "ignored.c").write_text(source)
    result = run_build(["cc", "-c", "-I", ROOT / "include", "ignored.c"], cwd=tmp_path)
    assert "unused-result" in result.stderr


def test_in_process_distributed_lock(prefix, tmp_path):
    run(
        [
            compile_program(
                prefix,
                ["tests/cpp/lock.cpp"],
                tmp_path / "lock",
                "-std=c++17",
                *CXX_NO_EXCEPTIONS,
                compiler="c++",
            )
        ]
    )


@pytest.mark.suite("variants")
def test_cluster_lock_across_two_processes(prefix, tmp_path):
    """tenure::ClusterLock works over a member in one process and a client in another."""
    program = compile_program(
        prefix,
        ["tests/cpp/cluster_lock.cpp"],
        tmp_path / "cluster_lock",
        "-std=c++17",
        compiler="c++",
    )
    address = free_address()
    with (
        line_protocol([program, "a", address, tmp_path / "a"]) as a,
        line_protocol([program, "b", address]) as b,
    ):
        assert (a(""), b("")) == ("ready a", "ready b")
        assert (a("try job 60000"), b("try job 60000"), a("try job 60000")) == (
            "held",
            "busy",
            "busy",
        )
        assert (a("holder job"), b("holder job")) == ("holder a", "holder a")
        # A process that does not hold the lock cannot free it.
        assert (b("release job"), b("try job 60000")) == ("released", "busy")
        assert (a("release job"), b("try job 60000"), a("holder job")) == (
            "released",
            "held",
            "holder b",
        )


@contextlib.contextmanager
def line_protocol(command: list[str | Path]) -> Iterator[Callable[[str], str]]:
    """Runs a program that responds to each input line with one output line."""
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        watchdog = threading.Timer(2 * LIMIT, process.kill)
        watchdog.start()

        def request(line: str) -> str:
            if line:
                process.stdin.write(line + "\n")
                process.stdin.flush()
            return process.stdout.readline().strip()

        try:
            yield request
            process.stdin.close()
            assert process.wait() == 0
        finally:
            watchdog.cancel()
            process.kill()


@pytest.mark.parametrize("flags", [CXX17, CXX20, NO_EXCEPTIONS])
@pytest.mark.parametrize("name", ["orchestrator", "maintenance"])
def test_orchestrator_in_cpp(prefix, tmp_path, name, flags):
    run(
        [
            compile_program(
                prefix, [f"tests/cpp/{name}.cpp"], tmp_path / name, *flags, compiler="c++"
            )
        ]
    )


@pytest.mark.suite("variants")
def test_client_runs_jobs_in_c(c_program, member):
    run([c_program("orchestrator_host"), member[1]])


def test_client_runs_jobs_through_the_themisdb_interface(prefix, tmp_path, member):
    source, program = "tests/cpp/maintenance.cpp", tmp_path / "maintenance"
    run([compile_program(prefix, [source], program, "-std=c++17", compiler="c++"), member[1]])


GROUP_SCENARIOS = pytest.mark.parametrize(
    "scenario", ["administration", pytest.param("failover", marks=SLOW)]
)


@GROUP_SCENARIOS
def test_group_administration_in_c(c_program, tmp_path, scenario):
    run([c_program("groups"), tmp_path, free_address(), scenario])


@pytest.mark.parametrize("flags", [CXX17_VARIANT, NO_EXCEPTIONS])
@GROUP_SCENARIOS
def test_group_administration_in_cpp(prefix, tmp_path, flags, scenario):
    sources = ["tests/cpp/groups.cpp"]
    program = compile_program(prefix, sources, tmp_path / "groups", *flags, compiler="c++")
    run([program, tmp_path, free_address(), scenario])


def test_replica_group_in_c(c_program, tmp_path):
    """A ``sync`` group keeps its acknowledged writes through a switchover and a failover."""
    run([c_program("replica"), tmp_path, free_address()])


@pytest.mark.parametrize("flags", [CXX17, NO_EXCEPTIONS])
def test_replica_group_in_cpp(prefix, tmp_path, flags):
    """An ``async`` group switches over and fails over. No callback outlives the destructor."""
    sources = ["tests/cpp/replica.cpp"]
    program = compile_program(prefix, sources, tmp_path / "replica", *flags, compiler="c++")
    run([program, tmp_path, free_address()])


@pytest.mark.parametrize("flags", [CXX17_VARIANT, NO_EXCEPTIONS])
def test_shards_in_cpp(prefix, tmp_path, flags):
    """An in-memory host migrates a shard while it is being written, also by a script."""
    run(
        [
            compile_program(
                prefix, ["tests/cpp/shards.cpp"], tmp_path / "shards", *flags, compiler="c++"
            )
        ]
    )


@pytest.mark.parametrize("flags", [CXX17_VARIANT, NO_EXCEPTIONS])
def test_catalog_in_cpp(prefix, tmp_path, flags):
    """An in-memory host applies catalog changes while a lease uses the old definitions."""
    run(
        [
            compile_program(
                prefix, ["tests/cpp/catalog.cpp"], tmp_path / "catalog", *flags, compiler="c++"
            )
        ]
    )


HEADERS = sorted(path.name for path in (ROOT / "include/tenure").glob("*.h*"))


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[SLOW] if name.endswith(".hpp") else []) for name in HEADERS]
)
def test_header_is_self_contained(prefix, name):
    language = ["c++", "-std=c++17"] if name.endswith(".hpp") else ["c", "-std=c99"]
    run_build(["cc", *WARNINGS, "-fsyntax-only", "-x", *language, prefix / "include/tenure" / name])


@pytest.mark.parametrize("name", ["lock.hpp", "gate.hpp", "permit.hpp"])
def test_lock_and_gate_headers_avoid_slow_includes(prefix, name):
    """These includes would take the compile time of each header above one second."""
    dependencies = run_build(["c++", "-std=c++17", "-M", prefix / "include/tenure" / name]).stdout
    included = {Path(word).name for word in dependencies.split()}
    assert not included & {"functional", "future", "map", "memory", "mutex", "variant", "node.hpp"}


@pytest.mark.suite("variants")
def test_cpp_headers_in_two_translation_units(prefix, tmp_path):
    sources = ["tests/cpp/include_a.cpp", "tests/cpp/include_b.cpp"]
    run([compile_program(prefix, sources, tmp_path / "include", "-std=c++17", compiler="c++")])


def test_headers_declare_the_exported_symbols():
    declared = set()
    for header in (ROOT / "include/tenure").glob("*.h"):
        text = re.sub(r"/\*.*?\*/", "", header.read_text(), flags=re.DOTALL)
        declared |= set(re.findall(r"^\w[\w ]*?[ *](tenure_\w+)\(", text, flags=re.MULTILINE))
    assert declared - {"tenure_test_inject"} == set(
        (ROOT / "tests/abi/symbols.txt").read_text().split()
    )


@pytest.mark.parametrize("program", ["arguments", "panics"])
def test_every_exported_function_is_covered(program):
    """Every function is called with bad arguments, and every function panics once."""
    text = "".join(path.read_text() for path in (ROOT / "tests/c").glob(f"{program}*.c"))
    symbols = (ROOT / "tests/abi/symbols.txt").read_text().split()
    names = [symbol.removesuffix("_abi") for symbol in symbols]
    if program == "panics":
        # The write path has a cheaper guard, without panic injection.
        headers = "".join((ROOT / f"include/tenure/{n}.h").read_text() for n in ("permit", "route"))
        write_path = re.findall(r"(\w+)\([^)]", headers)
        names = set(names) - {*write_path, "tenure_shared_gate_enter", "tenure_shared_gate_check"}
    assert [n for n in names if not re.search(rf"\b{n}\b", text)] == []
