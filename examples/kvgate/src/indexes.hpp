// Secondary indexes on hash fields. An entry is stored in the same slot and batch as its hash, so
// replication and migration need no special handling. The definitions live in the cluster's
// catalog: the server stores none, and each write takes a catalog lease on them.
#pragma once

#include <atomic>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <tenure/catalog.hpp>
#include <vector>

#include "storage.hpp"

namespace kvgate {

class Server;

// An index definition, as seen through a catalog lease.
struct Index {
  uint64_t id = 0;
  std::string name;
  std::string field;
  bool adds_entries = false;  // false in the delete_only state
  bool readable = false;      // true in the public state
};

// A catalog lease on the definitions, for one request. While it is held, no server uses definitions
// that differ by more than one version.
class IndexLease {
 public:
  IndexLease(IndexLease&& other) noexcept;
  ~IndexLease();

  // Adds to `unit` the index updates for its writes to `key`.
  void update(Storage& storage, Unit& unit, const std::string& key) const;
  // Releases a write's lease after the write took effect. A successful outcome becomes kUncertain
  // if the lease had already expired.
  void finish(WriteOutcome& outcome);
  // Releases the lease of any other request. Returns false if it had already expired.
  bool finish();
  // Returns the named index, or nullptr.
  const Index* find(std::string_view name) const;

 private:
  friend class Indexes;
  IndexLease(tenure::Catalog::Lease lease, std::atomic<int64_t>& open);
  // Reads the definitions. Returns TENURE_OK, or a status with its reason in `error`.
  int32_t read(std::string& error);

  tenure::Catalog::Lease lease_;
  std::atomic<int64_t>* open_;
  std::vector<Index> indexes_;
};

class Indexes {
 public:
  explicit Indexes(Server& server) : server_(server) {}

  // Registers this server as a catalog host.
  bool open(std::string& error);
  void close() { catalog_.reset(); }

  // Takes a lease on the definitions. Returns nullopt and sets `error` while they are unavailable,
  // for example after the session has expired.
  std::optional<IndexLease> lease(std::string& error);
  // Creates an index in the delete_only state. examples/online_index advances it from there.
  bool create(const std::string& name, const std::string& field, std::string& error);
  // Backfills a bounded number of hashes, starting at `slot` and stopping at the first slot for
  // which this server is not the primary. Returns the slot at which to continue. On failure,
  // returns nullopt and sets `error`.
  std::optional<int> fill(const std::string& name, int slot, std::string& error);
  // Lines for INFO.
  std::string describe() const;

 private:
  // Commits the definition of an object. Returns TENURE_OK, or a status with its reason in `error`.
  int32_t define(const std::string& kind, const std::string& name, const std::string& definition,
                 const std::string& parent, std::string& error);
  bool fill_slot(const Index& index, int slot, size_t& hashes, std::string& error);

  Server& server_;
  std::optional<tenure::Catalog> catalog_;
  std::atomic<int64_t> open_{0};  // leases that requests hold
};

// Returns the key prefix of a slot's index entries for one value. The hash's key follows it.
std::string entry_prefix(int slot, const Index& index, std::string_view value);

}  // namespace kvgate
