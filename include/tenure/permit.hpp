/// @file
/// The write path of a gate: GateRef, Permit and Scope. Replica groups use
/// tenure/group_permit.hpp instead.
///
/// This header uses no C++ standard header, so files on the write path compile quickly. Nothing
/// here allocates, throws or blocks.
#ifndef TENURE_PERMIT_HPP
#define TENURE_PERMIT_HPP

#include "enums.hpp"
#include "permit.h"

namespace tenure {

/// Returns the stable name of a reason, such as "expired".
inline const char* to_string(DenialReason reason) noexcept {
  return tenure_reason_name(static_cast<int32_t>(reason));
}

/// Permission for one write. A drain waits until the permit is finished or destroyed. A permit
/// belongs to one thread at a time.
///
///     tenure::Permit permit = gate.enter();
///     if (!permit) return reject(permit.reason_name());
///     write(batch, permit.epoch());
///     if (permit.finish() == tenure::Verdict::Held) acknowledge();
///     else report_unknown_outcome();
class Permit {
 public:
  Permit(Permit&& other) noexcept
      : raw_(other.raw_), reason_(other.reason_), committed_(other.committed_) {
    other.reason_ = TENURE_REASON_CLOSED;
  }
  Permit& operator=(Permit&&) = delete;
  /// Releases an unfinished permit. Its write must not be acknowledged.
  ~Permit() {
    if (*this) tenure_gate_leave(&raw_);
  }

  /// Returns whether the write is admitted.
  explicit operator bool() const noexcept { return reason_ == TENURE_REASON_NONE; }
  DenialReason reason() const noexcept { return static_cast<DenialReason>(reason_); }
  const char* reason_name() const noexcept { return to_string(reason()); }
  /// Returns the epoch to store with the write, or 0 if the write was admitted without a lease. In
  /// that case store no epoch. Do not reuse an earlier epoch: replicas would reject it as stale.
  uint64_t epoch() const noexcept { return raw_.epoch; }
  /// Returns whether an irrevocable step may proceed; call it before each such step. Only the first
  /// call checks the lease. If that call returns true, so do later calls, because stopping halfway
  /// would leave a partial transaction. A false result releases the permit.
  bool precommit() noexcept {
    if (!*this || committed_) return bool(*this);
    committed_ = tenure_gate_precommit(&raw_) == TENURE_VERDICT_HELD;
    if (!committed_) {
      reason_ = tenure_gate_check(raw_.cell, nullptr);
      // If the gate is open now, it has reopened under another epoch, so this permit's lease has
      // expired.
      if (reason_ == TENURE_REASON_NONE) reason_ = TENURE_REASON_EXPIRED;
      tenure_gate_leave(&raw_);
    }
    return committed_;
  }
  /// Releases the permit once the write is complete. Acknowledge the write only after
  /// Verdict::Held.
  [[nodiscard]] Verdict finish() noexcept {
    if (!*this) return Verdict::Uncertain;
    reason_ = TENURE_REASON_CLOSED;
    return static_cast<Verdict>(tenure_gate_finish(&raw_));
  }

 private:
  friend class GateRef;
  friend class Scope;
  friend class SharedGate;
  // Creates a rejected permit, as a placeholder in a scope that shares another scope's permit.
  Permit() noexcept : raw_{}, reason_(TENURE_REASON_CLOSED) {}
  explicit Permit(const tenure_gate_cell* cell) noexcept : reason_(tenure_gate_enter(cell, &raw_)) {
    if (!*this) raw_.epoch = 0;
  }
  Permit(const tenure_gate_cell* cell, WriteClass write_class, size_t writes) noexcept
      : reason_(tenure_gate_enter_batch(cell, static_cast<uint32_t>(write_class), writes, &raw_)) {
    if (!*this) raw_.epoch = 0;
  }
  Permit(void* shared_memory, uint32_t slot) noexcept
      : reason_(tenure_shared_gate_enter(shared_memory, slot, &raw_)) {
    if (!*this) raw_.epoch = 0;
  }

  tenure_gate_permit raw_;
  int32_t reason_;
  bool committed_ = false;
};

namespace detail {

// A cell holds the gate state that the write path reads. A null GateRef points to this cell, so
// that the write path needs no null check. Gating is disabled in this cell: it admits every write.
inline constexpr tenure_gate_cell null_cell = [] {
  tenure_gate_cell cell{};
  cell.mode = TENURE_CELL_MODE_DISABLED;
  return cell;
}();

}  // namespace detail

/// A copyable reference to a gate. It never dangles: after the gate has been shut down or
/// destroyed, the reference rejects all writes.
///
/// A null GateRef admits every write, with epoch 0 and Verdict::Held, so a server can run without
/// Tenure and keep the same write path.
class GateRef {
 public:
  /// @param cell A cell from tenure_gate_cell_of(), or null.
  explicit GateRef(const tenure_gate_cell* cell) noexcept
      : cell_(cell != nullptr ? cell : &detail::null_cell) {}
  /// Creates a null reference.
  constexpr GateRef() noexcept : cell_(&detail::null_cell) {}

  /// Requests a permit for a client write.
  Permit enter() const noexcept { return Permit(cell_); }
  Permit enter(WriteClass write_class) const noexcept { return Permit(cell_, write_class, 1); }
  /// Requests a permit for a batch. An empty batch is always admitted and may be acknowledged.
  Permit enter_batch(size_t writes, WriteClass write_class = WriteClass::Client) const noexcept {
    return Permit(cell_, write_class, writes);
  }
  /// Returns whether a write would be admitted now. It takes no permit and updates no counter.
  bool check(uint64_t* epoch = nullptr) const noexcept {
    return tenure_gate_check(cell_, epoch) == TENURE_REASON_NONE;
  }
  /// Checks the epoch of a received log record. Returns 0 if that epoch is at least the highest
  /// epoch that the gate has seen. Otherwise returns that highest epoch, and the caller must reject
  /// the record.
  uint64_t check_epoch(uint64_t epoch) const noexcept {
    return tenure_gate_check_epoch(cell_, epoch);
  }
  /// Returns the cell, which is never null.
  const tenure_gate_cell* cell() const noexcept { return cell_; }

 private:
  const tenure_gate_cell* cell_;
};

/// Shares one permit among all writes that a thread performs for one command.
///
///     std::string Connection::execute(Command& command) {
///       tenure::Scope scope(gate, tenure::WriteClass::Client);
///       if (!scope) return rejected(scope);
///       std::string reply = command.run();  // calls Storage::write()
///       return scope.finish() == tenure::Verdict::Held ? reply : unknown_outcome();
///     }
///     Status Storage::write(Batch& batch) {
///       tenure::Scope scope(gate);
///       if (!scope.precommit()) return rejected(scope);
///       batch.stamp(scope.epoch());
///       Status status = db->write(batch);
///       return scope.finish() == tenure::Verdict::Held ? status : unknown_outcome();
///     }
///
/// A thread's outermost scope takes the permit, and nested scopes share that permit. If the
/// outermost scope was rejected, so are the nested scopes. The storage layer can therefore open a
/// scope for every write. The storage layer's scope also protects writes that have no enclosing
/// scope, such as those of background work.
///
/// A scope that names no WriteClass inherits the class of the enclosing scope. A scope that names a
/// class shares the enclosing permit only if that permit requires the lease. Replication and
/// Bootstrap permits do not require the lease, so under such a permit that nested scope takes its
/// own permit and gets its own verdict.
///
/// A scope lives on one thread's stack. Do not keep a scope while waiting for a client, or in
/// fibers or coroutines that can change threads; pass a Permit instead.
class Scope {
 public:
  /// Shares the enclosing scope's permit, or else requests one for a client write.
  explicit Scope(GateRef gate) noexcept : Scope(gate, WriteClass::Client, find(gate.cell())) {}
  /// Shares the enclosing scope's permit if that permit's class requires the lease. Otherwise
  /// requests a permit of `write_class`.
  explicit Scope(GateRef gate, WriteClass write_class) noexcept
      : Scope(gate, write_class, find_leased(gate.cell())) {}
  /// Like `Scope(gate)`, for a batch or a transaction that may be empty or read-only. If `writes`
  /// is 0, the scope is admitted even on a replica, and its verdict is Verdict::Held. It then has
  /// no permit to share, so a nested write is still checked.
  static Scope batch(GateRef gate, size_t writes) noexcept {
    return writes != 0 ? Scope(gate) : Scope(gate.enter_batch(0));
  }
  Scope(const Scope&) = delete;
  Scope& operator=(const Scope&) = delete;
  static void* operator new(size_t) = delete;
  /// Releases the permit if this scope owns it and is unfinished. The scope's writes must then not
  /// be acknowledged.
  ~Scope() { unlink(); }

  /// Returns whether writes are admitted.
  explicit operator bool() const noexcept { return bool(permit()); }
  DenialReason reason() const noexcept { return permit().reason(); }
  const char* reason_name() const noexcept { return permit().reason_name(); }
  /// Returns whether an outer scope owns the permit.
  bool nested() const noexcept { return outer_ != nullptr; }
  /// See Permit::epoch().
  uint64_t epoch() const noexcept { return permit().epoch(); }
  /// See Permit::precommit(). All scopes that share the permit get the same result.
  bool precommit() noexcept { return permit().precommit(); }
  /// Finishes the scope. Only the scope that owns the permit releases the permit, and only that
  /// scope's verdict allows an acknowledgement. In a nested scope, Verdict::Held means only that
  /// the caller may continue.
  [[nodiscard]] Verdict finish() noexcept {
    if (outer_ != nullptr) return outer_->own_ ? Verdict::Held : Verdict::Uncertain;
    unlink();
    return own_.finish();
  }

 private:
  Scope(GateRef gate, WriteClass write_class, Scope* outer) noexcept
      : outer_(outer),
        cell_(gate.cell()),
        own_(outer != nullptr ? Permit() : gate.enter(write_class)),
        requires_lease_(write_class == WriteClass::Client ||
                        write_class == WriteClass::Deferrable) {
    if (outer == nullptr) link();
  }
  // Creates the scope of an empty batch, which nested scopes do not find.
  explicit Scope(Permit own) noexcept
      : outer_(nullptr), cell_(nullptr), own_(static_cast<Permit&&>(own)), requires_lease_(false) {}

  void link() noexcept {
    below_ = top_;
    top_ = this;
  }
  Permit& permit() noexcept { return outer_ != nullptr ? outer_->own_ : own_; }
  const Permit& permit() const noexcept { return outer_ != nullptr ? outer_->own_ : own_; }
  static Scope* find(const tenure_gate_cell* cell) noexcept {
    Scope* scope = top_;
    while (scope != nullptr && scope->cell_ != cell) scope = scope->below_;
    return scope;
  }
  static Scope* find_leased(const tenure_gate_cell* cell) noexcept {
    Scope* scope = find(cell);
    return scope != nullptr && scope->requires_lease_ ? scope : nullptr;
  }
  void unlink() noexcept {
    for (Scope** at = &top_; *at != nullptr; at = &(*at)->below_) {
      if (*at != this) continue;
      *at = below_;
      return;
    }
  }

  // This thread's scopes that own a permit, innermost first.
  static inline thread_local Scope* top_ TENURE_GATE_TLS = nullptr;
  Scope* outer_;
  Scope* below_ = nullptr;
  const tenure_gate_cell* cell_;
  Permit own_;
  const bool requires_lease_;
};

}  // namespace tenure

#endif  // TENURE_PERMIT_HPP
