// Tests of tenure::Scope in a miniature server: commands, transactions, scripts, unblocked clients
// and background work.
#include <tenure.hpp>

#include <atomic>
#include <cstdio>
#include <memory>
#include <thread>
#include <vector>

#include "../c/check.h"

using namespace std::chrono_literals;

enum class Outcome { kDone, kRefused, kUncertain };

// The storage layer. Every write goes through it, and it is independent of commands.
struct Storage {
  tenure::GateRef gate;
  // Epoch of each write.
  std::vector<uint64_t> log{};
  // Called in the middle of each write.
  std::function<void()> meanwhile{};

  Outcome write() {
    tenure::Scope scope(gate);
    if (!scope.precommit()) return Outcome::kRefused;
    if (meanwhile) meanwhile();
    log.push_back(scope.epoch());
    return scope.finish() == tenure::Verdict::Held ? Outcome::kDone : Outcome::kUncertain;
  }
};

// Runs a write command: one permit and one verdict cover any number of writes.
static Outcome execute(Storage& storage, int writes) {
  tenure::Scope scope(storage.gate);
  if (!scope) return Outcome::kRefused;
  for (int i = 0; i < writes; i++) {
    const Outcome outcome = storage.write();
    if (outcome == Outcome::kRefused) return outcome;
  }
  return scope.finish() == tenure::Verdict::Held ? Outcome::kDone : Outcome::kUncertain;
}

struct Server {
  tenure::Node node = tenure::Node::open().value();
  tenure::Gate gate = node.gate("writes").value();
  Storage storage{gate};

  void take_office(uint64_t epoch) {
    CHECK(gate.heartbeat({epoch, 60s, gate.next_nonce().value()}).value().accepted);
  }
  tenure::GateState state() const { return gate.state().value(); }
};

// Commands such as PUBLISH and SCRIPT LOAD are not flagged as writes, so the storage takes the
// permit.
static void commands_that_nobody_thought_of_as_writes() {
  Server server;
  CHECK(server.storage.write() == Outcome::kRefused && server.storage.log.empty());
  server.take_office(3);
  CHECK(server.storage.write() == Outcome::kDone && server.storage.log.back() == 3);
  server.storage.meanwhile = [&] { CHECK(server.gate.observe(4, "other")); };
  CHECK(server.storage.write() == Outcome::kUncertain);
  server.storage.meanwhile = nullptr;
  CHECK(server.storage.write() == Outcome::kRefused && server.state().in_flight == 0);
}

static void a_command_has_one_permit() {
  Server server;
  CHECK(execute(server.storage, 1) == Outcome::kRefused);
  server.take_office(3);
  const uint64_t before = server.state().permits;
  CHECK(execute(server.storage, 5) == Outcome::kDone);
  CHECK(server.state().permits == before + 1 && server.storage.log == std::vector<uint64_t>(5, 3));
  // Each command of a transaction has a scope nested in the transaction's scope.
  {
    tenure::Scope transaction(server.gate);
    CHECK(!transaction.nested() && execute(server.storage, 2) == Outcome::kDone &&
          execute(server.storage, 2) == Outcome::kDone);
    CHECK(server.state().in_flight == 1 && transaction.finish() == tenure::Verdict::Held &&
          transaction.finish() != tenure::Verdict::Held);
    // A scope created after the verdict takes a new permit.
    tenure::Scope after(server.gate);
    CHECK(!after.nested() && after.finish() == tenure::Verdict::Held);
  }
  CHECK(server.state().permits == before + 3 && server.state().in_flight == 0);
}

// The lease of a script ends between two of its writes: all its writes are made, and the outcome is
// uncertain.
static void a_script_is_not_halved() {
  Server server;
  server.take_office(3);
  int writes = 0;
  server.storage.meanwhile = [&] {
    if (++writes == 2) CHECK(server.gate.observe(4, "other"));
  };
  CHECK(execute(server.storage, 4) == Outcome::kUncertain);
  CHECK(server.storage.log == std::vector<uint64_t>(4, 3));
  server.storage.meanwhile = nullptr;
  // A refused scope stays refused, even if the lease is granted while it lasts.
  tenure::Scope refused(server.gate);
  CHECK(!refused && refused.epoch() == 0);
  server.take_office(5);
  CHECK(server.storage.write() == Outcome::kRefused && server.storage.log.size() == 4 &&
        refused.finish() != tenure::Verdict::Held);
  CHECK(server.storage.write() == Outcome::kDone && server.storage.log.back() == 5);
}

// BLPOP blocks without writing. Later, another client's thread unblocks the client and writes on
// its behalf.
static void a_woken_client_has_a_permit_of_its_own() {
  Server server;
  server.take_office(3);
  CHECK(execute(server.storage, 0) == Outcome::kDone && server.state().in_flight == 0);
  tenure::Scope waker(server.gate);
  std::thread([&] {
    const uint64_t before = server.state().permits;
    CHECK(server.storage.write() == Outcome::kDone && server.state().permits == before + 1);
  }).join();
  CHECK(waker.finish() == tenure::Verdict::Held);
  // A blocked client holds no permit, so it does not delay a drain.
  CHECK(server.gate.drain(20s));
  std::thread([&] { CHECK(server.storage.write() == Outcome::kRefused); }).join();
}

// Expiry of keys and compaction are deferrable: a refusal is not counted. A replica's thread
// applies its master's writes without a lease of its own.
static void work_that_no_client_asked_for() {
  Server server;
  const auto work = [&](tenure::WriteClass write_class) {
    tenure::Scope scope(server.gate, write_class);
    const Outcome outcome = server.storage.write();
    return outcome == Outcome::kDone && scope.finish() != tenure::Verdict::Held
               ? Outcome::kUncertain
               : outcome;
  };
  CHECK(work(tenure::WriteClass::Deferrable) == Outcome::kRefused && server.state().rejected == 0);
  CHECK(work(tenure::WriteClass::Replication) == Outcome::kDone && server.storage.log.back() == 0);
  server.take_office(3);
  CHECK(work(tenure::WriteClass::Deferrable) == Outcome::kDone && server.storage.log.back() == 3);
  CHECK(work(tenure::WriteClass::Replication) == Outcome::kRefused);
}

// The lease ends after the command was admitted and before its first write: the write is refused,
// with a reason.
static void nothing_begins_that_could_not_be_acknowledged() {
  Server server;
  server.take_office(3);
  tenure::Scope scope(server.gate);
  CHECK(scope && server.gate.observe(4, "other"));
  CHECK(server.storage.write() == Outcome::kRefused && server.storage.log.empty() &&
        server.state().in_flight == 0);
  CHECK(scope.reason() == tenure::DenialReason::Superseded &&
        scope.finish() != tenure::Verdict::Held);
}

static void gates_do_not_share() {
  Server one, other;
  one.take_office(3);
  auto outer = std::make_optional<tenure::Scope>(one.gate);
  CHECK(*outer && other.storage.write() == Outcome::kRefused &&
        one.storage.write() == Outcome::kDone);
  other.take_office(8);
  tenure::Scope second(other.gate);
  CHECK(!second.nested() && other.storage.write() == Outcome::kDone &&
        other.storage.log.back() == 8);
  // Scopes may be destroyed in any order, and without a verdict.
  outer.reset();
  CHECK(one.state().in_flight == 0 && other.state().in_flight == 1);
  CHECK(other.storage.write() == Outcome::kDone && one.storage.write() == Outcome::kDone &&
        second.finish() == tenure::Verdict::Held);
}

int main() {
  commands_that_nobody_thought_of_as_writes();
  a_command_has_one_permit();
  a_script_is_not_halved();
  nothing_begins_that_could_not_be_acknowledged();
  a_woken_client_has_a_permit_of_its_own();
  work_that_no_client_asked_for();
  gates_do_not_share();
}
