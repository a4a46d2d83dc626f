"""Mutation testing: enables each mutant in turn and checks that a test catches it.

The mutants of tests/mutants/edits.toml are inserted into a copy of the source. One build of the
copy serves them all; ``TENURE_MUTANT`` selects one. The Rust tests first run without a mutant,
which shows that they pass and records the mutants that each one reaches. A mutant is then tried
only against the tests that reach it, fastest first.

tests/mutants/groups.toml lists the mutants that each test group must catch on its own. The exit
status is 1 if a mutant survives.
"""

from __future__ import annotations

import argparse
import dataclasses
import functools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

ROOT = Path(__file__).resolve().parents[1]
DATA = ROOT / "tests/mutants"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "mutants"
"""Cargo's directory for the copy. In a shared one, Cargo could mistake it for the product."""
COPY = TARGET / "source"
BUILD = TARGET / "sim"
CARGO_FLAGS = ["--profile", "sim", "--target-dir", str(TARGET)]
INSERTION = re.compile("«(.*?)»", re.DOTALL)
SIGNIFICANT = re.compile(r"//.*|,(?=(?:\s|//.*)*[)\]}])|(\S)")
"""Captures each character of code, except for white space, comments and trailing commas."""
NEVER_RUN = r"^etcd::|::benchmark::"
"""Tests that are ignored for another reason than their duration."""
BASELINE_TIMEOUT = 1800.0
ATTEMPTS = 3
"""Number of retry rounds. A randomized test does not catch its mutant in every run."""


@dataclasses.dataclass(frozen=True)
class RustTest:
    """One test of a test binary, with the simulator seeds to use instead of its own."""

    binary: str
    name: str
    seeds: str | None = None

    def passes(self, timeout: float, **variables: str) -> bool:
        """Runs the test with these additional environment variables."""
        # Without this, proptest would save the failing case in the source tree.
        variables["PROPTEST_DISABLE_FAILURE_PERSISTENCE"] = "1"
        if self.seeds:
            variables["TENURE_SEEDS"] = self.seeds
        return succeeds(
            [self.binary, "--include-ignored", "--exact", self.name], timeout, variables
        )


@dataclasses.dataclass(frozen=True)
class Baseline:
    """Result of a test without a mutant."""

    seconds: float
    reached: frozenset[str]


@dataclasses.dataclass(frozen=True)
class Check:
    """A mutant and its candidate tests."""

    mutant: str
    group: str
    rust_tests: tuple[RustTest, ...] = ()
    python_test: str | None = None


def succeeds(command: list[str], timeout: float, variables: dict[str, str]) -> bool:
    """Runs a command. A timeout is a failure, because a mutant can make a test hang.

    Prints the end of the output if the command fails without a mutant.
    """
    with subprocess.Popen(
        command,
        cwd=ROOT,
        env={**os.environ, "RUST_BACKTRACE": "0", **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    ) as process:
        try:
            output, _ = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            return False
    if process.returncode != 0 and "TENURE_MUTANT" not in variables:
        print(output[-3000:].decode(errors="replace"), flush=True)
    return process.returncode == 0


def load(name: str) -> dict[str, Any]:
    """Reads a file of tests/mutants."""
    return tomllib.loads((DATA / name).read_text(encoding="utf-8"))


def all_mutants() -> list[str]:
    """Returns the names of all mutants."""
    edits = (edit for edits in load("edits.toml").values() for edit in edits)
    return sorted({name for edit in edits for name in re.findall(r'mutant!\("([^"]+)"\)', edit)})


def significant(code: str) -> list[re.Match[str]]:
    """Returns the characters of the code that formatting does not change."""
    return [match for match in SIGNIFICANT.finditer(code) if match[1]]


def insertions(source: str, edit: str) -> list[tuple[int, str]] | None:
    """Returns the offsets and texts of an edit, or None unless its code occurs exactly once."""
    characters, quoted = significant(source), significant(INSERTION.sub("", edit))
    haystack, needle = ("".join(match[1] for match in found) for found in (characters, quoted))
    if haystack.count(needle) != 1:
        return None
    start = haystack.index(needle)
    result = []
    for insertion in INSERTION.finditer(edit):
        offset = len(INSERTION.sub("", edit[: insertion.start()]))
        preceding = sum(match.start() < offset for match in quoted)
        result.append((characters[start + preceding - 1].end(), f" {insertion[1]} "))
    return result


def mutated_sources() -> dict[str, str]:
    """Returns the text of each file with mutants. Exits if an edit or a name is out of date."""
    sources, errors = {}, []
    for name, edits in load("edits.toml").items():
        source = (ROOT / "src" / name).read_text()
        found = []
        for edit in edits:
            if places := insertions(source, edit):
                found += places
            else:
                errors.append(f"src/{name} must contain this code once:\n{edit}")
        for offset, text in sorted(found, key=lambda place: place[0])[::-1]:
            source = source[:offset] + text + source[offset:]
        sources[f"src/{name}"] = source
    groups = load("groups.toml")
    listed = {mutant for group in groups["rust"].values() for mutant in group["mutants"]}
    unknown = listed.union(groups["python"]).difference(all_mutants())
    errors += [f"groups.toml names the unknown mutant {mutant}" for mutant in sorted(unknown)]
    if errors:
        raise SystemExit("\n".join([*errors, "cannot apply the mutants: update tests/mutants"]))
    return sources


def copy_source() -> None:
    """Updates the copy. Unchanged files keep their times, so that Cargo does not rebuild them."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")
    files = {name: (ROOT / name).read_bytes() for name in names if (ROOT / name).is_file()}
    files.update({name: text.encode() for name, text in mutated_sources().items()})
    # A macro is visible only to the modules that are declared after it.
    switch = b'#[macro_use]\n#[path = "../tests/mutants/switch.rs"]\nmod switch;\n'
    first_item = re.compile(rb"^(?!//|#!|$)", re.MULTILINE)
    files["src/lib.rs"] = first_item.sub(switch, files["src/lib.rs"], count=1)
    for path in COPY.rglob("*"):
        if path.is_file() and str(path.relative_to(COPY)) not in files:
            path.unlink()
    for name, content in files.items():
        path = COPY / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)


def build() -> list[RustTest]:
    """Builds the test binaries and the Python package with mutants. Returns the Rust tests."""
    copy_source()
    cargo = [ROOT / "scripts/progress.sh", "cargo"]
    subprocess.run([*cargo, "test", "--no-run", "--tests", *CARGO_FLAGS], cwd=COPY, check=True)
    subprocess.run([*cargo, "build", "--lib", "--examples", *CARGO_FLAGS], cwd=COPY, check=True)
    package = BUILD / "python/tenure"
    shutil.rmtree(package, ignore_errors=True)
    shutil.copytree(ROOT / "python/tenure", package, ignore=shutil.ignore_patterns("*.so"))
    shutil.copy(BUILD / "lib_core.so", package / "_core.abi3.so")

    listing = ["cargo", "test", "-q", "--no-run", "--tests", "--message-format=json", *CARGO_FLAGS]
    messages = map(json.loads, subprocess.check_output(listing, cwd=COPY).splitlines())
    binaries = [
        message["executable"]
        for message in messages
        if message.get("executable") and message["target"]["name"] in ("tenure", "integration")
    ]
    return [
        RustTest(binary, line.removesuffix(": test"))
        for binary in binaries
        for line in subprocess.check_output([binary, "--list"], text=True).splitlines()
        if line.endswith(": test") and not re.search(NEVER_RUN, line)
    ]


def plan(tests: list[RustTest], *, sample: bool) -> list[Check]:
    """Returns the checks for groups.toml and for the mutants that it does not list."""
    table = load("groups.toml")
    groups = [
        [Check(mutant, "Python", python_test=test) for mutant, test in table["python"].items()]
    ]
    for name, entry in table["rust"].items():
        selected = tuple(
            dataclasses.replace(test, seeds=entry.get("seeds"))
            for test in tests
            if re.search(entry["tests"], test.name)
        )
        groups.append([Check(mutant, name, selected) for mutant in entry["mutants"]])
    if sample:
        return [group[0] for group in groups]
    checks = [check for group in groups for check in group]
    listed = {check.mutant for check in checks if check.rust_tests}
    unlisted = (mutant for mutant in all_mutants() if mutant not in listed)
    return checks + [Check(mutant, "any", tuple(tests)) for mutant in unlisted]


@functools.cache
def baseline(test: RustTest) -> Baseline:
    """Runs a test without a mutant. Exits if it fails."""
    with tempfile.NamedTemporaryFile("r") as log:
        start = time.monotonic()
        if not test.passes(BASELINE_TIMEOUT, TENURE_MUTANT_LOG=log.name):
            raise SystemExit(f"cannot test mutants: {test.name} fails without a mutant")
        return Baseline(time.monotonic() - start, frozenset(log.read().split()))


def catch_in_rust(check: Check) -> str | None:
    """Returns the name of a Rust test that catches the mutant."""
    candidates = [test for test in check.rust_tests if check.mutant in baseline(test).reached]
    candidates.sort(key=lambda test: baseline(test).seconds)
    # A simulation is deterministic, so one run decides. Any other test is retried, and must fail
    # twice in a row to rule out chance.
    retries = [test for test in candidates if not test.seeds] * (ATTEMPTS - 1)
    for test in candidates + retries:
        timeout = 30 + 5 * baseline(test).seconds
        runs = 1 if test.seeds else 2
        if not any(test.passes(timeout, TENURE_MUTANT=check.mutant) for _ in range(runs)):
            return test.name
    return None


def catch_in_python(check: Check) -> str | None:
    """Returns the Python test if it passes without the mutant and fails with it."""
    command = [sys.executable, "-m", "pytest", "-x", f"tests/python/{check.python_test}"]
    variables = {"PYTHONPATH": str(BUILD / "python")}
    if not succeeds(command, BASELINE_TIMEOUT, variables):
        raise SystemExit(f"cannot test mutants: {check.python_test} fails without a mutant")
    variables["TENURE_MUTANT"] = check.mutant
    for _ in range(ATTEMPTS):
        if not any(succeeds(command, BASELINE_TIMEOUT, variables) for _ in range(2)):
            return check.python_test
    return None


def is_caught(check: Check) -> bool:
    """Runs one check and prints its result."""
    start = time.monotonic()
    test = catch_in_python(check) if check.python_test else catch_in_rust(check)
    name, seconds = f"mutant {check.mutant} ({check.group})", time.monotonic() - start
    if test:
        print(f"RESULT passed {name}: caught in {seconds:.0f} s by {test}", flush=True)
    else:
        print(f"RESULT failed {name}: survived", flush=True)
    return test is not None


def main() -> int:
    """Runs the selected checks and prints the totals."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="mutants to check (default: all)")
    parser.add_argument("--sample", action="store_true", help="one mutant per test group")
    parser.add_argument("--check", action="store_true", help="only check that each one applies")
    arguments = parser.parse_args()
    if arguments.check:
        mutated_sources()
        return 0
    known = set(all_mutants())
    if unknown := set(arguments.names) - known:
        parser.error(f"unknown mutants: {', '.join(sorted(unknown))}")

    checks = plan(build(), sample=arguments.sample)
    checks = [check for check in checks if check.mutant in (arguments.names or known)]
    tests = list(dict.fromkeys(test for check in checks for test in check.rust_tests))
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        print(f"running {len(tests)} Rust tests without a mutant", flush=True)
        list(pool.map(baseline, tests))
        results = list(pool.map(is_caught, checks))
    survivors = {check.mutant for check, caught in zip(checks, results, strict=True) if not caught}
    total = len({check.mutant for check in checks})
    print(f"{total - len(survivors)} of {total} mutants caught, in {len(checks)} checks")
    return int(bool(survivors))


if __name__ == "__main__":
    sys.exit(main())
