"""Users are told which functions, settings and commands may change in any release."""

from __future__ import annotations

import ast
import collections
import functools
import pydoc
import re
from pathlib import Path

import pytest

import native
from docpages import BLOCKS
from paths import ROOT, TARGET
from shell import tenure_command

COMMANDS = ["exec", "gossip", "shard"]
SETTINGS = ["breaker_", "delivery", "gossip_", "take_over"]
INCLUDE = ROOT / "include"
WARNING = "@warning Experimental"
STABLE_FUNCTIONS_MAX = 160
EXPORTED = set((ROOT / "tests/abi/symbols.txt").read_text().split())


def declared(headers):
    text = "".join(re.sub(r"(?s)/\*.*?\*/", "", header.read_text()) for header in headers)
    return set(re.findall(r"\b(tenure_\w+)\(", text)) & EXPORTED


STABLE = declared(h for h in INCLUDE.glob("tenure/*.h") if WARNING not in h.read_text())


@pytest.mark.parametrize("prefix", SETTINGS)
def test_reference_marks_experimental_settings(prefix):
    text = (ROOT / "docs/reference/configuration.md").read_text()
    rows = re.findall(rf"^\| `{prefix}.*", text, re.MULTILINE)
    assert rows
    assert [row for row in rows if "| Experimental. " not in row] == []


@pytest.mark.suite("integration")
@pytest.mark.parametrize("command", COMMANDS)
def test_help_marks_experimental_commands(command):
    assert "(experimental)" in tenure_command(command, "--help").stdout


@pytest.mark.suite("integration")
def test_umbrella_header_declares_exactly_the_stable_functions():
    text = native.run_build(["cc", "-E", "-P", INCLUDE / "tenure.h"]).stdout
    assert set(re.findall(r"\b(tenure_\w+)\(", text)) & EXPORTED == STABLE
    assert len(STABLE) <= STABLE_FUNCTIONS_MAX


def test_examples_in_stable_headers_name_only_stable_functions():
    texts = [header.read_text() for header in INCLUDE.glob("tenure/*.h")]
    stable = "".join(text for text in texts if WARNING not in text)
    code = "".join(re.findall(r"(?s)@code.*?@endcode", stable))
    named = set(re.findall(r"\btenure_\w+", code)) & EXPORTED
    assert named
    assert named <= STABLE


def test_abi_baseline_has_exactly_the_stable_functions():
    baseline = (ROOT / "tests/abi/baseline.xml").read_text()
    assert set(re.findall(r"<elf-symbol name='abi_(tenure_\w+)'", baseline)) == STABLE


@pytest.mark.suite("integration")
def test_abi_baseline_has_exactly_the_stable_constants():
    constants = native.run_build([ROOT / "scripts/release/constants.sh", INCLUDE]).stdout
    assert constants == (ROOT / "tests/abi/constants.txt").read_text()
    text = "".join(
        h.read_text() for h in INCLUDE.glob("tenure/*.h") if WARNING not in h.read_text()
    )
    names = set(re.findall(r"(?m)^(?:#define|  ?) ?(TENURE_\w+) (?!\\|__)", text))
    assert {name for name in names if "_VERSION_" not in name} <= set(constants.split())


@pytest.mark.parametrize("header", sorted(INCLUDE.rglob("*.hpp")), ids=lambda path: path.name)
def test_cpp_header_marks_what_calls_an_experimental_function(header):
    text = header.read_text()
    if WARNING in text.partition("#ifndef")[0]:
        assert f"tenure/{header.name}" not in (INCLUDE / "tenure.hpp").read_text()
        return
    text = re.sub(r"(?s)@name Experimental.*?@\}", "", text)
    text = re.sub(rf"(?s)\n/// {WARNING}.*?\n\}};", "", text)
    assert set(re.findall(r"\btenure_\w+", re.sub("//.*", "", text))) & EXPORTED <= STABLE


def used_functions(*arguments):
    symbols = native.run_build(["nm", "--undefined-only", *arguments]).stdout
    used = set(symbols.split()) & EXPORTED
    assert used
    return used


def is_stable_recipe(block):
    """Whether a block is in the README or a guide, and nothing above it says "experimental".

    The block's own section counts, and the introduction of its page.
    """
    page, line = block.location.split(":")
    if not page.startswith(("README.md", "docs/getting-started/", "docs/guides/")):
        return False
    above = "\n".join((ROOT / page).read_text().splitlines()[: int(line)])
    sections = re.split(r"(?m)^##+ ", above)
    return "experimental" not in (sections[0] + sections[-1]).lower()


def stable_recipes(*languages):
    """Returns the code of each recipe by name and language. An example's blocks are joined."""
    recipes = collections.defaultdict(str)
    for block in BLOCKS:
        if block.language in languages and is_stable_recipe(block):
            recipes[block.example or block.location, block.language] += block.text
    return recipes


# What the recipes that are not whole translation units need around them. A compiler emits no code
# for an inline method that nothing calls.
SURROUNDINGS = {
    "replica-host-cpp": f'#include "{ROOT}/tests/cpp/guide_database.hpp"\nRECIPE',
    "group-watch": """#include <tenure.hpp>
        RECIPE Router* route(const tenure::Node& node) { return new Router(node); }""",
    "distributed-lock": """#include <tenure.hpp>
        void open(std::shared_ptr<tenure::DistributedLock> lock) { RECIPE }""",
    "themisdb-lock": (ROOT / "tests/cpp/guide_themisdb.cpp.in").read_text(),
}
NATIVE_RECIPES = stable_recipes("c", "cpp") | {
    ("gated-db", "cpp"): f'#include "{ROOT}/examples/cpp/replicated_store/main.cpp"\n'
}
PYTHON_RECIPES = {name: text for (name, _), text in stable_recipes("python").items()}


@pytest.mark.suite("variants")
@pytest.mark.parametrize(("name", "language"), NATIVE_RECIPES)
def test_recipe_builds_with_only_the_stable_api(tmp_path, name, language):
    text = NATIVE_RECIPES[name, language]
    source = tmp_path / f"recipe.{language}"
    source.write_text(SURROUNDINGS.get(name, "RECIPE").replace("RECIPE", text))
    compiler = ["cc", "-std=c11"] if language == "c" else ["c++", "-std=c++17"]
    native.run_build([*compiler, "-c", "-MMD", "-I", INCLUDE, source], cwd=tmp_path)
    assert used_functions(tmp_path / "recipe.o") - STABLE == set()
    # An experimental C++ header can hold a part of a feature without calling anything experimental.
    for header in re.findall(r"\S+\.hpp", (tmp_path / "recipe.d").read_text()):
        assert WARNING not in Path(header).read_text().partition("#ifndef")[0], header


@functools.cache
def experimental_python_names():
    """Returns the names of modules, classes and methods that are experimental wherever they are."""
    names = {True: set(), False: set()}
    for path in (ROOT / "python/tenure").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
                module = path.parent.name if path.stem == "__init__" else path.stem
                if docstring := ast.get_docstring(node):
                    names["Experimental: " in docstring].add(getattr(node, "name", module))
            elif isinstance(node, ast.AnnAssign):
                names[False].add(ast.unparse(node.target))
    return names[True] - names[False]


@pytest.mark.parametrize("name", PYTHON_RECIPES)
def test_python_recipe_uses_only_the_stable_api(name):
    nodes = ast.walk(ast.parse(PYTHON_RECIPES[name]))
    used = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    assert used & experimental_python_names() == set()


@pytest.mark.suite("integration")
def test_c_host_needs_only_the_stable_api(tmp_path):
    source = ROOT / "examples/c/log_store/main.c"
    native.run_build(["cc", "-c", "-I", INCLUDE, source], cwd=tmp_path)
    assert used_functions(tmp_path / "main.o") <= STABLE


@pytest.mark.suite("integration")
def test_redis_module_needs_only_the_stable_api():
    module = native.built(TARGET / "redis/debug/tenure_redis.so", "redis-module")
    assert used_functions("--dynamic", module) <= STABLE


PYTHON_APIS = [
    *(f"tenure.{name}" for name in ("catalog", "shards", "sql", "statements")),
    *(f"tenure.{name}" for name in ("EpochFence", "gate.SharedGate", "admin.Admin")),
    *(f"tenure.groups.{name}" for name in ("Groups", "Servers")),
    *(
        f"{node}.Node.{name}"
        for node in ("tenure", "tenure.aio")
        for name in ("take_over", "peers")
    ),
    *(f"{gate}.Gate.{name}" for gate in ("tenure", "tenure.aio") for name in ("campaign", "share")),
    *(f"tenure.orchestrator.Task.{name}" for name in ("progress", "save_checkpoint", "pace")),
    *(f"tenure.orchestrator.Orchestrator.{name}" for name in ("backfill", "set_topology")),
]


@pytest.mark.parametrize("name", PYTHON_APIS)
def test_docstring_marks_an_experimental_api(name):
    assert "Experimental: " in pydoc.locate(name).__doc__
