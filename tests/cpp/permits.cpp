// Owners, borrowers and bindings. The same cases run on a plain gate and on groups of both modes;
// replica.cpp tests the wait for replicas.
#include <tenure/replica.hpp>

#include <algorithm>
#include <atomic>
#include <functional>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;
using namespace tenure;

static const milliseconds kLimit(wait_limit_ms());

class Host final : public ReplicaHost {
  std::vector<ReplicationMode> modes() const override {
    return {ReplicationMode::Sync, ReplicationMode::Async};
  }
  Result<Position> position(std::string_view) override {
    const uint64_t epoch = epoch_;
    return epoch == 0 ? Position::empty() : Position::at(epoch, 1);
  }
  Result<void> follow(std::string_view, const std::optional<Upstream>&, uint64_t) override {
    return {};
  }
  Result<void> promote(std::string_view, uint64_t epoch) override {
    epoch_ = epoch;
    return {};
  }
  std::atomic<uint64_t> epoch_{0};
};

static bool is_held(Permit& permit) { return permit.finish_observed(1, kLimit) == Verdict::Held; }

static Permit command(GateRef gate) {
  Permit permit = gate.enter();
  CHECK(permit);
  return permit;
}

static void grant(Gate& gate, uint64_t epoch) {
  CHECK(gate.heartbeat({epoch, 5min, gate.next_nonce().value()}));
}

static void only_the_first_finish_is_held(GateRef gate) {
  Permit permit = command(gate);
  Borrow borrow = permit.borrow();
  CHECK(borrow.precommit() && borrow.epoch() == permit.epoch() && permit.epoch() != 0);
  borrow.written(1);
  Permit moved = std::move(permit);
  CHECK(!borrow && !is_held(permit) && is_held(moved) && !is_held(moved) && !moved.borrow());
}

static void group_needs_an_offset_from_the_owner(GateRef gate) {
  Permit silent = gate.enter();
  silent.borrow().written(1);
  CHECK((silent.finish() == Verdict::Held) == !gate.in_group());

  Permit reader = command(gate);
  reader.borrow().observed(1);
  CHECK(is_held(reader));
}

static void abandoned_borrow_is_never_acknowledged(GateRef gate) {
  Permit lender = command(gate);
  lender.borrow().leave();
  lender.borrow().written(1);
  CHECK(!is_held(lender));
}

static void failed_borrower_stops_the_request(GateRef gate) {
  Permit permit = command(gate);
  permit.borrow().storage_failed();
  CHECK(!permit.borrow() && !is_held(permit));
}

static void open_borrow_is_never_acknowledged(GateRef gate) {
  Permit permit = command(gate);
  Borrow stale = permit.borrow();
  CHECK(!is_held(permit));

  // The stale borrow must not end one of the next permit in the same memory.
  permit = command(gate);
  Borrow open = permit.borrow();
  stale.written(1);
  CHECK(!is_held(permit));
}

static void group_commit_moves_borrowed_permits(GateRef gate) {
  std::vector<Permit> permits;
  std::vector<Borrow> borrows;
  for (int i = 0; i < 100; i++) {
    permits.push_back(command(gate));
    borrows.push_back(permits.back().borrow());
  }
  for (Borrow& borrow : borrows) {
    CHECK(borrow.precommit());
    borrow.written(1);
  }
  CHECK(std::all_of(permits.begin(), permits.end(), is_held));
}

template <class T>
static void move_and_free(std::unique_ptr<T>& object) {
  if (object) object = std::make_unique<T>(std::move(*object));
}

// Only Valgrind sees the library touch the memory that is freed here.
static void parties_end_in_any_order(GateRef gate) {
  int order[] = {0, 1, 2, 3, 4, 5};
  do {
    auto permit = std::make_unique<Permit>(command(gate));
    auto writer = std::make_unique<Borrow>(permit->borrow());
    auto reader = std::make_unique<Borrow>(permit->borrow());
    const std::function<void()> steps[] = {
        [&] { move_and_free(permit); },
        [&] { move_and_free(writer); },
        [&] { CHECK(!permit || permit->bind()); },
        [&] { std::exchange(writer, nullptr)->written(1); },
        [&] { std::exchange(reader, nullptr)->observed(1); },
        [&] { CHECK(is_held(*std::exchange(permit, nullptr)) == (!writer && !reader)); }};
    for (const int step : order) steps[step]();
  } while (std::next_permutation(std::begin(order), std::end(order)));
}

static void owner_may_end_while_borrowers_write(GateRef gate) {
  for (int i = 0; i < 20; i++) {
    Permit permit = command(gate);
    std::thread storage([borrow = permit.borrow()]() mutable {
      CHECK(borrow.precommit());
      borrow.written(1);
    });
    permit.leave();
    storage.join();
  }
}

static void borrowers_may_run_on_other_threads(GateRef gate) {
  Permit permit = command(gate);
  const auto store = [](Borrow borrow) {
    CHECK(borrow.precommit());
    borrow.written(1);
  };
  std::thread first(store, permit.borrow()), second(store, permit.borrow());
  first.join();
  second.join();
  std::thread([&] { CHECK(is_held(permit)); }).join();
}

static void binding_lasts_until_the_permit_ends(GateRef gate) {
  Permit permit = command(gate);
  CHECK(gate.borrow_bound().reason() == DenialReason::Unbound && permit.bind());
  std::thread([&] { CHECK(gate.borrow_bound().reason() == DenialReason::Unbound); }).join();
  Permit moved = std::move(permit);
  Borrow borrow = gate.borrow_bound();
  CHECK(borrow.precommit() && borrow.epoch() == moved.epoch());
  borrow.written(1);
  CHECK(is_held(moved) && gate.borrow_bound().reason() == DenialReason::Unbound);
}

static void thread_binds_one_permit_of_each_gate(GateRef gate) {
  Permit first = command(gate), second = command(gate), other = command(GateRef::standalone());
  CHECK(first.bind() && other.bind());
  CHECK(!second.bind() && second.reason() == DenialReason::Misuse && !is_held(second));
  CHECK(is_held(first) && is_held(other));
}

static void bound_permit_is_uncertain_on_another_thread(GateRef gate) {
  Permit permit = command(gate);
  CHECK(permit.bind());
  std::thread([&] { CHECK(!is_held(permit)); }).join();
  permit = command(gate);
  CHECK(permit.bind() && is_held(permit));
}

static void run_on_open_gate(GateRef gate) {
  for (const auto test :
       {only_the_first_finish_is_held, group_needs_an_offset_from_the_owner,
        group_commit_moves_borrowed_permits, parties_end_in_any_order,
        owner_may_end_while_borrowers_write, failed_borrower_stops_the_request,
        open_borrow_is_never_acknowledged, borrowers_may_run_on_other_threads,
        binding_lasts_until_the_permit_ends, thread_binds_one_permit_of_each_gate,
        bound_permit_is_uncertain_on_another_thread, abandoned_borrow_is_never_acknowledged}) {
    std::thread(test, gate).join();
  }
  CHECK(!gate.enter(WriteClass::Replication));
}

static void client_cannot_borrow_a_permit_without_a_lease(GateRef gate) {
  for (const WriteClass write_class : {WriteClass::Replication, WriteClass::Bootstrap}) {
    Permit permit = gate.enter(write_class);
    CHECK(permit.bind() && !gate.enter());
    Borrow borrow = gate.borrow_bound(BorrowFor::AnyWrite);
    CHECK(borrow.precommit() && borrow.epoch() == 0);
    borrow.written(1);
    CHECK((permit.finish_at(1) == Verdict::Held) == !gate.in_group());

    permit = gate.enter(write_class);
    CHECK(permit.borrow().reason() == DenialReason::Misuse && !is_held(permit));
    permit = gate.enter(write_class);
    CHECK(permit.bind() && gate.borrow_bound().reason() == DenialReason::Misuse);
  }
}

// To the library, a fiber that waits for its disk is a permit that stays open on this thread.
static void waiting_request_admits_no_other(Gate& gate) {
  Permit slow = command(gate), unstarted = command(gate);
  CHECK(slow.bind() && slow.precommit());
  gate.observe(2, "successor").value();
  for (int i = 0; i < 100; i++) {
    Permit next = gate.enter();
    CHECK(next.borrow().reason() == DenialReason::Superseded && !next.bind() && !is_held(next));
  }
  CHECK(!unstarted.borrow().precommit());
  CHECK(!is_held(unstarted));
  // A script that has begun does not stop halfway.
  CHECK(slow.borrow().precommit());
  CHECK(!slow.check() && !is_held(slow));
}

static void drain_waits_for_a_script(Gate& gate) {
  Permit script = command(gate);
  CHECK(gate.drain(1ms).error().status() == Status::Timeout && !gate.enter());
  Borrow borrow = script.borrow();
  CHECK(borrow.precommit());
  borrow.written(1);
  CHECK(is_held(script) && gate.drain(kLimit));
}

static void drain_waits_for_the_borrow_of_a_cancelled_request(Gate& gate) {
  auto request = std::make_unique<Permit>(command(gate));
  Borrow borrow = request->borrow();
  request.reset();
  CHECK(gate.drain(1ms).error().status() == Status::Timeout && borrow.precommit());
  borrow.written(1);
  CHECK(gate.drain(kLimit));
}

static void controller_sends_its_version_without_a_nonce(Node& node) {
  Gate gate = node.gate("controlled").value();
  tenure::HeartbeatReceiver receiver = gate.heartbeat_receiver().value();
  const auto receive = [&](uint64_t version) { return bool(receiver.receive("a", version, 5min)); };
  CHECK(!receive(0) && receive(0));
  Permit in_flight = command(gate);
  CHECK(receive(1));
  Permit next = command(gate);
  CHECK(!is_held(in_flight) && is_held(next));
  CHECK(gate.reset());
  CHECK(!receive(2) && !gate.check() && receive(2) && gate.check());
}

static void default_handles_reject_writes() {
  Permit permit;
  CHECK(!GateRef().enter() && !GateRef().enter(WriteClass::Replication) && !GateRef().check());
  CHECK(!GateRef().borrow_bound() && GateRef().check_epoch(1) != 0 && !Borrow().precommit());
  CHECK(!permit.borrow() && !permit.precommit() && !is_held(permit));
  CHECK(!SharedGate(nullptr).enter(0));
  CHECK(GateRef::standalone().enter().finish_at(1) == Verdict::Held);
}

int main() {
  default_handles_reject_writes();
  Node node =
      Node::open(
          {{"node_id", "a"}, {"session_ttl_ms", "60000"}, {"gate.refresh_window_ms", "10000"}})
          .value();
  Gate gate = node.gate("writes").value();
  client_cannot_borrow_a_permit_without_a_lease(gate);
  grant(gate, 1);
  run_on_open_gate(gate);
  waiting_request_admits_no_other(gate);
  grant(gate, 3);
  drain_waits_for_a_script(gate);
  grant(gate, 4);
  drain_waits_for_the_borrow_of_a_cancelled_request(gate);
  controller_sends_its_version_without_a_nonce(node);

  for (const char* mode : {"async", "sync"}) {
    Replica replica = Replica::open(node, mode, std::make_shared<Host>()).value();
    replica.start().value();
    client_cannot_borrow_a_permit_without_a_lease(replica.gate());
    GroupOptions options;
    options.settings = {{"mode", mode}, {"lease_ttl_ms", "60000"}};
    WAIT_UNTIL(bool(node.groups().create(mode, {"a"}, options)));
    WAIT_UNTIL(replica.gate().check());
    run_on_open_gate(replica.gate());
  }
}
