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

enum class Outcome { kDone, kRejected, kUncertain };

// The storage layer. Every write goes through it, and it is independent of commands.
struct Storage {
  tenure::GateRef gate;
  // Epoch of each write.
  std::vector<uint64_t> log{};
  // Called in the middle of each write.
  std::function<void()> during_write{};

  Outcome write() {
    tenure::Scope scope(gate);
    if (!scope.precommit()) return Outcome::kRejected;
    if (during_write) during_write();
    log.push_back(scope.epoch());
    return scope.finish() == tenure::Verdict::Held ? Outcome::kDone : Outcome::kUncertain;
  }
};

// Runs a write command: one permit and one verdict cover any number of writes.
static Outcome execute(Storage& storage, int writes) {
  tenure::Scope scope(storage.gate);
  if (!scope) return Outcome::kRejected;
  for (int i = 0; i < writes; i++) {
    const Outcome outcome = storage.write();
    if (outcome == Outcome::kRejected) return outcome;
  }
  return scope.finish() == tenure::Verdict::Held ? Outcome::kDone : Outcome::kUncertain;
}

struct Server {
  tenure::Node node = tenure::Node::open().value();
  tenure::Gate gate = node.gate("writes", {{"gate.refresh_window_ms", "10000"}}).value();
  Storage storage{gate};

  void grant_lease(uint64_t epoch) {
    CHECK(gate.heartbeat({epoch, 60s, gate.next_nonce().value()}).value().accepted);
  }
  tenure::GateState state() const { return gate.state().value(); }
};

// Commands such as PUBLISH and SCRIPT LOAD are not flagged as writes, so the storage takes the
// permit.
static void storage_gates_unflagged_commands() {
  Server server;
  CHECK(server.storage.write() == Outcome::kRejected && server.storage.log.empty());
  server.grant_lease(3);
  CHECK(server.storage.write() == Outcome::kDone && server.storage.log.back() == 3);
  server.storage.during_write = [&] { CHECK(server.gate.observe(4, "other")); };
  CHECK(server.storage.write() == Outcome::kUncertain);
  server.storage.during_write = nullptr;
  CHECK(server.storage.write() == Outcome::kRejected && server.state().in_flight == 0);
}

static void command_uses_one_permit() {
  Server server;
  CHECK(execute(server.storage, 1) == Outcome::kRejected);
  server.grant_lease(3);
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

// If the lease is lost between two writes of a script, all its writes are still applied, and the
// outcome is uncertain.
static void script_completes_after_lease_loss() {
  Server server;
  server.grant_lease(3);
  int writes = 0;
  server.storage.during_write = [&] {
    if (++writes == 2) CHECK(server.gate.observe(4, "other"));
  };
  CHECK(execute(server.storage, 4) == Outcome::kUncertain);
  CHECK(server.storage.log == std::vector<uint64_t>(4, 3));
  server.storage.during_write = nullptr;
  // A rejected scope stays rejected, even if the lease is granted during its lifetime.
  tenure::Scope rejected(server.gate);
  CHECK(!rejected && rejected.epoch() == 0);
  server.grant_lease(5);
  CHECK(server.storage.write() == Outcome::kRejected && server.storage.log.size() == 4 &&
        rejected.finish() != tenure::Verdict::Held);
  CHECK(server.storage.write() == Outcome::kDone && server.storage.log.back() == 5);
}

// BLPOP blocks without writing. Later, another client's thread unblocks the client and writes on
// its behalf.
static void unblocked_client_takes_a_new_permit() {
  Server server;
  server.grant_lease(3);
  CHECK(execute(server.storage, 0) == Outcome::kDone && server.state().in_flight == 0);
  tenure::Scope waker(server.gate);
  std::thread([&] {
    const uint64_t before = server.state().permits;
    CHECK(server.storage.write() == Outcome::kDone && server.state().permits == before + 1);
  }).join();
  CHECK(waker.finish() == tenure::Verdict::Held);
  // A blocked client holds no permit, so it does not delay a drain.
  CHECK(server.gate.drain(20s));
  std::thread([&] { CHECK(server.storage.write() == Outcome::kRejected); }).join();
}

// Key expiry and compaction are deferrable, so their rejections are not counted. A replica applies
// its primary's writes without holding a lease.
static void background_writes() {
  Server server;
  const auto work = [&](tenure::WriteClass write_class) {
    tenure::Scope scope(server.gate, write_class);
    const Outcome outcome = server.storage.write();
    return outcome == Outcome::kDone && scope.finish() != tenure::Verdict::Held
               ? Outcome::kUncertain
               : outcome;
  };
  CHECK(work(tenure::WriteClass::Deferrable) == Outcome::kRejected && server.state().rejected == 0);
  CHECK(work(tenure::WriteClass::Replication) == Outcome::kDone && server.storage.log.back() == 0);
  server.grant_lease(3);
  CHECK(work(tenure::WriteClass::Deferrable) == Outcome::kDone && server.storage.log.back() == 3);
  CHECK(work(tenure::WriteClass::Replication) == Outcome::kRejected);
}

// If the lease is lost after a command is admitted but before its first write, the write is
// rejected with a reason.
static void precommit_rejects_after_lease_loss() {
  Server server;
  server.grant_lease(3);
  tenure::Scope scope(server.gate);
  CHECK(scope && server.gate.observe(4, "other"));
  CHECK(server.storage.write() == Outcome::kRejected && server.storage.log.empty() &&
        server.state().in_flight == 0);
  CHECK(scope.reason() == tenure::DenialReason::Superseded &&
        scope.finish() != tenure::Verdict::Held);
}

static void scopes_are_per_gate() {
  Server one, other;
  one.grant_lease(3);
  auto outer = std::make_optional<tenure::Scope>(one.gate);
  CHECK(*outer && other.storage.write() == Outcome::kRejected &&
        one.storage.write() == Outcome::kDone);
  other.grant_lease(8);
  tenure::Scope second(other.gate);
  CHECK(!second.nested() && other.storage.write() == Outcome::kDone &&
        other.storage.log.back() == 8);
  // Scopes may be destroyed in any order, and without a verdict.
  outer.reset();
  CHECK(one.state().in_flight == 0 && other.state().in_flight == 1);
  CHECK(other.storage.write() == Outcome::kDone && one.storage.write() == Outcome::kDone &&
        second.finish() == tenure::Verdict::Held);
}

static void named_class_is_enforced_in_a_scope_without_a_lease() {
  using tenure::WriteClass;
  Server server;
  for (const auto exempt : {WriteClass::Replication, WriteClass::Bootstrap}) {
    tenure::Scope outer(server.gate, exempt);
    for (const auto leased : {WriteClass::Client, WriteClass::Deferrable}) {
      tenure::Scope inner(server.gate, leased);
      CHECK(!inner && !inner.nested() && server.storage.write() == Outcome::kRejected &&
            inner.finish() != tenure::Verdict::Held);
    }
    CHECK(server.storage.write() == Outcome::kDone && outer.finish() == tenure::Verdict::Held);
  }
  server.grant_lease(3);
  tenure::Scope outer(server.gate, WriteClass::Deferrable);
  tenure::Scope inner(server.gate, WriteClass::Client);
  CHECK(inner.nested() && inner.epoch() == 3 && server.state().in_flight == 1);
}

int main() {
  named_class_is_enforced_in_a_scope_without_a_lease();
  storage_gates_unflagged_commands();
  command_uses_one_permit();
  script_completes_after_lease_loss();
  precommit_rejects_after_lease_loss();
  unblocked_client_takes_a_new_permit();
  background_writes();
  scopes_are_per_gate();
}
