// Tests of tenure::GatedDB, with a DB, a TransactionDB and an OptimisticTransactionDB.
// Usage: gated_db DIRECTORY
#include <rocksdb/compaction_filter.h>
#include <rocksdb/convenience.h>
#include <rocksdb/merge_operator.h>
#include <rocksdb/sst_file_writer.h>
#include <rocksdb/utilities/checkpoint.h>
#include <rocksdb/utilities/db_ttl.h>
#include <rocksdb/utilities/optimistic_transaction_db.h>
#include <rocksdb/utilities/transaction_db.h>

#include <functional>
#include <map>
#include <tenure/gate.hpp>
#include <tenure/rocksdb/gated_db.hpp>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;
using rocksdb::Status;
using rocksdb::WriteBatch;
using tenure::GatedDB;
using tenure::LogPosition;

enum class Kind { Plain, Pessimistic, Optimistic };

static std::string g_directory;
static Kind g_kind;

static std::string new_path() {
  static int count = 0;
  return g_directory + "/" + std::to_string(count++);
}

// Returns the database that `open` stores in the kind of output that this release of RocksDB has.
template <class Open>
static std::unique_ptr<rocksdb::DB> opened_by(Open open) {
#if ROCKSDB_MAJOR >= 10
  std::unique_ptr<rocksdb::DB> db;
#else
  rocksdb::DB* db = nullptr;
#endif
  CHECK(open(&db).ok());
  return std::unique_ptr<rocksdb::DB>(std::move(db));
}

static std::unique_ptr<rocksdb::DB> open_plain(const rocksdb::Options& options,
                                               const std::string& path) {
  return opened_by([&](auto* out) { return rocksdb::DB::Open(options, path, out); });
}

static WriteBatch put(const std::string& key, const std::string& value = "v") {
  WriteBatch batch;
  CHECK(batch.Put(key, value).ok());
  return batch;
}

// Returns a gate that is open in `epoch`, and has not heard of any later one.
static tenure::GateRef gate_of(uint64_t epoch) {
  static tenure::Node node = tenure::Node::open({{"gate.refresh_window_ms", "10000"}}).value();
  static std::map<uint64_t, tenure::Gate> gates;
  static std::mutex mutex;
  if (epoch == 0) return tenure::GateRef::standalone();
  const std::lock_guard lock(mutex);
  if (gates.count(epoch) == 0) gates.emplace(epoch, node.gate(std::to_string(epoch)).value());
  tenure::Gate& gate = gates.at(epoch);
  CHECK(gate.heartbeat({epoch, 60s, gate.next_nonce().value()}));
  return gate;
}

// A file system whose WAL writes can block or fail, and whose WAL syncs are counted.
struct Disk : rocksdb::EnvWrapper {
  struct File : rocksdb::WritableFileWrapper {
    File(Disk& disk, std::unique_ptr<WritableFile> file)
        : WritableFileWrapper(file.get()), disk(disk), file(std::move(file)) {}
    using WritableFileWrapper::Append;
    Status Append(const rocksdb::Slice& data) override {
      disk.appends++;
      WAIT_UNTIL(!disk.is_stalled);
      return disk.is_broken ? Status::IOError("the disk has failed") : file->Append(data);
    }
    Status Sync() override {
      disk.syncs++;
      return Status::OK();
    }
    Disk& disk;
    std::unique_ptr<WritableFile> file;
  };

  Disk() : EnvWrapper(Default()) {}
  Status NewWritableFile(const std::string& name, std::unique_ptr<rocksdb::WritableFile>* file,
                         const rocksdb::EnvOptions& options) override {
    const Status status = target()->NewWritableFile(name, file, options);
    if (status.ok() && rocksdb::Slice(name).ends_with(".log"))
      *file = std::make_unique<File>(*this, std::move(*file));
    return status;
  }

  // Starts `write` on a thread, and returns once it is blocked in the WAL.
  std::thread stall(std::function<void()> write) {
    is_stalled = true;
    const int before = appends;
    std::thread thread(write);
    WAIT_UNTIL(appends > before);
    return thread;
  }

  std::atomic<bool> is_stalled{false}, is_broken{false};
  std::atomic<int> appends{0}, syncs{0};
};

struct DropExpired : rocksdb::CompactionFilter {
  const char* Name() const override { return "DropExpired"; }
  bool Filter(int, const rocksdb::Slice& key, const rocksdb::Slice&, std::string*,
              bool*) const override {
    return key == "expired";
  }
};

struct Database : tenure::ReplicaHost {
  explicit Database(std::string extra_options = "") : extra_options(std::move(extra_options)) {
    CHECK(reopen(new_path()).ok());
  }

  Status reopen(const std::string& directory) {
    gated.close();
    db.reset();
    path = directory;
    rocksdb::Options options;
    options.create_if_missing = true;
    options.allow_fallocate = false;
    options.WAL_ttl_seconds = 3600;
    options.env = &disk;
    options.compaction_filter = &filter;
    if (!extra_options.empty()) CHECK(GetOptionsFromString(options, extra_options, &options).ok());
    if (g_kind == Kind::Pessimistic) {
      rocksdb::TransactionDB* opened = nullptr;
      CHECK(rocksdb::TransactionDB::Open(options, {}, path, &opened).ok());
      db.reset(opened);
      begin = [opened] { return Transaction(opened->BeginTransaction({})); };
    } else if (g_kind == Kind::Optimistic) {
      rocksdb::OptimisticTransactionDB* opened = nullptr;
      CHECK(rocksdb::OptimisticTransactionDB::Open(options, path, &opened).ok());
      db.reset(opened);
      begin = [opened] { return Transaction(opened->BeginTransaction({})); };
    } else {
      db = open_plain(options, path);
    }
    return gated.open(db.get(), db->DefaultColumnFamily());
  }

  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Sync};
  }
  tenure::Result<tenure::Position> position(std::string_view) override {
    const tenure::Position position = gated.position();
    resyncing_reports += position.kind == tenure::PositionKind::Resyncing;
    return position;
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>&,
                              uint64_t) override {
    gated.detach();
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t epoch) override {
    return gated.promote(epoch);
  }

  // Writes through the gate, in a transaction if the database has them.
  Status set(const std::string& key, const rocksdb::WriteOptions& options = {},
             tenure::Permit* permit = nullptr) {
    WriteBatch batch = put(key);
    if (g_kind == Kind::Plain)
      return permit ? gated.write(options, &batch, permit->borrow()) : gated.write(options, &batch);
    const Transaction transaction = begin();
    transaction->SetWriteOptions(options);
    CHECK(transaction->Put(key, "v").ok());
    if (permit) return gated.commit(transaction.get(), permit->borrow());
    return gated.commit(transaction.get());
  }
  Status write_in(uint64_t epoch, WriteBatch batch = put("k")) {
    tenure::Permit permit = gate_of(epoch).enter();
    return gated.write({}, &batch, permit.borrow());
  }
  bool has(const std::string& key) const {
    std::string value;
    return db->Get({}, key, &value).ok();
  }
  LogPosition end() const { return gated.log_position().log; }
  uint64_t stored_epoch() const {
    uint64_t epoch = 0;
    CHECK(GatedDB::stored_epoch(db.get(), db->DefaultColumnFamily(), &epoch).ok());
    return epoch;
  }
  std::vector<WriteBatch> log() const {
    std::vector<WriteBatch> batches;
    std::unique_ptr<rocksdb::TransactionLogIterator> wal;
    CHECK(db->GetUpdatesSince(1, &wal).ok());
    for (; wal->Valid(); wal->Next()) batches.emplace_back(wal->GetBatch().writeBatchPtr->Data());
    return batches;
  }

  using Transaction = std::unique_ptr<rocksdb::Transaction>;
  Disk disk;
  DropExpired filter;
  std::string extra_options, path;
  std::unique_ptr<rocksdb::DB> db;
  std::function<Transaction()> begin;
  GatedDB gated;
  std::atomic<int> resyncing_reports{0};
};

// The only server of a real replica group.
struct Primary {
  explicit Primary(const char* failure_timeout_ms = "600000") {
    tenure::ReplicaOptions options;
    options.address = "a:1";
    options.callback_timeout_ms = wait_limit_ms();
    replica = tenure::Replica::open(node, "g", host, options).value();
    host->gated.set_gate(replica->gate(), tenure::milliseconds(wait_limit_ms()));
    CHECK(host->set("early").IsAborted());
    replica->start().value();
    tenure::GroupOptions group;
    group.settings = {{"lease_ttl_ms", "50000"}, {"failure_timeout_ms", failure_timeout_ms}};
    WAIT_UNTIL(node.groups().create("g", {"a"}, group).has_value());
    WAIT_UNTIL(replica->gate().check());
  }
  tenure::Permit enter() const { return replica->gate().enter(); }
  bool reports(const char* text) const {
    return replica->status().value().find(text) != std::string::npos;
  }

  tenure::Node node =
      tenure::Node::open(
          {{"node_id", "a"}, {"session_ttl_ms", "60000"}, {"gate.refresh_window_ms", "10000"}})
          .value();
  std::shared_ptr<Database> host = std::make_shared<Database>();
  std::optional<tenure::Replica> replica;
};

static void check_replicates(const Database& primary) {
  Database replica;
  replica.gated.follow();
  for (WriteBatch& batch : primary.log()) CHECK(replica.gated.replicate({}, &batch).ok());
  CHECK(replica.end() == primary.end() && replica.stored_epoch() == primary.end().epoch);
}

static void starts_detached_and_writes_nothing() {
  Database d;
  WriteBatch batch = put("k"), empty;
  CHECK(d.set("k").IsAborted() && d.write_in(1).IsAborted());
  CHECK(d.gated.replicate({}, &batch).IsAborted() && !d.gated.may_serve_replicas());
  CHECK(d.gated.write({}, &empty).IsAborted());
  CHECK(d.reopen(d.path).ok() && d.gated.position().kind == tenure::PositionKind::Empty);
}

static void promotion_is_one_synced_batch() {
  Database d;
  const int syncs = d.disk.syncs;
  d.gated.promote(7, put("replication id")).value();
  CHECK(d.disk.syncs > syncs && d.has("replication id") && d.gated.may_serve_replicas());
  d.gated.promote(7).value();
  CHECK(d.log().size() == 1 && GatedDB::epoch_of(d.log()[0]) == 7);
  CHECK(d.set("k").IsInvalidArgument());  // The gate is missing.
  for (const uint64_t other : {0, 6, 8}) CHECK(d.write_in(other).IsAborted());
  CHECK(d.reopen(d.path).ok() && d.end() == (LogPosition{7, 2}));
  CHECK(!d.gated.promote(0) && !d.gated.promote(6) && !d.gated.may_serve_replicas());
  d.disk.is_broken = true;
  CHECK(!d.gated.promote(8) && d.write_in(8).IsAborted() && d.end() == (LogPosition{7, 2}));
}

static std::string last_log_data_of_the_host(const WriteBatch& batch) {
  struct : WriteBatch::Handler {
    void LogData(const rocksdb::Slice& blob) override {
      if (!GatedDB::is_stamp(blob)) last = blob.ToString();
    }
    Status MarkNoop(bool) override { return Status::OK(); }
    std::string last;
  } handler;
  CHECK(batch.Iterate(&handler).ok());
  return handler.last;
}

static void log_data_of_a_promotion_marks_each_of_its_batches() {
  Database d;
  d.gated.promote(3, WriteBatch(), "first").value();
  tenure::Permit permit = gate_of(3).enter();
  CHECK(d.set("k", {}, &permit).ok());
  WriteBatch imported = put("k");
  CHECK(imported.PutLogData("another server").ok() && d.write_in(3, imported).ok());
  // Neither an empty batch nor a truncated one may become a record by its mark.
  CHECK(d.write_in(3, WriteBatch()).ok());
  CHECK(d.write_in(3, WriteBatch(std::string(11, '\0'))).IsInvalidArgument());
  d.gated.promote(4, WriteBatch(), "second").value();
  CHECK(d.write_in(4).ok());
  d.gated.promote(5).value();
  CHECK(d.write_in(5).ok());

  // A replica stores the marks of its primary, and not that of its own time as a primary.
  Database replica;
  replica.gated.promote(1, WriteBatch(), "own").value();
  CHECK(replica.reopen(new_path()).ok());
  replica.gated.follow(5);
  for (WriteBatch& batch : d.log()) CHECK(replica.gated.replicate({}, &batch).ok());
  for (const Database* server : {&d, &replica}) {
    std::string marks;
    for (const WriteBatch& batch : server->log()) marks += last_log_data_of_the_host(batch) + ",";
    CHECK(marks == "first,first,first,second,second,,,");
  }
}

static void failure_stops_writes_until_the_database_is_reopened() {
  Database d;
  d.gated.promote(3).value();
  d.disk.is_broken = true;
  CHECK(d.write_in(3).IsIOError() && d.gated.has_failed());
  d.disk.is_broken = false;
  CHECK(d.write_in(3).ToString().find("reopen the database") != std::string::npos);
  CHECK(d.end() == (LogPosition{3, 1}) && d.gated.may_serve_replicas());
  CHECK(d.reopen(d.path).ok() && d.write_in(3).ok());
  // Replicas are not offered an archived WAL, which may have the failed batch.
  rocksdb::VectorLogPtr files;
  CHECK(d.db->GetSortedWalFiles(files).ok());
  for (const auto& file : files) CHECK(file->Type() == rocksdb::kAliveLogFile);
}

static void unknown_column_family_is_rejected_before_it_is_written() {
  Database other, d;
  rocksdb::ColumnFamilyHandle* family = nullptr;
  CHECK(other.db->CreateColumnFamily({}, "extra", &family).ok());
  WriteBatch batch = put("k");
  CHECK(batch.Put(family, "k", "v").ok() && other.db->DestroyColumnFamilyHandle(family).ok());
  const auto replicate = [&](WriteBatch copy) { return d.gated.replicate({}, &copy); };
  d.gated.follow(1);
  CHECK(replicate(batch).IsInvalidArgument() && !d.has("k") && !d.gated.has_failed());
  CHECK(d.gated.position().kind == tenure::PositionKind::Empty);
  CHECK(d.db->CreateColumnFamily({}, "extra", &family).ok());
  d.gated.set_families({family});
  CHECK(replicate(batch).ok());

  // The host drops the family without saying so. The damage outlasts the process.
  CHECK(d.db->DropColumnFamily(family).ok() && d.db->DestroyColumnFamilyHandle(family).ok());
  CHECK(!replicate(batch).ok());
  GatedDB restarted;
  CHECK(restarted.open(d.db.get(), d.db->DefaultColumnFamily()).ok());
  CHECK(restarted.position().kind == tenure::PositionKind::Resyncing);
  CHECK(d.gated.resync(1, [&] { return d.reopen(new_path()); }).ok() && !d.gated.has_failed());
}

// RocksDB would log each of these batches, and then refuse a record or not count it.
static void bad_request_is_rejected_before_it_is_logged() {
  Database primary, replica;
  std::vector<rocksdb::ColumnFamilyHandle*> families;
  const auto family = [&](const std::string& settings) -> rocksdb::ColumnFamilyHandle* {
    rocksdb::ColumnFamilyOptions options;
    // Older releases lack some options.
    if (!GetColumnFamilyOptionsFromString(rocksdb::ConfigOptions(), {}, settings, &options).ok())
      return nullptr;
    for (Database* d : {&replica, &primary})
      CHECK(d->db->CreateColumnFamily(options, settings, &families.emplace_back()).ok());
    return families.back();
  };
  auto* const merging = family("merge_operator=put");
  auto* const reversed = family("comparator=rocksdb.ReverseBytewiseComparator");
  auto* const plain_table = family("table_factory=PlainTable");
  auto* const ingest_only = family("disallow_memtable_writes=true");
  CHECK(merging && reversed && plain_table && (ingest_only || ROCKSDB_MAJOR < 11));
  GatedDB::Families own[2];
  for (size_t i = 0; i < families.size(); i++) own[i % 2].push_back(families[i]);
  replica.gated.set_families(own[0]);
  primary.gated.set_families(own[1]);
  primary.gated.promote(1).value();
  replica.gated.follow(1);
  CHECK(replica.gated.replicate({}, &primary.log()[0]).ok());

  std::vector<WriteBatch> bad;
  const auto next = [&]() -> WriteBatch& { return bad.emplace_back(put("head")); };
  CHECK(next().DeleteRange("q7", "q3").ok() && next().DeleteRange("q7", "q7").ok());
  CHECK(next().DeleteRange(reversed, "q3", "q7").ok() && next().Merge("k", "v").ok());
  CHECK(next().DeleteRange(plain_table, "q3", "q7").ok());
  if (ingest_only) {
    // Put() refuses this family, but a batch can also arrive as bytes.
    WriteBatch other;
    CHECK(other.Put(merging, "k", "v").ok());
    std::string bytes = other.Data();
    bytes.at(13) = static_cast<char>(ingest_only->GetID());  // after the header and the tag
    bad.emplace_back(bytes);
  }
  for (WriteBatch& batch : bad) {
    CHECK(primary.write_in(1, batch).IsInvalidArgument());
    CHECK(replica.gated.replicate({}, &batch).IsInvalidArgument());
    for (const Database* d : {&primary, &replica})
      CHECK(!d->has("head") && !d->gated.has_failed() && d->log().size() == 1);
  }

  WriteBatch good = put("head");
  CHECK(good.Merge(merging, "k", "v").ok());
  // The transaction databases reject every range themselves.
  if (g_kind == Kind::Plain)
    CHECK(good.DeleteRange("q3", "q7").ok() && good.DeleteRange(reversed, "q7", "q3").ok());
  CHECK(primary.write_in(1, good).ok() && replica.gated.replicate({}, &primary.log()[1]).ok());
  CHECK(replica.has("head") && replica.end() == primary.end());
  for (rocksdb::ColumnFamilyHandle* handle : families) delete handle;
}

static void bad_requests_are_no_sign_of_a_hang() {
  Primary primary("1000");
  tenure::Permit long_request = primary.enter();
  for (const uint64_t start = now_ms(); now_ms() - start < 3000;
       std::this_thread::sleep_for(50ms)) {
    WriteBatch batch;
    CHECK(batch.Merge("k", "v").ok() && primary.host->gated.write({}, &batch).IsInvalidArgument());
    CHECK(!primary.reports("writes do not finish"));
  }
  CHECK(primary.host->gated.finish(long_request) == tenure::Verdict::Held);
}

// Each option that open() accepts must leave a WAL that replicas can follow, also after a restart.
static void options_are_rejected_or_replicate() {
  const std::pair<const char*, bool> table[] = {
      {"enable_pipelined_write=true", true},
      {"two_write_queues=true", true},
      {"recycle_log_file_num=2", true},
      {"wal_compression=kZSTD", true},
      {"avoid_flush_during_recovery=true", true},
      {"enable_blob_files=true", true},
      {"persist_stats_to_disk=true", false},
#if ROCKSDB_MAJOR * 100 + ROCKSDB_MINOR >= 1108
      {"async_wal_precreate=true", true},
      {"track_and_verify_wals=true", true},
      {"background_close_inactive_wals=true", true},
      {"enable_blob_files=true;enable_blob_direct_write=true;allow_concurrent_memtable_write=false",
       false},
#endif
  };
  for (const auto& [settings, is_accepted] : table) {
    fprintf(stderr, "options %s\n", settings);
    Database d(is_accepted ? settings : "");
    d.extra_options = settings;
    if (!is_accepted) {
      CHECK(d.reopen(new_path()).IsNotSupported());
      continue;
    }
    d.gated.promote(1).value();
    CHECK(d.write_in(1).ok() && d.db->Flush({}).ok() && d.write_in(1).ok());
    CHECK(d.reopen(d.path).ok() && d.write_in(1).ok() && d.end() == (LogPosition{1, 4}));
    check_replicates(d);
  }
}

static void older_copy_is_announced_to_tenure() {
  using tenure::PositionKind;
  const auto d = std::make_shared<Database>();
  const auto copy = [&] {
    const std::string path = new_path();
    rocksdb::Checkpoint* checkpoint = nullptr;
    CHECK(rocksdb::Checkpoint::Create(d->db.get(), &checkpoint).ok());
    CHECK(std::unique_ptr<rocksdb::Checkpoint>(checkpoint)->CreateCheckpoint(path).ok());
    return path;
  };
  d->gated.promote(1).value();
  const std::string older = copy();
  CHECK(d->write_in(1).ok());
  const std::string equal = copy();
  d->gated.follow(1);
  CHECK(d->gated.resync(1, [&] { return d->reopen(equal); }).ok());
  CHECK(d->gated.position().kind == PositionKind::At);
  CHECK(d->gated.resync(1, [&] { return d->reopen(older); }).ok());
  CHECK(d->end() == (LogPosition{1, 1}) && d->gated.position().kind == PositionKind::Resyncing);
  CHECK(d->gated.position().kind == PositionKind::At);

  // The host's own calls have not kept the news from Tenure.
  tenure::Node node = tenure::Node::open().value();
  tenure::ReplicaOptions options;
  options.address = "a:1";
  tenure::Replica replica = tenure::Replica::open(node, "g", d, options).value();
  replica.start().value();
  WAIT_UNTIL(d->resyncing_reports == 1);
}

static void slow_read_delays_no_change_of_role() {
  Database d;
  d.gated.follow(1);
  std::atomic<bool> is_done{false};
  const Status status = d.gated.read([&](rocksdb::DB&) {
    std::thread other([&] {
      d.gated.detach();
      d.gated.promote(2).value();
      is_done = d.write_in(2).ok() && d.gated.read([](auto&) { return Status(); }).ok();
    });
    WAIT_UNTIL(is_done);
    other.join();
    return Status();
  });
  CHECK(status.ok());
}

static void resync_behind_a_slow_read_delays_no_change_of_role() {
  Database d;
  d.gated.follow(1);
  const auto nothing = [](auto&...) { return Status(); };
  std::thread resync;
  const Status status = d.gated.read([&](rocksdb::DB&) {
    resync = std::thread([&] { CHECK(d.gated.resync(1, nothing).IsAborted()); });
    // Either order is valid. The pause makes it likely that the resync is already waiting.
    std::this_thread::sleep_for(50ms);
    std::thread([&] { d.gated.promote(2).value(); }).join();
    return Status();
  });
  resync.join();
  CHECK(status.ok() && d.gated.read(nothing).ok());
}

static void permit_of_another_gate_is_rejected() {
  Database d;
  d.gated.set_gate(gate_of(1));
  CHECK(d.write_in(2).IsInvalidArgument() && d.gated.epoch() == 0 && d.write_in(1).ok());
}

static void what_cannot_be_replicated_is_rejected() {
  rocksdb::Options options;
  options.create_if_missing = true;
  rocksdb::DBWithTTL* with_ttl = nullptr;
  CHECK(rocksdb::DBWithTTL::Open(options, new_path(), &with_ttl).ok());
  options.wal_recovery_mode = rocksdb::WALRecoveryMode::kSkipAnyCorruptedRecords;
  rocksdb::DB* const lenient = open_plain(options, new_path()).release();
  for (rocksdb::DB* db : {static_cast<rocksdb::DB*>(with_ttl), lenient}) {
    CHECK(GatedDB().open(db, db->DefaultColumnFamily()).IsNotSupported());
    delete db;
  }
  Database d;
  d.gated.promote(1).value();
  WriteBatch marker;
  CHECK(marker.PutLogData("for the replicas").ok());
  CHECK(d.write_in(1, marker).IsNotSupported());
}

static void writes_are_synced_as_the_group_promises() {
  Primary primary;
  Database& d = *primary.host;
  const auto syncs = [](Database& database, auto write) {
    const int before = database.disk.syncs;
    CHECK(write().ok());
    return database.disk.syncs > before;
  };
  CHECK(primary.reports(R"("buffered")") && !syncs(d, [&] { return d.set("k"); }));
  const int before = d.disk.syncs;
  primary.replica->set_persistence("fsync").value();
  WAIT_UNTIL(primary.reports(R"("fsync")") && d.disk.syncs > before);
  CHECK(syncs(d, [&] { return d.set("k"); }));

  Database replica;
  replica.gated.set_gate(primary.replica->gate());
  replica.gated.follow(d.end().epoch);
  for (WriteBatch& batch : d.log())
    CHECK(syncs(replica, [&] { return replica.gated.replicate({}, &batch); }));
}

static void stall_is_a_failed_write() {
  if (g_kind != Kind::Plain) return;
  Primary primary("1000");
  Database& d = *primary.host;
  rocksdb::FlushOptions flush;
  flush.wait = false;
  flush.allow_write_stall = true;
  CHECK(d.db->PauseBackgroundWork().ok());
  for (int i = 0; i < 2; i++) CHECK(d.set("k").ok() && d.db->Flush(flush).ok());
  rocksdb::WriteOptions impatient;
  impatient.no_slowdown = true;
  CHECK(d.set("k", impatient).IsTryAgain());
  WAIT_UNTIL(!d.set("k", impatient).ok() && primary.reports("writes fail in storage"));
  CHECK(d.db->ContinueBackgroundWork().ok());
  WAIT_UNTIL(d.set("k", impatient).ok());
}

static void what_bypasses_the_wal_is_rejected() {
  for (int i = 0; i < 3; i++) {
    rocksdb::Options options;
    options.create_if_missing = true;
    options.unordered_write = i == 0;
    options.manual_wal_flush = i == 1;
    rocksdb::TransactionDBOptions prepared;
    prepared.write_policy = rocksdb::WRITE_PREPARED;
    rocksdb::DB* plain = nullptr;
    rocksdb::TransactionDB* transactional = nullptr;
    if (i < 2)
      plain = open_plain(options, new_path()).release();
    else
      CHECK(rocksdb::TransactionDB::Open(options, prepared, new_path(), &transactional).ok());
    const std::unique_ptr<rocksdb::DB> db(i < 2 ? plain : transactional);
    CHECK(GatedDB().open(db.get(), db->DefaultColumnFamily()).IsNotSupported());
  }
  Database d;
  d.gated.promote(1).value();
  WriteBatch cut = put("k"), full(0, 20);
  cut.MarkWalTerminationPoint();
  CHECK(d.write_in(1, cut).IsNotSupported());
  CHECK(full.Put("k", "v").ok() && d.write_in(1, full).IsInvalidArgument());
}

static void reader_leaves_the_files_of_the_owner_alone() {
  Database owner;
  const std::string path = owner.db->GetName(), marker = path + "/TENURE_FAILED";
  const rocksdb::Options options;
  CHECK(rocksdb::WriteStringToFile(options.env, "", marker).ok());
  for (const bool is_secondary : {false, true}) {
    const auto reader = opened_by([&](auto* out) {
      return is_secondary ? rocksdb::DB::OpenAsSecondary(options, path, new_path(), out)
                          : rocksdb::DB::OpenForReadOnly(options, path, out);
    });
    CHECK(GatedDB().open(reader.get(), reader->DefaultColumnFamily()).IsNotSupported());
    CHECK(options.env->FileExists(marker).ok());
  }
}

static void role_changes_without_an_epoch_do_not_block() {
  Database primary, d;
  primary.gated.promote();
  d.gated.promote();
  CHECK(primary.write_in(0).ok() && primary.write_in(0).ok() && d.write_in(0).ok());
  std::thread writer = d.disk.stall([&] { CHECK(d.write_in(0).ok()); });
  d.gated.follow();
  // The late write takes this batch's sequence number.
  std::thread applier([&] { CHECK(d.gated.replicate({}, &primary.log()[1]).IsInvalidArgument()); });
  std::this_thread::sleep_for(20ms);
  d.disk.is_stalled = false;
  d.gated.wait_for_writes();
  CHECK(d.end().offset == 2);
  writer.join();
  applier.join();
}

static void detach_waits_for_a_late_write() {
  Database d;
  d.gated.promote(3).value();
  std::thread writer = d.disk.stall([&] { CHECK(d.write_in(3).ok()); });
  CHECK(d.end() == (LogPosition{3, 1}));
  std::thread detacher([&] {
    d.gated.detach();
    CHECK(d.end() == (LogPosition{3, 2}));
  });
  WAIT_UNTIL(!d.gated.may_serve_replicas());
  CHECK(d.write_in(3, put("later")).IsAborted());
  // Gives a detach() that does not wait the time to fail.
  std::this_thread::sleep_for(20ms);
  d.disk.is_stalled = false;
  writer.join();
  detacher.join();
}

static void position_is_one_pair() {
  Database d;
  std::thread promoter([&] {
    for (uint64_t epoch = 1; epoch <= 500; epoch++) d.gated.promote(epoch).value();
  });
  for (LogPosition end; end.epoch < 500; end = d.end()) CHECK(end.epoch == end.offset);
  promoter.join();
}

static void epochs_never_decrease_in_the_log() {
  Database d;
  d.gated.promote();
  std::vector<std::thread> writers;
  for (const char* key : {"a", "b", "c"}) {
    writers.emplace_back([&d, key] {
      for (uint64_t i = 10; i < 500; i++) {
        const Status status = d.write_in(i / 10, put(key));
        CHECK(status.ok() || status.IsAborted());
      }
    });
  }
  for (std::thread& writer : writers) writer.join();
  CHECK(d.write_in(48).IsAborted() && d.write_in(50, WriteBatch()).ok() && d.end().epoch == 50);
  check_replicates(d);
}

static void batch_cannot_damage_the_epoch_record() {
  Database other, d;
  other.gated.promote(9).value();
  std::vector<WriteBatch> batches = {other.log()[0], put(std::string(GatedDB::kEpochKey))};
  CHECK(batches.emplace_back().Delete(GatedDB::kEpochKey).ok());
  // RocksDB's transaction databases have neither range deletions nor wide columns.
  if (g_kind == Kind::Plain) {
    CHECK(batches.emplace_back().DeleteRange("", "\xff").ok());
    WriteBatch& wide = batches.emplace_back();
    CHECK(wide.PutEntity(d.db->DefaultColumnFamily(), GatedDB::kEpochKey, {{"c", "v"}}).ok());
  }
  d.gated.promote();
  for (const auto& [epoch, stored] : {std::pair{0u, 0u}, {3, 3}, {0, 3}}) {
    for (const WriteBatch& batch : batches)
      CHECK(d.write_in(epoch, batch).ok() && d.stored_epoch() == stored);
  }
  check_replicates(d);
  CHECK(d.reopen(d.path).ok() && d.write_in(2).IsAborted());
  CHECK(d.db->Put({}, GatedDB::kEpochKey, "garbage").ok() && d.reopen(d.path).IsCorruption());
}

static void replica_rejects_what_does_not_continue_its_log() {
  Database primary, d;
  for (const uint64_t epoch : {4, 5}) {
    primary.gated.promote(epoch).value();
    CHECK(primary.write_in(epoch).ok() && primary.write_in(epoch).ok());
  }
  std::vector<WriteBatch> log = primary.log();
  const auto apply = [&](WriteBatch batch) { return d.gated.replicate({}, &batch, 5); };
  d.gated.follow(6);
  CHECK(apply(log[0]).IsAborted());
  d.gated.follow(5);
  CHECK(apply(log[0]).ok() && apply(log[0]).IsInvalidArgument());
  CHECK(apply(log[2]).IsInvalidArgument());
  CHECK(apply(log[4]).ToString().find("no epoch record") != std::string::npos);
  CHECK(apply(put(std::string(GatedDB::kEpochKey))).IsInvalidArgument());
  CHECK(apply(WriteBatch(std::string("short"))).IsInvalidArgument());
  rocksdb::WriteOptions no_wal;
  no_wal.disableWAL = true;
  CHECK(d.gated.replicate(no_wal, &log[1]).IsNotSupported());
  for (size_t i = 1; i < 5; i++) CHECK(apply(log[i]).ok());
  CHECK(apply(log[1]).IsAborted() && d.write_in(5).IsAborted());
  d.gated.detach();
  CHECK(apply(log[5]).IsAborted() && d.end() == (LogPosition{5, 5}));
}

static void full_sync_replaces_the_database_under_readers() {
  Database primary, d;
  primary.gated.promote(4, put("k")).value();
  const std::string copy = new_path();
  rocksdb::Checkpoint* checkpoint = nullptr;
  CHECK(rocksdb::Checkpoint::Create(primary.db.get(), &checkpoint).ok());
  CHECK(std::unique_ptr<rocksdb::Checkpoint>(checkpoint)->CreateCheckpoint(copy).ok());
  d.gated.promote(6, put("k")).value();
  d.gated.follow(7);

  std::atomic<bool> is_done{false};
  std::atomic<int> reads{0};
  std::vector<std::thread> readers;
  for (int i = 0; i < 4; i++) {
    readers.emplace_back([&] {
      for (std::string value; !is_done; reads++) {
        const Status status = d.gated.read([&](rocksdb::DB& db) {
          // The reads overlap, so the lock is never free by itself.
          std::this_thread::sleep_for(2ms);
          return db.Get({}, "k", &value);
        });
        CHECK(status.ok() || status.IsAborted());
        if (status.IsAborted()) std::this_thread::sleep_for(1ms);
      }
    });
  }
  WAIT_UNTIL(reads > 8);
  const auto replace = [&] {
    CHECK(d.gated.position().kind == tenure::PositionKind::Resyncing);
    return d.reopen(copy);
  };
  CHECK(d.gated.resync(5, replace).IsAborted() && d.end().epoch == 6);
  CHECK(d.gated.resync(7, replace).ok() && d.end() == primary.end());
  d.gated.detach();
  CHECK(d.gated.resync(7, replace).IsAborted());
  is_done = true;
  for (std::thread& reader : readers) reader.join();
}

static void heartbeats_gate_the_writes() {
  tenure::Node node = tenure::Node::open().value();
  tenure::Gate gate = node.gate("writes", {{"gate.refresh_window_ms", "10000"}}).value();
  Database d;
  d.gated.set_gate(gate);
  tenure::Permit replication = gate.enter(tenure::WriteClass::Replication);
  CHECK(d.set("k").IsAborted() && d.set("k", {}, &replication).IsAborted());
  CHECK(!d.has("k"));

  CHECK(gate.heartbeat({5, 60s, gate.next_nonce().value()}));
  rocksdb::WriteOptions no_wal;
  no_wal.disableWAL = true;
  const int syncs = d.disk.syncs;
  CHECK(d.set("k", no_wal).ok() && d.disk.syncs > syncs && d.stored_epoch() == 5);
  check_replicates(d);
  CHECK(d.set("unlogged", no_wal).ok());

  std::thread writer = d.disk.stall([&] { CHECK(d.set("late").IsIncomplete()); });
  gate.observe(6, "other").value();
  d.disk.is_stalled = false;
  writer.join();
}

static void standalone_server_keeps_its_format() {
  Database d;
  d.gated.set_gate(tenure::GateRef::standalone());
  WriteBatch batch = put("replicated");
  CHECK(d.set("k").ok() && d.gated.replicate({}, &batch).ok() && d.gated.may_serve_replicas());
  CHECK(d.end() == (LogPosition{0, 2}) && !GatedDB::epoch_of(d.log()[0]));
}

static void group_gates_the_writes() {
  Primary primary;
  Database& d = *primary.host;
  CHECK(d.set("k").ok() && GatedDB::epoch_of(d.log().back()) == d.end().epoch);
  rocksdb::WriteOptions no_wal;
  no_wal.disableWAL = true;
  tenure::Permit command = primary.enter();
  CHECK(d.set("a", {}, &command).ok() && d.set("b", no_wal, &command).IsNotSupported());
  CHECK(d.set("c", {}, &command).ok());
  CHECK(d.gated.finish(command) == tenure::Verdict::Held && !d.has("b"));
  CHECK(d.set("k", {}, &command).IsAborted());
  const LogPosition end = d.end();
  WriteBatch empty;
  CHECK(d.gated.write({}, &empty).ok() && d.end() == end && d.gated.end_of_log() == end.offset);
  check_replicates(d);

  // The gate closes while the role remains, as it does for a primary that is partitioned.
  std::thread writer = d.disk.stall([&] { CHECK(d.set("late").IsIncomplete()); });
  primary.node.groups().drop("g", true).value();
  WAIT_UNTIL(!primary.replica->gate().check());
  d.disk.is_stalled = false;
  writer.join();
  primary.replica.reset();
  d.gated.promote(d.gated.epoch()).value();
  CHECK(d.set("ungated").IsAborted() && !d.has("ungated"));
}

static void storage_failures_reach_the_group() {
  Primary primary("1000");
  primary.host->disk.is_broken = true;
  const auto is_reported = [&] {
    // A command that writes nothing must not hide the failures.
    CHECK(primary.enter().finish_observed(0, 60s) == tenure::Verdict::Held);
    tenure::Permit command = primary.enter();
    CHECK(!primary.host->set("k", {}, &command).ok());
    CHECK(command.finish_observed(0, 60s) == tenure::Verdict::Uncertain);
    return primary.reports("writes fail in storage");
  };
  WAIT_UNTIL(is_reported());
}

static void transactions_that_cannot_commit() {
  if (g_kind == Kind::Plain) return;
  Primary primary;
  Database& d = *primary.host;
  const Database::Transaction failing = d.begin(), late = d.begin(), read_only = d.begin();
  CHECK(failing->Put("k", "x").ok() && late->Put("late", "x").ok());
  if (g_kind == Kind::Optimistic) {
    // A conflict is no storage failure, so the command may retry under the same permit.
    tenure::Permit command = primary.enter();
    CHECK(d.set("k").ok() && d.gated.commit(failing.get(), command.borrow()).IsBusy());
    CHECK(d.set("k", {}, &command).ok() && d.gated.finish(command) == tenure::Verdict::Held);
  } else {
    CHECK(failing->SetName("xid").ok() && failing->Prepare().ok());
    WriteBatch prepared = *failing->GetWriteBatch()->GetWriteBatch();
    CHECK(d.gated.write({}, &prepared).IsNotSupported());
    CHECK(d.gated.commit(failing.get()).IsNotSupported() && failing->Rollback().ok());
    CHECK(d.gated.has_failed() && d.set("never replicated").IsIOError());
  }
  primary.replica.reset();
  CHECK(d.gated.commit(late.get()).IsAborted() && late->Rollback().ok() && !d.has("late"));
  CHECK(d.gated.commit(read_only.get()).IsAborted() && read_only->Rollback().ok());
}

static void transaction_does_not_survive_a_time_as_replica() {
  if (g_kind == Kind::Plain) return;
  Database d;
  d.gated.set_gate(tenure::GateRef::standalone());
  const Database::Transaction old = d.begin();
  CHECK(old->Put("k", "old").ok());
  d.gated.follow();
  WriteBatch batch = put("k");
  CHECK(d.gated.replicate({}, &batch).ok());
  d.gated.promote();
  CHECK(d.gated.commit(old.get()).IsAborted() && old->Rollback().ok());
  WAIT_UNTIL(d.set("k").ok());
}

// The table in docs/reference/rocksdb.md.
static void some_paths_change_data_without_a_sequence_number() {
  if (g_kind != Kind::Plain) return;
  Database d;
  d.gated.promote(1, put("expired")).value();
  const LogPosition end = d.end();
  rocksdb::CompactRangeOptions all;
  all.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
  CHECK(d.db->CompactRange(all, nullptr, nullptr).ok() && !d.has("expired"));
  const std::string file = new_path();
  rocksdb::SstFileWriter writer({}, {});
  CHECK(writer.Open(file).ok() && writer.Put("zz", "v").ok() && writer.Finish().ok());
  CHECK(d.db->IngestExternalFile({file}, {}).ok() && d.has("zz"));
  CHECK(DeleteFilesInRange(d.db.get(), d.db->DefaultColumnFamily(), nullptr, nullptr).ok());
  CHECK(!d.has("zz") && d.end() == end);
}

int main(int argc, char** argv) {
  CHECK(argc == 2);
  g_directory = argv[1];
  what_bypasses_the_wal_is_rejected();
  reader_leaves_the_files_of_the_owner_alone();
  what_cannot_be_replicated_is_rejected();
  permit_of_another_gate_is_rejected();
  bad_requests_are_no_sign_of_a_hang();
  options_are_rejected_or_replicate();
  older_copy_is_announced_to_tenure();
  for (const Kind kind : {Kind::Plain, Kind::Pessimistic, Kind::Optimistic}) {
    g_kind = kind;
    fprintf(stderr, "database kind %d\n", static_cast<int>(kind));
    starts_detached_and_writes_nothing();
    promotion_is_one_synced_batch();
    log_data_of_a_promotion_marks_each_of_its_batches();
    failure_stops_writes_until_the_database_is_reopened();
    unknown_column_family_is_rejected_before_it_is_written();
    bad_request_is_rejected_before_it_is_logged();
    slow_read_delays_no_change_of_role();
    resync_behind_a_slow_read_delays_no_change_of_role();
    writes_are_synced_as_the_group_promises();
    stall_is_a_failed_write();
    role_changes_without_an_epoch_do_not_block();
    detach_waits_for_a_late_write();
    position_is_one_pair();
    epochs_never_decrease_in_the_log();
    batch_cannot_damage_the_epoch_record();
    replica_rejects_what_does_not_continue_its_log();
    full_sync_replaces_the_database_under_readers();
    heartbeats_gate_the_writes();
    standalone_server_keeps_its_format();
    group_gates_the_writes();
    storage_failures_reach_the_group();
    transactions_that_cannot_commit();
    transaction_does_not_survive_a_time_as_replica();
    some_paths_change_data_without_a_sequence_number();
  }
}
