// A write gate that gets its lease from your own controller's heartbeats. It also works with the
// minimal library.
//
//     c++ -std=c++17 heartbeats.cpp -ltenure && ./a.out
#include <iostream>
#include <tenure.hpp>

using namespace std::chrono_literals;

static void write(const tenure::Gate& gate) {
  tenure::Permit permit = gate.enter();
  if (!permit) {
    std::cout << "rejected\n";
    return;
  }
  const uint64_t epoch = permit.epoch();  // The storage engine stores it with the write.
  if (permit.finish() == tenure::Verdict::Held) {
    std::cout << "acknowledged in epoch " << epoch << "\n";
  } else {
    std::cout << "outcome unknown\n";
  }
}

int main() {
  tenure::Node node = tenure::Node::open().value();
  tenure::Gate gate = node.gate("writes").value();
  write(gate);  // A gate starts closed.

  // The server sends a nonce to the controller, whose heartbeat echoes it.
  const uint64_t nonce = gate.next_nonce().value();
  gate.heartbeat({/*epoch=*/7, /*ttl=*/30s, nonce}).value();
  write(gate);

  gate.drain(5s).value();  // Step down: stop admitting writes, and wait for those in flight.
  write(gate);
}
