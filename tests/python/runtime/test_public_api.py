"""Shape of the public API: exports, signatures, type hints, help and import cost."""

from __future__ import annotations

import importlib
import inspect
import itertools
import pydoc
import re
import typing

import pytest

import tenure
import tenure.aio
from paths import ROOT
from schemas import assert_matches
from tenure import enums, status
from tenure._locks import election as _election
from tenure.aio import _election as _aio_election

MODULES = [
    tenure,
    *(importlib.import_module(f"tenure.{m}") for m in tenure._SUBMODULES if m != "_core"),
]
PUBLIC = {
    value: None
    for module in MODULES
    for name, value in inspect.getmembers(module)
    if name in getattr(module, "__all__", [name])
    and not name.startswith("_")
    and (inspect.isclass(value) or inspect.isfunction(value))
    and value.__module__.startswith("tenure")
}


def members(cls):
    return {name: value for name, value in inspect.getmembers(cls) if not name.startswith("_")}


def public_functions():
    for value in PUBLIC:
        found = [value]
        if inspect.isclass(value):
            found = [value.__init__, value.__call__, *members(value).values()]
        for member in found:
            function = member.fget if isinstance(member, property) else member
            if inspect.isfunction(inspect.unwrap(function)) and function.__module__.startswith(
                "tenure"
            ):
                yield function


FUNCTIONS = list(dict.fromkeys(public_functions()))


def test_top_level_has_only_the_exported_names():
    assert [name for name in dir(tenure) if not name.startswith("_")] == sorted(tenure.__all__)
    assert sorted(name for names in tenure._EXPORTS.values() for name in names) == sorted(
        tenure.__all__
    )


def test_type_hints_resolve():
    assert len(FUNCTIONS) > 300
    for value in (*PUBLIC, *FUNCTIONS):
        typing.get_type_hints(value)


def test_ttl_and_timeout_are_keyword_only():
    # These follow `threading`, or are callbacks that the host implements.
    exempt = re.compile(r"Lock\.acquire|(Lost|Stop)\.wait|Task\.wait_cancelled|LockService\..*")
    positional = [
        function.__qualname__
        for function in FUNCTIONS
        for name, parameter in inspect.signature(function).parameters.items()
        if name in ("ttl", "timeout")
        and parameter.kind is not parameter.KEYWORD_ONLY
        and not exempt.fullmatch(function.__qualname__)
        and function.__name__ != "__init__"
    ]
    assert positional == []


def test_help_describes_every_option():
    described = 0
    for function in FUNCTIONS:
        for hint in typing.get_type_hints(function).values():
            if typing.get_origin(hint) is not getattr(typing, "Unpack", ...):
                continue
            owner = function
            if function.__name__ == "__init__":
                owner = getattr(inspect.getmodule(function), function.__qualname__.split(".")[0])
            text = pydoc.render_doc(owner, renderer=pydoc.plaintext)
            options = typing.get_args(hint)[0].__annotations__
            assert [name for name in options if f"``{name}``" not in text] == [], owner
            described += 1
    assert described >= 17 or not hasattr(typing, "Unpack")


def test_help_lists_experimental_settings_and_those_for_tests_last():
    kinds = re.findall(r"(?m)^- ``.*?``: (Experimental|Only for tests)?", tenure.Node.__doc__)
    assert [kind for kind, _ in itertools.groupby(kinds)] == ["", "Experimental", "Only for tests"]


def counterpart(name):
    return next(
        getattr(m, name)
        for m in MODULES
        if m is not tenure.aio and name in getattr(m, "__all__", ())
    )


PAIRS = [
    (counterpart(name), getattr(tenure.aio, name))
    for name in tenure.aio.__all__
    if name not in ("Candidate", "connect")
]
PAIRS += [(_election.Candidate, _aio_election.Candidate), (_election.Stop, _aio_election.Stop)]


@pytest.mark.parametrize(("blocking", "asynchronous"), PAIRS, ids=lambda cls: cls.__name__)
def test_both_apis_have_the_same_methods(blocking, asynchronous):
    def shape(member):
        if not callable(member) or inspect.ismethoddescriptor(inspect.unwrap(member)):
            return type(member)
        return [(p.name, p.kind, p.default) for p in inspect.signature(member).parameters.values()]

    expected = {name: shape(member) for name, member in members(blocking).items()}
    if blocking is tenure.Node:
        del expected["shards"], expected["catalog"]
    assert {name: shape(member) for name, member in members(asynchronous).items()} == expected
    if blocking is not asynchronous:
        assert hasattr(blocking, "__exit__") == hasattr(asynchronous, "__aexit__")
        assert hasattr(blocking, "__next__") == hasattr(asynchronous, "__anext__")


def test_status_matches_its_type(member):
    node, address = member
    with (
        node.gate() as gate,
        node.orchestrator() as orchestrator,
        tenure.connect(address) as client,
    ):
        assert_matches(node.status(), status.NodeStatus)
        assert_matches(client.status(), status.NodeStatus)
        assert_matches(gate.status(), status.GateStatus)
        assert_matches(orchestrator.status(), status.OrchestratorStatus)


def test_results_use_enums(node):
    with node.lock("k", mode=tenure.LockMode.SHARED), node.gate() as gate:
        assert node.holder("k").mode is tenure.LockMode.SHARED
        assert gate.mode is tenure.GateMode.BLOCK_WRITE
        with pytest.raises(tenure.DeniedError) as denied:
            gate.enter()
    assert denied.value.reason is tenure.DenialReason.NEVER_GRANTED
    assert f"{denied.value.reason}" == "never_granted"


@pytest.mark.parametrize(
    ("enum", "pattern"),
    [
        (enums.LossReason, r'LossReason::\w+ => "(\w+)"'),
        (enums.DenialReason, r'(?:DenialReason|RouteDenial)::\w+ => "(\w+)"'),
        (enums.StopReason, r'\bStop::\w+ => "(\w+)"'),
        (enums.ReplicaRole, r'ReplicaRole::\w+ => "(\w+)"'),
        (enums.GateMode, r'GateMode::\w+ => "([\w-]+)"'),
    ],
)
def test_enums_match_the_core(enum, pattern):
    source = "".join(path.read_text() for path in (ROOT / "src").rglob("*.rs"))
    assert set(re.findall(pattern, source)) == {member.value for member in enum}


@pytest.mark.parametrize(
    ("schema", "key", "enum"),
    [
        (tenure.replica.GroupStatus, "state", "GroupState"),
        (tenure.replica.ReplicaStatus, "state", "ReplicaState"),
        (tenure.replica.ReplicaStatus, "data", "ReplicaData"),
        (tenure.replica.Problem, "code", "ProblemCode"),
        (tenure.groups.ServerStatus, "state", "NodeState"),
        (tenure.shards.MigrationStatus, "step", "MigrationStep"),
        (tenure.shards.MigrationAbort, "aborted", "AbortReason"),
        (tenure.shards.PlannedChange, "action", "PlannedChange"),
    ],
)
def test_status_codes_match_the_core(schema, key, enum):
    source = "".join(path.read_text() for path in (ROOT / "src").glob("**/replication/**/*.rs"))
    (body,) = re.findall(rf"pub enum {enum} \{{(.*?)\n\}}", source, re.DOTALL)
    codes = typing.get_args(typing.get_type_hints(schema)[key])
    assert {code.title().replace("_", "") for code in codes} == set(
        re.findall(r"\n    (\w+)", body)
    )


def test_event_kinds_match_the_extension():
    source = "".join(path.read_text() for path in (ROOT / "bindings/python/src").glob("*.rs"))
    kinds = set(re.findall(r'(?:set_grant\(|"kind", )"(\w+)"', source))
    assert kinds == {kind.value for kind in enums.EventKind if not kind.startswith("shard_")}


LOADED = """
import sys
before = set(sys.modules)
import tenure
print(*sorted(set(sys.modules) - before - {"atexit"}))
with tenure.Node() as node, node.lock("k"), node.election("e"), node.gate():
    print(*sys.modules)
"""


def test_modules_are_loaded_on_first_use(program):
    at_import, after_use = (line.split() for line in program(LOADED).stdout.splitlines())
    assert at_import == ["tenure", "tenure._exit"]
    unneeded = {"asyncio", "tenure.aio", "tenure.orchestrator", "tenure.shards", "tenure.catalog"}
    unneeded |= {"tenure.replica"}
    assert unneeded.isdisjoint(after_use)


def test_exit_hook_of_the_application_sees_open_nodes(program):
    code = (
        "import atexit, tenure; atexit.register(lambda: print(node.closed)); node = tenure.Node()"
    )
    assert program(code).stdout == "False\n"
