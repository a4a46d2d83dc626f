// A write gate that gets its lease from your own controller's heartbeats. It also works with the
// minimal library. The controller must follow docs/reference/heartbeats.md.
//
//     c++ -std=c++17 heartbeats.cpp -ltenure && ./a.out
#include <iostream>
#include <tenure.hpp>

using namespace std::chrono_literals;

static void write(const tenure::Gate& gate) {
  // Run the whole command here, including its reads. The storage stores the epoch with the write.
  const auto epoch = gate.write([](tenure::Permit& permit) { return permit.epoch(); });
  if (epoch) {
    std::cout << "acknowledged in epoch " << *epoch << "\n";
  } else if (epoch.error().status() == tenure::Status::Uncertain) {
    std::cout << "outcome unknown\n";
  } else {
    std::cout << "rejected\n";
  }
}

int main() {
  tenure::Node node = tenure::Node::open({{"node_id", "a"}}).value();
  tenure::Gate gate = node.gate("writes").value();
  write(gate);  // A gate starts closed.

  // Each connection from the controller has its own receiver. A TTL counts from the previous
  // heartbeat, so the first one is rejected.
  tenure::HeartbeatReceiver receiver = gate.heartbeat_receiver().value();
  if (receiver.receive(/*primary=*/"a", /*version=*/6, /*ttl=*/30s)) return 1;
  receiver.receive("a", 6, 30s).value();
  write(gate);

  gate.drain(5s).value();  // Step down: stop admitting writes, and wait for those in flight.
  write(gate);
}
