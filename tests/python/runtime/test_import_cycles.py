"""Neither the Python package nor its Rust extension has an import cycle."""

from __future__ import annotations

import ast
import graphlib
import importlib.util
import re
from collections.abc import Callable

import pytest

from paths import ROOT

Graph = dict[str, set[str]]


def python_imports() -> Graph:
    """Includes stubs, and imports inside functions and under ``TYPE_CHECKING``."""
    root = ROOT / "python"
    paths = [path for path in (root / "tenure").rglob("*") if path.suffix in (".py", ".pyi")]
    dotted = {".".join(path.relative_to(root).with_suffix("").parts): path for path in paths}
    graph: Graph = {name.removesuffix(".__init__"): set() for name in dotted}
    for name, path in dotted.items():
        imports = graph[name.removesuffix(".__init__")]
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imports.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                relative = "." * node.level + (node.module or "")
                source = importlib.util.resolve_name(relative, name.rpartition(".")[0])
                # `from package import module` depends on the module, not on the package.
                names = (f"{source}.{alias.name}" for alias in node.names)
                imports.update(module if module in graph else source for module in names)
    return graph


def rust_imports() -> Graph:
    """A path that does not start with a module refers to an item of lib.rs."""
    sources = {p.stem: p.read_text() for p in (ROOT / "bindings/python/src").glob("*.rs")}
    graph: Graph = {"lib": sources.keys() - {"lib"}}
    for name in graph["lib"]:
        code = re.sub(r"//.*", "", sources[name])
        used = re.findall(r"\b(?:crate|super)::(\w*)", code)
        graph[name] = {item if item in sources else "lib" for item in used} - {name}
    return graph


@pytest.mark.parametrize(
    ("imports", "module", "dependency"),
    [(python_imports, "tenure.node", "tenure._core"), (rust_imports, "node", "inbox")],
)
def test_no_import_cycles(imports: Callable[[], Graph], module: str, dependency: str) -> None:
    graph = imports()
    assert dependency in graph[module], "the scan misses imports"
    graphlib.TopologicalSorter(graph).prepare()  # Raises CycleError with the cycle.
