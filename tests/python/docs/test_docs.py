"""The code in the documentation compiles and runs."""

from __future__ import annotations

import doctest
import re

import pytest

import native
import tenure
from paths import ROOT
from waiting import scaled

pytestmark = pytest.mark.suite("integration")

SNIPPETS = [
    pytest.param(text, id=f"{path.name}-{n}")
    for path in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    for n, text in enumerate(
        re.findall(r"^```python\n(.*?)^```", path.read_text(), re.MULTILINE | re.DOTALL)
    )
]


@pytest.mark.parametrize("text", SNIPPETS)
def test_python_snippet_runs(program, text, tmp_path, request, monkeypatch):
    if ".connect()" in text and ".Node(" not in text:
        monkeypatch.setenv("TENURE_CONNECT", request.getfixturevalue("service").address)
    # A busy machine may stall for longer than a 3 s lease or a gate's refresh window.
    text = text.replace("ttl=3.0", f"ttl={scaled(30.0)}")
    text = text.replace('gate("writes")', 'gate("writes", refresh_window=10)')
    result = program(text, cwd=tmp_path)
    assert (result.returncode, result.stderr) == (0, "")


def documented_test(name):
    """Returns the test function `name` from the snippet that defines it."""
    (text,) = [param.values[0] for param in SNIPPETS if f"def {name}(" in param.values[0]]
    namespace = {}
    exec(text, namespace)
    return namespace[name]


def test_documented_lost_lock_test_passes(node):
    documented_test("test_export_stops_when_the_lock_is_lost")(node)


def test_documented_partition_test_passes(tmp_path):
    with tenure.testing.Cluster(tmp_path) as cluster:
        documented_test("test_lock_is_lost_in_a_partition")(cluster)


@pytest.mark.parametrize(
    ("page", "language"),
    [
        ("README.md", "c"),
        ("README.md", "cpp"),
        ("docs/reference/c-api.md", "c"),
        ("docs/guides/catalog.md", "cpp"),
        ("docs/guides/shared-gates.md", "c"),
    ],
)
def test_native_snippets_compile_and_run(prefix, tmp_path, monkeypatch, page, language):
    compiler, standard = {"c": ("cc", "-std=c11"), "cpp": ("c++", "-std=c++17")}[language]
    programs = re.findall(
        rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL
    )
    assert programs
    monkeypatch.chdir(tmp_path)
    for number, text in enumerate(programs):
        source = tmp_path / f"{number}.{language}"
        source.write_text(text)
        program = native.compile_program(
            prefix, [str(source)], tmp_path / f"program{number}", standard, compiler=compiler
        )
        native.run([program])


GATE_GUIDE_MAIN = """
#include <functional>
#include <vector>

struct Batch {};
struct Status {
  std::string error;
  bool ok() const { return error.empty(); }
  std::string ToString() const { return error; }
};
struct Database {
  std::vector<uint64_t> written;
  std::function<void()> during_write;
  Status next;
  Status write(const Batch&, uint64_t epoch) {
    written.push_back(epoch);
    if (during_write) during_write();
    return next;
  }
};
int main(int, char** argv) {
  auto server = Server::start(argv[1], "a");
  if (!server) return 1;
  Database db;
  const auto command = [&] {
    return execute(server->gate, [&] {
      return store(server->gate, db, Batch{}), store(server->gate, db, Batch{});
    });
  };
  // In log-only mode all writes are admitted, without an epoch.
  if (command() != "+OK" || db.written != std::vector<uint64_t>{0, 0}) return 2;
  if (server->gate.state().value().passed != 1) return 2;
  const std::string never_granted = "-MASTERLEASE master lease never_granted";
  if (!server->gate.set_mode(tenure::GateMode::BlockWrite) || command() != never_granted) return 3;
  if (store(server->gate, db, Batch{}) != never_granted || db.written.size() != 2) return 4;
  tenure::Heartbeat request{7, std::chrono::minutes(1), server->gate.next_nonce().value()};
  if (heartbeat(*server, false, request) || server->gate.check()) return 5;
  if (!heartbeat(*server, true, request)->accepted) return 6;
  if (command() != "+OK" || db.written.back() != 7) return 6;
  // A write that the database rejects is not acknowledged.
  db.next = {"Aborted: epoch fenced"};
  if (command() != "-ERR Aborted: epoch fenced") return 9;
  db.next = {};
  // The lease is lost before a command's first write, so nothing is written.
  db.written.clear();
  const auto late = [&] {
    (void)server->gate.observe(8, "another");
    return store(server->gate, db, Batch{});
  };
  if (execute(server->gate, late) != "-MASTERLEASE master lease superseded") return 10;
  if (!db.written.empty()) return 12;
  request = {9, std::chrono::minutes(1), server->gate.next_nonce().value()};
  if (!heartbeat(*server, true, request)->accepted) return 11;
  // The lease is lost between a command's two writes. Both complete, but are not acknowledged.
  db.written.clear();
  db.during_write = [&] { (void)server->gate.observe(10, "another"); };
  if (command().rfind("-UNCERTAIN", 0) != 0 || db.written != std::vector<uint64_t>{9, 9}) return 7;
  return command() == "-MASTERLEASE master lease superseded" ? 0 : 8;
}
"""


def test_gate_guide_snippets_compile_and_gate_writes(prefix, tmp_path):
    """The guide starts with a complete program of at most 15 lines.

    Its other snippets form a second program, which must acknowledge writes, reject them and report
    uncertain ones as documented.
    """
    text = (ROOT / "docs/guides/gate-your-database.md").read_text()
    first, *rest = re.findall(r"^```cpp\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    assert text.index("```cpp") < 400
    assert len([line for line in first.splitlines() if line]) <= 15
    # A slow disk or a busy machine may stall a gate for longer than its refresh window.
    refresh_window = '{"gate.refresh_window_ms", "10000"}'
    first = first.replace('gate("writes")', f'gate("writes", {{{refresh_window}}})')
    mode = '{"gate.mode", "log-only"}'
    rest = [part.replace(mode, f"{mode}, {refresh_window}") for part in rest]
    for name, source in (("first", first), ("rest", "".join(rest) + GATE_GUIDE_MAIN)):
        (tmp_path / f"{name}.cpp").write_text(source)
        program = native.compile_program(
            prefix, [str(tmp_path / f"{name}.cpp")], tmp_path / name, "-std=c++17", compiler="c++"
        )
        output = native.run([program, tmp_path]).stdout
        assert name != "first" or output.splitlines()[-1] == "acknowledged"


ORCHESTRATOR_GUIDE_MAIN = """
#include "check.h"
int main() {
  auto node = tenure::Node::open();
  if (!node) return 1;
  {
    tenure::DatabaseMaintenanceOrchestrator themis(*node);
    if (!themis.start() || !share_lock(themis, *node, "a")) return 5;
  }
  tenure::OrchestratorOptions options;
  options.ramp_up_ms = 0;
  auto orch = tenure::Orchestrator::open(*node, options);
  if (!orch) return 2;
  auto run = compact_nightly(*orch);
  if (!run) return 3;
  WAIT_UNTIL(orch->run(*run).value().find("\\"succeeded\\"") != std::string::npos);
}
"""


def test_orchestrator_guide_cpp_compiles_and_runs(prefix, tmp_path):
    blocks = re.findall(
        r"^```cpp\n(.*?)^```",
        (ROOT / "docs/guides/orchestrator.md").read_text(),
        re.MULTILINE | re.DOTALL,
    )
    source = tmp_path / "orchestrator.cpp"
    source.write_text("".join(blocks) + ORCHESTRATOR_GUIDE_MAIN)
    program = native.compile_program(
        prefix,
        [str(source)],
        tmp_path / "orchestrator",
        "-std=c++17",
        f"-I{ROOT}/tests/c",
        compiler="c++",
    )
    native.run([program])


REPLICA_GUIDE_DATABASES = {
    "c": """
#include <tenure/base.h>
int db_is_empty(void*), db_is_applying(void*);
void db_end_of_log(void*, uint64_t*, uint64_t*), db_detach(void*), db_start_epoch(void*, uint64_t);
void db_replicate_from(void*, tenure_bytes, uint64_t);
""",
    "cpp": """
#include <cstdint>
#include <string_view>
#include <utility>
struct Database {
  bool is_empty(), is_applying();
  std::pair<uint64_t, uint64_t> end_of_log();
  void detach(), replicate_from(std::string_view, uint64_t), start_epoch(uint64_t);
  uint64_t append(std::string_view, uint64_t);
};
""",
}


@pytest.mark.parametrize("language", REPLICA_GUIDE_DATABASES)
def test_replica_guide_hosts_compile(prefix, tmp_path, language):
    compiler, standard = {"c": ("cc", "-std=c11"), "cpp": ("c++", "-std=c++17")}[language]
    text = (ROOT / "docs/guides/replica-groups.md").read_text()
    (host,) = re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    source = tmp_path / f"host.{language}"
    source.write_text(REPLICA_GUIDE_DATABASES[language] + host)
    flags = [standard, "-fsyntax-only", "-Wno-unused-parameter", "-I", prefix / "include"]
    native.run([compiler, *native.WARNINGS, *flags, source])


def test_snippets_are_found():
    assert any(param.id.startswith("README") for param in SNIPPETS)
    assert any(param.id.startswith("python.md") for param in SNIPPETS)


def test_package_docstring_example_passes():
    result = doctest.testmod(tenure, raise_on_error=True)
    assert result.attempted >= 2
