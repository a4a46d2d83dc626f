#include "indexes.hpp"

#include "data.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr char kEntry = 'i';

// Parent object of all indexes. Each write leases it, and thereby every index.
constexpr const char* kParentKind = "collection";
constexpr const char* kParent = "hashes";
constexpr const char* kIndex = "index";

// Startup timeout for reaching the Tenure cluster.
constexpr std::chrono::seconds kReadyTimeout{60};

// Bounds one call of fill(), so that the caller can report progress.
constexpr size_t kMaxHashesPerFill = 64;

// Stores nothing: requests read the definitions through leases.
class CatalogHost final : public tenure::CatalogHost {
 public:
  tenure::Result<void> apply(const tenure::CatalogBatch&) override { return {}; }
};

// Reads a definition, such as "write_only city": the state, and the field.
Index parse(const tenure::CatalogObject& object) {
  const std::string_view definition = object.payload;
  const size_t space = definition.find(' ');
  const std::string_view state = definition.substr(0, space);
  Index index;
  index.id = object.id;
  index.name = object.name;
  if (space != std::string_view::npos) index.field = definition.substr(space + 1);
  index.adds_entries = state != "delete_only";
  index.readable = state == "public";
  return index;
}

std::string entry_key(const std::string& key, const Index& index, std::string_view value) {
  return entry_prefix(slot_of(key), index, value) + key;
}

}  // namespace

std::string entry_prefix(int slot, const Index& index, std::string_view value) {
  std::string prefix = slot_prefix(slot) + kEntry;
  append_u64(prefix, index.id);
  append_u64(prefix, value.size());
  prefix += value;
  return prefix;
}

// -- Leases ---------------------------------------------------------------------------------------

IndexLease::IndexLease(tenure::Catalog::Lease lease, std::atomic<int64_t>& open)
    : lease_(std::move(lease)), open_(&open) {
  open_->fetch_add(1);
}

IndexLease::IndexLease(IndexLease&& other) noexcept
    : lease_(std::move(other.lease_)),
      open_(std::exchange(other.open_, nullptr)),
      indexes_(std::move(other.indexes_)) {}

IndexLease::~IndexLease() {
  if (open_ != nullptr) open_->fetch_sub(1);
}

int32_t IndexLease::read(std::string& error) {
  // Read the parent first. Otherwise the lease would cover no object, and schema changes would not
  // wait for this request.
  const tenure::Result<tenure::CatalogObject> parent = lease_.get(kParentKind, kParent);
  if (!parent) {
    error = parent.error().message();
    return static_cast<int32_t>(parent.error().status());
  }
  for (size_t i = 0;; ++i) {
    const tenure::Result<tenure::CatalogObject> index = lease_.child(kParentKind, kParent, i);
    if (!index && index.error().status() == tenure::Status::NotFound) return TENURE_OK;
    if (!index) {
      error = index.error().message();
      return static_cast<int32_t>(index.error().status());
    }
    indexes_.push_back(parse(*index));
  }
}

const Index* IndexLease::find(std::string_view name) const {
  for (const Index& index : indexes_) {
    if (index.name == name) return &index;
  }
  return nullptr;
}

void IndexLease::update(Storage& storage, Unit& unit, const std::string& key) const {
  for (const Index& index : indexes_) {
    const std::string field = field_key(key, index.field);
    std::string before;
    std::string after;
    const rocksdb::Status had = storage.db()->Get(rocksdb::ReadOptions(), field, &before);
    const rocksdb::Status has = unit.get(field, &after);
    if (!had.IsNotFound() && !unit.read_ok(had)) return;
    if (!has.IsNotFound() && !unit.read_ok(has)) return;
    if (had.ok() == has.ok() && before == after) continue;
    if (had.ok()) unit.erase(entry_key(key, index, before));
    if (has.ok() && index.adds_entries) unit.put(entry_key(key, index, after), "");
  }
}

bool IndexLease::finish() { return bool(lease_.finish()); }

void IndexLease::finish(WriteOutcome& outcome) {
  if (!outcome.ok()) return;
  const tenure::Result<void> finished = lease_.finish();
  if (finished) return;
  outcome.kind = WriteOutcome::Kind::kUncertain;
  outcome.detail = finished.error().message();
}

// -- Catalog host ---------------------------------------------------------------------------------

bool Indexes::open(std::string& error) {
  tenure::Node& node = server_.gate().node();
  const tenure::Result<void> ready = node.wait_ready(kReadyTimeout);
  if (!ready) {
    error = "indexes: " + std::string(ready.error().message());
    return false;
  }
  tenure::Result<tenure::Catalog> catalog =
      tenure::Catalog::open(node, std::make_shared<CatalogHost>(), "collection,index");
  if (!catalog) {
    error = "indexes: " + std::string(catalog.error().message());
    return false;
  }
  catalog_.emplace(std::move(*catalog));
  // Another server may have created it first.
  const int32_t status = define(kParentKind, kParent, "", "", error);
  return status == TENURE_OK || status == TENURE_ERR_EXISTS;
}

int32_t Indexes::define(const std::string& kind, const std::string& name,
                        const std::string& definition, const std::string& parent,
                        std::string& error) {
  const auto failed = [&error](const tenure::Error& cause) {
    error = cause.message();
    return static_cast<int32_t>(cause.status());
  };
  tenure::Result<tenure::Catalog::Change> change = catalog_->change();
  if (!change) return failed(change.error());
  const tenure::Result<void> added = change->create(kind, name, definition, parent);
  if (!added) return failed(added.error());
  const tenure::Result<tenure::CommittedChange> done = change->commit(std::chrono::seconds(0));
  return done ? TENURE_OK : failed(done.error());
}

std::optional<IndexLease> Indexes::lease(std::string& error) {
  for (;;) {
    tenure::Result<tenure::Catalog::Lease> opened = catalog_->lease();
    if (!opened) {
      error = opened.error().message();
      return std::nullopt;
    }
    IndexLease lease(std::move(*opened), open_);
    const int32_t status = lease.read(error);
    if (status == TENURE_OK) return lease;
    // Retry if a concurrent schema change replaced the definitions.
    if (status != TENURE_ERR_REPLACED) return std::nullopt;
  }
}

bool Indexes::create(const std::string& name, const std::string& field, std::string& error) {
  return define(kIndex, name, "delete_only " + field, kParent, error) == TENURE_OK;
}

std::optional<int> Indexes::fill(const std::string& name, int slot, std::string& error) {
  std::optional<IndexLease> lease = this->lease(error);
  if (!lease) return std::nullopt;
  const Index* const index = lease->find(name);
  if (index == nullptr || !index->adds_entries) {
    error = "cannot fill index '" + name + "': it does not exist or is still delete-only";
    return std::nullopt;
  }
  const Storage::Use in_use = server_.storage().use();
  // A slot may be empty because of a deletion that a failover would undo, so it needs a verdict.
  // This permit outlasts all reads, so that the empty slots share one wait for the replicas.
  Admission permit = server_.sharding().enter(slot);
  if (!permit) {
    error = "this server is not the primary for slot " + std::to_string(slot);
    return std::nullopt;
  }
  PermittedWrites reads(server_.storage(), WriteClass::kClient, std::move(permit));
  size_t hashes = 0;
  for (; slot < kSlots && hashes < kMaxHashesPerFill && server_.sharding().is_primary_for(slot);
       ++slot) {
    if (!fill_slot(*index, slot, hashes, error)) return std::nullopt;
  }
  if (const WriteOutcome outcome = reads.finish(); !outcome.ok()) {
    error = "cannot confirm the backfill: " + outcome.detail;
    return std::nullopt;
  }
  if (lease->finish()) return slot;
  error = "the catalog lease expired";
  return std::nullopt;
}

bool Indexes::fill_slot(const Index& index, int slot, size_t& hashes, std::string& error) {
  // The permit keeps the slot from migrating away.
  Admission permit = server_.sharding().enter(slot);
  if (!permit) {
    error = "this server is not the primary for slot " + std::to_string(slot);
    return false;
  }
  rocksdb::DB* const db = server_.storage().db();
  const rocksdb::ReadOptions options;
  std::string value;
  std::vector<std::string> keys;
  const std::unique_ptr<rocksdb::Iterator> at(db->NewIterator(options));
  visit_keys(*at, slot, [&](std::string_view key) {
    if (!db->Get(options, field_key(key, index.field), &value).IsNotFound()) keys.emplace_back(key);
    return true;
  });

  const Storage::KeyLocks locks(server_.storage(), {keys.begin(), keys.end()});
  rocksdb::WriteBatch batch;
  rocksdb::Status status = at->status();
  for (const std::string& key : keys) {
    const rocksdb::Status found = db->Get(options, field_key(key, index.field), &value);
    if (found.ok()) batch.Put(entry_key(key, index, value), "");
    if (!found.ok() && !found.IsNotFound()) status = found;
  }
  if (!status.ok()) {
    error = "read failed: " + status.ToString();
    return false;
  }
  if (keys.empty()) return true;
  hashes += keys.size();
  PermittedWrites writes(server_.storage(), WriteClass::kClient, std::move(permit));
  const WriteOutcome outcome = writes.commit(&batch);
  if (!outcome.ok()) error = "cannot write the index entries of slot " + std::to_string(slot);
  return outcome.ok();
}

std::string Indexes::describe() const {
  return "index_leases:" + std::to_string(open_.load()) + "\r\n";
}

}  // namespace kvgate
