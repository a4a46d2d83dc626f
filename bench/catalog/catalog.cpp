// Benchmark of the catalog. Usage: catalog leases|commits|objects ROUNDS DIRECTORY
#include <signal.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <fstream>
#include <string>
#include <thread>
#include <vector>

#include "report.h"
#include "tenure/catalog.hpp"
#include "tenure/cluster.hpp"
#include "tenure/statements.hpp"

namespace {

using Clock = std::chrono::steady_clock;
using std::chrono::milliseconds;

double ns_since(Clock::time_point start) {
  return std::chrono::duration<double, std::nano>(Clock::now() - start).count();
}

// A host that discards every batch.
class Host final : public tenure::CatalogHost {
 public:
  tenure::Result<void> apply(const tenure::CatalogBatch&) override { return {}; }
};

// -- Leases ---------------------------------------------------------------------------------------

// Measures a transaction's catalog lease: open, get one object, finish.
void leases(int rounds) {
  constexpr int kLeasesPerRound = 1'000;
  const auto host = std::make_shared<Host>();
  const tenure::Node node = tenure::Node::open().value();
  tenure::Catalog catalog = tenure::Catalog::open(node, host, "collection").value();
  tenure::Catalog::Change change = catalog.change().value();
  change.create("collection", "orders", "id int").value();
  change.commit(milliseconds(10'000)).value();
  std::vector<double> times;
  for (int round = 0; round < rounds; ++round) {
    const Clock::time_point start = Clock::now();
    int32_t failed = 0;
    for (int i = 0; i < kLeasesPerRound; ++i) {
      tenure_catalog_lease lease;
      tenure_catalog_object object = TENURE_CATALOG_OBJECT_INIT;
      failed |= tenure_catalog_lease_open(catalog.get(), &lease, nullptr);
      failed |=
          tenure_catalog_lease_get(lease, {"collection", 10}, {"orders", 6}, &object, nullptr);
      failed |= tenure_catalog_lease_finish(lease, nullptr);
    }
    times.push_back(ns_since(start) / kLeasesPerRound);
    if (failed != 0) std::abort();
  }
  report("catalog lease through C: open, get, finish", "ns", median(times), "target", 250,
         times.size());
}

// -- Changes --------------------------------------------------------------------------------------

const std::array<std::string, 3> kNames = {"a", "b", "c"};

tenure::Node member(size_t index, const std::string& directory) {
  const std::string port = std::to_string(10'000 + getpgrp() % 5'000 * 4);
  std::string peers;
  std::vector<std::string> addresses;
  for (size_t i = 0; i < kNames.size(); ++i) {
    addresses.push_back("127.0.0.1:" + std::to_string(std::stoul(port) + i));
    peers += (i > 0 ? "," : "") + kNames[i] + "=" + addresses[i];
  }
  // Long timeouts keep a loaded machine from triggering elections.
  const tenure::Settings config = {{"heartbeat_ms", "200"},
                                   {"election_min_ms", "3000"},
                                   {"election_max_ms", "5000"},
                                   {"session_ttl_ms", "60000"},
                                   {"request_timeout_ms", "30000"},
                                   {"node_id", kNames[index]},
                                   {"data_dir", directory + "/" + kNames[index]},
                                   {"listen", addresses[index]},
                                   {"peers", peers}};
  tenure::Node node = tenure::Node::open(config).value();
  node.wait_ready(milliseconds(60'000)).value();
  return node;
}

// Measures the time for a change to converge on three members, alternating with a lock acquisition
// as the reference. Every member is a catalog host, and this process is the Raft leader.
void commits(int rounds, const std::string& directory) {
  std::vector<pid_t> children;
  for (size_t index : {size_t{1}, size_t{2}}) {
    const pid_t child = fork();
    if (child == 0) {
      prctl(PR_SET_PDEATHSIG, SIGKILL);
      const auto host = std::make_shared<Host>();
      const tenure::Node node = member(index, directory);
      const tenure::Catalog catalog = tenure::Catalog::open(node, host, "collection").value();
      for (;;) pause();
    }
    children.push_back(child);
  }
  {
    const auto host = std::make_shared<Host>();
    tenure::Node node = member(0, directory);
    tenure::Catalog catalog = tenure::Catalog::open(node, host, "collection").value();
    tenure::Session session = node.session().value();
    // Wait until the other members have registered as hosts.
    const auto hosts_registered = [&node] {
      const auto hosts = tenure::Statements::open(node)->execute("SHOW HOSTS");
      return hosts && hosts->find("\"b\"") != std::string::npos &&
             hosts->find("\"c\"") != std::string::npos;
    };
    while (!hosts_registered() || !tenure::Admin(node).transfer_leader("a"))
      std::this_thread::sleep_for(milliseconds(100));
    // The first requests to a new leader may fail.
    while (!session.acquire("ready")) std::this_thread::sleep_for(milliseconds(100));
    std::vector<double> changes;
    std::vector<double> locks;
    for (int round = 0; round < rounds; ++round) {
      Clock::time_point start = Clock::now();
      tenure::Grant grant = session.acquire("reference").value();
      locks.push_back(ns_since(start) / 1e6);
      grant.release().value();
      tenure::Catalog::Change change = catalog.change().value();
      if (round == 0) {
        change.create("collection", "orders", "0").value();
      } else {
        change.alter("collection", "orders", std::to_string(round)).value();
      }
      start = Clock::now();
      if (!change.commit(milliseconds(60'000)).value().converged) std::abort();
      changes.push_back(ns_since(start) / 1e6);
    }
    report("catalog change convergence, 3 members", "ms", median(changes), "lock acquire",
           median(locks), changes.size());
  }
  for (pid_t child : children) {
    kill(child, SIGKILL);
    waitpid(child, nullptr, 0);
  }
}

// -- Objects --------------------------------------------------------------------------------------

double resident_mb() {
  std::ifstream statm("/proc/self/statm");
  size_t pages = 0;
  statm >> pages >> pages;
  return static_cast<double>(pages) * static_cast<double>(sysconf(_SC_PAGESIZE)) / 1e6;
}

// Measures the memory use of many objects, and the catch-up time of an empty host.
void objects() {
  constexpr int kObjects = 100'000;
  constexpr int kBatch = 400;
  const auto host = std::make_shared<Host>();
  const double before = resident_mb();
  const tenure::Settings config = {{"request_timeout_ms", "60000"}};
  const tenure::Node node = tenure::Node::open(config).value();
  {
    tenure::Catalog catalog = tenure::Catalog::open(node, host, "collection").value();
    for (int first = 0; first < kObjects; first += kBatch) {
      tenure::Catalog::Change change = catalog.change().value();
      for (int i = first; i < first + kBatch; ++i) {
        std::string payload = std::to_string(i);
        payload.resize(1'024, '.');
        change.create("collection", "c" + std::to_string(i), payload).value();
      }
      change.commit(milliseconds(60'000)).value();
    }
    report("catalog memory, 100 000 objects of 1 KiB", "MB", resident_mb() - before, "target", 160,
           1);
    catalog.close(milliseconds(60'000)).value();
  }
  const Clock::time_point start = Clock::now();
  const tenure::Catalog catalog = tenure::Catalog::open(node, host, "collection").value();
  tenure::Catalog::Lease lease = catalog.lease().value();
  lease.get("collection", "c99999").value();
  report("catch-up of an empty host, 100 000 objects", "ms", ns_since(start) / 1e6, "target", 2'000,
         1);
}

}  // namespace

int main(int argc, char** argv) {
  const std::string mode = argc == 4 ? argv[1] : "";
  const int rounds = argc == 4 ? std::atoi(argv[2]) : 0;
  if (mode == "leases" && rounds > 0) {
    leases(rounds);
  } else if (mode == "commits" && rounds > 0) {
    commits(rounds, argv[3]);
  } else if (mode == "objects") {
    objects();
  } else {
    std::fprintf(stderr, "usage: catalog leases|commits|objects ROUNDS DIRECTORY\n");
    return 2;
  }
}
