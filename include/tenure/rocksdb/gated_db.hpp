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
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_ROCKSDB_GATED_DB_HPP
#define TENURE_ROCKSDB_GATED_DB_HPP

#include <rocksdb/db.h>
#include <rocksdb/utilities/transaction.h>
#include <rocksdb/utilities/write_batch_with_index.h>

#include <atomic>
#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <string_view>
#include <type_traits>
#include <variant>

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

  /// Starts using a database, and reads its epoch record. Writes nothing, and keeps the role.
  /// Returns `NotSupported` if the options let the sequence number run ahead of the WAL.
  /// @param db A `DB` or a transaction database. It must stay open until close().
  /// @param family Holds the epoch record, so its compaction filter must keep that key.
  rocksdb::Status open(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family) {
    if (rocksdb::Status status = check_options(db); !status.ok()) return status;
    uint64_t epoch = 0;
    if (rocksdb::Status status = stored_epoch(db, family, &epoch); !status.ok()) return status;
    close();
    const std::lock_guard lock(mutex_);
    db_ = db;
    family_ = family;
    epoch_ = epoch;
    health_ = Health::Sound;
    is_open_ = true;
    return rocksdb::Status::OK();
  }

  /// Waits for the calls in progress, after which the host may destroy the database. Until the next
  /// open(), the position is *resyncing*, and reads and writes return `Aborted`.
  void close() {
    is_open_ = false;
    wait_for_writes();
  }

  /// Sets the gate of a replica group. Call it once, before Replica::start(). With
  /// GateRef::standalone(), the database accepts both local and replicated writes.
  /// @param gate The gate.
  /// @param timeout Maximum time that a write waits for the replicas.
  void set_gate(GateRef gate, milliseconds timeout = std::chrono::seconds(5)) {
    gate_ = gate;
    timeout_ = timeout;
    if (gate.get().private_cell == GateRef::standalone().get().private_cell) role_ = Role::Any;
  }

  /// Sets a gate that heartbeats or Gate::hold() keep open. Call it once, before any change of
  /// role. Until the first such change, the database accepts both local and replicated writes.
  void set_gate(GateRef gate) {
    gate_ = gate;
    role_ = Role::Any;
  }

  /// Implements ReplicaHost::position(): returns the epoch and the latest sequence number, read as
  /// one pair. It includes writes that have not been synced. The position is *unknown* after a
  /// replicated batch has been applied in part.
  Position position() const {
    const std::shared_lock lock(mutex_);
    if (!is_open_) return Position::resyncing();
    if (health_ == Health::Damaged) return Position::unknown();
    const uint64_t sequence = db_->GetLatestSequenceNumber();
    return sequence == 0 ? Position::empty() : Position::at(epoch_, sequence);
  }

  /// Returns the highest epoch in the database, or 0 if it has none. Never blocks.
  uint64_t epoch() const noexcept { return epoch_; }

  /// Returns whether the role allows the server to send its log or a checkpoint. Never blocks.
  bool may_serve_replicas() const noexcept { return has_role(Role::Primary); }

  /// Returns whether a write of an epoch has failed in storage. All writes then fail until the next
  /// open(): RocksDB would reuse the sequence numbers of a batch that may be in the WAL, and
  /// replicas would receive that batch instead of an acknowledged one. Never blocks.
  bool has_failed() const noexcept { return health_ != Health::Sound; }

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
  Result<void> promote(uint64_t epoch, rocksdb::WriteBatch records = rocksdb::WriteBatch()) {
    if (epoch == 0) return Error(Status::InvalidArgument, "cannot promote: epochs start at 1");
    const std::lock_guard change(role_mutex_);
    role_ = Role::Detached;
    const std::lock_guard lock(mutex_);
    last_writer_ = Role::Primary;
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

  /// Waits for the writes and reads that are in progress.
  void wait_for_writes() const { const std::lock_guard wait(mutex_); }

  /// Replaces `DB::Write()`. Takes a permit, or shares that of the thread's enclosing GroupScope or
  /// Scope. Appends the stamp to `batch`, writes it, and ends the permit: in a group, that waits
  /// for the replicas or reports a storage failure. An empty batch succeeds on any server.
  ///
  /// | Status | Meaning |
  /// |---|---|
  /// | `OK` | The write may be acknowledged, unless an enclosing scope has the last word. |
  /// | `Aborted` | The gate, the role or a higher epoch has rejected it. Nothing was written. |
  /// | `Incomplete` | The outcome is unknown: it may be written, and a failover may discard it. |
  /// | `NotSupported` | Replicas could not receive it, as with `disableWAL` in a group. |
  /// | any other | The error of RocksDB. |
  rocksdb::Status write(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch) {
    return batch->Count() == 0 ? rocksdb::Status::OK() : write_in_scope({options, batch});
  }

  /// Replaces `Transaction::Commit()`, with the results of write(). A read-only transaction commits
  /// on any server. A prepared transaction is `NotSupported`. The caller keeps `transaction`, and
  /// rolls it back or deletes it after an error.
  rocksdb::Status commit(rocksdb::Transaction* transaction) {
    if (transaction->GetState() == rocksdb::Transaction::PREPARED) return two_phase();
    rocksdb::WriteBatch* const batch = transaction->GetWriteBatch()->GetWriteBatch();
    if (batch->Count() == 0) return transaction->Commit();
    return write_in_scope({*transaction->GetWriteOptions(), batch, transaction});
  }

  /// Writes under a permit that the caller holds, as an event loop or a shard host does. The caller
  /// must end the permit before it acknowledges the write. Even an empty batch stores a new epoch.
  /// @param options Options.
  /// @param batch The batch, to which the stamp is appended.
  /// @param permit A permit or scope of any kind. set_gate() is not needed.
  /// @param offset If not null, receives the offset for `finish_at()`.
  template <class AnyPermit>
  rocksdb::Status write(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                        const AnyPermit& permit, uint64_t* offset = nullptr) {
    // A Permit exists only once it has been granted.
    if constexpr (std::is_constructible_v<bool, AnyPermit>) {
      if (!permit) return rejected("the permit was denied or has ended");
    }
    return append({options, batch}, permit.epoch(), offset);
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
    BatchReader contents(family_);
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
    // RocksDB stops in the middle of a batch that names an unknown column family.
    if (!status.ok() && db_->GetLatestSequenceNumber() >= next) health_ = Health::Damaged;
    return status;
  }

  /// Installs a full sync, unless the server no longer follows the primary that has sent it. Calls
  /// close(), and then returns the `rocksdb::Status` of `replace()`, which replaces the database
  /// and calls open(). A change of role waits for it. `epoch` is as in replicate().
  template <class F>
  rocksdb::Status resync(std::optional<uint64_t> epoch, F replace) {
    const std::lock_guard change(role_mutex_);
    if (!is_following(epoch)) return not_following();
    close();
    return replace();
  }

  /// Returns the `rocksdb::Status` of `reader(rocksdb::DB&)`, during which neither the database nor
  /// its epoch is replaced. `reader` must not wait for the network, and must call no member that
  /// can block.
  template <class F>
  rocksdb::Status read(F reader) const {
    const std::shared_lock lock(mutex_);
    return is_open_ ? reader(*db_) : closed();
  }

  /// Returns whether a write's status calls for `storage_failed()`. A conflict or a bad request
  /// does not, or clients could cause a failover.
  static bool is_storage_failure(const rocksdb::Status& status) {
    return status.IsIOError() || status.IsCorruption() ||
           status.severity() != rocksdb::Status::kNoError;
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

  // Finds a batch's stamp, and its effect on the epoch record in `family`, unless that is null.
  class BatchReader : public rocksdb::WriteBatch::Handler {
    using Bytes = const rocksdb::Slice&;

   public:
    explicit BatchReader(rocksdb::ColumnFamilyHandle* family) : family_(family) {}

    std::optional<uint64_t> stamp;
    // The epoch that the batch leaves in the record, or 0 if it destroys the record.
    std::optional<uint64_t> record;

    rocksdb::Status read(const rocksdb::WriteBatch& batch) {
      const rocksdb::Status status = batch.Iterate(this);
      if (is_two_phase_) return two_phase();
      return status.ok() ? status : bad_batch(status.ToString());
    }

    void LogData(Bytes blob) override {
      if (is_stamp(blob)) stamp = decode(blob.data() + kStampPrefix.size());
    }
    rocksdb::Status PutCF(uint32_t id, Bytes key, Bytes value) override {
      if (is_record(id, key)) {
        const Result<uint64_t> epoch = read_epoch({value.data(), value.size()});
        record = epoch ? *epoch : 0;
      }
      return rocksdb::Status::OK();
    }
    rocksdb::Status DeleteCF(uint32_t id, Bytes key) override {
      if (is_record(id, key)) record = 0;
      return rocksdb::Status::OK();
    }
    rocksdb::Status SingleDeleteCF(uint32_t id, Bytes key) override { return DeleteCF(id, key); }
    rocksdb::Status MergeCF(uint32_t id, Bytes key, Bytes) override { return DeleteCF(id, key); }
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
      if (is_record(id, kEpochKey) && family_->GetComparator()->Compare(begin, kEpochKey) <= 0 &&
          family_->GetComparator()->Compare(kEpochKey, end) < 0) {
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
    rocksdb::ColumnFamilyHandle* const family_;
    bool is_two_phase_ = false;
  };

  static rocksdb::Status check_options(rocksdb::DB* db) {
    const rocksdb::DBOptions options = db->GetDBOptions();
    if (options.unordered_write) return rocksdb::Status::NotSupported("unset unordered_write");
    if (options.manual_wal_flush) return rocksdb::Status::NotSupported("unset manual_wal_flush");
    std::unique_ptr<rocksdb::TransactionLogIterator> log;
    if (db->GetUpdatesSince(UINT64_MAX, &log).IsNotSupported())
      return rocksdb::Status::NotSupported("cannot read the WAL; use the policy WRITE_COMMITTED");
    return rocksdb::Status::OK();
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
    return rocksdb::Status::IOError("a write has failed; repair the disk and reopen the database");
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

  rocksdb::Status write_in_scope(const Write& write) {
    // This also orders the read of `gate_` after set_gate().
    if (!has_role(Role::Primary)) return not_primary();
    if (const GateRef* gate = std::get_if<GateRef>(&gate_)) return write_to_group(*gate, write);
    const GateRef* const gate = std::get_if<GateRef>(&gate_);
    if (gate == nullptr) return rocksdb::Status::InvalidArgument("call set_gate() before writing");
    Scope scope(*gate);
    if (!scope.precommit()) return rejected(scope.reason_name());
    if (rocksdb::Status status = append(write, scope.epoch(), nullptr); !status.ok()) return status;
    return scope.finish() == Verdict::Held ? rocksdb::Status::OK() : uncertain();
  }

  rocksdb::Status write_to_group(GateRef gate, const Write& write) {
    GroupScope scope(gate);
    if (!scope.precommit()) return rejected(scope.reason_name());
    uint64_t offset = 0;
    const rocksdb::Status status = append(write, scope.epoch(), &offset);
    if (status.ok()) {
      if (scope.finish_at(offset, timeout_) == ScopeVerdict::Uncertain) return uncertain();
    } else if (is_storage_failure(status)) {
      scope.storage_failed();
    } else {
      static_cast<void>(scope.nothing_written());
    }
    return status;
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
    if (offset != nullptr) *offset = db_->GetLatestSequenceNumber();
    return status;
  }

  // The batch may come from another shard or from a failed attempt. What is appended here overrides
  // any stamp and epoch record that it already has.
  rocksdb::Status append_locked(const Write& write, uint64_t epoch) {
    if (has_failed()) return failed();
    if (is_stale(epoch)) return stale(epoch);
    if (!write.batch->GetWalTerminationPoint().is_cleared())
      return rocksdb::Status::NotSupported("the batch has a WAL termination point");
    BatchReader contents(family_);
    rocksdb::Status status = contents.read(*write.batch);
    if (!status.ok()) return status;
    if (epoch > epoch_) {
      status = put_record(write.batch, epoch);
    } else if (contents.record) {
      status = put_record(write.batch, epoch_);
    }
    if (status.ok() && write.batch->Count() == 0) return status;
    if (status.ok() && (epoch != 0 || contents.stamp)) status = put_stamp(write.batch, epoch);
    return status.ok() ? store(db_, write, epoch) : bad_batch(status.ToString());
  }

  rocksdb::Status store(rocksdb::DB* db, Write write, uint64_t epoch) {
    const bool is_new_epoch = epoch > epoch_;
    if (is_new_epoch) {
      // A power failure must not remove the fence.
      write.options.sync = true;
      write.options.disableWAL = false;
      if (write.transaction != nullptr) write.transaction->SetWriteOptions(write.options);
    }
    const rocksdb::Status status = write.transaction != nullptr
                                       ? write.transaction->Commit()
                                       : db->Write(write.options, write.batch);
    if (status.ok() && is_new_epoch) epoch_ = epoch;
    if (epoch != 0 && is_storage_failure(status)) health_ = Health::Failed;
    // This write may have reused the sequence numbers of a concurrent one that has failed.
    return status.ok() && has_failed() ? failed() : status;
  }

  std::variant<std::monostate, GateRef, GateRef> gate_;
  milliseconds timeout_{};
  // Serializes resync() and the changes of role. It is locked before `mutex_`.
  std::mutex role_mutex_;
  std::mutex replicate_mutex_;
  std::atomic<Health> health_{Health::Sound};
  std::atomic<Clock::time_point> replicated_at_{Clock::time_point::min()};
  // Shared while the database is in use, and exclusive to change the members below. `is_open_` and
  // `role_` also change before the lock is taken.
  mutable FairMutex mutex_;
  rocksdb::DB* db_ = nullptr;
  rocksdb::ColumnFamilyHandle* family_ = nullptr;
  std::atomic<bool> is_open_{false};
  std::atomic<uint64_t> epoch_{0};
  std::atomic<Role> role_{Role::Detached};
  // The epoch of the last promote() or follow(), in a replica group.
  std::optional<uint64_t> role_epoch_;
  Role last_writer_ = Role::Detached;
};

}  // namespace tenure

#endif  // TENURE_ROCKSDB_GATED_DB_HPP
