"""Every entry point rejects a request with a field that it would otherwise have to ignore."""

from __future__ import annotations

import contextlib
import ctypes
import json
from collections.abc import Callable, Iterator
from ctypes import byref, c_size_t, c_uint64
from types import SimpleNamespace

import pytest

import tenure
from native import built
from paths import ABI_VERSION, DEV_BUILD

pytestmark = pytest.mark.suite("integration")

SCHEDULE = '"id": "s", "scope": "singleton", "tasks": [{"kind": "t"}]'
THEMIS = '"id": "s", "tasks": ["t"]'

# For each kind of request: its text, and the field that the error must name.
REQUESTS = {
    "shard_options": [
        ('{"colour": 1}', "colour"),
        ('{"pause": 1, "pause_ms": 5}', "pause_ms"),
        ('{"max_groups": 1, "max_groups": 2}', "max_groups"),
        ('{"labels": {"zone": "a", "zone": "b"}}', "zone"),
    ],
    "group_keywords": [('{"lease_ttl": 1, "lease_ttl_ms": 5}', "lease_ttl_ms")],
    "orchestrator_options": [
        ('{"threads": 1}', "threads"),
        ('{"drive": true, "drive": false}', "drive"),
    ],
    "run_options": [('{"colour": 1}', "colour"), ('{"key": "a", "key": "b"}', "key")],
    "schedule": [
        (f'{{{SCHEDULE}, "colour": 1}}', "colour"),
        (f'{{{SCHEDULE}, "max_parallel_tasks": 1, "max_parallel_tasks": 2}}', "max_parallel_tasks"),
        (f'{{{SCHEDULE}, "throttle": {{"colour": 1}}}}', "colour"),
        (f'{{{SCHEDULE}, "budgets": {{"disk": 1, "disk": 2}}}}', "disk"),
        (f'{{{SCHEDULE}, "overlap": {{"buffer": 1, "allow": 2}}}}', "overlap"),
    ],
    "themis": [
        (f'{{{THEMIS}, "colour": 1}}', "colour"),
        (f'{{{THEMIS}, "enabled": true, "enabled": false}}', "enabled"),
        (f'{{{THEMIS}, "task_dependencies": [{{"task_type": "t", "needs": []}}]}}', "needs"),
        (f'{{{THEMIS}, "task_dependencies": {{"t": []}}}}', "task_dependencies"),
    ],
    "schedule_statement": [('{"id": "other", "tasks": [{"kind": "t"}]}', "id")],
    "schedule_keywords": [('{"every": 1, "every_ms": 5}', "every_ms"), ('{"id": "other"}', "id")],
    "url": [
        ("GET /status?clutser", "clutser"),
        ("GET /status/locks?limit=1&limit=2", "limit"),
        ("GET /status/locks?cluster", "cluster"),
        ("POST /health/drain?timeuot=1", "timeuot"),
    ],
}


class Bytes(ctypes.Structure):
    _fields_ = (("ptr", ctypes.c_char_p), ("len", c_size_t))


class CError(ctypes.Structure):
    _fields_ = (
        ("struct_size", ctypes.c_uint32),
        ("details", ctypes.c_uint32 * 3),
        ("numbers", c_uint64 * 3),
        ("message", ctypes.c_char * 216),
    )


class CApi:
    """An in-memory node of libtenure.so. A handle is a struct with one ``uint64_t``."""

    def __init__(self) -> None:
        self.library = ctypes.CDLL(str(built(DEV_BUILD / "libtenure.so", "python")))
        self.node = self.call("node_open_abi", ABI_VERSION, None)
        self.orchestrator = self.call("orchestrator_open", self.node, None)
        self.write("put", f"{{{THEMIS}}}")

    def call(self, name: str, *arguments: object) -> c_uint64:
        """Calls a function whose last parameters are an output and an error; returns the output."""
        output, error = c_uint64(), CError(struct_size=ctypes.sizeof(CError))
        converted = [Bytes(a.encode(), len(a)) if isinstance(a, str) else a for a in arguments]
        status = getattr(self.library, f"tenure_{name}")(*converted, byref(output), byref(error))
        if status == tenure.InvalidArgumentError.code:
            raise tenure.InvalidArgumentError(error.message.decode())
        assert status == 0, error.message
        return output

    def write(self, name: str, text: str) -> None:
        self.call(f"themis_{name}", self.orchestrator, text, c_uint64(-1))

    def update(self, name: str, text: str) -> None:
        self.call(f"themis_{name}", self.orchestrator, "s", text)

    def close(self) -> None:
        self.library.tenure_node_close(self.node, c_uint64(-1), None)
        self.library.tenure_orchestrator_free(self.orchestrator)
        self.library.tenure_node_free(self.node)


@pytest.fixture
def api(member: tuple[tenure.Node, str]) -> Iterator[SimpleNamespace]:
    node, _ = member
    with contextlib.closing(CApi()) as c, node.orchestrator() as orch:
        orch.put_themis(json.loads(f"{{{THEMIS}}}"))
        yield SimpleNamespace(c=c, node=node, orch=orch)


def http(api: SimpleNamespace, request: str) -> None:
    method, target = request.split()
    response = api.node.ops(target, method)
    if response.status == 400:
        raise tenure.InvalidArgumentError(response.body)


def schedule(api: SimpleNamespace, fields: dict[str, object]) -> None:
    if fields.pop("tasks", None):
        del fields["id"]
    api.orch.schedule("s", "t", **{"scope": "singleton", **fields})


Send = Callable[..., object]

# Entry points that take text: the kinds of request that each accepts, and how to send one.
TEXT_ENTRY_POINTS: dict[str, tuple[str, Send]] = {
    "c_put_themis": ("themis", lambda a, t: a.c.write("put", t)),
    "c_replace_themis": ("themis", lambda a, t: a.c.update("replace", t)),
    "c_patch_themis": ("themis", lambda a, t: a.c.update("patch", t)),
    "sql": (
        "schedule schedule_statement",
        lambda a, t: a.node.admin.execute(f"ALTER SCHEDULE s AS '{t}'"),
    ),
    "http": ("url", http),
}
# Entry points that take a dict, which cannot have duplicate keys.
DICT_ENTRY_POINTS: dict[str, tuple[str, Send]] = {
    "py_create": ("group_keywords", lambda a, d: a.node.groups.create("g", ["a"], **d)),
    "py_alter": ("group_keywords", lambda a, d: a.node.groups.alter("g", **d)),
    "py_shards": ("shard_options", lambda a, d: a.node.shards(**d)),
    "py_schedule": ("schedule schedule_keywords", schedule),
    "py_put_themis": ("themis", lambda a, d: a.orch.put_themis(d)),
    "py_patch_themis": ("themis", lambda a, d: a.orch.patch_themis("s", **d)),
}


@pytest.mark.parametrize("name", [*TEXT_ENTRY_POINTS, *DICT_ENTRY_POINTS])
def test_ambiguous_request_is_rejected_and_names_the_field(api: SimpleNamespace, name: str) -> None:
    kinds, send = (TEXT_ENTRY_POINTS | DICT_ENTRY_POINTS)[name]
    for text, field in (case for kind in kinds.split() for case in REQUESTS[kind]):
        takes_dict = name in DICT_ENTRY_POINTS
        if takes_dict and text.count(f'"{field}"') > 1:
            continue
        with pytest.raises(tenure.InvalidArgumentError, match=rf"\b{field}(: |`)"):
            send(api, json.loads(text) if takes_dict else text)
    assert api.node.groups.list() == []
