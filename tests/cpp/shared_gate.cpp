// A shared gate with real worker processes.
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <new>

#include "../c/check.h"
#include "tenure.hpp"

using namespace std::chrono_literals;
using tenure::DenialReason;
using tenure::Verdict;

namespace {

constexpr uint32_t WORKERS = 4;
const std::chrono::milliseconds LIMIT{wait_limit_ms()};

void* map_shared(size_t size) {
  void* memory = mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  CHECK(memory != MAP_FAILED);
  return memory;
}

tenure::SharedGate create_gate() {
  return tenure::SharedGate::init(map_shared(tenure::SharedGate::size(WORKERS)), WORKERS).value();
}

template <class Body>
pid_t spawn(Body body) {
  const pid_t pid = fork();
  CHECK(pid >= 0);
  if (pid != 0) return pid;
  prctl(PR_SET_PDEATHSIG, SIGKILL);
  body();
  _exit(0);
}

void kill_and_wait(pid_t pid) { CHECK(kill(pid, SIGKILL) == 0 && waitpid(pid, nullptr, 0) == pid); }

struct Owner {
  tenure::Node node = tenure::Node::open().value();
  tenure::Gate gate = node.gate("g").value();

  uint64_t open() {
    CHECK(gate.hold("primary", 10s));
    return gate.wait(LIMIT).value();
  }
};

void no_write_outlasts_a_handover() {
  struct Counters {
    std::atomic<uint64_t> resigned_epoch, acknowledged_epoch, late;
  };
  const tenure::SharedGate shared = create_gate();
  Counters& counters = *new (map_shared(sizeof(Counters))) Counters();
  pid_t workers[WORKERS];
  for (uint32_t slot = 0; slot < WORKERS; slot++) {
    workers[slot] = spawn([&] {
      for (;; usleep(50)) {
        tenure::Permit permit = shared.enter(slot);
        if (!permit) continue;
        usleep(200);
        // Stricter than the verdict: the write itself must end before resign() returns.
        counters.late += counters.resigned_epoch >= permit.epoch();
        if (permit.finish() == Verdict::Held) counters.acknowledged_epoch = permit.epoch();
      }
    });
  }
  Owner owner;
  CHECK(owner.gate.share(shared));
  for (int handover = 0; handover < 1000; handover++) {
    const uint64_t epoch = owner.open();
    WAIT_UNTIL(counters.acknowledged_epoch >= epoch);
    CHECK(owner.gate.resign(LIMIT));
    counters.resigned_epoch = owner.gate.status().value().epoch;
  }
  for (pid_t worker : workers) kill_and_wait(worker);
  const tenure::Permit rejected = shared.enter(0);
  CHECK(!rejected && rejected.epoch() == 0);
  CHECK(counters.late == 0);
  CHECK(owner.gate.status().value().permits >= 1000);
}

void reaped_worker_blocks_nothing() {
  const tenure::SharedGate shared = create_gate();
  const pid_t worker = spawn([&] {
    for (;; usleep(1000)) {
      const tenure::Permit permit = shared.enter(2);
      if (permit) raise(SIGKILL);
    }
  });
  Owner owner;
  CHECK(owner.gate.share(shared));
  owner.open();
  WAIT_UNTIL(waitpid(worker, nullptr, WNOHANG) == worker);
  CHECK(owner.gate.status().value().in_flight == 1);
  CHECK(owner.gate.grace(10ms).error().status() == tenure::Status::Timeout);
  CHECK(owner.gate.drain(10ms).error().status() == tenure::Status::Timeout);
  CHECK(shared.enter(0).reason() == DenialReason::Draining);
  CHECK(shared.reap(2) && shared.reap(2));
  CHECK(owner.gate.grace(LIMIT) && owner.gate.drain(LIMIT));
}

void gate_closes_without_its_owner(int signal) {
  const tenure::SharedGate shared = create_gate();
  CHECK(shared.enter(0).reason() == DenialReason::NeverGranted);
  const pid_t first = spawn([&] {
    Owner owner;
    CHECK(owner.gate.share(shared));
    owner.open();
    pause();
  });
  tenure_permit permit;
  WAIT_UNTIL(tenure_shared_gate_enter(shared.memory(), 0, &permit) == TENURE_REASON_NONE);
  CHECK(kill(first, signal) == 0 && waitpid(first, nullptr, WUNTRACED) == first);
  WAIT_UNTIL(tenure_permit_check(&permit) != TENURE_REASON_NONE && !shared.check());
  CHECK(tenure_permit_finish(&permit) == TENURE_VERDICT_UNCERTAIN);
  CHECK(!shared.enter(1));

  Owner second;
  if (signal == SIGSTOP) {
    CHECK(second.gate.share(shared).error().status() == tenure::Status::Busy);
    kill_and_wait(first);
  }
  CHECK(second.gate.share(shared));
  second.open();
  WAIT_UNTIL(shared.enter(1).finish() == Verdict::Held);
  CHECK(shared.enter(WORKERS).reason() == DenialReason::Closed);
  CHECK(second.gate.close());
  CHECK(shared.enter(1).reason() == DenialReason::Closed);
}

// The memory holds no pointers, so it works at a second address.
void memory_is_position_independent() {
  const tenure::SharedGate shared = create_gate();
  Owner owner;
  CHECK(owner.gate.share(shared));
  const uint64_t epoch = owner.open();
  const size_t size = tenure::SharedGate::size(WORKERS);
  void* const alias = mremap(shared.memory(), 0, size, MREMAP_MAYMOVE);
  CHECK(alias != MAP_FAILED && alias != shared.memory());
  WAIT_UNTIL(tenure::SharedGate(alias).enter(3).epoch() >= epoch);
  CHECK(owner.gate.status().value().permits == 1);
}

void host_decides_on_each_grant() {
  Owner owner;
  CHECK(owner.gate.campaign("primary", 10s));
  const tenure::PendingGrant grant = owner.gate.wait_for_grant(LIMIT).value();
  CHECK(grant.record.empty() && !owner.gate.check());
  CHECK(owner.gate.preempt("") && owner.gate.accept(grant.epoch, "timeline 1"));
  CHECK(owner.gate.wait(LIMIT).value() == grant.epoch);
  CHECK(owner.gate.wait_for_grant(0ms).error().status() == tenure::Status::Timeout);
  const std::string_view final_record("timeline 1\0end", 14);
  CHECK(owner.gate.drain(LIMIT) && owner.gate.set_record(grant.epoch, final_record));
  CHECK(owner.gate.resign(LIMIT) && owner.gate.campaign("primary", 10s));
  const tenure::PendingGrant next = owner.gate.wait_for_grant(LIMIT).value();
  CHECK(next.record == final_record && owner.gate.decline(next.epoch));
  CHECK(owner.gate.record().value() == final_record);
  CHECK(owner.gate.reset());
  CHECK(owner.gate.record_of("primary").value() == final_record);
  const auto held = owner.gate.hold("primary", 10s);
  CHECK(!held && held.error().status() == tenure::Status::Misuse && !owner.gate.check());
}

}  // namespace

int main() {
  no_write_outlasts_a_handover();
  reaped_worker_blocks_nothing();
  gate_closes_without_its_owner(SIGKILL);
  gate_closes_without_its_owner(SIGSTOP);
  memory_is_position_independent();
  host_decides_on_each_grant();
}
