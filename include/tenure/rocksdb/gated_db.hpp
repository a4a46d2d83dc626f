/// @file
/// GatedDB: the write path, the role and the log position of a server on RocksDB.
///
///     gated.open(db, family);                 // after DB::Open()
///     gated.set_gate(replica.gate());         // before replica.start()
///     status = gated.write(options, &batch);  // in place of db->Write()
///
/// One key, the *epoch record*, stores the highest epoch in the database. It is part of the first
/// batch of each epoch, so replicas receive it with the log. Each batch also has a *stamp*: its
/// epoch as LogData, which reaches the write-ahead log (WAL) but consumes no sequence number.
///
/// This header needs RocksDB, so tenure.hpp does not include it. docs/reference/rocksdb.md lists
/// the write paths that bypass the class.
///
/// This API is stable as source code: a program keeps compiling and working within a series.
#ifndef TENURE_ROCKSDB_GATED_DB_HPP
#define TENURE_ROCKSDB_GATED_DB_HPP

#include <rocksdb/compaction_filter.h>
#include <rocksdb/db.h>
#include <rocksdb/table.h>
#include <rocksdb/utilities/transaction.h>
#include <rocksdb/utilities/write_batch_with_index.h>

#include <algorithm>
#include <atomic>
#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <string_view>
#include <vector>

#include "../fence.hpp"
#include "../replica.hpp"

namespace tenure {

/// Gates and fences the writes to one RocksDB database. Thread-safe. Writes of one epoch run
/// concurrently, so RocksDB can group their commits. A new object is detached.
///
/// This is not a `rocksdb::StackableDB`, because `Transaction::Commit()` would silently bypass one.
class GatedDB {
 public:
  /// Key of the epoch record. If a batch overwrites or deletes it, the same batch restores it.
  static constexpr std::string_view kEpochKey = "!tenure/epoch";
  /// Prefix of a stamp, which continues with the epoch as eight little-endian bytes. It is short
  /// because RocksDB checksums it on every write. If a batch has several stamps, the last counts.
  static constexpr std::string_view kStampPrefix = "TnE1";

  using Families = std::vector<rocksdb::ColumnFamilyHandle*>;

  /// Starts using a database, and reads its epoch record. Writes no record, and keeps the role.
  /// Returns `NotSupported` if the database is read-only, or if the sequence number would not
  /// describe the WAL or the data.
  /// @param db A `DB` or a transaction database. It must stay open until close().
  /// @param family Holds the epoch record, so its compaction filter must keep that key.
  /// @param families See set_families().
  rocksdb::Status open(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family,
                       const Families& families = {}) {
    if (rocksdb::Status status = check_options(db); !status.ok()) return status;
    if (const char* reason = FamilyRules(*db, family).unwritable)
      return rocksdb::Status::NotSupported(reason);
    uint64_t epoch = 0;
    if (rocksdb::Status status = stored_epoch(db, family, &epoch); !status.ok()) return status;
    if (rocksdb::Status status = recover_from_failure(db); !status.ok()) return status;
    close();
    const std::lock_guard lock(mutex_);
    db_ = db;
    family_ = family;
    describe_families(families);
    epoch_ = epoch;
    if (LogPosition{epoch, db->GetLatestSequenceNumber()} < closed_at_)
      owes_resyncing_.to_anyone = owes_resyncing_.to_tenure = true;
    health_ = has_marker(db, Health::Damaged) ? Health::Damaged : Health::Sound;
    has_unsynced_ = db->GetLatestSequenceNumber() != 0;
    is_open_ = true;
    return rocksdb::Status::OK();
  }

  /// Waits for the calls in progress, after which the host may destroy the database. Until the next
  /// open(), the position is *resyncing*, and reads and writes return `Aborted`.
  void close() {
    const bool was_open = is_open_.exchange(false);
    {
      const std::lock_guard wait(readers_);
    }
    const std::lock_guard lock(mutex_);
    if (!was_open) return;
    closed_at_ = {epoch_, db_->GetLatestSequenceNumber()};
    store_marker();
  }

  /// Names the column families that batches may write, besides the default one and that of the
  /// epoch record. Call it after creating a family, and before dropping one. Any other batch is
  /// rejected, because RocksDB would log it and then apply only a part of it.
  void set_families(const Families& families) {
    const std::lock_guard lock(mutex_);
    if (is_open_) describe_families(families);
  }

  /// Sets the gate. Call it once, before Replica::start() or any other change of role. Outside a
  /// replica group, the database accepts both local and replicated writes until that change.
  /// @param gate A plain gate, that of a replica group, or GateRef::standalone().
  /// @param timeout Maximum time that a write waits for the replicas.
  void set_gate(GateRef gate, milliseconds timeout = default_write_timeout) {
    timeout_ = timeout;
    gate_ = gate;
    if (gate.ref() != nullptr && !gate.in_group()) role_ = Role::Any;
  }

  /// Implements ReplicaHost::position(): returns log_position(), but *resyncing* once after open()
  /// has replaced the database with an older copy. Tenure might otherwise not notice that the copy
  /// lacks writes that this server has confirmed.
  Position position() const {
    const Position current = log_position();
    // A call that the host makes for its own purposes must not keep the news from Tenure.
    const bool is_owed = owes_resyncing_.to_anyone.exchange(false);
    const bool is_news =
        detail::is_reporting_position ? owes_resyncing_.to_tenure.exchange(false) : is_owed;
    return is_news ? Position::resyncing() : current;
  }

  /// Returns the epoch and the latest sequence number, read as one pair, for the host's own
  /// replication. In an `fsync` group, it covers only what is synced. The position is *resyncing*
  /// from the time that a replicated batch has been applied in part until the next resync().
  Position log_position() const {
    for (;; sync_backlog()) {
      const std::shared_lock lock(mutex_);
      if (!is_open_) return Position::resyncing();
      store_marker();
      if (health_ == Health::Damaged) return Position::resyncing();
      const uint64_t sequence = db_->GetLatestSequenceNumber();
      if (sequence == 0) return Position::empty();
      if (!has_unsynced_ || !gate_.load().requires_sync()) return Position::at(epoch_, sequence);
      if (has_failed()) return Position::unknown();
    }
  }

  /// Returns an offset that covers all that has been read or written so far. In an `fsync` group,
  /// it is on disk. There is none while the database is closed or has_failed().
  std::optional<uint64_t> end_of_log() const {
    for (;; sync_backlog()) {
      const std::shared_lock lock(mutex_);
      if (!is_open_) return std::nullopt;
      const uint64_t sequence = db_->GetLatestSequenceNumber();
      if (has_failed()) return std::nullopt;
      if (!has_unsynced_ || !gate_.load().requires_sync()) return sequence;
    }
  }

  /// Ends the permit of a request that has read from this database, or has lent the permit to
  /// write() or commit(). Send its reply, even an error, only after Verdict::Held.
  [[nodiscard]] Verdict finish(Permit& permit) const {
    if (const std::optional<uint64_t> end = end_of_log())
      return permit.finish_observed(*end, timeout_);
    permit.leave();
    return Verdict::Uncertain;
  }

  /// Returns the highest epoch in the database, or 0 if it has none. Never blocks.
  uint64_t epoch() const noexcept { return epoch_; }

  /// Returns whether the role allows the server to send its log or a checkpoint. Never blocks.
  bool may_serve_replicas() const noexcept { return has_role(Role::Primary); }

  /// Returns whether a write of an epoch has failed in storage. All writes then fail until the next
  /// open(): RocksDB would reuse the sequence numbers of a batch that may be in the WAL, and
  /// replicas would receive that batch instead of an acknowledged one. Never blocks.
  bool has_failed() const noexcept { return health_ != Health::Sound; }

  /// Tests whether the disk has room again for a reopening, which flushes the memtables. Writes,
  /// syncs and deletes a file of that size. Call it periodically while has_failed().
  rocksdb::Status probe_storage() {
    return read([](rocksdb::DB& db) {
      uint64_t size = 0;
      db.GetAggregatedIntProperty(rocksdb::DB::Properties::kSizeAllMemTables, &size);
      const std::string path = db.GetName() + "/TENURE_PROBE";
      const std::string data(size + (1 << 20), '\xff');
      const rocksdb::Status status = rocksdb::WriteStringToFile(db.GetEnv(), data, path, true);
      return status.ok() ? db.GetEnv()->DeleteFile(path) : status;
    });
  }

  /// Rejects all further writes, and waits for those in progress and for a resync(). Afterwards,
  /// the position does not change.
  void detach() { set_role(Role::Detached, std::nullopt); }

  /// Like detach(), but then accepts replicate() and resync().
  /// @param epoch The argument of ReplicaHost::follow().
  void follow(uint64_t epoch) { set_role(Role::Replica, epoch); }

  /// Implements ReplicaHost::promote(): detaches, writes and syncs the epoch record, and then
  /// accepts the local writes of that epoch. After an error, the database is detached.
  /// @param epoch The argument of the callback.
  /// @param records The host's own records, such as a new replication ID. They are in the same
  ///   batch as the epoch record, and are written again if the call is repeated.
  /// @param log_data Unless it is empty, that batch and every local batch until the next promotion
  ///   get it as LogData, after their own entries and before the stamp. Use it if the host marks
  ///   each batch with its replication ID.
  Result<void> promote(uint64_t epoch, rocksdb::WriteBatch records = rocksdb::WriteBatch(),
                       std::string log_data = {}) {
    if (epoch == 0) return Error(Status::InvalidArgument, "cannot promote: epochs start at 1");
    const std::lock_guard change(role_mutex_);
    role_ = Role::Detached;
    const std::lock_guard lock(mutex_);
    last_writer_ = Role::Primary;
    log_data_ = std::move(log_data);
    const rocksdb::Status status = is_open_ ? append_locked({{}, &records}, epoch) : closed();
    if (!status.ok()) return Error(Status::Io, "cannot promote: " + status.ToString());
    role_epoch_ = epoch;
    role_ = Role::Primary;
    return {};
  }

  /// Outside a replica group, accepts local writes instead of replicated ones. The first write of
  /// each epoch stores the epoch record. Never blocks, so the thread that serves heartbeats may
  /// call it.
  void promote() noexcept { role_ = Role::Primary; }

  /// Outside a replica group, accepts replicated writes instead of local ones. Never blocks. Call
  /// wait_for_writes() before reading the position from which replication continues.
  void follow() noexcept { role_ = Role::Replica; }

  /// Waits for the writes that are in progress.
  void wait_for_writes() const { const std::lock_guard wait(mutex_); }

  /// Replaces `DB::Write()`. Takes a new permit, appends the stamp to `batch`, writes it, and
  /// finishes the permit. In an `fsync` group, the write is synced whatever the options say. An
  /// empty batch needs its verdict too. A request that reads first must take its own permit before
  /// it reads.
  ///
  /// | Status | Meaning |
  /// |---|---|
  /// | `OK` | The write may be acknowledged. |
  /// | `Aborted` | The gate, the role or a higher epoch has rejected it. Nothing was written. |
  /// | `TryAgain` | RocksDB stalls writes, and `no_slowdown` is set. Nothing was written. |
  /// | `Incomplete` | The outcome is unknown: it may be written, and a failover may discard it. |
  /// | `NotSupported` | Replicas could not receive it, as with `disableWAL` in a group. |
  /// | `InvalidArgument` | RocksDB would log the batch and then not apply all of it. |
  /// | any other | The error of RocksDB. |
  rocksdb::Status write(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch) {
    return write_owned({options, batch});
  }

  /// Like the previous function, under the caller's permit. It ends the borrow, and does not wait
  /// for replicas. `OK` is no verdict: only the owner of the permit may acknowledge the write. Even
  /// an empty batch stores a new epoch.
  rocksdb::Status write(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                        Borrow borrow) {
    return write_borrowed({options, batch}, borrow);
  }

  /// Replaces `Transaction::Commit()`, with the results of write(). That includes a read-only
  /// transaction; to end one on a replica, roll it back. The caller keeps `transaction`, and rolls
  /// it back or deletes it after an error.
  ///
  /// A prepared transaction is `NotSupported`. No replica can read the WAL beyond its record, so
  /// it also counts as a failure; see has_failed().
  /// @param transaction The transaction.
  /// @param borrow If given, the transaction commits under the caller's permit.
  rocksdb::Status commit(rocksdb::Transaction* transaction,
                         std::optional<Borrow> borrow = std::nullopt) {
    if (transaction->GetState() == rocksdb::Transaction::PREPARED) {
      const std::shared_lock lock(mutex_);
      if (is_open_) fail(Health::Failed);
      if (borrow) borrow->storage_failed();
      return two_phase();
    }
    rocksdb::WriteBatch* const batch = transaction->GetWriteBatch()->GetWriteBatch();
    const Write write{*transaction->GetWriteOptions(), batch, transaction};
    return borrow ? write_borrowed(write, *borrow) : write_owned(write);
  }

  /// Applies a batch from the primary's WAL unchanged, so that the sequence numbers stay equal.
  /// Returns `Aborted` if the server does not follow that primary or the batch's epoch is stale,
  /// and `InvalidArgument` if the batch does not continue the local log.
  /// @param options Options.
  /// @param batch The batch.
  /// @param epoch The epoch of the follow() call that started this stream. A host that stops the
  ///   old stream before it calls follow() may omit it.
  rocksdb::Status replicate(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                            std::optional<uint64_t> epoch = std::nullopt) {
    if (!has_role(Role::Replica)) return not_following();
    // No other batch may come between the check of the sequence number and the write.
    const std::lock_guard one_at_a_time(replicate_mutex_);
    const uint64_t stamp = epoch_of(*batch).value_or(0);
    const WriteLock lock(*this, Role::Replica, stamp);
    if (!is_following(epoch)) return not_following();
    if (!is_open_) return closed();
    if (has_failed()) return failed();
    if (options.disableWAL && role_epoch_) return needs_wal();
    BatchReader contents(family_, &families_);
    if (rocksdb::Status status = contents.read(*batch); !status.ok()) return status;
    if (is_stale(stamp)) return stale(stamp);
    if (stamp > epoch_ && contents.record != stamp) {
      return bad_batch("it is the first of epoch " + std::to_string(stamp) +
                       " and has no epoch record");
    }
    if (stamp <= epoch_ && contents.record.value_or(epoch_) != epoch_) {
      return bad_batch("it changes the epoch record within an epoch");
    }
    // A batch begins with its sequence number, which is 0 unless it was read from a WAL.
    const uint64_t first = decode(batch->Data().data());
    const uint64_t next = db_->GetLatestSequenceNumber() + 1;
    if (first != 0 && first != next) {
      return bad_batch("it starts at sequence " + std::to_string(first) +
                       ", but the log continues at " + std::to_string(next));
    }
    // A TransactionDB would wait for row locks, and cannot parse the batches of its own WAL.
    const rocksdb::Status status = store(db_->GetRootDB(), {options, batch}, stamp);
    replicated_at_ = Clock::now();
    // RocksDB stops in the middle of a batch that names a column family that was dropped. Newer
    // releases then keep the sequence number, although the memtable has a part of the batch.
    if (!status.ok() && (db_->GetLatestSequenceNumber() >= next ||
                         status.ToString().find("Invalid column family") != std::string::npos)) {
      fail(Health::Damaged);
    }
    return status;
  }

  /// Installs a full sync, unless the server no longer follows the primary that has sent it. Calls
  /// close(), and then returns the `rocksdb::Status` of `replace()`, which replaces the database
  /// and calls open(). A change of role waits for it. `epoch` is as in replicate().
  template <class F>
  rocksdb::Status resync(std::optional<uint64_t> epoch, F replace) {
    std::unique_lock change(role_mutex_);
    if (!is_following(epoch)) return not_following();
    // Wait for slow reads without the lock, so that they do not delay a change of role.
    pending_resyncs_++;
    change.unlock();
    {
      const std::lock_guard wait(readers_);
    }
    change.lock();
    const bool is_wanted = is_following(epoch);
    if (is_wanted) close();
    pending_resyncs_--;
    if (!is_wanted) return not_following();
    const rocksdb::Status status = replace();
    if (!status.ok() || health_ != Health::Damaged) return status;
    // The new files are in the old directory.
    const std::lock_guard lock(mutex_);
    health_ = Health::Sound;
    return db_->GetEnv()->DeleteFile(marker_path(db_, Health::Damaged));
  }

  /// Returns the `rocksdb::Status` of `reader(rocksdb::DB&)`, during which the database is not
  /// closed. The role and the epoch may change meanwhile. `reader` must not call read(), close() or
  /// resync(), and must not change the role.
  template <class F>
  rocksdb::Status read(F reader) const {
    if (!is_readable()) return closed();
    const std::shared_lock lock(readers_);
    return is_readable() ? reader(*db_) : closed();
  }

  /// Returns whether a write's status means that the disk has failed. A conflict or a bad request
  /// does not, or clients could cause a failover.
  static bool is_storage_failure(const rocksdb::Status& status) {
    return status.IsIOError() || status.IsCorruption() ||
           status.severity() != rocksdb::Status::kNoError;
  }

  /// Returns whether a write's status means that the request was at fault. Its permit then needs
  /// finish(), because a dropped permit counts as a sign that the storage hangs.
  static bool is_bad_request(const rocksdb::Status& status) {
    return status.IsInvalidArgument() || status.IsNotSupported();
  }

  /// Reads the epoch record of any database, such as a checkpoint. Sets `epoch` to 0 without one.
  static rocksdb::Status stored_epoch(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family,
                                      uint64_t* epoch) {
    std::string record;
    const rocksdb::Status status = db->Get(rocksdb::ReadOptions(), family, kEpochKey, &record);
    if (!status.ok() && !status.IsNotFound()) return status;
    const Result<uint64_t> stored = read_epoch(record);
    if (!stored) return rocksdb::Status::Corruption(stored.error().message());
    *epoch = *stored;
    return rocksdb::Status::OK();
  }

  /// Returns the epoch in a batch's stamp, if it has one.
  static std::optional<uint64_t> epoch_of(const rocksdb::WriteBatch& batch) {
    BatchReader contents(nullptr);
    return contents.read(batch).ok() ? contents.stamp : std::nullopt;
  }

  /// Returns whether a LogData entry is a stamp, which the host's own handlers must skip.
  static bool is_stamp(const rocksdb::Slice& blob) {
    return blob.size() == kStampSize && blob.starts_with(kStampPrefix);
  }

 private:
  static constexpr size_t kStampSize = kStampPrefix.size() + sizeof(uint64_t);

  using Clock = std::chrono::steady_clock;

  enum class Role { Detached, Replica, Primary, Any };
  // A damaged database has a sequence number that does not describe its data.
  enum class Health { Sound, Failed, Damaged };

  struct Write {
    rocksdb::WriteOptions options;
    rocksdb::WriteBatch* batch;
    // If set, `batch` belongs to this transaction.
    rocksdb::Transaction* transaction = nullptr;
  };

  // A shared mutex whose waiting writer blocks new readers. With glibc's default, overlapping reads
  // or writes could keep a change of role waiting forever.
  class FairMutex {
   public:
    void lock() {
      const std::lock_guard first(turnstile_);
      is_awaited_ = true;
      inner_.lock();
      is_awaited_ = false;
    }
    void unlock() { inner_.unlock(); }
    void lock_shared() {
      if (is_awaited_) const std::lock_guard wait(turnstile_);
      inner_.lock_shared();
    }
    void unlock_shared() { inner_.unlock_shared(); }

   private:
    std::shared_mutex inner_;
    std::mutex turnstile_;
    std::atomic<bool> is_awaited_{false};
  };

  // Exclusive for the first write of a role or an epoch, so that no earlier write comes after it.
  class WriteLock {
   public:
    WriteLock(GatedDB& db, Role role, uint64_t epoch) : shared_(db.mutex_) {
      if (role == db.last_writer_ && epoch <= db.epoch_) return;
      shared_.unlock();
      exclusive_ = std::unique_lock(db.mutex_);
      db.last_writer_ = role;
    }

   private:
    std::shared_lock<FairMutex> shared_;
    std::unique_lock<FairMutex> exclusive_;
  };

  // What a column family accepts. RocksDB checks these rules only after it has logged a batch.
  struct FamilyRules {
    FamilyRules(rocksdb::DB& db, rocksdb::ColumnFamilyHandle* family)
        : id(family->GetID()), comparator(family->GetComparator()) {
      const rocksdb::Options options = db.GetOptions(family);
      can_merge = options.merge_operator != nullptr;
      can_delete_range = options.table_factory->IsDeleteRangeSupported();
      if (is_ingest_only(options, 0)) unwritable = "unset disallow_memtable_writes";
      // The WAL would refer to blob files that replicas do not have.
      if (writes_blobs_directly(options, 0)) unwritable = "unset enable_blob_direct_write";
    }
    // The first overload of each pair applies if this release of RocksDB has the option.
    template <class Options>
    static auto is_ingest_only(const Options& o, int) -> decltype(o.disallow_memtable_writes) {
      return o.disallow_memtable_writes;
    }
    static bool is_ingest_only(const rocksdb::Options&, long) { return false; }
    template <class Options>
    static auto writes_blobs_directly(const Options& o, int)
        -> decltype(o.enable_blob_direct_write) {
      return o.enable_blob_direct_write;
    }
    static bool writes_blobs_directly(const rocksdb::Options&, long) { return false; }

    uint32_t id;
    const rocksdb::Comparator* comparator;
    bool can_merge, can_delete_range;
    const char* unwritable = nullptr;
  };

  // Finds a batch's stamp, and its effect on the epoch record in `family`, unless that is null.
  // Rejects a record that breaks the rules of `families`, unless that is null.
  class BatchReader : public rocksdb::WriteBatch::Handler {
    using Bytes = const rocksdb::Slice&;

   public:
    explicit BatchReader(rocksdb::ColumnFamilyHandle* family,
                         const std::vector<FamilyRules>* families = nullptr)
        : family_(family), families_(families) {}

    bool has_log_data = false;
    std::optional<uint64_t> stamp;
    // The epoch that the batch leaves in the record, or 0 if it destroys the record.
    std::optional<uint64_t> record;

    rocksdb::Status read(const rocksdb::WriteBatch& batch) {
      const rocksdb::Status status = batch.Iterate(this);
      if (is_two_phase_) return two_phase();
      return status.ok() ? status : bad_batch(status.ToString());
    }

    void LogData(Bytes blob) override {
      has_log_data = true;
      if (is_stamp(blob)) stamp = decode(blob.data() + kStampPrefix.size());
    }
    rocksdb::Status PutCF(uint32_t id, Bytes key, Bytes value) override {
      if (is_record(id, key)) {
        const Result<uint64_t> epoch = read_epoch({value.data(), value.size()});
        record = epoch ? *epoch : 0;
      }
      return check_key(id, key);
    }
    rocksdb::Status DeleteCF(uint32_t id, Bytes key) override {
      if (is_record(id, key)) record = 0;
      return check_key(id, key);
    }
    rocksdb::Status SingleDeleteCF(uint32_t id, Bytes key) override { return DeleteCF(id, key); }
    rocksdb::Status MergeCF(uint32_t id, Bytes key, Bytes) override {
      if (const FamilyRules* rules = find(id); rules != nullptr && !rules->can_merge)
        return rocksdb::Status::NotSupported("Merge needs a merge_operator");
      return DeleteCF(id, key);
    }
#if ROCKSDB_MAJOR > 7 || (ROCKSDB_MAJOR == 7 && ROCKSDB_MINOR >= 8)
    rocksdb::Status PutEntityCF(uint32_t id, Bytes key, Bytes) override {
      return DeleteCF(id, key);
    }
#endif
#if ROCKSDB_MAJOR > 9 || (ROCKSDB_MAJOR == 9 && ROCKSDB_MINOR >= 2)
    rocksdb::Status TimedPutCF(uint32_t id, Bytes key, Bytes, uint64_t) override {
      return DeleteCF(id, key);
    }
#endif
    rocksdb::Status DeleteRangeCF(uint32_t id, Bytes begin, Bytes end) override {
      for (const rocksdb::Slice& key : {begin, end})
        if (rocksdb::Status status = check_key(id, key); !status.ok()) return status;
      const FamilyRules* const rules = find(id);
      if (rules == nullptr) return rocksdb::Status::OK();
      if (!rules->can_delete_range)
        return rocksdb::Status::NotSupported("the table format has no DeleteRange");
      // An empty range gets a sequence number during a recovery, but none when it is written.
      if (rules->comparator->CompareWithoutTimestamp(begin, end) >= 0)
        return rocksdb::Status::InvalidArgument("the range of a DeleteRange is empty or reversed");
      if (is_record(id, kEpochKey) && rules->comparator->Compare(begin, kEpochKey) <= 0 &&
          rules->comparator->Compare(kEpochKey, end) < 0) {
        record = 0;
      }
      return rocksdb::Status::OK();
    }
    // A TransactionDB starts each batch with this marker.
    rocksdb::Status MarkNoop(bool) override { return rocksdb::Status::OK(); }
    rocksdb::Status MarkBeginPrepare(bool) override { return mark_two_phase(); }
    rocksdb::Status MarkEndPrepare(Bytes) override { return mark_two_phase(); }
    rocksdb::Status MarkCommit(Bytes) override { return mark_two_phase(); }
    rocksdb::Status MarkRollback(Bytes) override { return mark_two_phase(); }

   private:
    // RocksDB asserts that the handler of a marker succeeds.
    rocksdb::Status mark_two_phase() {
      is_two_phase_ = true;
      return rocksdb::Status::OK();
    }
    bool is_record(uint32_t id, Bytes key) const {
      return key == kEpochKey && family_ != nullptr && id == family_->GetID();
    }
    const FamilyRules* find(uint32_t id) const {
      if (families_ == nullptr) return nullptr;
      const auto has_id = [id](const FamilyRules& rules) { return rules.id == id; };
      const auto found = std::find_if(families_->begin(), families_->end(), has_id);
      return found == families_->end() ? nullptr : &*found;
    }
    rocksdb::Status check_key(uint32_t id, Bytes key) const {
      if (families_ == nullptr) return rocksdb::Status::OK();
      const FamilyRules* const rules = find(id);
      if (rules == nullptr) {
        return rocksdb::Status::NotFound("column family " + std::to_string(id) +
                                         "; create it, and pass it to set_families()");
      }
      if (rules->unwritable != nullptr) return rocksdb::Status::NotSupported(rules->unwritable);
      if (key.size() < rules->comparator->timestamp_size())
        return rocksdb::Status::InvalidArgument("a key has no timestamp");
      return rocksdb::Status::OK();
    }
    rocksdb::ColumnFamilyHandle* const family_;
    const std::vector<FamilyRules>* const families_;
    bool is_two_phase_ = false;
  };

  static rocksdb::Status check_options(rocksdb::DB* db) {
    const rocksdb::DBOptions options = db->GetDBOptions();
    if (options.unordered_write) return rocksdb::Status::NotSupported("unset unordered_write");
    if (options.manual_wal_flush) return rocksdb::Status::NotSupported("unset manual_wal_flush");
    if (options.allow_mmap_writes) return rocksdb::Status::NotSupported("unset allow_mmap_writes");
    // The statistics would consume sequence numbers, on replicas too.
    if (options.persist_stats_to_disk)
      return rocksdb::Status::NotSupported("unset persist_stats_to_disk");
    // After such a recovery, the sequence number covers records that are missing.
    if (options.wal_recovery_mode == rocksdb::WALRecoveryMode::kSkipAnyCorruptedRecords)
      return rocksdb::Status::NotSupported("set wal_recovery_mode to kPointInTimeRecovery");
    if (options.best_efforts_recovery)
      return rocksdb::Status::NotSupported("unset best_efforts_recovery");
    if (has_ttl(db->GetOptions()))
      return rocksdb::Status::NotSupported("DBWithTTL rewrites batches; use a compaction filter");
    std::unique_ptr<rocksdb::TransactionLogIterator> log;
    if (db->GetUpdatesSince(UINT64_MAX, &log).IsNotSupported())
      return rocksdb::Status::NotSupported("cannot read the WAL; use the policy WRITE_COMMITTED");
    // The files of a read-only or secondary database belong to another process.
    const rocksdb::Status synced = db->SyncWAL();
    if (synced.IsNotSupported())
      return rocksdb::Status::NotSupported("cannot sync the WAL; open the database for writing");
    return synced;
  }
  // Without RTTI, a DBWithTTL shows only in the filter that it installs.
  static bool has_ttl(const rocksdb::Options& options) {
    if (options.compaction_filter != nullptr)
      return options.compaction_filter->IsInstanceOf("TtlCompactionFilter");
    return options.compaction_filter_factory != nullptr &&
           options.compaction_filter_factory->IsInstanceOf("TtlCompactionFilterFactory");
  }
  void describe_families(const Families& families) {
    families_ = {{*db_, db_->DefaultColumnFamily()}, {*db_, family_}};
    for (rocksdb::ColumnFamilyHandle* family : families) families_.emplace_back(*db_, family);
  }

  // A fault that outlasts the process leaves an empty file, which even a full disk can create.
  static std::string marker_path(rocksdb::DB* db, Health fault) {
    return db->GetName() + (fault == Health::Damaged ? "/TENURE_DAMAGED" : "/TENURE_FAILED");
  }
  static bool has_marker(rocksdb::DB* db, Health fault) {
    return db->GetEnv()->FileExists(marker_path(db, fault)).ok();
  }
  // The disk may be failing, so position() and close() try again.
  void store_marker() const {
    const Health health = health_;
    if (health == Health::Sound || has_marker(db_, health)) return;
    std::unique_ptr<rocksdb::Directory> directory;
    if (rocksdb::WriteStringToFile(db_->GetEnv(), "", marker_path(db_, health), true).ok() &&
        db_->GetEnv()->NewDirectory(db_->GetName(), &directory).ok()) {
      directory->Fsync().PermitUncheckedError();
    }
  }
  void fail(Health fault) const {
    if (health_ != Health::Damaged) health_ = fault;
    store_marker();
  }
  // After a failure, an archived WAL may have a batch whose sequence numbers will be used again.
  static rocksdb::Status recover_from_failure(rocksdb::DB* db) {
    if (!has_marker(db, Health::Failed)) return rocksdb::Status::OK();
    const std::string wal_dir = db->GetDBOptions().wal_dir;
    const std::string archive = (wal_dir.empty() ? db->GetName() : wal_dir) + "/archive/";
    std::vector<std::string> files;
    rocksdb::Status status = db->GetEnv()->GetChildren(archive, &files);
    if (status.IsNotFound()) status = rocksdb::Status::OK();
    for (size_t i = 0; i < files.size() && status.ok(); i++)
      status = db->GetEnv()->DeleteFile(archive + files[i]);
    return status.ok() ? db->GetEnv()->DeleteFile(marker_path(db, Health::Failed)) : status;
  }
  // Syncs what was written before the group's `persistence` became `fsync`.
  void sync_backlog() const {
    const std::lock_guard lock(mutex_);
    if (!is_open_ || has_failed()) return;
    if (!db_->SyncWAL().ok()) return fail(Health::Failed);
    has_unsynced_ = false;
  }

  static uint64_t decode(const char* bytes) {
    uint64_t value = 0;
    for (size_t i = 0; i < sizeof value; i++) value |= uint64_t{uint8_t(bytes[i])} << (8 * i);
    return value;
  }
  static rocksdb::Status put_stamp(rocksdb::WriteBatch* batch, uint64_t epoch) {
    char stamp[kStampSize];
    const size_t start = kStampPrefix.copy(stamp, kStampPrefix.size());
    for (size_t i = 0; i < sizeof epoch; i++) stamp[start + i] = char(epoch >> (8 * i));
    return batch->PutLogData({stamp, sizeof stamp});
  }
  rocksdb::Status put_record(rocksdb::WriteBatch* batch, uint64_t epoch) const {
    if (epoch == 0) return batch->Delete(family_, kEpochKey);
    const Result<EpochAdmission> record = admit_epoch({}, epoch);
    if (!record) return rocksdb::Status::InvalidArgument(record.error().message());
    return batch->Put(family_, kEpochKey, record->bytes());
  }

  static rocksdb::Status rejected(const rocksdb::Slice& reason) {
    return rocksdb::Status::Aborted("write rejected", reason);
  }
  static rocksdb::Status bad_batch(const rocksdb::Slice& reason) {
    return rocksdb::Status::InvalidArgument("cannot write the batch", reason);
  }
  static rocksdb::Status not_primary() { return rejected("not the primary"); }
  static rocksdb::Status not_following() { return rejected("not a replica of this primary"); }
  static rocksdb::Status closed() { return rocksdb::Status::Aborted("the database is not open"); }
  static rocksdb::Status failed() {
    return rocksdb::Status::IOError(
        "a write has failed, or was prepared; remove the cause and reopen the database");
  }
  static rocksdb::Status uncertain() {
    return rocksdb::Status::Incomplete("the outcome of the write is unknown");
  }
  static rocksdb::Status two_phase() {
    return rocksdb::Status::NotSupported("replicas cannot apply a two-phase commit; omit Prepare");
  }
  static rocksdb::Status needs_wal() {
    return rocksdb::Status::NotSupported("a replica group needs the WAL; do not set disableWAL");
  }
  rocksdb::Status stale(uint64_t epoch) const {
    return rejected("epoch " + std::to_string(epoch) + " of the batch is behind epoch " +
                    std::to_string(epoch_) + " of the log");
  }

  // Epoch 0 is that of a write that a gate has admitted without a lease.
  bool is_stale(uint64_t epoch) const { return epoch != 0 && epoch < epoch_; }
  bool is_readable() const { return pending_resyncs_ == 0 && is_open_; }
  bool has_role(Role wanted) const noexcept {
    const Role role = role_;
    return role == wanted || role == Role::Any;
  }
  bool is_following(std::optional<uint64_t> epoch) const {
    return has_role(Role::Replica) && (!epoch || epoch == role_epoch_);
  }
  // Replicated batches ignore row locks, so they may have changed what the transaction has read.
  bool predates_replication(const rocksdb::Transaction& transaction) const {
    const Clock::time_point now = Clock::now();
    // RocksDB rounds the age down.
    return now - milliseconds(transaction.GetElapsedTime() + 1) < replicated_at_.load();
  }
  void set_role(Role role, std::optional<uint64_t> epoch) {
    const std::lock_guard change(role_mutex_);
    // Reject new writes at once, instead of queueing them behind one that hangs.
    role_ = Role::Detached;
    const std::lock_guard lock(mutex_);
    role_epoch_ = epoch;
    role_ = last_writer_ = role;
  }

  // A batch without records has no sequence number, so replicas could not receive its LogData.
  static rocksdb::Status check_empty(const rocksdb::WriteBatch& batch) {
    BatchReader contents(nullptr);
    const rocksdb::Status status = contents.read(batch);
    if (!status.ok() || !contents.has_log_data) return status;
    return rocksdb::Status::NotSupported("the batch has only LogData; add a record");
  }

  rocksdb::Status write_owned(const Write& write) {
    if (!has_role(Role::Primary)) return not_primary();
    const GateRef gate = gate_;
    if (gate.ref() == nullptr)
      return rocksdb::Status::InvalidArgument("call set_gate() before writing");
    Permit permit = gate.enter();
    Borrow borrow = permit.borrow();
    const rocksdb::Status status = write_borrowed(write, borrow);
    if (is_bad_request(status)) {
      // The error reveals no data, so the verdict does not matter.
      static_cast<void>(finish(permit));
      return status;
    }
    // A conflict reveals another write, which may not be replicated.
    if (!status.ok() && !status.IsBusy()) return status;
    return finish(permit) == Verdict::Held ? status : uncertain();
  }

  rocksdb::Status write_borrowed(const Write& write, Borrow& borrow) {
    if (!borrow.precommit()) return rejected(borrow.reason_name());
    const tenure_gate_ref* const gate = gate_.load().ref();
    if (gate != nullptr && gate != borrow.gate()) {
      borrow.leave();
      return bad_batch("its permit is from another gate");
    }
    // An empty batch must not hide that all real writes fail.
    const bool has_records = write.batch->Count() != 0;
    uint64_t offset = 0;
    const rocksdb::Status status = append(write, borrow.epoch(), &offset);
    // RocksDB reports a stall as `Incomplete`, which to our caller means an unknown outcome.
    const bool is_stalled = status.IsIncomplete();
    if (status.ok() && has_records) {
      borrow.written(offset);
    } else if (is_storage_failure(status) || (is_stalled && !write.options.low_pri)) {
      borrow.storage_failed();
    } else if (status.IsAborted()) {
      borrow.leave();
    } else {
      borrow.observed(offset);
    }
    return is_stalled ? rocksdb::Status::TryAgain("write rejected", "write stall") : status;
  }

  rocksdb::Status append(const Write& write, uint64_t epoch, uint64_t* offset) {
    if (!has_role(Role::Primary)) return not_primary();
    const WriteLock lock(*this, Role::Primary, epoch);
    if (!has_role(Role::Primary) || role_epoch_.value_or(epoch) != epoch) return not_primary();
    if (!is_open_) return closed();
    if (write.options.disableWAL && role_epoch_) return needs_wal();
    if (write.transaction != nullptr && predates_replication(*write.transaction))
      return rejected("the transaction began before this server became the primary");
    const rocksdb::Status status = append_locked(write, epoch);
    *offset = db_->GetLatestSequenceNumber();
    return status;
  }

  // The batch may come from another shard or from a failed attempt. What is appended here overrides
  // any stamp and epoch record that it already has.
  rocksdb::Status append_locked(const Write& write, uint64_t epoch) {
    if (has_failed()) return failed();
    if (is_stale(epoch)) return stale(epoch);
    if (!write.batch->GetWalTerminationPoint().is_cleared())
      return rocksdb::Status::NotSupported("the batch has a WAL termination point");
    BatchReader contents(family_, &families_);
    rocksdb::Status status = contents.read(*write.batch);
    if (!status.ok()) return status;
    if (epoch > epoch_) {
      status = put_record(write.batch, epoch);
    } else if (contents.record) {
      status = put_record(write.batch, epoch_);
    }
    if (status.ok() && write.batch->Count() == 0) {
      status = check_empty(*write.batch);
      return status.ok() && write.transaction != nullptr ? write.transaction->Commit() : status;
    }
    if (status.ok() && !log_data_.empty()) status = write.batch->PutLogData(log_data_);
    if (status.ok() && (epoch != 0 || contents.stamp)) status = put_stamp(write.batch, epoch);
    return status.ok() ? store(db_, write, epoch) : bad_batch(status.ToString());
  }

  rocksdb::Status store(rocksdb::DB* db, Write write, uint64_t epoch) {
    const bool is_new_epoch = epoch > epoch_;
    // A power failure must not remove the fence, nor anything that an `fsync` group has stored.
    if (is_new_epoch || gate_.load().requires_sync()) {
      write.options.sync = true;
      write.options.disableWAL = false;
      if (write.transaction != nullptr) write.transaction->SetWriteOptions(write.options);
    }
    if (!write.options.sync && !has_unsynced_) has_unsynced_ = true;
    const rocksdb::Status status = write.transaction != nullptr
                                       ? write.transaction->Commit()
                                       : db->Write(write.options, write.batch);
    if (status.ok() && is_new_epoch) epoch_ = epoch;
    if (epoch != 0 && is_storage_failure(status)) fail(Health::Failed);
    // This write may have reused the sequence numbers of a concurrent one that has failed.
    return status.ok() && has_failed() ? failed() : status;
  }

  std::atomic<GateRef> gate_{GateRef()};
  milliseconds timeout_{};
  // Serializes resync() and the changes of role. It is locked before `mutex_`.
  std::mutex role_mutex_;
  std::mutex replicate_mutex_;
  // The calls of resync() that wait for reads. No read starts meanwhile.
  std::atomic<int> pending_resyncs_{0};
  // Shared during read(), and exclusive only while the database closes.
  mutable FairMutex readers_;
  // Whether the WAL may have a batch that was written without a sync.
  mutable std::atomic<bool> has_unsynced_{false};
  mutable std::atomic<Health> health_{Health::Sound};
  // The readers that have not yet seen that the log went back.
  mutable struct {
    std::atomic<bool> to_tenure{false}, to_anyone{false};
  } owes_resyncing_;
  std::atomic<Clock::time_point> replicated_at_{Clock::time_point::min()};
  // Shared during a write, and exclusive to change the members below. `is_open_` and
  // `role_` also change before the lock is taken.
  mutable FairMutex mutex_;
  rocksdb::DB* db_ = nullptr;
  rocksdb::ColumnFamilyHandle* family_ = nullptr;
  std::vector<FamilyRules> families_;
  // The end of the log at the last close().
  LogPosition closed_at_;
  std::atomic<bool> is_open_{false};
  std::atomic<uint64_t> epoch_{0};
  std::atomic<Role> role_{Role::Detached};
  // The epoch of the last promote() or follow(), in a replica group.
  std::optional<uint64_t> role_epoch_;
  // The argument of the last promote().
  std::string log_data_;
  Role last_writer_ = Role::Detached;
};

}  // namespace tenure

#endif  // TENURE_ROCKSDB_GATED_DB_HPP
