"""Builds and runs the benchmarks. README.md describes the suites and the output.

Standard output carries one JSON line per result; everything else goes to standard error.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

BENCH = Path(__file__).resolve().parent
ROOT = BENCH.parent
VENV = ROOT / ".venv"
PYTHON = VENV / "bin/python"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
PEERS = TARGET / "tools/peers"
COMPILER_FLAGS = ("-O2", "-Wall", "-Wextra", "-Werror")
RESULT_KEYS = {"name", "unit", "ours", "reference", "ref", "ratio"}
# Placeholder for a new, empty data directory in the arguments of a benchmark.
DATA_DIR = "<data-dir>"

# Artifacts that cargo builds, with the arguments that select them in an optimized profile.
CARGO_ARTIFACTS = {
    "tenure-bench": ("--package=tenure-bench", "--bin=tenure-bench"),
    "libtenure": ("--package=tenure-c", "--lib"),
    "extension": ("--package=tenure-python", "--lib"),
    "command": ("--package=tenure-cli", "--bin=tenure"),
    "sql": ("--package=tenure-sql", "--bin=tenure-sql"),
}
# The sources of each C++ program.
CPP_PROGRAMS = {
    "hot": ["gate/hot.cpp"],
    "group": ["gate/group.cpp"],
    "routed": ["gate/routed.cpp"],
    "capi": ["lock/capi.cpp", "lock/reference.cpp"],
    "driver": ["cluster/driver/main.cpp"],
    "delay": ["cluster/delay.cpp"],
    "growth": ["growth/growth.cpp"],
    "group-host": ["groups/host.cpp"],
    "scale-host": ["groups/scale_host.cpp"],
    "group-watch": ["groups/watch.cpp"],
}


class BenchError(Exception):
    """A build step or a benchmark failed."""


@dataclass(frozen=True)
class Benchmark:
    """One process that prints results."""

    program: str  # An artifact, or a Python script below bench/.
    args: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()  # Artifacts other than the program and the library it links.
    servers: tuple[str, ...] = ()  # Reference servers and tools, as groups of scripts/setup.sh.


def rounds(default: int) -> str:
    return os.environ.get("ROUNDS", str(default))


def comparison(workload: str, default_rounds: int) -> Benchmark:
    args = (workload, "--data", DATA_DIR, "--rounds", rounds(default_rounds))
    return Benchmark("cluster/compare.py", args, ("driver", "command"), ("peers",))


def groups(script: str, *args: str, servers: tuple[str, ...] = ()) -> Benchmark:
    return Benchmark(f"groups/{script}", args, ("group-host", "own_disk", "extension"), servers)


def scale(*args: str) -> Benchmark:
    return Benchmark("groups/scale.py", args, ("scale-host", "own_disk", "extension"))


# The benchmarks of each suite, by mode.
SUITES = {
    "gate": {
        "hot": Benchmark("hot", (rounds(301),)),
        "group": Benchmark("group", (rounds(301),)),
        "routed": Benchmark("routed", (rounds(301),)),
    },
    "lock": {
        "pairs": Benchmark("capi", (rounds(301),)),
        "contention": Benchmark("tenure-bench", ("contention",)),
    },
    "cluster": {
        "pairs": comparison("pairs", 7),
        "cloud": Benchmark(
            "cluster/cloud.py", ("--rounds", rounds(9)), ("driver", "delay", "command"), ("peers",)
        ),
        "interfaces": Benchmark(
            "cluster/interfaces.py", (DATA_DIR,), ("extension", "command"), ("peers", "native")
        ),
    },
    "growth": {
        "all": Benchmark(
            "growth/growth.py",
            (DATA_DIR, os.environ.get("FEATURES", "*")),
            ("extension", "command", "sql", "growth"),
            ("etcd",),
        )
    },
    "failover": {"all": comparison("failover", 5)},
    "sizing": {"all": Benchmark("tenure-bench", ("sizing", DATA_DIR))},
    "neighbors": {
        "all": Benchmark(
            "tenure-bench",
            (
                "neighbors",
                DATA_DIR,
                os.environ.get("PERCENT_FULL", "100"),
                os.environ.get("SECONDS_EACH", "60"),
            ),
            needs=("command",),
        )
    },
    "envelope": {
        "all": Benchmark("envelope/envelope.py", needs=("extension",), servers=("etcd", "faults"))
    },
    "server": {"all": Benchmark("server/throughput.py", (rounds(21),), ("kvgate",))},
    "redis": {
        "faults": Benchmark("redis_module/faults.py", (rounds(3),), ("redis-module", "extension")),
        "throughput": Benchmark(
            "redis_module/throughput.py", (rounds(15),), ("redis-module", "extension")
        ),
    },
    "orchestrator": {
        "burst": Benchmark("orchestrator/burst.py", needs=("extension",)),
        "clients": Benchmark("orchestrator/clients.py", needs=("extension",)),
    },
    "availability": {
        "outages": groups("availability.py", "outages", servers=("faults",)),
        "crashes": groups("availability.py", "crashes", rounds(5)),
        "exits": groups("availability.py", "exits", rounds(7)),
        "faults": groups("availability.py", "faults", rounds(5)),
        "watch": Benchmark("group-watch", (rounds(21), DATA_DIR)),
    },
    "fleet": {
        **{mode: scale(mode) for mode in ("replicas", "shards", "servers", "scrape")},
        "live": scale("live", os.environ.get("LIVE_SIZES", "2000,3000,4000,5000")),
    },
    "membership": {
        "all": Benchmark(
            "unit-tests", ("--quiet", "--ignored", "--nocapture", "gossip::tests::benchmark::")
        ),
    },
    "command": {"all": Benchmark("command/cost.py", needs=("command",), servers=("etcd",))},
}


def select(text: str) -> dict[str, Benchmark]:
    """Parses a comma-separated list of SUITE, SUITE:MODE and `all`."""
    selected = {}
    for item in text.split(","):
        suite, _, mode = item.partition(":")
        if item != "all" and suite not in SUITES:
            raise argparse.ArgumentTypeError(
                f"unknown suite '{suite}'; use all or any of {', '.join(SUITES)}"
            )
        if mode and mode not in SUITES[suite]:
            raise argparse.ArgumentTypeError(
                f"unknown mode '{mode}' of suite {suite}; use one of {', '.join(SUITES[suite])}"
            )
        for name in SUITES if item == "all" else [suite]:
            for key, benchmark in SUITES[name].items():
                if mode in (key, ""):
                    selected[f"{name}:{key}"] = benchmark
    return selected


def log(message: str) -> None:
    print(f"bench: {message}", file=sys.stderr, flush=True)


def execute(*command: str | Path, cwd: Path = ROOT, env: dict[str, str] | None = None) -> None:
    """Runs a build step, with its output on standard error."""
    status = subprocess.run(command, cwd=cwd, env=env, stdout=sys.stderr, check=False).returncode
    if status != 0:
        raise BenchError(f"`{' '.join(map(str, command))}` exited with status {status}")


class Build:
    """The artifacts of one cargo profile."""

    def __init__(self, profile: str) -> None:
        self.profile = profile
        self.folder = "debug" if profile == "dev" else profile
        self.cargo_dir = TARGET / self.folder
        self.out = TARGET / "bench" / self.folder
        self.commands: dict[str, list[str | Path]] = {
            "tenure-bench": [self.cargo_dir / "tenure-bench"]
        }
        tests = ROOT / "tests/python"
        python_path = (self.out / "python", BENCH, tests / "rigs", tests / "support")
        self.env = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, python_path))}
        self.env["TENURE_BENCH_GROUP_HOST"] = str(self.out / "group-host")
        self.env["TENURE_BENCH_SCALE_HOST"] = str(self.out / "scale-host")
        self.env["TENURE_BENCH_DRIVER"] = str(self.out / "driver")
        self.env["TENURE_BENCH_DELAY"] = str(self.out / "delay")
        self.env["TENURE_BENCH_GROWTH"] = str(self.out / "growth")
        self.env["TENURE_BENCH_SQL"] = str(self.cargo_dir / "tenure-sql")
        self.env["TENURE_BENCH_PEERS"] = str(PEERS)

    def build(self, benchmarks: list[Benchmark]) -> None:
        """Builds each artifact that the benchmarks need, once."""
        needs = {name for b in benchmarks for name in (b.program, *b.needs)}
        if needs & {"kvgate", "redis-module", *CPP_PROGRAMS}:
            needs.add("libtenure")
        self.out.mkdir(parents=True, exist_ok=True)

        self.run_cargo(needs)
        if "libtenure" in needs:
            execute("scripts/dev-prefix.sh", self.folder)
        steps = {
            "kvgate": self.build_kvgate,
            "redis-module": self.build_redis_module,
            "extension": self.assemble_package,
            "command": self.strip_command,
            "own_disk": self.build_own_disk,
            "unit-tests": self.build_unit_tests,
        }
        for name, step in steps.items():
            if name in needs:
                log(f"building {name}")
                step()
        for name in sorted(needs):
            if name in CPP_PROGRAMS:
                log(f"building {name}")
                self.build_cpp(name)
            elif name.endswith(".py"):
                log(f"importing {name}")
                self.import_script(name)

    def run_cargo(self, needs: set[str]) -> None:
        names = [name for name in CARGO_ARTIFACTS if name in needs]
        if not names:
            return
        if self.profile == "dev":
            # Selecting packages or features would invalidate the development build.
            args = ["--workspace", "--lib", "--bins", "--examples", "--features=tenure-c/inject"]
        else:
            # A single command, because each new feature set recompiles the core.
            selection = dict.fromkeys(arg for name in names for arg in CARGO_ARTIFACTS[name])
            args = ["--profile", self.profile, *selection]
        log(f"cargo build {' '.join(args)}")
        execute("scripts/progress.sh", "cargo", "build", *args)

    def build_kvgate(self) -> None:
        execute("scripts/server.sh", self.folder)
        folder = "kvgate" if self.profile == "dev" else f"kvgate-{self.folder}"
        self.env["KVGATE"] = str(TARGET / folder / "kvgate")

    def build_redis_module(self) -> None:
        execute("scripts/redis-module.sh", self.folder)
        self.env["REDIS_MODULE"] = str(TARGET / "redis" / self.folder / "tenure_redis.so")

    def assemble_package(self) -> None:
        """Copies the Python package, so that the tests keep their development extension."""
        package = self.out / "python/tenure"
        shutil.rmtree(package, ignore_errors=True)
        ignore = shutil.ignore_patterns("*.so", "__pycache__")
        shutil.copytree(ROOT / "python/tenure", package, ignore=ignore)
        (package / "_core.abi3.so").symlink_to(self.cargo_dir / "lib_core.so")

    def strip_command(self) -> None:
        """Strips a copy of the `tenure` command, as `make install` does."""
        program = self.out / "tenure"
        execute("strip", "-o", program, self.cargo_dir / "tenure")
        self.env["TENURE_BENCH_COMMAND"] = str(program)

    def build_own_disk(self) -> None:
        library = self.out / "own_disk.so"
        flags = [*COMPILER_FLAGS, "-shared", "-fPIC"]
        execute(os.environ.get("CC", "cc"), *flags, BENCH / "groups/own_disk.c", "-o", library)
        self.env["TENURE_BENCH_OWN_DISK"] = str(library)

    def build_unit_tests(self) -> None:
        """Builds the core's unit tests, sharing the artifacts of `make test` or the simulations."""
        command = ["cargo", "test", "--no-run", "--tests"]
        if self.profile != "dev":
            command += ["--profile", "sim"]
        command.append("--message-format=json-render-diagnostics")
        cargo = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
        if cargo.returncode != 0:
            raise BenchError(f"`{' '.join(command)}` exited with status {cargo.returncode}")
        (program,) = (
            message["executable"]
            for message in map(json.loads, cargo.stdout.splitlines())
            if message.get("executable") and Path(message["manifest_path"]).parent == ROOT
        )
        self.commands["unit-tests"] = [program]

    def build_cpp(self, name: str) -> None:
        sources = CPP_PROGRAMS[name]
        lib = TARGET / "prefix" / self.folder / "lib"
        link = [lib / "libtenure.so", f"-Wl,-rpath,{lib}"]
        if name == "driver":
            execute("scripts/setup.sh", VENV, "openssl")
            link += ["-lssl", "-lcrypto"]
        flags = ["-std=c++20", *COMPILER_FLAGS, "-pthread", f"-I{ROOT / 'include'}", f"-I{BENCH}"]
        program = self.out / name
        execute(os.environ.get("CXX", "c++"), *flags, *sources, "-o", program, *link, cwd=BENCH)
        self.commands[name] = [program]

    def import_script(self, name: str) -> None:
        """Imports a script and its sibling modules, to find broken imports early."""
        script = BENCH / name
        modules = ", ".join(sorted(path.stem for path in script.parent.glob("*.py")))
        execute(PYTHON, "-c", f"import {modules}", cwd=script.parent, env=self.env)
        self.commands[name] = [PYTHON, script]


def is_number(value: object) -> bool:
    return type(value) in (int, float) and math.isfinite(value)


def is_result(line: str) -> bool:
    """Returns whether a line has the documented format."""
    try:
        result = json.loads(line)
    except ValueError:
        return False
    if not isinstance(result, dict) or result.keys() - {"n"} != RESULT_KEYS:
        return False
    if result["reference"] is None:
        comparison_valid = result["ref"] is None and result["ratio"] is None
    else:
        comparison_valid = (
            isinstance(result["reference"], str)
            and is_number(result["ref"])
            and (is_number(result["ratio"]) or (result["ratio"] is None and result["ref"] == 0))
        )
    return (
        comparison_valid
        and isinstance(result["name"], str)
        and isinstance(result["unit"], str)
        and is_number(result["ours"])
        and type(result.get("n", 1)) is int
    )


def run(name: str, benchmark: Benchmark, build: Build) -> None:
    """Runs one benchmark and copies its results to standard output."""
    log(f"running {name}")
    base = Path(os.environ.get("BENCH_DIR", build.out)).resolve()
    base.mkdir(parents=True, exist_ok=True)
    results = invalid = 0
    with tempfile.TemporaryDirectory(prefix="tenure-bench-", dir=base) as data_dir:
        args = [data_dir if arg == DATA_DIR else arg for arg in benchmark.args]
        command = [*build.commands[benchmark.program], *args]
        with subprocess.Popen(command, env=build.env, stdout=subprocess.PIPE, text=True) as process:
            for line in process.stdout:
                if is_result(line):
                    results += 1
                    print(line, end="", flush=True)
                elif benchmark.program == "unit-tests" and not line.startswith("{"):
                    sys.stderr.write(line)  # Progress messages of the test harness.
                else:
                    # Keep reading: the benchmark must finish in order to stop its servers.
                    invalid += 1
                    log(f"invalid result: {line.rstrip()}")
    if process.returncode != 0:
        raise BenchError(f"{name} exited with status {process.returncode}")
    if invalid or not results:
        raise BenchError(f"{name} printed {results} valid and {invalid} invalid results")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--profile", choices=("dist", "release", "dev"), default="dist")
    parser.add_argument(
        "--suite",
        type=select,
        required=True,
        help=f"all, or a comma-separated list of SUITE[:MODE]; suites: {', '.join(SUITES)}",
    )
    parser.add_argument("--build-only", action="store_true", help="build, but do not run")
    options = parser.parse_args()
    # The build steps run in another working directory, so they need the absolute path.
    os.environ["CARGO_TARGET_DIR"] = str(TARGET)

    build = Build(options.profile)
    build.build(list(options.suite.values()))
    if options.build_only:
        return
    servers = sorted({server for b in options.suite.values() for server in b.servers})
    if servers:
        execute("scripts/setup.sh", VENV, *servers)
    if "peers" in servers:
        execute(BENCH / "cluster/peers.sh", PEERS)
    for name, benchmark in options.suite.items():
        run(name, benchmark, build)


if __name__ == "__main__":
    try:
        main()
    except BenchError as error:
        sys.exit(f"bench: {error}")
