// A process with a tenure::ClusterLock. It reads commands from stdin and prints one line for each:
// `try KEY TTL_MS`, `release KEY` and `holder KEY`.
//
// Usage: cluster_lock NAME ADDRESS [DIRECTORY]. With a directory, the process is the cluster's only
// member. Otherwise it is a client.
#include <tenure.hpp>

#include <iostream>

static int serve(const tenure::Node& node, const std::string& name) {
  if (!node.wait_ready(std::chrono::minutes(1))) return 1;
  auto opened = tenure::ClusterLock::open(node, name);
  if (!opened) return std::cerr << opened.error().message() << '\n', 1;
  // A host uses the lock through the interface only.
  const std::shared_ptr<tenure::DistributedLock> lock = std::move(*opened);
  std::cout << "ready " << lock->nodeId() << std::endl;
  for (std::string verb, key; std::cin >> verb >> key;) {
    int64_t ttl_ms = 0;
    if (verb == "try")
      std::cin >> ttl_ms,
          std::cout << (lock->tryAcquire(key, ttl_ms) ? "held" : "busy") << std::endl;
    if (verb == "release") lock->release(key), std::cout << "released" << std::endl;
    if (verb == "holder") std::cout << "holder " << lock->getHolderNodeId(key) << std::endl;
  }
  return 0;
}

int main(int argc, char** argv) {
  const std::string name = argc > 1 ? argv[1] : "", address = argc > 2 ? argv[2] : "";
  auto node = argc > 3 ? tenure::Node::open({{"node_id", name},
                                             {"listen", address},
                                             {"peers", name + "=" + address},
                                             {"data_dir", argv[3]}})
                       : tenure::connect(address, {{"node_id", name}});
  if (!node) return std::cerr << node.error().message() << '\n', 1;
  return serve(*node, name);
}
