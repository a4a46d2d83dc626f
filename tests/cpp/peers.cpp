// A client that participates in gossip. Prints one "OLD NOW" line for each state change of PEER,
// until stdin is closed. Usage: peers ADDRESSES GOSSIP_ADDRESS PEER
#include <tenure/gossip.hpp>

#include <cstdio>

using namespace std::chrono_literals;

static int failed(const tenure::Error& error) {
  const std::string_view text = error.message();
  std::fprintf(stderr, "%.*s\n", static_cast<int>(text.size()), text.data());
  return 1;
}

int main(int argc, char** argv) {
  if (argc != 4) return 2;
  // Long timeouts, so that a slow peer is never suspected during the test.
  auto node = tenure::connect(argv[1], {{"node_id", "cpp"},
                                        {"gossip_listen", argv[2]},
                                        {"gossip_interval_ms", "60000"},
                                        {"gossip_direct_ms", "25000"},
                                        {"gossip_indirect_ms", "25000"},
                                        {"gossip_suspicion_min_ms", "60000"}});
  if (!node) return failed(node.error());
  if (auto ready = node->wait_ready(60s); !ready) return failed(ready.error());
  const std::string_view watched = argv[3];
  auto watch = tenure::Gossip(*node).watch_peers([&](const tenure::PeerChange& change) {
    if (change.node != watched) return;
    std::printf("%d %d\n", static_cast<int>(change.old), static_cast<int>(change.current));
    std::fflush(stdout);
  });
  if (!watch) return failed(watch.error());
  while (std::getchar() != EOF) {
  }
  return tenure::Gossip(*node).peers() ? 0 : 3;
}
