// The server's group, as the request path sees it. ReplicaGroup implements it for --replica-group,
// and Sharding for --shards.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "cluster.hpp"
#include "gatekeeper.hpp"
#include "storage.hpp"

namespace kvgate {

class Group {
 public:
  virtual ~Group() = default;

  // Registers this server with Tenure, which then starts to make callbacks. `address` is where
  // clients and other servers reach it.
  virtual bool open(const std::string& address, std::string& error) = 0;
  // Leaves gracefully. A primary switches over first, and needs to serve its replicas meanwhile.
  virtual tenure::Result<void> close() = 0;

  // Request a permit for a client's write to one slot, or to all slots of the group.
  virtual Admission enter(int slot) = 0;
  virtual Admission enter_all() = 0;
  // Passes a replica's acknowledgement to Tenure.
  virtual void confirmed(uint64_t replica_id, LogPosition position) = 0;
  // Tells Tenure whether this replica can reach its primary.
  virtual tenure::Result<void> report_link(bool is_up) = 0;

  // Tells Tenure why the server is unhealthy, or that it is healthy.
  virtual tenure::Result<void> report_health(const std::optional<std::string>& problem) = 0;

  // Returns whether a read of a slot may be served. Check before and after the read: the result is
  // valid if `stamp` is unchanged. With `from_replica`, a replica may serve it.
  virtual bool may_read(int slot, bool from_replica, uint64_t& stamp) = 0;
  // Returns whether a write to a slot would be admitted now. Takes no lock and no permit.
  bool is_primary_for(int slot) {
    uint64_t stamp = 0;
    return may_read(slot, false, stamp);
  }
  // Returns whether the group's gate is open on this server.
  virtual bool is_primary() = 0;
  // Returns the address to which a rejected request goes, or nullopt if the request must wait.
  virtual std::optional<std::string> redirect(int slot) = 0;
  virtual Topology topology() = 0;
};

// Applies the setting replica-options, a JSON object, to `labels` and to the named numbers. Returns
// false for an option that it cannot apply.
bool apply_options(const std::string& json, const std::map<std::string, uint64_t*>& numbers,
                   tenure::Settings& labels, std::string& error);

// Returns a server's entry in the topology, as a primary without slots.
ClusterNode cluster_node(const std::string& name, const std::string& address);

}  // namespace kvgate
