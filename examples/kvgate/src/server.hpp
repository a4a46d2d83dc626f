// The server. It owns the parts (storage, gate, replication, group, event loops), starts and
// stops them, and changes the role.
#pragma once

#include <sys/types.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "cluster.hpp"
#include "config.hpp"
#include "event_loop.hpp"
#include "failover.hpp"
#include "feeder.hpp"
#include "gatekeeper.hpp"
#include "group.hpp"
#include "indexes.hpp"
#include "parking.hpp"
#include "replica.hpp"
#include "sharding.hpp"
#include "slot_migrator.hpp"
#include "storage.hpp"

namespace kvgate {

class Server {
 public:
  explicit Server(Config& config)
      : config_(config),
        feeders_(*this),
        replica_(*this),
        failover_(std::make_shared<Failover>(*this)),
        migrator_(*this),
        indexes_(*this) {}

  // Opens all components and starts serving. Call it after daemonizing: Tenure and RocksDB start
  // threads, which do not survive a fork.
  bool start(std::string& error);
  void stop();

  // Signals the main thread to shut down. Thread-safe.
  void request_shutdown();

  // Becomes a replica of `source`, and gives up a controller's lease. Does not block.
  void become_replica(const ReplicationSource& source) { change_role(Role::kReplica, source); }
  // Stops replicating and serves replicas. Writes are rejected until the server holds a lease.
  void become_primary() { change_role(Role::kPrimary, {}); }
  // Stops accepting and serving log records. Returns true once the log can no longer change, and
  // false if a batch is still being applied after a short wait.
  bool detach();
  // Assumes the role that the topology assigns to this node.
  void follow_topology();

  Config& config() { return config_; }
  Storage& storage() { return storage_; }
  Gatekeeper& gate() { return gate_; }
  Cluster& cluster() { return cluster_; }
  Replica& replica() { return replica_; }
  Feeders& feeders() { return feeders_; }
  const std::shared_ptr<Failover>& failover() { return failover_; }
  SlotMigrator& migrator() { return migrator_; }
  // Returns the server's group, or nullptr if an operator or a controller assigns the roles.
  Group* group() { return group_.get(); }
  // Returns whether the server is part of a sharded cluster. sharding() requires that it is.
  bool sharded() const { return sharded_; }
  Sharding& sharding() { return static_cast<Sharding&>(*group_); }
  // Returns whether the server keeps the indexes that the cluster's catalog defines.
  bool indexed() const { return indexed_; }
  Indexes& indexes() { return indexes_; }
  Parking& parking() { return parking_; }
  // Retries the parked requests. Thread-safe.
  void unpark();
  // Returns the nodes of the cluster, and the slots whose data clients may see here.
  Topology topology() { return group_ ? group_->topology() : cluster_.topology(); }
  std::vector<SlotRange> visible_slots() {
    return sharded_ ? sharding().slots() : std::vector<SlotRange>{{0, kSlots - 1}};
  }
  const std::string& directory() const { return directory_; }
  bool gates_reads() const { return gates_reads_.load(std::memory_order_relaxed); }
  // Caches the settings that every command needs. Call it again after CONFIG SET.
  void read_settings();
  std::chrono::milliseconds shards_wait() const {
    return std::chrono::milliseconds(shards_wait_ms_.load(std::memory_order_relaxed));
  }
  bool cluster_enabled() const { return cluster_enabled_; }
  uint16_t port() const { return port_; }

  // Returns the event loop for a lane. Workers are chosen round-robin.
  EventLoop& loop_for(Lane lane);
  uint64_t next_id() { return ids_.fetch_add(1) + 1; }
  void count_connection(int change) { connections_.fetch_add(change); }
  void count_command() { commands_.fetch_add(1, std::memory_order_relaxed); }
  int64_t connections() const { return connections_.load(); }
  uint64_t commands() const { return commands_.load(); }

 private:
  bool check_settings(std::string& error);
  bool listen(std::string& error);
  bool join_group(std::string& error);
  void change_role(Role role, const ReplicationSource& source);
  // See Storage::Settings::finish.
  const char* finish_write(Admission& admission, uint64_t sequence);
  void maintenance();
  void watch_storage();

  Config& config_;
  Storage storage_;
  Gatekeeper gate_;
  Cluster cluster_;
  Feeders feeders_;
  Replica replica_;
  const std::shared_ptr<Failover> failover_;
  SlotMigrator migrator_;
  std::unique_ptr<Group> group_;
  std::optional<tenure::Subscription> routing_changes_;
  Indexes indexes_;
  Parking parking_;
  std::unique_ptr<EventLoop> control_;
  std::unique_ptr<EventLoop> admin_;
  std::unique_ptr<EventLoop> stall_;
  std::vector<std::unique_ptr<EventLoop>> workers_;
  std::atomic<size_t> turn_{0};
  std::atomic<uint64_t> ids_{0};
  std::atomic<int64_t> connections_{0};
  std::atomic<uint64_t> commands_{0};
  std::mutex role_mutex_;
  std::mutex maintenance_mutex_;
  std::condition_variable stop_requested_;
  bool stopping_ = false;
  std::thread maintenance_;
  std::string directory_;
  bool in_group_ = false;
  bool sharded_ = false;
  bool indexed_ = false;
  std::atomic<bool> gates_reads_{false};
  std::atomic<long> min_replicas_ack_{0};
  std::atomic<long> ack_timeout_ms_{0};
  std::atomic<long> shards_wait_ms_{0};
  bool cluster_enabled_ = false;
  int listener_ = -1;
  uint16_t port_ = 0;
};

// The INFO fields in the Prometheus text format.
std::string describe_metrics(Server& server);

// INFO's text; an empty section, "all", "default" and "everything" give all sections.
std::string describe(Server& server, const std::string& section);

}  // namespace kvgate
