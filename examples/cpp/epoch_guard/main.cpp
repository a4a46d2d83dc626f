// Tests EpochGuard with two primaries. A late write from the old primary must be rejected by the
// new primary's database, by a replica that tails the log, and in a full sync. Further tests cover
// compaction filters and migration between shards.
#include <tenure/rocksdb/epoch_guard.hpp>

#include <rocksdb/compaction_filter.h>
#include <rocksdb/transaction_log.h>
#include <rocksdb/utilities/transaction_db.h>

#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <thread>
#include <vector>

using tenure::EpochGuard;

static void check_ok(const rocksdb::Status& status, const char* what) {
  if (status.ok()) return;
  std::fprintf(stderr, "%s: %s\n", what, status.ToString().c_str());
  std::exit(1);
}

static void check(bool holds, const char* what) {
  if (holds) return;
  std::fprintf(stderr, "check failed: %s\n", what);
  std::exit(1);
}

// Drops every key of unknown format, like the filters of real servers.
class DropUnknown : public rocksdb::CompactionFilter {
 public:
  const char* Name() const override { return "DropUnknown"; }
  bool Filter(int, const rocksdb::Slice& key, const rocksdb::Slice&, std::string*,
              bool*) const override {
    return !key.starts_with("k");
  }
};

// A database with its guard. The record has its own column family.
struct Database {
  DropUnknown filter;
  std::unique_ptr<rocksdb::DB> db;
  rocksdb::ColumnFamilyHandle* data = nullptr;
  rocksdb::ColumnFamilyHandle* epochs = nullptr;
  std::unique_ptr<EpochGuard> guard;

  explicit Database(const std::string& path) {
    rocksdb::DBOptions options;
    options.create_if_missing = options.create_missing_column_families = true;
    options.WAL_ttl_seconds = 3600;
    rocksdb::ColumnFamilyOptions filtered;
    filtered.compaction_filter = &filter;
    std::vector<rocksdb::ColumnFamilyHandle*> families;
    rocksdb::DB* opened = nullptr;
    check_ok(rocksdb::DB::Open(options, path,
                           {{rocksdb::kDefaultColumnFamilyName, filtered}, {"tenure", {}}},
                           &families, &opened),
         "open");
    db.reset(opened);
    data = families[0];
    epochs = families[1];
    guard = std::make_unique<EpochGuard>(db.get(), epochs);
  }
  ~Database() {
    for (rocksdb::ColumnFamilyHandle* family : {data, epochs})
      check_ok(db->DestroyColumnFamilyHandle(family), "close");
  }

  rocksdb::Status put(const std::string& key, const std::string& value, uint64_t epoch) {
    rocksdb::WriteBatch batch;
    check_ok(batch.Put(key, value), "batch");
    return guard->write(rocksdb::WriteOptions(), &batch, epoch);
  }
  std::string get(const std::string& key) const {
    std::string value;
    check_ok(db->Get(rocksdb::ReadOptions(), key, &value), "read");
    return value;
  }
  uint64_t highest() const {
    uint64_t epoch = 0;
    check_ok(EpochGuard::highest(db.get(), epochs, &epoch), "highest");
    return epoch;
  }
  uint64_t sequence() const { return db->GetLatestSequenceNumber(); }
  std::vector<std::string> log(uint64_t from) const {
    std::unique_ptr<rocksdb::TransactionLogIterator> entries;
    check_ok(db->GetUpdatesSince(from, &entries), "log");
    std::vector<std::string> batches;
    for (; entries->Valid(); entries->Next()) {
      rocksdb::BatchResult entry = entries->GetBatch();
      if (entry.sequence >= from) batches.push_back(entry.writeBatchPtr->Data());
    }
    return batches;
  }
};

// Applies a primary's log, like a replica. Returns the number of batches that were applied and
// rejected.
static std::pair<int, int> tail(const Database& primary, Database& replica, uint64_t from) {
  int applied = 0, rejected = 0;
  for (const std::string& bytes : primary.log(from)) {
    rocksdb::WriteBatch batch(bytes);
    check(EpochGuard::epoch_of(batch).has_value(), "each batch in the log carries its epoch");
    const rocksdb::Status status = replica.guard->replicate(rocksdb::WriteOptions(), &batch);
    if (status.IsAborted()) ++rejected;
    else check_ok(status, "apply"), ++applied;
  }
  return {applied, rejected};
}

static void old_writers_are_rejected(Database& primary) {
  check_ok(primary.put("k", "first", 7), "write of epoch 7");
  check_ok(primary.put("k", "second", 7), "second write of epoch 7");
  // Writers of epoch 7 keep running while epoch 8 starts. None of them may succeed after the first
  // write of epoch 8.
  std::atomic<bool> stop{false};
  std::atomic<int> landed{0}, late{0};
  std::vector<std::thread> writers;
  for (int i = 0; i < 3; ++i) {
    writers.emplace_back([&] {
      while (!stop) {
        const rocksdb::Status status = primary.put("k", "old", 7);
        if (status.ok()) ++landed;
        else check(status.IsAborted(), "a stale write fails with Aborted"), ++late;
      }
    });
  }
  while (landed == 0) std::this_thread::yield();
  check_ok(primary.put("k", "new", 8), "write of epoch 8");
  while (late == 0) std::this_thread::yield();
  stop = true;
  for (std::thread& writer : writers) writer.join();
  check(primary.get("k") == "new", "the old primary does not overwrite the new one");
}

// A replica checks batches and adds nothing to them, so it can follow the log by sequence number.
static void replicas_follow_and_reject(Database& primary, const std::string& folder) {
  Database replica(folder + "/replica");
  const auto [applied, rejected] = tail(primary, replica, 1);
  check(applied > 3 && rejected == 0, "the replica applies the whole log");
  check(replica.highest() == 8, "the replica records the epoch");
  for (uint64_t epoch = 9; epoch < 12; ++epoch) {
    const uint64_t from = replica.sequence() + 1;
    check(replica.sequence() == primary.sequence(), "sequence numbers match the primary's");
    check_ok(primary.put("k" + std::to_string(epoch), "x", epoch), "write of a new epoch");
    check(tail(primary, replica, from) == std::make_pair(1, 0),
          "the replica resumes by sequence number");
  }
  check(replica.sequence() == primary.sequence() && replica.log(1) == primary.log(1),
        "the logs are byte-identical");
  // Replay the log from the start: every batch except that of epoch 11 is stale.
  const auto [again, too_late] = tail(primary, replica, 1);
  check(again == 1 && too_late == applied + 2, "the replica rejects stale batches");
  check(replica.get("k") == "new", "the replica does not roll back");
  check(replica.guard->admits(10).IsAborted() && replica.guard->admits(11).ok(),
        "a full sync from a stale epoch is rejected");
  rocksdb::WriteBatch bare;
  check_ok(bare.PutLogData(std::string(EpochGuard::kStamp) +
                       std::string(tenure::admit_epoch({}, 12)->bytes())),
       "stamp");
  check(replica.guard->replicate(rocksdb::WriteOptions(), &bare).IsCorruption(),
        "a new epoch requires its record");
}

// A former primary returns as a replica, with writes that no other server has. Its successor has
// written nothing yet, so the successor's database looks older than the former primary's.
static void new_primary_must_write_immediately(const std::string& folder) {
  Database previous(folder + "/previous"), successor(folder + "/successor");
  check_ok(previous.put("k", "shared", 7), "write of epoch 7");
  check(tail(previous, successor, 1) == std::make_pair(1, 0), "the successor was a replica");
  check_ok(previous.put("k", "lost", 8), "write of epoch 8");
  check(previous.guard->admits(successor.highest()).IsAborted(),
        "the successor's epoch 7 is stale");
  rocksdb::WriteBatch nothing;
  check_ok(successor.guard->write(rocksdb::WriteOptions(), &nothing, 9), "an empty batch");
  check(successor.highest() == 9, "an empty batch records the epoch");
  check(previous.guard->admits(successor.highest()).ok(), "a full sync is now accepted");
}

// Batches of a shard in epoch 9 go to a shard in epoch 3, and from there to its replica.
static void migrated_batches_are_restamped(const std::string& folder) {
  Database source(folder + "/source"), target(folder + "/target"),
      replica(folder + "/target_replica");
  check_ok(source.put("k1", "moved", 9), "write at the source");
  check_ok(target.put("k2", "here", 3), "write at the target");
  for (const std::string& bytes : source.log(1)) {
    rocksdb::WriteBatch batch(bytes);
    check_ok(target.guard->adopt(rocksdb::WriteOptions(), &batch, 3), "adopt");
    check(EpochGuard::epoch_of(batch) == 3, "the batch is restamped");
    rocksdb::WriteBatch passed(bytes);
    check(target.guard->adopt(rocksdb::WriteOptions(), &passed, 0).IsInvalidArgument(),
          "overriding an epoch record requires a lease");
  }
  check_ok(target.put("k3", "after", 3), "write after the migration");
  check(target.highest() == 3 && target.get("k1") == "moved", "the target keeps its own epoch");
  check(tail(target, replica, 1) == std::make_pair(3, 0) && replica.highest() == 3,
        "its replica follows its own primary");
  check(replica.sequence() == target.sequence(), "sequence numbers match");
}

// Writes admitted by gate.mode log-only have no epoch and are never rejected.
static void writes_without_a_lease_pass(const std::string& folder) {
  Database primary(folder + "/log_only"), replica(folder + "/log_only_replica");
  check_ok(primary.put("k", "held", 5), "write of epoch 5");
  check_ok(primary.put("k", "passed", 0), "write without a lease");
  check(tail(primary, replica, 1) == std::make_pair(2, 0) && replica.get("k") == "passed" &&
            replica.highest() == 5,
        "the replica applies it too");
}

// A primary's log also holds wide columns and deletions.
static void replicas_apply_every_write_type(const std::string& folder) {
  Database primary(folder + "/kinds"), replica(folder + "/kinds_replica");
  rocksdb::WriteBatch batch;
#if ROCKSDB_MAJOR > 7 || (ROCKSDB_MAJOR == 7 && ROCKSDB_MINOR >= 8)
  check_ok(batch.PutEntity(primary.data, "k1", {{"column", "wide"}}), "wide columns");
#endif
  check_ok(batch.Put("k2", "x"), "put");
  check_ok(batch.SingleDelete("k2"), "single delete");
  check_ok(batch.DeleteRange("k3", "k4"), "delete range");
  check_ok(primary.guard->write(rocksdb::WriteOptions(), &batch, 5), "write");
  check(tail(primary, replica, 1) == std::make_pair(1, 0), "the replica applies all write types");
}

// The log of a TransactionDB has markers besides the writes.
static void replicas_apply_transactions(const std::string& folder) {
  rocksdb::Options options;
  options.create_if_missing = true;
  rocksdb::TransactionDB* opened = nullptr;
  check_ok(rocksdb::TransactionDB::Open(options, {}, folder + "/transactions", &opened), "open");
  const std::unique_ptr<rocksdb::TransactionDB> primary(opened);
  rocksdb::WriteBatch batch;
  check_ok(batch.Put("k1", "guarded"), "batch");
  check_ok(EpochGuard(opened, opened->DefaultColumnFamily()).write({}, &batch, 1), "write");
  const std::unique_ptr<rocksdb::Transaction> transaction(primary->BeginTransaction({}));
  check_ok(transaction->Put("k2", "committed"), "put");
  check_ok(transaction->Commit(), "commit");

  Database replica(folder + "/transactions_replica");
  EpochGuard guard(replica.db.get(), replica.data);
  std::unique_ptr<rocksdb::TransactionLogIterator> log;
  for (check_ok(primary->GetUpdatesSince(1, &log, {}), "log"); log->Valid(); log->Next()) {
    rocksdb::WriteBatch received(log->GetBatch().writeBatchPtr->Data());
    check_ok(guard.replicate({}, &received), "the replica applies a transaction");
  }
  check(replica.get("k1") == "guarded" && replica.get("k2") == "committed", "with its data");
  check(replica.sequence() == primary->GetLatestSequenceNumber(), "sequence numbers match");
}

// A batch whose write has failed is written again in a later epoch.
static void failed_writes_can_be_retried(const std::string& folder) {
  Database primary(folder + "/repeated"), replica(folder + "/repeated_replica");
  rocksdb::WriteOptions rejected;
  rejected.disableWAL = true;
  rocksdb::WriteBatch batch;
  check_ok(batch.Put("k", "again"), "batch");
  const std::string before = batch.Data();
  check(primary.guard->write(rejected, &batch, 5).IsInvalidArgument(), "disableWAL fails");
  check(batch.Data() == before, "the batch is unchanged");
  check_ok(primary.put("k", "between", 6), "write of epoch 6");
  check_ok(primary.guard->write(rocksdb::WriteOptions(), &batch, 6), "the same batch");
  check(tail(primary, replica, 1) == std::make_pair(2, 0), "the replica applies the retry");
  check(replica.get("k") == "again" && replica.highest() == 6, "under the later epoch");
}

// The record survives a restart, and a compaction filter that drops unknown keys.
static void epoch_record_is_durable(const std::string& folder) {
  {
    Database primary(folder + "/primary");
    check_ok(primary.db->Put(rocksdb::WriteOptions(), "unknown", "x"), "key of unknown format");
    rocksdb::CompactRangeOptions all;
    all.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
    for (rocksdb::ColumnFamilyHandle* family : {primary.data, primary.epochs})
      check_ok(primary.db->CompactRange(all, family, nullptr, nullptr), "compact");
    std::string value;
    check(primary.db->Get(rocksdb::ReadOptions(), "unknown", &value).IsNotFound(),
          "the filter drops unknown keys");
  }
  Database primary(folder + "/primary");
  check(primary.put("k", "older", 10).IsAborted(), "epoch 10 after a compaction and a restart");
  check_ok(primary.put("k", "newer", 12), "epoch 12");
  check(primary.highest() == 12, "the highest epoch");
}

int main(int argc, char** argv) {
  if (argc != 2) return std::fprintf(stderr, "usage: epoch_guard FOLDER\n"), 2;
  const std::string folder = argv[1];
  {
    Database primary(folder + "/primary");
    old_writers_are_rejected(primary);
    replicas_follow_and_reject(primary, folder);
  }
  epoch_record_is_durable(folder);
  new_primary_must_write_immediately(folder);
  migrated_batches_are_restamped(folder);
  writes_without_a_lease_pass(folder);
  replicas_apply_every_write_type(folder);
  replicas_apply_transactions(folder);
  failed_writes_can_be_retried(folder);
  std::printf("the old primary's writes were rejected, on the primary and on the replica\n");
  return 0;
}
