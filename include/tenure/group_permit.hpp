/// @file
/// The write path of a replica group: GroupGate, GroupPermit and GroupScope. The same code is
/// correct in `sync` and in `async` mode. In `async` mode, nothing here blocks, locks or allocates.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_GROUP_PERMIT_HPP
#define TENURE_GROUP_PERMIT_HPP

#include "base.hpp"
#include "group_permit.h"
#include "permit.hpp"

struct tenure_routes;

namespace tenure {

class RouteRef;

namespace detail {

// A tenure_write_fn that calls and deletes the `F` at `user`.
template <class F>
void deliver_verdict(void* user, int32_t verdict) noexcept {
  run_detached([&] { (*static_cast<F*>(user))(static_cast<Verdict>(verdict)); });
  destroy<F>(user);
}

}  // namespace detail

/// Permission for one write to a replica group. A switchover waits until the permit has ended. A
/// permit belongs to one thread at a time.
///
///     tenure::GroupPermit permit = gate.enter();
///     if (!permit) return reject(permit.reason_name());
///     const uint64_t offset = log.append(batch, permit.epoch());
///     if (permit.finish_at(offset, 5s) == tenure::Verdict::Held) acknowledge();
///     else report_unknown_outcome();
class GroupPermit {
 public:
  GroupPermit(GroupPermit&& other) noexcept
      : raw_(other.raw_), reason_(other.reason_), committed_(other.committed_) {
    other.reason_ = TENURE_REASON_CLOSED;
  }
  GroupPermit& operator=(GroupPermit&&) = delete;
  /// Releases a permit that has not ended. Its write must not be acknowledged.
  ~GroupPermit() { release(); }

  /// Returns whether the write is admitted and has not ended.
  explicit operator bool() const noexcept { return reason_ == TENURE_REASON_NONE; }
  DenialReason reason() const noexcept { return static_cast<DenialReason>(reason_); }
  const char* reason_name() const noexcept { return to_string(reason()); }
  /// Returns the epoch to store with the write.
  uint64_t epoch() const noexcept { return raw_.epoch; }
  /// See Permit::precommit().
  bool precommit() noexcept {
    if (!*this || committed_) return bool(*this);
    committed_ = tenure_group_may_commit(&raw_);
    if (!committed_) {
      const int reason = tenure_gate_check(cell(), nullptr);
      release();
      // If the gate is open now, it has reopened under another epoch.
      reason_ = reason != TENURE_REASON_NONE ? reason : int{TENURE_REASON_EXPIRED};
    }
    return committed_;
  }

  /// Ends the write. In `sync` mode, blocks until all in-sync replicas have confirmed it.
  /// Acknowledge the write only after Verdict::Held. See tenure_group_finish_at().
  /// @param offset End of the write in the local log.
  /// @param timeout Maximum wait, after which the verdict is Verdict::Uncertain.
  [[nodiscard]] Verdict finish_at(uint64_t offset, milliseconds timeout) noexcept {
    if (!end()) return Verdict::Uncertain;
    if (tenure_group_record_async(&raw_)) return lease_verdict();
    return static_cast<Verdict>(tenure_group_finish_at_slow_v2(&raw_, offset, detail::ms(timeout)));
  }
  /// Like finish_at(), but returns at once. Calls `done(Verdict)` exactly once, possibly before
  /// this function returns. See #tenure_write_fn.
  template <class F>
  void finish_at_async(uint64_t offset, milliseconds timeout, F done) {
    if (!*this || tenure_group_record_async(&raw_)) {
      const Verdict verdict = end() ? lease_verdict() : Verdict::Uncertain;
      return detail::run_detached([&] { done(verdict); });
    }
    // Allocate first, so that the destructor releases the permit if this throws.
    F* const user = new F(std::move(done));
    end();
    tenure_group_finish_at_async_slow_v2(&raw_, offset, detail::ms(timeout),
                                         &detail::deliver_verdict<F>, user);
  }
  /// Ends the permit of a request that has added nothing to the log.
  void nothing_written() noexcept { release(); }
  /// Ends a write that storage could not complete. See tenure_group_storage_failed().
  void storage_failed() noexcept {
    if (end()) tenure_group_storage_failed(&raw_);
  }

 private:
  friend class GroupGate;
  friend class GroupScope;
  friend class RoutePermit;
  friend class Shards;
  // Creates a rejected permit.
  GroupPermit() noexcept : raw_{}, reason_(TENURE_REASON_CLOSED) {}
  explicit GroupPermit(tenure_group_gate gate) noexcept
      : reason_(tenure_group_enter(gate, &raw_)) {}
  // Defined in tenure/route.hpp.
  inline GroupPermit(const tenure_routes* routes, uint32_t shard) noexcept;

  // Marks the permit as ended. Returns whether the caller must release `raw_`.
  bool end() noexcept {
    if (!*this) return false;
    reason_ = TENURE_REASON_CLOSED;
    return true;
  }
  void release() noexcept {
    if (end()) tenure_gate_leave(&raw_.private_lease);
  }
  Verdict lease_verdict() noexcept {
    return static_cast<Verdict>(tenure_gate_finish(&raw_.private_lease));
  }
  const tenure_gate_cell* cell() const noexcept { return raw_.private_lease.cell; }

  tenure_group_permit raw_;
  int32_t reason_;
  bool committed_ = false;
};

/// A copyable reference to the gate of a replica group, from Replica::gate(). It admits writes only
/// while this node is the primary. It never dangles, and any thread may use it.
class GroupGate {
 public:
  /// Creates a gate that rejects all writes.
  constexpr GroupGate() noexcept : raw_{} {}
  /// @param gate A gate from tenure_replica_gate().
  explicit constexpr GroupGate(tenure_group_gate gate) noexcept : raw_(gate) {}
  /// Returns a gate for a server that is configured without Tenure, so that it can keep the same
  /// write path. The gate admits every write, with epoch 0 and Verdict::Held.
  static GroupGate standalone() noexcept {
    return GroupGate(tenure_group_gate{&detail::null_cell});
  }

  /// Requests a permit for a write.
  GroupPermit enter() const noexcept { return GroupPermit(raw_); }
  /// Returns whether a write would be admitted now. It takes no permit and updates no counter.
  bool check(uint64_t* epoch = nullptr) const noexcept {
    return tenure_group_check(raw_, epoch) == TENURE_REASON_NONE;
  }
  /// See GateRef::check_epoch().
  uint64_t check_epoch(uint64_t epoch) const noexcept {
    return tenure_group_check_epoch(raw_, epoch);
  }
  tenure_group_gate get() const noexcept { return raw_; }

 private:
  tenure_group_gate raw_;
};

/// How a GroupScope has ended.
enum class ScopeVerdict {
  Held,            ///< The writes of the scope and of its nested scopes may be acknowledged.
  Uncertain,       ///< No write may be acknowledged. Report that the outcome is unknown.
  Deferred,        ///< The scope is nested. Continue, and let the outermost scope reply.
  NothingWritten,  ///< The scope has no write to acknowledge.
};

/// Shares one GroupPermit among all writes that a thread performs for one command.
///
///     std::string Connection::execute(Command& command) {
///       tenure::GroupScope scope(gate);
///       if (!scope) return rejected(scope);
///       std::string reply = command.run();  // calls Storage::write()
///       const auto verdict = scope.finish_nested(5s);
///       return verdict == tenure::ScopeVerdict::Uncertain ? unknown_outcome() : reply;
///     }
///     Status Storage::write(Batch& batch) {
///       tenure::GroupScope scope(gate);
///       if (!scope.precommit()) return rejected(scope);
///       Status status = db->write(batch, scope.epoch());
///       if (!status.ok()) {
///         scope.storage_failed();
///         return status;
///       }
///       const auto verdict = scope.finish_at(db->end_of_log(), 5s);
///       return verdict == tenure::ScopeVerdict::Uncertain ? unknown_outcome() : status;
///     }
///
/// A thread's outermost scope takes the permit, and nested scopes share that permit or its
/// rejection. A nested scope passes its offset outwards, and the outermost scope waits for the
/// highest offset. If a nested scope has not ended, or was destroyed without ending, its offset is
/// unknown, and the outermost verdict is ScopeVerdict::Uncertain.
///
/// With shards, the outermost scope names every shard that the command may write. Neither a
/// switchover nor a cutover can then interrupt the command. A nested scope for any other shard is
/// rejected if a cutover has already paused writes to that shard. If the shards are not known in
/// advance, use Shards::scope_all().
///
/// A scope lives on one thread's stack. Do not keep a scope while waiting for a client, or in
/// fibers or coroutines that can change threads; pass a GroupPermit instead.
class GroupScope {
 public:
  /// Shares the enclosing scope's permit, or else requests one.
  explicit GroupScope(GroupGate gate) noexcept
      : outer_(find(gate)),
        cell_(gate.get().private_cell),
        own_(outer_ != nullptr ? GroupPermit() : gate.enter()) {
    open();
  }
  /// If an enclosing scope has a permit for the shard's group, shares that permit. Otherwise
  /// requests a permit for a client write to the shard. Nested scopes that are created from the
  /// group's gate share the permit too. Requires tenure/route.hpp.
  inline GroupScope(RouteRef routes, uint32_t shard) noexcept;
  /// Like the previous constructor, for `count` shards of one group. The array must outlive the
  /// scope. Without any shard, the scope behaves like an empty batch().
  inline GroupScope(RouteRef routes, const uint32_t* shards, size_t count) noexcept;
  /// Like `GroupScope(gate)`, for a batch or a transaction that may be empty or read-only. If
  /// `writes` is 0, the scope is admitted even on a replica, and must end with
  /// nothing_written(). It then has no permit to share, so a nested scope takes its own permit and
  /// waits for the replicas itself.
  static GroupScope batch(GroupGate gate, size_t writes) noexcept {
    return writes != 0 ? GroupScope(gate) : GroupScope();
  }
  GroupScope(const GroupScope&) = delete;
  GroupScope& operator=(const GroupScope&) = delete;
  static void* operator new(size_t) = delete;
  /// If the scope has not ended, its writes must not be acknowledged.
  ~GroupScope() { unlink(); }

  /// Returns whether the scope is admitted and has not ended.
  explicit operator bool() const noexcept { return reason() == DenialReason::None; }
  DenialReason reason() const noexcept {
    return is_empty_ ? DenialReason::None : permit().reason();
  }
  const char* reason_name() const noexcept { return to_string(reason()); }
  /// Returns whether the scope has not ended, and an outer scope owns its permit.
  bool nested() const noexcept { return outer_ != nullptr; }
  /// Returns the epoch to store with the write. Read it before the scope ends.
  uint64_t epoch() const noexcept { return permit().epoch(); }
  /// See Permit::precommit(). All scopes that share the permit get the same result.
  bool precommit() noexcept { return is_empty_ || permit().precommit(); }

  /// Ends the scope. The outermost scope waits like GroupPermit::finish_at(), for `offset` and for
  /// the offsets of its nested scopes. A nested scope does not wait, and never returns
  /// ScopeVerdict::Held.
  [[nodiscard]] ScopeVerdict finish_at(uint64_t offset, milliseconds timeout) noexcept {
    // An offset means that something was written, but an empty scope had no right to write.
    if (is_empty_) return ScopeVerdict::Uncertain;
    record(offset);
    if (nested()) return end_nested(ScopeVerdict::Deferred);
    end_outermost();
    return from(own_.finish_at(offset_, timeout));
  }
  /// Like finish_at(), but returns at once. Calls `done(ScopeVerdict)` exactly once, possibly
  /// before this function returns. See #tenure_write_fn.
  template <class F>
  void finish_at_async(uint64_t offset, milliseconds timeout, F done) {
    if (is_empty_ || nested())
      return detail::run_detached([&] { done(finish_at(offset, timeout)); });
    record(offset);
    end_outermost();
    own_.finish_at_async(offset_, timeout,
                         [f = std::move(done)](Verdict verdict) mutable { f(from(verdict)); });
  }
  /// Ends a scope that has added nothing to the log. The outermost scope returns
  /// ScopeVerdict::Uncertain if a nested scope has written, because nothing has waited for that
  /// write.
  [[nodiscard]] ScopeVerdict nothing_written() noexcept {
    if (is_empty_) return ScopeVerdict::NothingWritten;
    if (nested()) return end_nested(ScopeVerdict::NothingWritten);
    end_outermost();
    const bool is_unused = own_ && !has_written_;
    own_.nothing_written();
    return is_unused ? ScopeVerdict::NothingWritten : ScopeVerdict::Uncertain;
  }
  /// Ends a scope that has left all writing to its nested scopes: with finish_at() if any of them
  /// has written, and otherwise with nothing_written(). A command that changes nothing must not
  /// count as a successful write, because that would hide a failed disk. A scope that was rejected
  /// returns ScopeVerdict::NothingWritten.
  [[nodiscard]] ScopeVerdict finish_nested(milliseconds timeout) noexcept {
    const GroupScope& owner = nested() ? *outer_ : *this;
    if (owner.has_written_) return finish_at(owner.offset_, timeout);
    const ScopeVerdict verdict = nothing_written();
    return was_admitted_ ? verdict : ScopeVerdict::NothingWritten;
  }
  /// Ends a write that storage could not complete. This ends the shared permit, so the command's
  /// later writes are rejected, and its verdict is ScopeVerdict::Uncertain.
  void storage_failed() noexcept {
    unlink();
    permit().storage_failed();
  }

 private:
  friend class Shards;
  // The shards that were passed to the constructor, if it took a RouteRef. `shards` is unused
  // unless `count` is above 1.
  struct Routed {
    const tenure_routes* routes;
    const uint32_t* shards;
    size_t count;
    uint32_t first;
  };

  GroupScope() noexcept : is_empty_(true) {}
  // Shares the permit of `outer` if `outer` is not null. Otherwise the scope owns the permit `own`,
  // which covers all shards of the group.
  GroupScope(GroupPermit own, GroupGate gate, GroupScope* outer) noexcept
      : outer_(outer),
        cell_(gate.get().private_cell),
        own_(std::move(own)),
        covers_all_shards_(true) {
    open();
  }
  // Defined in tenure/route.hpp.
  inline GroupScope(const tenure_routes* routes, uint32_t first, const uint32_t* shards,
                    size_t count) noexcept;
  // Finds the innermost scope that has named the shard or was rejected. If that scope shares an
  // outer scope's permit, returns the outer scope. Otherwise returns the scope that was found.
  static inline GroupScope* find_named(const tenure_routes* routes, uint32_t shard) noexcept;
  // Returns the scope whose permit or rejection covers the shard.
  static inline GroupScope* find_routed(const tenure_routes* routes, uint32_t shard) noexcept;

  static GroupScope* find(GroupGate gate) noexcept {
    const tenure_gate_cell* const cell = gate.get().private_cell;
    for (GroupScope* scope = top_; scope != nullptr && cell != nullptr; scope = scope->below_)
      if (scope->cell_ == cell) return scope->nested() ? scope->outer_ : scope;
    return nullptr;
  }
  static ScopeVerdict from(Verdict verdict) noexcept {
    return verdict == Verdict::Held ? ScopeVerdict::Held : ScopeVerdict::Uncertain;
  }
  GroupPermit& permit() noexcept { return nested() ? outer_->own_ : own_; }
  const GroupPermit& permit() const noexcept { return nested() ? outer_->own_ : own_; }
  void open() noexcept {
    was_admitted_ = bool(permit());
    if (nested()) outer_->open_nested_++;
    below_ = top_;
    top_ = this;
  }
  void unlink() noexcept {
    for (GroupScope** at = &top_; *at != nullptr; at = &(*at)->below_) {
      if (*at != this) continue;
      *at = below_;
      return;
    }
  }
  void record(uint64_t offset) noexcept {
    GroupScope& owner = nested() ? *outer_ : *this;
    owner.has_written_ = true;
    if (offset > owner.offset_) owner.offset_ = offset;
  }
  ScopeVerdict end_nested(ScopeVerdict verdict) noexcept {
    if (!outer_->own_) return ScopeVerdict::Uncertain;
    unlink();
    outer_->open_nested_--;
    outer_ = nullptr;
    return verdict;
  }
  void end_outermost() noexcept {
    unlink();
    if (open_nested_ != 0) own_.release();
  }

  // This thread's open scopes, innermost first.
  static inline thread_local GroupScope* top_ TENURE_GATE_TLS = nullptr;
  GroupScope* outer_ = nullptr;
  GroupScope* below_ = nullptr;
  const tenure_gate_cell* cell_ = nullptr;
  GroupPermit own_;
  // In the outermost scope: the highest offset so far, and the nested scopes that have not ended.
  uint64_t offset_ = 0;
  uint32_t open_nested_ = 0;
  bool has_written_ = false;
  bool was_admitted_ = false;
  bool is_empty_ = false;
  bool covers_all_shards_ = false;
  Routed routed_{};
};

}  // namespace tenure

#endif  // TENURE_GROUP_PERMIT_HPP
