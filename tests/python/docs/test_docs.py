"""The code in the documentation compiles and runs."""

from __future__ import annotations

import doctest
import re
import sys
from unittest import mock

import pytest

import native
import tenure
from docpages import BLOCKS, examples
from paths import DEV_BUILD, ROOT, TARGET
from tenure.testing import Cluster
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("variants")

COMPILERS = {"c": ("cc", "-std=c11"), "cpp": ("c++", "-std=c++17")}
REFRESH_WINDOW = '{"gate.refresh_window_ms", "10000"}'
DEV_CLUSTER = 'connect("127.0.0.1:7001"'


def standalone(*languages):
    """Returns the programs that need no test of their own, as parameters."""
    return [
        pytest.param(block, id=block.location)
        for block in BLOCKS
        if block.is_standalone and block.language in languages
    ]


def compile_and_run(prefix, directory, language, text, *flags):
    """Returns the output of the program, whose argument and working directory are `directory`."""
    compiler, standard = COMPILERS[language]
    source = directory / f"program.{language}"
    source.write_text(text)
    program = native.compile_program(
        prefix, [str(source)], directory / "program", standard, *flags, compiler=compiler
    )
    return native.run([program, directory], cwd=directory).stdout


def run_in_harness(prefix, directory, harness, snippets, *flags, arguments=()):
    """Runs the program `harness`, which includes the snippets as `snippet_0.inc` and so on."""
    for index, text in enumerate(snippets):
        (directory / f"snippet_{index}.inc").write_text(text)
    compiler, standard = COMPILERS[harness.rpartition(".")[2]]
    flags = (standard, f"-I{directory}", *flags)
    program = directory / "program"
    native.compile_program(prefix, [harness], program, *flags, compiler=compiler)
    native.run([program, *arguments], cwd=directory)


@pytest.mark.parametrize("block", standalone("python"))
def test_python_snippet_runs(program, block, tmp_path, request, monkeypatch):
    text = block.text
    if re.search(r"tenure(\.aio)?\.connect\(", text) and ".Node(" not in text:
        monkeypatch.setenv("TENURE_CONNECT", request.getfixturevalue("service").address)
    # A busy machine may stall for longer than a 3 s lease or a gate's refresh window.
    text = text.replace("ttl=3.0", f"ttl={scaled(30.0)}")
    text = text.replace('gate("writes")', 'gate("writes", refresh_window=10)')
    result = program(text, cwd=tmp_path)
    assert (result.returncode, result.stderr) == (0, "")


def documented_test(name):
    """Returns the test function `name` from the snippet that defines it."""
    (text,) = [block.text for block in BLOCKS if f"def {name}(" in block.text]
    namespace = {}
    exec(text, namespace)
    return namespace[name]


def test_documented_lost_lock_test_passes(node):
    documented_test("test_export_stops_when_the_lock_is_lost")(node)


def test_documented_partition_test_passes(tmp_path):
    with tenure.testing.Cluster(tmp_path) as cluster:
        documented_test("test_lock_is_lost_in_a_partition")(cluster)


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
def test_documented_test_of_a_cpp_server_passes(prefix, tmp_path, monkeypatch, tls):
    source = tmp_path / "server.cpp"
    source.write_text(examples("pytest-server")[0])
    native.compile_program(prefix, [str(source)], tmp_path / "server", "-std=c++17", compiler="c++")
    monkeypatch.chdir(tmp_path)
    with Cluster(tmp_path / "cluster", tls=tls) as cluster:
        documented_test("test_primary_stops_before_its_successor_starts")(cluster)


@pytest.mark.parametrize("block", standalone("c", "cpp"))
def test_native_program_compiles_and_runs(prefix, tmp_path, block, request):
    # A busy machine may stall a gate for longer than its refresh window.
    text = block.text.replace('gate("writes")', f'gate("writes", {{{REFRESH_WINDOW}}})')
    if DEV_CLUSTER in text:
        address = request.getfixturevalue("service").address
        text = text.replace(DEV_CLUSTER, f'connect("{address}"')
    output = compile_and_run(prefix, tmp_path, block.language, text)
    if '"acknowledged"' in text:
        assert "acknowledged" in output.splitlines()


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
  uint64_t end_of_log() const { return written.size(); }
};
int main() {
  auto node = tenure::Node::open({{"gate.refresh_window_ms", "10000"}}).value();
  auto gate = node.gate("writes", {{"gate.mode", "log-only"}}).value();
  Database db;
  const auto command = [&] {
    return execute(gate, [&](tenure::Permit& permit) {
      const std::string first = store(db, Batch{}, permit.borrow());
      return first == "+OK" ? store(db, Batch{}, permit.borrow()) : first;
    });
  };
  // In log-only mode all writes are admitted, without an epoch.
  if (command() != "+OK" || db.written != std::vector<uint64_t>{0, 0}) return 2;
  if (gate.status().value().passed != 1) return 2;
  const std::string never_granted = "-CLUSTERDOWN no lease: never_granted";
  if (!gate.set_mode(tenure::GateMode::BlockWrite) || command() != never_granted) return 3;
  if (db.written.size() != 2) return 4;
  tenure::Heartbeat request{7, std::chrono::minutes(1), gate.next_nonce().value()};
  if (!gate.heartbeat(request)) return 6;
  if (command() != "+OK" || db.written.back() != 7) return 6;
  // A write that the database rejects is not acknowledged.
  db.next = {"Aborted: epoch fenced"};
  if (command().rfind("-UNCERTAIN", 0) != 0) return 9;
  db.next = {};
  // The lease is lost before a command's first write, so nothing is written.
  db.written.clear();
  const auto late = [&](tenure::Permit& permit) {
    (void)gate.observe(8, "another");
    return store(db, Batch{}, permit.borrow());
  };
  if (execute(gate, late) != "-CLUSTERDOWN no lease: superseded") return 10;
  if (!db.written.empty()) return 12;
  request = {9, std::chrono::minutes(1), gate.next_nonce().value()};
  if (!gate.heartbeat(request)) return 11;
  // The lease is lost between a command's two writes. Both complete, but are not acknowledged.
  db.written.clear();
  db.during_write = [&] { (void)gate.observe(10, "another"); };
  if (command().rfind("-UNCERTAIN", 0) != 0 || db.written != std::vector<uint64_t>{9, 9}) return 7;
  return command() == "-CLUSTERDOWN no lease: superseded" ? 0 : 8;
}
"""


def test_gate_guide_storage_borrows_the_permit(prefix, tmp_path):
    """The snippets must acknowledge writes, reject them and report uncertain ones."""
    *_, borrower = examples("gate-server")
    text = f"#include <tenure.hpp>\n{borrower}"
    compile_and_run(prefix, tmp_path, "cpp", text + GATE_GUIDE_MAIN)


BOUND_PERMIT_MAIN = """
#include "check.h"
int main() {
  using namespace std::chrono_literals;
  auto node = tenure::Node::open({{"gate.refresh_window_ms", "10000"}}).value();
  tenure::Gate gate = node.gate("writes").value();
  rocksdb::Options options;
  options.create_if_missing = true;
  rocksdb::DB* db;
  tenure::GatedDB gated;
  CHECK(rocksdb::DB::Open(options, "db", &db).ok());
  CHECK(gated.open(db, db->DefaultColumnFamily()).ok());
  gated.set_gate(gate);
  const auto put = [&] {
    rocksdb::WriteBatch batch;
    batch.Put("key", "value");
    return store(gate, gated, &batch).ToString();
  };
  CHECK(execute(gate, gated, put) == "-CLUSTERDOWN no lease: never_granted" && put() != "OK");
  gate.heartbeat({1, 5min, gate.next_nonce().value()}).value();
  CHECK(put() == "OK");
  CHECK(execute(gate, gated, [&] { return gate.drain(1ms) ? "drained" : put(); }) == "OK");
  CHECK(put() != "OK");
  gated.close();
  delete db;
}
"""


def test_bound_permit_lets_a_command_finish_during_a_drain(prefix, tmp_path):
    text = "".join(examples("bound-permit")) + BOUND_PERMIT_MAIN
    flags = [f"-I{ROOT}/tests/c", "-Wl,--no-as-needed", "-lrocksdb"]
    compile_and_run(prefix, tmp_path, "cpp", text, *flags)


def test_event_loop_routes_by_its_watch_and_replies_in_order(prefix, tmp_path):
    snippets = examples("group-watch") + examples("pipelined-replies")
    with Cluster(tmp_path / "tenure", 1) as cluster:
        harness = "tests/cpp/event_loop_guide.cpp"
        run_in_harness(prefix, tmp_path, harness, snippets, arguments=[cluster.address])


ORCHESTRATOR_GUIDE_MAIN = """
#include "check.h"
int main() {
  auto node = tenure::Node::open({{"data_dir", "ledger"}});
  if (!node) return 1;
  {
    tenure::DatabaseMaintenanceOrchestrator themis(*node);
    if (!themis.start() || !share_lock(themis, *node, "a")) return 5;
  }
  auto orch = tenure::Orchestrator::open(*node);
  if (!orch) return 2;
  auto run = compact_nightly(*orch);
  if (!run) return 3;
  WAIT_UNTIL(orch->run(*run).value().find("\\"succeeded\\"") != std::string::npos);
}
"""


def test_orchestrator_guide_cpp_compiles_and_runs(prefix, tmp_path):
    text = "".join(examples("orchestrator-cpp")) + ORCHESTRATOR_GUIDE_MAIN
    compile_and_run(prefix, tmp_path, "cpp", text, f"-I{ROOT}/tests/c")


PROGRAM_GUIDE_MAIN = """
#include <unistd.h>

#include "check.h"
int main() {
  auto node = tenure::Node::open().value();
  auto orch = tenure::Orchestrator::open(node).value();
  auto shell = [](const tenure::Task& task) {
    std::string program = "sh", option = "-c", script(task.params());
    char* argv[] = {program.data(), option.data(), script.data(), nullptr};
    return run_program(task, argv);
  };
  orch.task("sh", shell).value();
  orch.schedule({"sh", tenure::RunScope::Singleton, {tenure::TaskSpec("sh")}}).value();
  auto start = [&](const char* script) {
    tenure::RunOptions options;
    options.params = script;
    return orch.run_now("sh", options).value();
  };
  auto await_end = [&](uint64_t run, const std::string& state) {
    WAIT_UNTIL(orch.run(run).value().find('"' + state + '"') != std::string::npos);
  };
  await_end(start("true"), "succeeded");
  await_end(start("kill $$"), "failed");

  // The pipe ends when the shell and its child have exited.
  int ends[2];
  CHECK(pipe(ends) == 0 && dup2(ends[1], 9) == 9);
  auto run = start("sleep 3600 & echo >&9; wait");
  char byte;
  CHECK(read(ends[0], &byte, 1) == 1);
  close(ends[1]);
  close(9);
  orch.cancel(run).value();
  await_end(run, "cancelled");
  CHECK(read(ends[0], &byte, 1) == 0);
}
"""


def test_orchestrator_guide_starts_a_program_that_signals_can_stop(prefix, tmp_path):
    text = "".join(examples("orchestrator-cpp-program")) + PROGRAM_GUIDE_MAIN
    compile_and_run(prefix, tmp_path, "cpp", text, f"-I{ROOT}/tests/c")


DISTRIBUTED_LOCK_PROGRAM = """
#include <tenure.hpp>
#include <tenure/distributed_lock.hpp>
int main() {
  using tenure::InProcessLock;
  std::shared_ptr<tenure::DistributedLock> lock =
      InProcessLock::open(InProcessLock::domain().value(), "a").value();
  SNIPPET
  return node.value().session().value().try_acquire("key") ? 0 : 1;
}
"""


@pytest.mark.suite("slow")
def test_distributed_lock_serves_as_a_backend(prefix, tmp_path):
    (snippet,) = examples("distributed-lock")
    compile_and_run(prefix, tmp_path, "cpp", DISTRIBUTED_LOCK_PROGRAM.replace("SNIPPET", snippet))


def test_themisdb_recipe_starts_a_tick_once(prefix, tmp_path, service):
    (recipe,) = examples("themisdb-lock")
    text = (ROOT / "tests/cpp/guide_themisdb.cpp.in").read_text().replace("RECIPE", recipe)
    compile_and_run(prefix, tmp_path, "cpp", text.replace("MEMBERS", service.address))


@pytest.mark.suite("slow")
def test_replica_guide_python_host_acknowledges_writes_once_promoted(service):
    guide, epochs = {}, []
    exec("".join(examples("replica-host-python")).replace("127.0.0.1:7001", service.address), guide)

    def append(_record, epoch):
        epochs.append(epoch)
        return len(epochs)

    def is_acknowledged(replica):
        try:
            guide["write"](replica, db, "record")
        except (tenure.errors.DeniedError, tenure.errors.UncertainError):
            return False
        return True

    def serve_clients(replica):
        assert not is_acknowledged(replica)
        assert epochs == []
        create = [DEV_BUILD / "tenure", "group", "create", "orders", "--replicas", "a", "--wait"]
        native.run([*create, "--connect", service.address])
        wait_until(lambda: is_acknowledged(replica))

    db = mock.Mock(
        is_resyncing=lambda: False,
        is_applying=lambda: False,
        is_empty=lambda: not epochs,
        end_of_log=lambda: (epochs[-1], len(epochs)),
        applied_offset=lambda: len(epochs),
        start_epoch=epochs.append,
        append=append,
        serve_clients=serve_clients,
    )
    guide["serve"](db)
    assert len(epochs) >= 2


@pytest.mark.suite("slow")
def test_cpp_host_acknowledges_writes_once_promoted(prefix, tmp_path):
    snippets = ["".join(examples("replica-host-cpp")), *examples("group-set-up")]
    run_in_harness(prefix, tmp_path, "tests/cpp/replica_guide.cpp", snippets)


def test_cpp_host_fails_over_before_a_long_lease_ends(prefix, tmp_path):
    harness = "tests/cpp/replica_guide_failover.cpp"
    snippets = ["".join(examples("replica-host-cpp"))]
    with Cluster(tmp_path / "cluster", 1) as cluster:
        run_in_harness(prefix, tmp_path, harness, snippets, arguments=[cluster.address])


@pytest.mark.suite("slow")
def test_shard_guide_server_acknowledges_writes_to_an_owned_shard(prefix, tmp_path, service):
    register, write = examples("shard-server")
    register = register.replace("a:7000,b:7000,c:7000", service.address)
    register = register.replace("10.0.0.1:7379", "127.0.0.1:0")
    run_in_harness(prefix, tmp_path, "tests/cpp/shard_guide.cpp", [register, write])


@pytest.mark.suite("slow")
def test_conformance_guide_adapter_passes_a_check(tmp_path):
    adapter, test = examples("conformance-adapter")
    (tmp_path / "adapter.py").write_text(adapter)
    (tmp_path / "test_server.py").write_text(test)
    (tmp_path / "my-server").symlink_to(native.built(TARGET / "kvgate/kvgate", "server"))
    check = "test_server.py::test_conformance[failover-sync]"
    native.run([sys.executable, "-m", "pytest", check], 4 * LIMIT, cwd=tmp_path)


@pytest.mark.parametrize("guide", ["catalog", "cron", "locks", "plug-ins"])
def test_guide_for_several_processes_opens_no_private_node(guide):
    """Two copies of such a program would each get every lock."""
    blocks = [block for block in BLOCKS if block.location.startswith(f"docs/guides/{guide}.md")]
    assert blocks
    opens_a_node = re.compile(r"\bNode(::open)?\(|tenure_node_open\(")
    shares = re.compile("peers|lock_service")
    private = [
        b.location for b in blocks if opens_a_node.search(b.text) and not shares.search(b.text)
    ]
    assert private == []


def test_programs_are_found():
    assert {block.language for block in BLOCKS if block.is_standalone} >= {"cpp", "python"}


def test_package_docstring_example_passes():
    result = doctest.testmod(tenure, raise_on_error=True)
    assert result.attempted >= 2
