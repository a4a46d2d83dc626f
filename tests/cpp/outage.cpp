// The outage table of docs/guides/locks.md in C, in C++ and through ThemisDB's interface. Prints
// a line and waits for one whenever test_outages.py has to change the cluster.
//
// Usage: outage ADDRESS
#include <tenure.hpp>

#include <atomic>
#include <future>
#include <iostream>

#include "../c/check.h"

using namespace std::chrono_literals;
using tenure::Status;

template <class T>
static Status status(const tenure::Result<T>& result) {
  return result.has_value() ? Status::Ok : result.error().status();
}

static void request(const char* change) {
  std::cout << change << std::endl;
  std::cin.get();
}

int main(int, char** argv) {
  static std::atomic<bool> logged{false};
  tenure::set_log(tenure::LogLevel::Warn, [](auto, auto, std::string_view line) {
    if (line.find("tryAcquire(free) failed") != line.npos) logged = true;
  }).value();
  auto node = tenure::connect(argv[1]).value();
  node.wait_ready(10min).value();
  auto session = node.session().value();
  const auto lock = tenure::ClusterLock::open(node, "themis").value();

  CHECK(lock->tryAcquire("day", (24h + 30s) / 1ms));
  CHECK(!lock->tryAcquire("day", 1000) && !lock->lastError());
  CHECK(!lock->tryAcquire("k", -1) && lock->lastError()->status() == Status::InvalidArgument);
  // A thread whose lock has expired does not release its successor's.
  WAIT_UNTIL(lock->tryAcquire("stale", 1000));
  std::thread([&] { WAIT_UNTIL(lock->tryAcquire("stale", 600'000)); }).join();
  lock->release("stale");
  CHECK(lock->getHolderNodeId("stale") == "themis");

  // One hold outlasts the outage, and the other ends during it.
  using Adapter = tenure::LockAdapter<tenure::DistributedLock>;
  Adapter patient(tenure::ClusterLock::open(node, "patient").value(), 1h);
  Adapter brief(tenure::ClusterLock::open(node, "brief").value(), 5s);
  CHECK(patient.tryAcquire("kept", 4h / 1ms) && patient.tryAcquire("shortened", 4h / 1ms));
  patient.release("shortened");
  CHECK(brief.tryAcquire("freed", 4h / 1ms));

  auto released = session.acquire("released").value(), held = session.acquire("held").value();
  request("stop");
  brief.release("freed");
  patient.release("kept");
  // A server can start during the outage.
  const auto late = tenure::ClusterLock::open(node, "late").value();
  CHECK(!late->tryAcquire("late", 60'000) && late->lastError()->status() == Status::Unavailable);
  auto waiter = std::async(std::launch::async, [&] { return session.acquire("awaited"); });
  CHECK(status(held.renew(10s)) != Status::Ok);
  CHECK(status(released.release()) == Status::Unavailable);
  CHECK(status(session.try_acquire("free")) == Status::Unavailable);
  CHECK(status(session.acquire("free", 200ms)) == Status::Unavailable);
  CHECK(status(session.acquire_all({"a", "b"}, 200ms)) == Status::Unavailable);
  CHECK(status(tenure::Election(session, "e").campaign("", 200ms)) == Status::Unavailable);
  CHECK(status(session.holder("free")) == Status::Unavailable);
  CHECK(status(node.once("job", std::chrono::system_clock::now())) == Status::Unavailable);
  CHECK(status(node.wait_ready(200ms)) == Status::Timeout);
  std::promise<Status> completed;
  const auto done = [&](const auto& result) { completed.set_value(status(result)); };
  session.acquire_async("free", 200ms, {}, done).value();
  CHECK(completed.get_future().get() == Status::Unavailable);

  uint64_t token = 0;
  const auto start = std::chrono::steady_clock::now();
  CHECK(tenure_session_acquire(session.get(), {"free", 4}, nullptr, 4000, &token, nullptr) ==
        TENURE_ERR_UNAVAILABLE);
  CHECK(std::chrono::steady_clock::now() - start >= 3900ms);

  const auto is_outage = [&] { return lock->lastError()->status() == Status::Unavailable; };
  CHECK(!lock->tryAcquire("free", 1000) && is_outage());
  CHECK(lock->getHolderNodeId("day").empty() && is_outage());
  lock->release("day");
  CHECK(is_outage());
  WAIT_UNTIL(logged && held.lost());

  request("start");
  CHECK(status(waiter.get()) == Status::Ok);
  WAIT_UNTIL(late->tryAcquire("late", 60'000));
  WAIT_UNTIL(lock->tryAcquire("day", 10'000));
  WAIT_UNTIL(lock->tryAcquire("released", 10'000));
  WAIT_UNTIL(lock->tryAcquire("freed", 10'000));
  const auto observer = node.open_session("observer", 1h).value();
  for (const char* key : {"kept", "shortened"}) {
    WAIT_UNTIL(observer.holder(key).value().value().remaining < 61min);
    CHECK(!lock->tryAcquire(key, 10'000) && lock->getHolderNodeId(key) == "patient");
  }
  tenure::clear_log().value();
}
