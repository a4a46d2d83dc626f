// The feature `cpp` of growth.py: locks, sessions and watches through the C++ and C interfaces.
// The argument is the size. Each line of output has a phase, its CPU seconds, and its kind.
#include <cstdio>
#include <ctime>
#include <string>
#include <vector>

#include "tenure.hpp"

template <class F>
static void phase(const char* name, const char* calls, F run) {
  const std::clock_t start = std::clock();
  run();
  std::printf("%s %f %s\n", name, double(std::clock() - start) / CLOCKS_PER_SEC, calls);
}

int main(int argc, char** argv) {
  if (argc != 2) return 2;
  std::vector<std::string> keys;
  for (int left = std::stoi(argv[1]); left > 0; left--) keys.push_back("k" + std::to_string(left));
  auto node = tenure::Node::open().value();
  std::vector<tenure::Session> sessions;
  std::vector<tenure::Grant> grants;
  std::vector<tenure::Subscription> watches;
  // Renewals would be charged to whichever phase is running. The feature `renewals` measures them.
  tenure::LockOptions lasting;
  lasting.ttl = std::chrono::minutes(10);

  phase("open_sessions", "growing", [&] {
    for (const auto& key : keys) {
      sessions.push_back(node.open_session(key, lasting.ttl).value());
    }
  });
  phase("acquire", "growing", [&] {
    for (size_t at = 0; at < keys.size(); at++) {
      grants.push_back(sessions[at].try_acquire(keys[at], lasting).value());
    }
  });
  phase("watch", "growing", [&] {
    for (const auto& key : keys) watches.push_back(node.watch(key, [](const auto&) {}).value());
  });
  phase("pairs", "fixed", [&] {
    for (int left = 200'000; left > 0; left--) {
      sessions[0].try_acquire("other").value().release().value();
    }
  });
  phase("list", "growing", [&] {
    auto page = node.locks("", 1000).value();
    while (!page.empty()) page = node.locks("", 1000, page.back().key).value();
  });
  phase("unwatch", "growing", [&] { watches.clear(); });
  phase("release", "growing", [&] { grants.clear(); });
  phase("close_sessions", "growing", [&] { sessions.clear(); });
}
