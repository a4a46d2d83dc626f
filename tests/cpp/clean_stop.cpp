// Holds a lease, prints the time until which it may rely on the lease, and stops after a line of
// input without having ended its work. See test_clean_stop.py.
//
// Usage: clean_stop ADDRESS HOLDER STOP
#include <tenure.hpp>
#include <tenure/themis.hpp>

#include <unistd.h>

#include <iostream>

using namespace std::chrono_literals;

int main(int, char** argv) {
  const std::string holder = argv[2], stop = argv[3], key = holder + "-" + stop;
  std::optional<tenure::Node> node = tenure::connect(argv[1]).value();
  node->wait_ready(10min).value();
  std::optional<tenure::Session> session = node->open_session(key, 10s).value();
  const auto local = tenure::Node::open().value();
  tenure::DatabaseMaintenanceOrchestrator orchestrator(local);

  // Each lease below has at least 5 s left when it is granted.
  const auto deadline = std::chrono::steady_clock::now().time_since_epoch() + 5s;
  const auto announce = [&] { std::cout << std::fixed << deadline / 1.0s << std::endl; };
  const auto stop_and_linger = [&] {
    std::cin.get();
    if (stop == "close") (void)node->close(1s).has_value();
    if (stop == "session") session->close().value();
    if (stop == "destructor") session.reset(), node.reset();
    if (stop == "free") tenure_node_free(node->get()), session.reset();
    if (stop == "orchestrator") orchestrator.stop(100ms);
    for (;;) pause();
  };
  const auto work_under = [&](const auto& /*lease*/) { announce(), stop_and_linger(); };

  if (holder == "c") {
    uint64_t token = 0;
    const tenure_bytes name = {key.data(), key.size()};
    if (tenure_session_try_acquire(session->get(), name, nullptr, &token, nullptr)) return 1;
    work_under(token);
  }
  if (holder == "grant") work_under(session->acquire(key).value());
  if (holder == "leadership")
    work_under(tenure::Election(*session, key).campaign("", 1min).value());
  if (holder == "permit") {
    auto gate = node->gate("writes").value();
    gate.hold(key, 10s).value();
    gate.wait(1min).value();
    for (;;) {
      if (const auto permit = gate.enter()) work_under(permit);
    }
  }
  auto lock = tenure::ClusterLock::open(*node, key).value();
  if (holder == "themis" && lock->tryAcquire(key, 10'000)) work_under(lock);
  if (holder != "job") return 1;
  const auto hang = [&](const tenure::Task&) -> tenure::Result<void> {
    announce();
    for (;;) pause();
  };
  orchestrator.setDistributedLock(std::move(lock)).value();
  orchestrator.registerTaskHandler("hang", hang).value();
  orchestrator.start().value();
  orchestrator.createSchedule(key, R"({"name": "n", "tasks": ["hang"]})").value();
  orchestrator.triggerNow(key, true).value();
  stop_and_linger();
}
