// Tests EpochGuard with two primaries. A late write from the old primary must be rejected by the
// new primary's database, by a replica that tails the log, and in a full sync. Further tests cover
// compaction filters and migration between shards.
#include "epoch_guard.hpp"

#include <rocksdb/compaction_filter.h>
#include <rocksdb/transaction_log.h>

#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <thread>
#include <vector>

static void must(const rocksdb::Status& status, const char* what) {
  if (status.ok()) return;
  std::fprintf(stderr, "%s: %s\n", what, status.ToString().c_str());
  std::exit(1);
}

static void check(bool holds, const char* what) {
  if (holds) return;
  std::fprintf(stderr, "not so: %s\n", what);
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
    must(rocksdb::DB::Open(options, path,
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
      must(db->DestroyColumnFamilyHandle(family), "close");
  }

  rocksdb::Status put(const std::string& key, const std::string& value, uint64_t epoch) {
    rocksdb::WriteBatch batch;
    must(batch.Put(key, value), "batch");
    return guard->write(rocksdb::WriteOptions(), &batch, epoch);
  }
  std::string get(const std::string& key) const {
    std::string value;
    must(db->Get(rocksdb::ReadOptions(), key, &value), "read");
    return value;
  }
  uint64_t highest() const {
    uint64_t epoch = 0;
    must(EpochGuard::highest(db.get(), epochs, &epoch), "highest");
    return epoch;
  }
  uint64_t sequence() const { return db->GetLatestSequenceNumber(); }
  std::vector<std::string> log(uint64_t from) const {
    std::unique_ptr<rocksdb::TransactionLogIterator> entries;
    must(db->GetUpdatesSince(from, &entries), "log");
    std::vector<std::string> batches;
    for (; entries->Valid(); entries->Next()) {
      rocksdb::BatchResult entry = entries->GetBatch();
      if (entry.sequence >= from) batches.push_back(entry.writeBatchPtr->Data());
    }
    return batches;
  }
};

// Applies a master's log, like a replica. Returns the number of batches that were applied and
// refused.
static std::pair<int, int> tail(const Database& master, Database& replica, uint64_t from) {
  int applied = 0, refused = 0;
  for (const std::string& bytes : master.log(from)) {
    rocksdb::WriteBatch batch(bytes);
    check(EpochGuard::epoch_of(batch).has_value(), "each batch in the log carries its epoch");
    const rocksdb::Status status = replica.guard->replicate(rocksdb::WriteOptions(), &batch);
    if (status.IsAborted()) ++refused;
    else must(status, "apply"), ++applied;
  }
  return {applied, refused};
}

static void old_writers_are_refused(Database& master) {
  must(master.put("k", "first", 7), "write of epoch 7");
  must(master.put("k", "second", 7), "another one");
  // Several writers of epoch 7 go on while epoch 8 begins. After the first write of epoch 8, none
  // of their writes succeeds.
  std::atomic<bool> stop{false};
  std::atomic<int> landed{0}, late{0};
  std::vector<std::thread> writers;
  for (int i = 0; i < 3; ++i) {
    writers.emplace_back([&] {
      while (!stop) {
        const rocksdb::Status status = master.put("k", "old", 7);
        if (status.ok()) ++landed;
        else check(status.IsAborted(), "an old write is refused as such"), ++late;
      }
    });
  }
  while (landed == 0) std::this_thread::yield();
  must(master.put("k", "new", 8), "write of epoch 8");
  while (late == 0) std::this_thread::yield();
  stop = true;
  for (std::thread& writer : writers) writer.join();
  check(master.get("k") == "new", "the old master wrote over the new one");
}

// A replica checks batches and adds nothing to them, so it can follow the log by sequence number.
static void replicas_follow_and_refuse(Database& master, const std::string& folder) {
  Database replica(folder + "/replica");
  const auto [applied, refused] = tail(master, replica, 1);
  check(applied > 3 && refused == 0, "a replica takes a log in order");
  check(replica.highest() == 8, "the replica knows the epoch");
  for (uint64_t epoch = 9; epoch < 12; ++epoch) {
    const uint64_t from = replica.sequence() + 1;
    check(replica.sequence() == master.sequence(), "sequence numbers are those of the master");
    must(master.put("k" + std::to_string(epoch), "x", epoch), "write of a new epoch");
    check(tail(master, replica, from) == std::make_pair(1, 0),
          "a replica goes on by sequence number");
  }
  check(replica.sequence() == master.sequence() && replica.log(1) == master.log(1),
        "the logs are the same, byte by byte");
  // The same log once more, from the beginning: every batch but the one of epoch 11 is too old.
  const auto [again, too_late] = tail(master, replica, 1);
  check(again == 1 && too_late == applied + 2, "a replica refuses what is older than what it has");
  check(replica.get("k") == "new", "the replica went back");
  check(replica.guard->admits(10).IsAborted() && replica.guard->admits(11).ok(),
        "a whole database of an older epoch is refused");
  rocksdb::WriteBatch bare;
  must(bare.PutLogData(std::string(EpochGuard::kStamp) +
                       std::string(tenure::admit_epoch({}, 12)->bytes())),
       "stamp");
  check(replica.guard->replicate(rocksdb::WriteOptions(), &bare).IsCorruption(),
        "a new epoch brings its record");
}

// A former master returns as a replica, with writes that no other server has. Its successor has
// written nothing yet, so the successor's database looks older than the former master's.
static void a_new_master_writes_at_once(const std::string& folder) {
  Database former(folder + "/former"), successor(folder + "/successor");
  must(former.put("k", "shared", 7), "write of epoch 7");
  check(tail(former, successor, 1) == std::make_pair(1, 0), "the successor was a replica");
  must(former.put("k", "lost", 8), "write of epoch 8");
  check(former.guard->admits(successor.highest()).IsAborted(), "its log ends in epoch 7");
  rocksdb::WriteBatch nothing;
  must(successor.guard->write(rocksdb::WriteOptions(), &nothing, 9), "an empty batch");
  check(successor.highest() == 9, "the database knows the epoch");
  check(former.guard->admits(successor.highest()).ok(), "it is taken from then on");
}

// Batches of a shard in epoch 9 go to a shard in epoch 3, and from there to its replica.
static void data_moves_between_shards(const std::string& folder) {
  Database source(folder + "/source"), target(folder + "/target"),
      replica(folder + "/target_replica");
  must(source.put("k1", "moved", 9), "write at the source");
  must(target.put("k2", "here", 3), "write at the target");
  for (const std::string& bytes : source.log(1)) {
    rocksdb::WriteBatch batch(bytes);
    must(target.guard->adopt(rocksdb::WriteOptions(), &batch, 3), "adopt");
    check(EpochGuard::epoch_of(batch) == 3, "it is stamped anew");
    rocksdb::WriteBatch passed(bytes);
    check(target.guard->adopt(rocksdb::WriteOptions(), &passed, 0).IsInvalidArgument(),
          "no lease overrules no record");
  }
  must(target.put("k3", "after", 3), "the target's master goes on");
  check(target.highest() == 3 && target.get("k1") == "moved", "the epoch is the target's own");
  check(tail(target, replica, 1) == std::make_pair(3, 0) && replica.highest() == 3,
        "its replica follows its own master");
  check(replica.sequence() == target.sequence(), "at the same sequence number");
}

// Writes that gate.mode log-only let pass have no epoch, and are never refused.
static void writes_under_no_lease_pass(const std::string& folder) {
  Database master(folder + "/log_only"), replica(folder + "/log_only_replica");
  must(master.put("k", "held", 5), "write of epoch 5");
  must(master.put("k", "passed", 0), "write under no lease");
  check(tail(master, replica, 1) == std::make_pair(2, 0) && replica.get("k") == "passed" &&
            replica.highest() == 5,
        "a replica takes it too");
}

// A master's log also holds wide columns and deletions.
static void replicas_take_every_kind_of_write(const std::string& folder) {
  Database master(folder + "/kinds"), replica(folder + "/kinds_replica");
  rocksdb::WriteBatch batch;
#if ROCKSDB_MAJOR > 7 || (ROCKSDB_MAJOR == 7 && ROCKSDB_MINOR >= 8)
  must(batch.PutEntity(master.data, "k1", {{"column", "wide"}}), "wide columns");
#endif
  must(batch.Put("k2", "x"), "put");
  must(batch.SingleDelete("k2"), "single delete");
  must(batch.DeleteRange("k3", "k4"), "delete range");
  must(master.guard->write(rocksdb::WriteOptions(), &batch, 5), "write");
  check(tail(master, replica, 1) == std::make_pair(1, 0), "a replica takes them");
}

// A batch whose write has failed is written again in a later epoch.
static void failed_writes_can_be_repeated(const std::string& folder) {
  Database master(folder + "/repeated"), replica(folder + "/repeated_replica");
  rocksdb::WriteOptions refused;
  refused.disableWAL = true;
  rocksdb::WriteBatch batch;
  must(batch.Put("k", "again"), "batch");
  const std::string before = batch.Data();
  check(master.guard->write(refused, &batch, 5).IsInvalidArgument(), "a write without a log");
  check(batch.Data() == before, "the batch is as it was");
  must(master.put("k", "between", 6), "write of epoch 6");
  must(master.guard->write(rocksdb::WriteOptions(), &batch, 6), "the same batch");
  check(tail(master, replica, 1) == std::make_pair(2, 0), "a replica takes it");
  check(replica.get("k") == "again" && replica.highest() == 6, "under the later epoch");
}

// The record survives a restart, and a compaction filter that drops unknown keys.
static void nothing_is_forgotten(const std::string& folder) {
  {
    Database master(folder + "/master");
    must(master.db->Put(rocksdb::WriteOptions(), "unknown", "x"), "a key without a format");
    rocksdb::CompactRangeOptions all;
    all.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
    for (rocksdb::ColumnFamilyHandle* family : {master.data, master.epochs})
      must(master.db->CompactRange(all, family, nullptr, nullptr), "compact");
    std::string value;
    check(master.db->Get(rocksdb::ReadOptions(), "unknown", &value).IsNotFound(),
          "the filter drops what it does not know");
  }
  Database master(folder + "/master");
  check(master.put("k", "older", 10).IsAborted(), "epoch 10 after a compaction and a restart");
  must(master.put("k", "newer", 12), "epoch 12");
  check(master.highest() == 12, "the highest epoch");
}

int main(int argc, char** argv) {
  if (argc != 2) return std::fprintf(stderr, "usage: epoch_guard FOLDER\n"), 2;
  const std::string folder = argv[1];
  {
    Database master(folder + "/master");
    old_writers_are_refused(master);
    replicas_follow_and_refuse(master, folder);
  }
  nothing_is_forgotten(folder);
  a_new_master_writes_at_once(folder);
  data_moves_between_shards(folder);
  writes_under_no_lease_pass(folder);
  replicas_take_every_kind_of_write(folder);
  failed_writes_can_be_repeated(folder);
  std::printf("the old master's writes were refused, on the master and on the replica\n");
  return 0;
}
