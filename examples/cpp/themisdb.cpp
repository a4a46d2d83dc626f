// A server with ThemisDB's lock and orchestrator interfaces. See docs/guides/themisdb.md.
#include <tenure/themis.hpp>

#include <csignal>
#include <iostream>

using namespace std::chrono_literals;

static volatile std::sig_atomic_t stopping = 0;

int main(int argc, char** argv) {
  if (argc != 3) return std::cerr << "usage: server NAME ADDRESS\n", 64;
  const std::string name = argv[1], peers = "a=127.0.0.1:7001,b=127.0.0.1:7002,c=127.0.0.1:7003";
  auto node = tenure::Node::open({{"node_id", name},
                                  {"data_dir", "themis-" + name},
                                  {"listen", argv[2]},
                                  {"peers", peers}})
                  .value();
  node.wait_ready(10min).value();
  std::shared_ptr<tenure::DistributedLock> lock = tenure::ClusterLock::open(node, name).value();

  if (lock->tryAcquire("migration", 60'000)) {
    std::cout << name << " migrates the schema" << std::endl;
    std::this_thread::sleep_for(2s);
    lock->release("migration");
  } else if (const auto error = lock->lastError()) {
    std::cout << "cannot tell who holds the lock: " << error->message() << std::endl;
  } else {
    std::cout << lock->getHolderNodeId("migration") << " holds the lock" << std::endl;
  }

  tenure::DatabaseMaintenanceOrchestrator orchestrator(node);
  orchestrator.setDistributedLock(lock).value();
  orchestrator
      .registerTaskHandler("compaction",
                           [&](const auto& task) -> tenure::Result<void> {
                             std::cout << name << " runs " << task.idempotency_key() << std::endl;
                             if (task.stop_reason(3s) == tenure::StopReason::None)
                               return {};  // 3 s of work
                             return tenure::Error(tenure::Status::Cancelled, "interrupted");
                           })
      .value();
  orchestrator.start().value();
  const auto created = orchestrator.createSchedule("compact", R"({
    "name": "Compaction", "tasks": ["compaction"], "enforce_window": false,
    "frequency": "custom", "cron_expression": "*/5 * * * * *"})");
  if (!created && created.error().status() != tenure::Status::Exists)
    return std::cerr << created.error().message() << '\n', 1;

  for (const int signal : {SIGTERM, SIGINT}) std::signal(signal, [](int) { stopping = 1; });
  while (!stopping) std::this_thread::sleep_for(100ms);
  if (const auto drained = node.drain(1min); !drained)  // lets a running job finish
    std::cerr << drained.error().message() << '\n';
}
