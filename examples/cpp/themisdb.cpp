// A server whose jobs hold a lock with ThemisDB's interface. See docs/guides/plug-ins.md.
#include <tenure.hpp>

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

  auto orchestrator = tenure::Orchestrator::open(node).value();
  orchestrator.set_distributed_lock(std::make_shared<tenure::DistributedLockService>(lock)).value();
  const auto compact = [&](const tenure::Task& task) -> tenure::Result<void> {
    std::cout << name << " runs " << task.idempotency_key() << std::endl;
    if (task.stop_reason(3s) == tenure::StopReason::None) return {};  // 3 s of work
    return tenure::Error(tenure::Status::Cancelled, "interrupted");
  };
  orchestrator.task("compact", compact).value();
  tenure::Schedule schedule("compact", tenure::RunScope::Singleton, {tenure::TaskSpec("compact")});
  schedule.cron = "*/5 * * * * *";
  orchestrator.schedule(schedule).value();

  for (const int signal : {SIGTERM, SIGINT}) std::signal(signal, [](int) { stopping = 1; });
  while (!stopping) std::this_thread::sleep_for(100ms);
  if (const auto drained = node.drain(1min); !drained)  // lets a running job finish
    std::cerr << drained.error().message() << '\n';
}
