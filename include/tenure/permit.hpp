/// @file
/// The write path of gates, replica groups and shards: GateRef, Permit and Borrow. tenure/permit.h
/// states the guarantee, and the rules for ownership and threads.
///
///     std::string execute(Command& command) {
///       tenure::Permit permit = gate.enter();
///       if (!permit) return rejected(permit.reason_name());
///       std::string reply = command.run(permit);  // may call store(batch, permit.borrow())
///       const tenure::Verdict verdict = permit.finish_observed(db->end_of_log());
///       return verdict == tenure::Verdict::Held ? reply : unknown_outcome();
///     }
///     Status store(Batch& batch, tenure::Borrow borrow) {
///       if (!borrow.precommit()) return rejected(borrow.reason_name());
///       Status status = db->write(batch, borrow.epoch());
///       if (status.ok()) borrow.written(db->end_of_log());
///       else borrow.storage_failed();
///       return status;
///     }
#ifndef TENURE_PERMIT_HPP
#define TENURE_PERMIT_HPP

#include "base.hpp"
#include "permit.h"

namespace tenure {

/// How long Permit::finish_at() waits for replicas by default.
inline constexpr milliseconds default_write_timeout{5'000};

/// Returns the stable name of a reason, such as "expired".
inline const char* to_string(DenialReason reason) noexcept {
  return tenure_reason_name(static_cast<int32_t>(reason));
}

namespace detail {

// What Permit and Borrow have in common.
template <class Raw, int32_t (*Precommit)(Raw*), void (*Leave)(Raw*)>
class WriteGuard {
 public:
  WriteGuard(WriteGuard&& other) noexcept
      : raw_(std::exchange(other.raw_, Raw{})),
        reason_(std::exchange(other.reason_, TENURE_REASON_CLOSED)) {}
  WriteGuard& operator=(WriteGuard&& other) noexcept {
    if (this == &other) return *this;
    leave();
    raw_ = std::exchange(other.raw_, Raw{});
    reason_ = std::exchange(other.reason_, TENURE_REASON_CLOSED);
    return *this;
  }
  ~WriteGuard() { leave(); }

  /// Returns whether the write is admitted and has not ended.
  explicit operator bool() const noexcept { return reason_ == TENURE_REASON_NONE; }
  DenialReason reason() const noexcept { return static_cast<DenialReason>(reason_); }
  const char* reason_name() const noexcept { return to_string(reason()); }
  /// Returns the epoch to store with the write. See #tenure_permit.
  uint64_t epoch() const noexcept { return raw_.epoch; }
  /// Returns whether an irrevocable step may proceed. If not, this object has ended, and reason()
  /// says why. See tenure_permit_precommit().
  [[nodiscard]] bool precommit() noexcept { return *this && continues(Precommit(&raw_)); }
  /// Does what the destructor does.
  void leave() noexcept {
    if (end()) Leave(&raw_);
  }

 protected:
  WriteGuard() noexcept : raw_{}, reason_(TENURE_REASON_CLOSED) {}
  // `open(Raw*)` initializes its argument, and returns a reason.
  template <class Open>
  WriteGuard(std::in_place_t, Open open) noexcept : reason_(open(&raw_)) {}

  // Marks this object as ended. Returns whether the caller must end `raw_`.
  bool end() noexcept {
    if (!*this) return false;
    reason_ = TENURE_REASON_CLOSED;
    return true;
  }
  bool continues(int32_t reason) noexcept {
    if (reason != TENURE_REASON_NONE) leave();
    reason_ = reason;
    return bool(*this);
  }

  Raw raw_;
  int32_t reason_;
};

// A tenure_write_fn that calls and deletes the `F` at `user`.
template <class F>
void deliver_verdict(void* user, int32_t verdict) noexcept {
  run_detached([&] { (*static_cast<F*>(user))(static_cast<Verdict>(verdict)); });
  destroy<F>(user);
}

}  // namespace detail

/// One write under a Permit that the caller owns. It has no verdict. The Permit may move or end
/// meanwhile. Like a Permit, it
/// has `operator bool`, `reason()`, `reason_name()`, `epoch()` and `precommit()`. If it is
/// destroyed without having ended, the Permit's verdict is uncertain.
class [[nodiscard]] Borrow
    : public detail::WriteGuard<tenure_borrow, tenure_borrow_precommit, tenure_borrow_leave> {
 public:
  /// Creates a borrow that is rejected.
  Borrow() noexcept = default;

  /// Returns the gate of the permit, or null if the borrow has ended.
  const tenure_gate_ref* gate() noexcept { return tenure_borrow_gate(&raw_); }
  /// Ends the borrow. `offset` is the end of its write in the local log.
  void written(uint64_t offset) noexcept {
    if (end()) tenure_borrow_written(&raw_, offset);
  }
  /// Ends a borrow that has added nothing to the log. `offset` covers what it has read.
  void observed(uint64_t offset) noexcept {
    if (end()) tenure_borrow_observed(&raw_, offset);
  }
  /// Ends a write that storage could not complete. See tenure_borrow_storage_failed().
  void storage_failed() noexcept {
    if (end()) tenure_borrow_storage_failed(&raw_);
  }

 private:
  friend class GateRef;
  friend class Permit;
  template <class Open>
  Borrow(std::in_place_t tag, Open open) noexcept : WriteGuard(tag, open) {}
};

/// Permission for the writes of one request. A drain waits until the permit is finished or
/// destroyed. The writes of a permit that was not finished must not be acknowledged.
///
///     tenure::Permit permit = gate.enter();
///     if (!permit) return reject(permit.reason_name());
///     const uint64_t offset = log.append(batch, permit.epoch());
///     if (permit.finish_at(offset) == tenure::Verdict::Held) acknowledge();
///     else report_unknown_outcome();
class [[nodiscard]] Permit
    : public detail::WriteGuard<tenure_permit, tenure_permit_precommit, tenure_permit_leave> {
 public:
  /// Creates a permit that is rejected.
  Permit() noexcept = default;

  /// Lends the permit for one write. The borrow of a rejected permit has the same reason.
  Borrow borrow(BorrowFor purpose = BorrowFor::ClientWrite) & noexcept {
    return Borrow(std::in_place, [&](tenure_borrow* out) {
      const int32_t reason = tenure_permit_borrow(&raw_, static_cast<int32_t>(purpose), out);
      return *this ? reason : reason_;
    });
  }
  /// Binds the permit to this thread, for GateRef::borrow_bound(). If that fails, the permit has
  /// ended, and reason() says why. See tenure_permit_bind().
  [[nodiscard]] bool bind() & noexcept { return *this && continues(tenure_permit_bind(&raw_)); }
  /// Returns whether the lease is valid now. See tenure_permit_check().
  bool check() noexcept { return tenure_permit_check(&raw_) == TENURE_REASON_NONE; }

  /// Ends a permit of a plain gate. Acknowledge its writes only after Verdict::Held. In a replica
  /// group, the verdict is always uncertain.
  [[nodiscard]] Verdict finish() noexcept {
    return end() ? static_cast<Verdict>(tenure_permit_finish(&raw_)) : Verdict::Uncertain;
  }
  /// Ends the permit of a request that has added to the log. Acknowledge it only after
  /// Verdict::Held. See tenure_permit_finish_at().
  /// @param offset Covers all that the request has read or written.
  /// @param timeout Maximum wait for replicas.
  [[nodiscard]] Verdict finish_at(uint64_t offset,
                                  milliseconds timeout = default_write_timeout) noexcept {
    if (!end()) return Verdict::Uncertain;
    return static_cast<Verdict>(tenure_permit_finish_at(&raw_, offset, detail::ms(timeout)));
  }
  /// Like finish_at(), if the owner itself has added nothing to the log; its borrowers may have.
  [[nodiscard]] Verdict finish_observed(uint64_t offset,
                                        milliseconds timeout = default_write_timeout) noexcept {
    if (!end()) return Verdict::Uncertain;
    return static_cast<Verdict>(tenure_permit_finish_observed(&raw_, offset, detail::ms(timeout)));
  }
  /// Like finish_at(), but returns at once. Calls `done(Verdict)` exactly once, possibly before
  /// this function returns. See #tenure_write_fn.
  template <class F>
  void finish_at_async(uint64_t offset, milliseconds timeout, F done) {
    finish_async(offset, true, timeout, std::move(done));
  }
  /// Like finish_observed(), in the manner of finish_at_async().
  template <class F>
  void finish_observed_async(uint64_t offset, milliseconds timeout, F done) {
    finish_async(offset, false, timeout, std::move(done));
  }
  /// Ends a write that storage could not complete. See tenure_permit_storage_failed().
  void storage_failed() noexcept {
    if (end()) tenure_permit_storage_failed(&raw_);
  }

 private:
  friend class GateRef;
  friend class RouteRef;
  friend class Shards;
  friend class SharedGate;
  template <class Open>
  Permit(std::in_place_t tag, Open open) noexcept : WriteGuard(tag, open) {}

  template <class F>
  void finish_async(uint64_t offset, bool has_written, milliseconds timeout, F done) {
    int32_t verdict = TENURE_VERDICT_UNCERTAIN;
    if (tenure_permit_try_finish(&raw_, offset, has_written, &verdict)) {
      end();
      return detail::run_detached([&] { done(static_cast<Verdict>(verdict)); });
    }
    // Allocate first, so that the destructor releases the permit if this throws.
    F* const user = new F(std::move(done));
    end();
    tenure_permit_finish_async(&raw_, offset, has_written, detail::ms(timeout),
                               &detail::deliver_verdict<F>, user);
  }
};

namespace detail {

template <class F>
auto run_change(F& change, [[maybe_unused]] Permit& permit) {
  if constexpr (std::is_invocable_v<F&, Permit&>) {
    return change(permit);
  } else {
    return change();
  }
}

template <class F>
using ChangeResult = decltype(run_change(std::declval<F&>(), std::declval<Permit&>()));

inline Error denied(DenialReason reason) {
  const Status status = reason == DenialReason::Closed     ? Status::Closed
                        : reason == DenialReason::Forked   ? Status::Forked
                        : reason == DenialReason::Poisoned ? Status::Poisoned
                                                           : Status::Denied;
  return Error(status, std::string("the gate is closed: ") + to_string(reason));
}

}  // namespace detail

/// A copyable reference to a gate, from a Gate or from Replica::gate(). It never dangles: after the
/// gate has been shut down or destroyed, the reference rejects all writes.
class GateRef {
 public:
  /// Creates a reference that rejects all writes.
  constexpr GateRef() noexcept = default;
  explicit constexpr GateRef(const tenure_gate_ref* ref) noexcept : ref_(ref) {}
  /// Returns a gate that admits every write, for a server that is configured without Tenure.
  static GateRef standalone() noexcept { return GateRef(tenure_gate_standalone()); }

  /// Requests a new permit for a client write.
  Permit enter() const noexcept {
    return Permit(std::in_place, [&](tenure_permit* out) { return tenure_gate_enter(ref_, out); });
  }
  /// See tenure_gate_enter_class().
  Permit enter(WriteClass write_class) const noexcept {
    return Permit(std::in_place, [&](tenure_permit* out) {
      return tenure_gate_enter_class(ref_, static_cast<uint32_t>(write_class), out);
    });
  }
  /// Runs `change()` or `change(Permit&)` under a permit, and returns its result only after
  /// Verdict::Held. Acknowledge the write after this call, never inside `change`.
  ///
  /// After Status::Uncertain, the write may have taken effect. After any other error, `change` has
  /// not run: Status::Denied if the gate is closed; Status::Closed, Status::Forked or
  /// Status::Poisoned if it can never reopen; Status::Misuse for the gate of a replica group, whose
  /// verdict needs the offset of Permit::finish_at().
  template <class F>
  auto write(F&& change) const -> Result<detail::ChangeResult<F>> {
    if (in_group())
      return Error(Status::Misuse,
                   "cannot write to a replica group without an offset; use enter()");
    Permit permit = enter();
    if (!permit) return detail::denied(permit.reason());
    const uint64_t epoch = permit.epoch();
    if constexpr (std::is_void_v<detail::ChangeResult<F>>) {
      detail::run_change(change, permit);
      if (permit.finish() == Verdict::Held) return {};
    } else {
      Result<detail::ChangeResult<F>> result(detail::run_change(change, permit));
      if (permit.finish() == Verdict::Held) return result;
    }
    return Error(Status::Uncertain, "outcome unknown: the lease ended during the write", epoch);
  }
  /// Borrows the permit that is bound to this thread. Without one, the borrow is rejected with
  /// DenialReason::Unbound.
  Borrow borrow_bound(BorrowFor purpose = BorrowFor::ClientWrite) const noexcept {
    return Borrow(std::in_place, [&](tenure_borrow* out) {
      return tenure_gate_borrow_bound(ref_, static_cast<int32_t>(purpose), out);
    });
  }
  /// Returns whether a write would be admitted now. It takes no permit and updates no counter.
  bool check(uint64_t* epoch = nullptr) const noexcept {
    return tenure_gate_check(ref_, epoch) == TENURE_REASON_NONE;
  }
  /// Returns 0 unless `epoch` is stale. See tenure_gate_check_epoch().
  uint64_t check_epoch(uint64_t epoch) const noexcept {
    return tenure_gate_check_epoch(ref_, epoch);
  }
  /// Returns whether the gate belongs to a replica group.
  bool in_group() const noexcept { return tenure_gate_properties(ref_) & TENURE_GATE_IN_GROUP; }
  /// Returns whether the `persistence` of the gate's group is `fsync`.
  bool requires_sync() const noexcept {
    return tenure_gate_properties(ref_) & TENURE_GATE_REQUIRES_SYNC;
  }
  const tenure_gate_ref* ref() const noexcept { return ref_; }

 private:
  const tenure_gate_ref* ref_ = nullptr;
};

}  // namespace tenure

#endif  // TENURE_PERMIT_HPP
