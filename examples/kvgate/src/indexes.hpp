// Indexes on fields of hashes. An entry is in the slot of its hash, and in the same batch, so that
// replicas and moves of slots need nothing of their own. The definitions are those of the cluster's
// catalog: a server keeps none, and each write takes a lease of them.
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

// Definition of an index, as a lease shows it.
struct Index {
  uint64_t id = 0;
  std::string name;
  std::string field;
  bool adds_entries = false;  // false in the first state, in which writes only remove entries
  bool readable = false;      // true in the last state
};

// Lease of the definitions, for one request. As long as it lives, no server works by definitions
// that are more than one step away.
class IndexLease {
 public:
  IndexLease(IndexLease&& other) noexcept;
  ~IndexLease();

  // Adds to a unit the entries that follow from its writes to a key.
  void update(Storage& storage, Unit& unit, const std::string& key) const;
  // Ends the lease of a write, after its effect: a good outcome becomes kUncertain if the lease had
  // ended before.
  void finish(WriteOutcome& outcome);
  // Ends the lease of another request. Returns false if it had ended before.
  bool finish();
  // Returns the index of this name; nullptr when there is none.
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

class Indexes final : public tenure::CatalogHost {
 public:
  explicit Indexes(Server& server) : server_(server) {}

  // Makes this server a host of the cluster's catalog.
  bool open(std::string& error);
  void close() { catalog_.reset(); }

  // Takes a lease of the definitions. Returns nothing, with the reason in `error`, while this
  // server does not know them, such as after its session has ended.
  std::optional<IndexLease> lease(std::string& error);
  // Defines an index in its first state. examples/online_index takes it through the others.
  bool create(const std::string& name, const std::string& field, std::string& error);
  // Adds the entries of the hashes in the slots from `slot` on that this server leads, as far as
  // one call goes. Returns the slot to go on with; nothing, with the reason in `error`, after a
  // failure.
  std::optional<int> fill(const std::string& name, int slot, std::string& error);
  // Lines for INFO.
  std::string describe() const;

  // Keeps nothing: leases show the definitions.
  tenure::Result<void> apply(const tenure::CatalogBatch&) override { return {}; }

 private:
  // Commits the definition of an object. Returns TENURE_OK, or a status with its reason in `error`.
  int32_t define(const std::string& kind, const std::string& name, const std::string& definition,
                 const std::string& parent, std::string& error);
  bool fill_slot(const Index& index, int slot, size_t& hashes, std::string& error);

  Server& server_;
  std::optional<tenure::Catalog> catalog_;
  std::atomic<int64_t> open_{0};  // leases that requests hold
};

// Returns the prefix of the entries of a slot that have a value of an index. The key follows.
std::string entry_prefix(int slot, const Index& index, std::string_view value);

}  // namespace kvgate
