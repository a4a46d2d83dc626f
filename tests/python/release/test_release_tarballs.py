"""The C and C++ tarballs. Programs run with glibc 2.17, and Arm programs run under QEMU."""

from __future__ import annotations

import dataclasses
import os
import re
import shutil
import subprocess
from pathlib import Path

import psycopg
import pytest
import redis_group

import tenure
from artifacts import CPUS, SLOW, VERSION, X86_64, Cpu, artifact, unpack, write_programs
from cluster import free_address, host
from docpages import examples, parse
from fetchcontent import GENERATORS, Consumer
from instructions import check_hot_paths
from native import WARNINGS, run, run_build
from paths import ROOT
from waiting import LIMIT

pytestmark = [pytest.mark.suite("release"), pytest.mark.timeout(2 * SLOW)]

PIC = "-fPIC"
"""Avoids copy relocations, which the loader of glibc 2.17 skips when it is run as a command."""


@dataclasses.dataclass(frozen=True)
class Installation:
    """An unpacked tarball."""

    cpu: Cpu
    prefix: Path

    def compile(self, source: Path, folder: Path, *, static: bool = False) -> Path:
        """Builds a program with the flags that pkg-config reports."""
        query = ["pkg-config", "--cflags", "--libs", *(["--static"] if static else []), "tenure"]
        environment = os.environ | {"PKG_CONFIG_PATH": str(self.prefix / "lib/pkgconfig")}
        flags = run(query, env=environment).stdout.split()
        if static:
            flags[flags.index("-ltenure")] = "-l:libtenure.a"
        program = folder / f"{source.name}.out"
        options = ["-O2", PIC, "-pthread", *WARNINGS, "-o", program]
        run_build([self.cpu.compiler(source), source, *options, *flags])
        return program

    def command(self, *command: str | Path) -> list[str | Path]:
        """Returns the command line that runs a program on this CPU."""
        return [*self.cpu.launcher(self.prefix / "lib"), *command]

    def run(self, *command: str | Path) -> str:
        """Runs a program, and returns its output."""
        return run(self.command(*command), SLOW).stdout


@pytest.fixture(params=CPUS, ids=str)
def installed(request, unpacked) -> Installation:
    return Installation(request.param, unpacked(request.param.tarball))


@pytest.mark.parametrize("static", [False, True], ids=["shared", "static"])
def test_programs_run(installed, tmp_path, static):
    for source in write_programs(tmp_path):
        assert installed.run(installed.compile(source, tmp_path, static=static)), source.name


def test_installation_guide_works_with_the_system_compiler(tmp_path):
    (tmp_path / X86_64.tarball).symlink_to(artifact(X86_64.tarball))
    write_programs(tmp_path)
    (install_and_compile,) = examples("install-tarball")
    script = f"{install_and_compile}./a.out; tenure version"
    output = run(["sh", "-ec", script], SLOW, cwd=tmp_path).stdout
    assert f"acknowledged\ntenure {VERSION} " in output


def test_cmake_finds_the_package(installed, tmp_path):
    source = ROOT / "tests/consumer/find_package"
    compiler = installed.cpu.compiler(source / "../main.cpp")
    settings = [
        f"-DCMAKE_PREFIX_PATH={installed.prefix}",
        f"-DCMAKE_CXX_COMPILER={compiler}",
        f"-DCMAKE_CXX_FLAGS={PIC}",
        "-DCMAKE_SYSTEM_NAME=Linux",
    ]
    run_build(["cmake", "-S", source, "-B", tmp_path, *settings])
    run_build(["cmake", "--build", tmp_path])
    for kind in ("shared", "static"):
        assert installed.run(tmp_path / f"with_{kind}").strip() == VERSION


@pytest.mark.parametrize("static", [False, True], ids=["shared", "static"])
@pytest.mark.parametrize("tool", GENERATORS)
def test_cmake_fetches_the_tarball_without_rust(tmp_path, tool, static):
    consumer = Consumer(tmp_path, tool)
    consumer.configure(f"URL;{artifact(X86_64.tarball)}", static=static)
    consumer.build()
    consumer.check(VERSION, static=static)


def test_command_runs_and_has_man_pages(installed):
    assert installed.run(installed.prefix / "bin/tenure", "version").startswith(f"tenure {VERSION}")
    assert "TENURE_LOCK_TOKEN" in (installed.prefix / "share/man/man1/tenure-lock.1").read_text()


def test_member_grants_a_lock_and_the_sql_server_shows_it(installed, start, tmp_path):
    programs, address = installed.prefix / "bin", free_address()
    member = ["--node-id=a", f"--listen={address}", f"--peers=a={address}"]
    start(
        command=installed.command(
            programs / "tenure", "node", *member, "--data-dir", tmp_path / "a"
        )
    )
    with (
        tenure.connect(address, request_timeout=LIMIT) as node,
        node.lock("key", ttl=LIMIT, timeout=LIMIT) as grant,
    ):
        options = [f"--connect={address}", "--listen=127.0.0.1:0"]
        server = start(command=installed.command(programs / "tenure-sql", "serve", *options))
        port = server.line().split()[-1]
        with psycopg.connect(f"host=127.0.0.1 port={port} user=test dbname=tenure") as connection:
            tokens = connection.execute("SELECT token FROM tenure.locks").fetchall()
        assert tokens == [(grant.token,)]


@pytest.mark.parametrize(
    ("name", "limit"), [(X86_64.tarball, 24_000_000), (X86_64.minimal_tarball, 4_500_000)]
)
def test_shared_library_is_small(unpacked, name, limit):
    size = (unpacked(name) / "lib/libtenure.so").stat().st_size
    print(f"{size:,} bytes")
    assert size <= limit


def test_instruction_counts(unpacked, tmp_path):
    check_hot_paths(unpacked(X86_64.tarball), tmp_path)


def test_alerts_link_to_the_runbook_of_this_version(installed):
    alerts = (installed.prefix / "share/doc/tenure/examples/alerts.yml").read_text()
    assert '&runbook_url "https://' in alerts
    assert f"/v{VERSION}/docs/" in alerts


def readme_blocks(prefix: Path, language: str) -> list[str]:
    blocks = parse("README.md", (prefix / "README.md").read_text())
    return [block.text for block in blocks if block.language == language]


@pytest.mark.parametrize("name", [X86_64.tarball, X86_64.minimal_tarball])
def test_readme_runs_the_examples(tmp_path, name):
    prefix = unpack(name, tmp_path)
    commands, *_ = readme_blocks(prefix, "sh")
    assert [run(["sh", "-ec", commands], SLOW, cwd=prefix).stdout] == readme_blocks(prefix, "text")


def test_readme_names_only_what_the_reader_has(installed):
    readme = (installed.prefix / "README.md").read_text()
    assert "@" not in readme
    for path in re.findall(r"`((?:include|lib|share|bin)\b[^` ]*)", readme):
        assert (installed.prefix / path).exists()
    changelog = (installed.prefix / "share/doc/tenure/CHANGELOG.md").read_text()
    for link in re.findall(r"\]\((.+?)[#)]", readme + changelog):
        assert (ROOT / link.split(f"/blob/v{VERSION}/")[1]).is_file()


# A message of the store starts with the number of its strings, and an error does not.
WRITE_UNTIL_ACKNOWLEDGED = r"""
write() (exec 3<>/dev/tcp/127.0.0.1/$1; printf '3\n3\nset1\nk1\nv' >&3; head -1 <&3)
until { write 7101; write 7102; write 7103; } | grep -x '[0-9]'; do sleep 0.2; done
"""


def test_readme_elects_a_primary_that_accepts_a_write(tmp_path):
    prefix = unpack(X86_64.tarball, tmp_path)
    _, commands, _ = readme_blocks(prefix, "sh")
    script = f"trap 'kill -9 $(jobs -p)' EXIT\n{commands}{WRITE_UNTIL_ACKNOWLEDGED}"
    run(["bash", "-ec", script.replace("127.0.0.1", host())], SLOW, cwd=prefix)


@pytest.mark.parametrize("static", [False, True], ids=["shared", "static"])
@pytest.mark.parametrize("cpu", CPUS, ids=str)
def test_minimal_library_gates_writes_and_omits_the_cluster(unpacked, tmp_path, cpu, static):
    minimal = Installation(cpu, unpacked(cpu.minimal_tarball))
    program = minimal.compile(ROOT / "tests/c/minimal.c", tmp_path, static=static)
    outcomes = [minimal.run(program, "write", tmp_path / "data", epoch) for epoch in ("7", "6")]
    assert outcomes == ["wrote under 7\n", "fenced by 7\n"]
    minimal.run(program, "omitted", tmp_path / "other")


@pytest.mark.parametrize("cpu", CPUS, ids=str)
def test_every_stripped_binary_has_its_symbols(unpacked, cpu):
    found = set()
    for name in (cpu.tarball, cpu.minimal_tarball, *cpu.debian_packages):
        for path in unpacked(name).rglob("*"):
            if path.is_file() and path.read_bytes().startswith(b"\x7fELF"):
                headers = run(["readelf", "--notes", "--sections", path]).stdout
                assert ".symtab" not in headers, path
                ((folder, rest),) = re.findall(r"Build ID: (..)(\w+)", headers)
                found.add(unpacked(cpu.symbols) / f".build-id/{folder}/{rest}.debug")
    assert found == set(unpacked(cpu.symbols).rglob("*.debug"))


@pytest.mark.parametrize("name", [X86_64.tarball, X86_64.minimal_tarball])
def test_backtrace_of_a_core_file_names_our_functions(unpacked, tmp_path, name):
    prefix = unpack(name, tmp_path)
    core = tmp_path / "core"
    program = Installation(X86_64, prefix).compile(ROOT / "examples/c/gated_write.c", tmp_path)
    # The program stops when the library starts its first thread.
    steps = ["set breakpoint pending on", "break pthread_create", "run", f"gcore {core}"]
    steps.insert(0, f"set environment LD_LIBRARY_PATH {prefix}/lib")
    run(["gdb", "-batch", *(f"-ex={step}" for step in steps), program], SLOW)
    *_, gdb = readme_blocks(prefix, "sh")
    gdb = gdb.replace("PROGRAM CORE", f"-batch -ex backtrace {program} {core}")
    assert " in tenure::node::" not in run(["sh", "-ec", gdb], SLOW, cwd=prefix).stdout
    run(["tar", "-xf", artifact(X86_64.symbols)], SLOW, cwd=prefix)
    backtrace = run(["sh", "-ec", gdb], SLOW, cwd=prefix).stdout
    assert " in tenure::node::" in backtrace
    assert "??" not in backtrace


def test_redis_module_fails_over(unpacked, tmp_path, monkeypatch):
    module = unpacked(X86_64.tarball) / "lib/tenure/tenure_redis.so"
    monkeypatch.setattr(redis_group, "MODULE", module)
    # The members run as `python -m tenure`, and a clean clone has no development build.
    monkeypatch.setenv("PYTHONPATH", str(unpacked(X86_64.wheel)))
    with redis_group.RedisGroup(tmp_path) as group:
        group.kill(group.write("SET", "k", "v"))
        assert group.read("k") == "v"


def test_redis_module_links(installed):
    """Stands in for a failover on Arm, for which there is no Redis server here."""
    module = installed.prefix / "lib/tenure/tenure_redis.so"
    assert f"{installed.prefix}/lib/" in installed.run("--list", module)


def test_library_exports_exactly_the_c_api(installed):
    library = installed.prefix / "lib/libtenure.so"
    exported = run(["nm", "-D", "--defined-only", "--format=just-symbols", library]).stdout
    assert sorted(exported.split()) == sorted((ROOT / "tests/abi/symbols.txt").read_text().split())
    assert "NODELETE" in run(["readelf", "-d", library]).stdout


def test_library_catches_exceptions_from_callbacks(installed, tmp_path):
    """This works only if the library and the C++ program use the same unwinder."""
    installed.run(installed.compile(ROOT / "tests/cpp/throws.cpp", tmp_path), tmp_path / "stderr")


def test_drain_excludes_writers(installed, tmp_path):
    """QEMU runs the Arm instructions, but with the host's stronger memory ordering.

    A pass therefore does not prove that the gate's barriers are sufficient on Arm hardware.
    """
    installed.run(installed.compile(ROOT / "tests/c/gate_ordering.c", tmp_path))


def compare_abi(headers: Path) -> subprocess.CompletedProcess[str]:
    command = [ROOT / "scripts/release/abi.sh", headers]
    return subprocess.run(command, capture_output=True, text=True, timeout=SLOW, check=False)


def test_headers_match_the_abi_baseline(unpacked):
    result = compare_abi(unpacked(X86_64.tarball) / "include")
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("old", "new", "report"),
    [
        ("tenure_status_name(", "tenure_renamed(", "1 Removed variable"),
        ("} tenure_bytes;", "int added; } tenure_bytes;", "'int added'"),
    ],
    ids=["removed_function", "changed_struct"],
)
def test_abi_check_detects_a_change(unpacked, tmp_path, old, new, report):
    headers = shutil.copytree(unpacked(X86_64.tarball) / "include", tmp_path / "include")
    for header in headers.rglob("*.h"):
        header.write_text(header.read_text().replace(old, new))
    result = compare_abi(headers)
    assert result.returncode != 0
    assert report in result.stdout, result.stderr
