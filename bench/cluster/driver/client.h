// What the workloads need from a lock service. Each of the three systems implements it.
#pragma once
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <functional>
#include <string>

// `Acquire` fails if the lock is held. `Wait` queues for it, and `HandOn` releases such a lock. A
// client makes one `Wait` at a time, through `call`.
enum class Request { OpenSession, Acquire, Release, Wait, HandOn };

struct Lock {
  std::string key;
  uint64_t token = 0;
  // Receives the result of Client::start(), on a thread of the client's choice.
  std::function<void(bool succeeded)> done = nullptr;
};

// One connection with one session.
class Client {
 public:
  virtual ~Client() = default;
  // Blocks until the response arrives, and returns whether the request succeeded. Thread-safe.
  virtual bool call(Request, Lock&) = 0;
  // Does not block. The lock must stay in place until its `done` has run.
  virtual void start(Request, Lock&) = 0;
  // Whether the caller has to open a new client.
  virtual bool is_broken() const = 0;
};

// Exits without running destructors, because other threads may still use the clients.
[[noreturn]] inline void fail(const std::string& message) {
  std::fprintf(stderr, "driver: %s\n", message.c_str());
  std::_Exit(1);
}
