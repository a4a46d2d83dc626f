// The cluster topology, as last set by the controller: the nodes, each primary's slots, and this
// node's ID.
#pragma once

#include <array>
#include <cstdint>
#include <mutex>
#include <string>
#include <string_view>
#include <vector>

#include "slots.hpp"

namespace kvgate {

// One node of the topology.
struct ClusterNode {
  std::string id;
  std::string host;
  uint16_t port = 0;
  bool primary = false;
  std::string primary_id;  // the primary of a replica; empty for a primary
  std::vector<SlotRange> slots;
};

// The nodes of a cluster as clients see them.
struct Topology {
  int64_t version = -1;  // -1 until a topology is set
  std::string my_id;
  std::vector<ClusterNode> nodes;

  // Replies to CLUSTER NODES and CLUSTER INFO.
  std::string describe_nodes() const;
  std::string describe_info() const;
};

// Returns a server's Redis Cluster node ID: 40 hex digits hashed from its name.
std::string cluster_id(const std::string& name);

class Cluster {
 public:
  // Loads the topology from `file`, if the file exists. Later changes are saved to the same file.
  bool open(const std::string& file, std::string& error);

  bool set_my_id(const std::string& id, std::string& error);
  std::string my_id() const;

  // Replaces the topology. `text` has one line per node:
  // "<id> <host> <port> <master|slave> <primary id|-> [slot | first-last]...".
  //
  // Unless `force` is true, an older version is rejected and the current version is a no-op.
  bool set_nodes(const std::string& text, int64_t version, bool force, std::string& error);
  // Returns the topology version, or -1 until a topology is set.
  int64_t version() const;

  // Finds this node in the topology. Returns false when the topology does not contain it.
  bool me(ClusterNode& node) const;
  bool find(const std::string& id, ClusterNode& node) const;
  // Finds the primary of a slot. Returns false when no node serves the slot.
  bool owner(int slot, ClusterNode& node) const;
  Topology topology() const;

 private:
  bool save(std::string& error) const;
  bool adopt(const std::string& text, int64_t version, std::string& error);

  mutable std::mutex mutex_;
  std::string file_;
  std::string my_id_;
  std::string text_;
  int64_t version_ = -1;
  std::vector<ClusterNode> nodes_;
  std::vector<int16_t> owners_ = std::vector<int16_t>(kSlots, -1);
};

}  // namespace kvgate
