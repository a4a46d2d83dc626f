/// @file
/// Write gates: leases, draining and status. Open a gate with Node::gate().
#ifndef TENURE_GATE_HPP
#define TENURE_GATE_HPP

#include "base.hpp"
#include "gate.h"
#include "handover.h"
#include "permit.hpp"
#include "shared_gate.h"

namespace tenure {

/// Returns "block-write", "log-only" or "disabled".
inline const char* to_string(GateMode mode) noexcept {
  return tenure_gate_mode_name(static_cast<int32_t>(mode));
}

/// Parses the name of a mode. The error lists the valid names.
inline Result<GateMode> parse_gate_mode(std::string_view name) {
  return detail::get<GateMode, int32_t>(tenure_gate_mode_parse, name);
}

/// See #tenure_heartbeat.
struct Heartbeat {
  uint64_t epoch;
  milliseconds ttl;
  std::optional<uint64_t> nonce;
};

/// See #tenure_heartbeat_reply.
struct HeartbeatReply {
  uint64_t epoch;
  milliseconds remaining;
  uint64_t next_nonce;
};

/// Receives the heartbeats of one connection from a controller that sends no nonce. It is safe only
/// if the controller follows docs/reference/heartbeats.md. See #tenure_heartbeat_receiver.
class [[nodiscard]] HeartbeatReceiver {
 public:
  /// Takes ownership of a handle.
  explicit HeartbeatReceiver(tenure_heartbeat_receiver handle) noexcept : handle_(handle) {}

  /// Applies a heartbeat. Fails unless it has granted or renewed the lease, which the first one on
  /// a connection never does. Reply to the controller only after this call has returned.
  /// @param primary The server that the heartbeat names. Another server's name ends the lease,
  ///   unless the version is lower than an earlier one, which fails as Status::Fenced.
  /// @param version The controller's version, which may be 0. The epoch is `version + 1`.
  /// @param ttl Lease TTL, which counts from the previous heartbeat on the connection.
  Result<void> receive(std::string_view primary, uint64_t version, milliseconds ttl) {
    return detail::call(tenure_heartbeat_receiver_receive, get(), primary, version, ttl);
  }
  /// Like receive(), for a protocol that names no primary. Every heartbeat is then a grant, so the
  /// controller must send heartbeats to the primary alone.
  Result<void> receive_unnamed(uint64_t version, milliseconds ttl) {
    return detail::call(tenure_heartbeat_receiver_receive_unnamed, get(), version, ttl);
  }
  tenure_heartbeat_receiver get() const noexcept { return handle_.get(); }

 private:
  detail::Handle<tenure_heartbeat_receiver, tenure_heartbeat_receiver_free> handle_;
};

/// See #tenure_gate_status.
struct GateStatus {
  GatePhase phase;
  DenialReason reason;
  GateMode mode;
  uint64_t epoch, epoch_seen;
  milliseconds remaining;
  uint64_t grants, renewals, losses, permits, in_flight, rejected;
  uint64_t passed;  ///< Writes that were admitted without a lease, in log-only mode.
  uint64_t uncertain;
  std::optional<Leader> leader;
  std::string json;
};

/// A grant that the host has not yet accepted or declined. See tenure_gate_wait_for_grant().
struct PendingGrant {
  uint64_t epoch;
  std::string record;
};

/// A copyable view of a shared gate, for servers with one process per worker. It does not own the
/// memory. See tenure/shared_gate.h.
///
/// @warning Experimental: this class may change in any release.
class SharedGate {
 public:
  /// Returns the size in bytes of a shared gate with `slots` slots.
  static size_t size(uint32_t slots) noexcept { return tenure_shared_gate_size(slots); }
  /// Initializes a shared gate, before any other process uses the memory.
  /// @param memory size() bytes of shared memory, aligned to 64 bytes.
  /// @param slots Number of slots. Each worker process needs its own.
  static Result<SharedGate> init(void* memory, uint32_t slots) {
    const auto done = detail::call(tenure_shared_gate_init, memory, slots);
    if (!done) return done.error();
    return SharedGate(memory);
  }
  /// @param memory Memory that this or another process has passed to init().
  explicit SharedGate(void* memory) noexcept : memory_(memory) {}

  /// Requests a permit for a client write. A forked child must not finish or destroy its copy of
  /// the permit.
  Permit enter(uint32_t slot) const noexcept {
    return Permit(std::in_place,
                  [&](tenure_permit* out) { return tenure_shared_gate_enter(memory_, slot, out); });
  }
  /// Returns whether a write would be admitted now. It takes no permit and updates no counter.
  bool check(uint64_t* epoch = nullptr) const noexcept {
    return tenure_shared_gate_check(memory_, epoch) == TENURE_REASON_NONE;
  }
  /// Releases the permits of a worker that has exited. Call it before the slot is reused.
  Result<void> reap(uint32_t slot) const {
    return detail::call(tenure_shared_gate_reap, memory_, slot);
  }
  void* memory() const noexcept { return memory_; }

 private:
  void* memory_;
};

/// A write gate. The destructor shuts the gate down. Pass the gate to the write path as a GateRef.
class [[nodiscard]] Gate : public GateRef {
 public:
  /// Takes ownership of a handle.
  static Result<Gate> adopt(tenure_gate handle) {
    Handle owned(handle);
    auto ref = detail::get<const tenure_gate_ref*>(tenure_gate_ref_of, handle);
    if (!ref) return ref.error();
    return Gate(*ref, std::move(owned));
  }

  /// Campaigns for the lease `key`, and returns immediately.
  /// @param key Lease key.
  /// @param ttl Lease TTL, at most the setting `session_ttl_ms`.
  /// @param metadata Published in GateStatus::leader, such as the service address.
  Result<void> hold(std::string_view key, milliseconds ttl, std::string_view metadata = {}) {
    return detail::call(tenure_gate_hold, get(), key, ttl, metadata);
  }
  /// Waits until the gate admits writes, and returns the epoch.
  Result<uint64_t> wait(milliseconds timeout = forever) const {
    return detail::get<uint64_t>(tenure_gate_wait, get(), timeout);
  }
  /// Returns the receiver for a new connection of a controller that sends no nonce.
  /// @param name The controller's name for this server. The default is the setting `node_id`.
  Result<HeartbeatReceiver> heartbeat_receiver(std::optional<std::string_view> name = {}) const {
    return detail::get<HeartbeatReceiver, tenure_heartbeat_receiver>(tenure_heartbeat_receiver_open,
                                                                     get(), name);
  }
  /// Applies a heartbeat in which the controller echoes a nonce. Never take the nonce on arrival.
  /// Fails unless it has granted or renewed the lease. Send the error to the controller, with
  /// next_nonce().
  Result<HeartbeatReply> heartbeat(const Heartbeat& heartbeat) {
    tenure_heartbeat in = TENURE_HEARTBEAT_INIT;
    tenure_heartbeat_reply out = TENURE_HEARTBEAT_REPLY_INIT;
    in.epoch = heartbeat.epoch;
    in.ttl_ms = detail::ms(heartbeat.ttl);
    in.nonce = heartbeat.nonce.value_or(0);
    const auto done = detail::call(tenure_gate_heartbeat, get(), &in, &out);
    if (!done) return done.error();
    return HeartbeatReply{out.epoch, detail::from_ms(out.remaining_ms), out.next_nonce};
  }
  /// Issues a nonce for the controller to echo in its next heartbeat. That heartbeat's TTL counts
  /// from now, so a delayed heartbeat cannot extend the lease.
  Result<uint64_t> next_nonce() { return detail::get<uint64_t>(tenure_gate_next_nonce, get()); }
  /// Reports that the host is alive. If `gate.watchdog_timeout_ms` is not 0, the gate closes unless
  /// the host calls this function at least that often.
  void ping_watchdog() noexcept { tenure_gate_ping_watchdog(get(), nullptr); }
  /// Reports another node's epoch. The gate closes if that epoch is higher than the gate's epoch.
  Result<void> observe(uint64_t epoch, std::string_view holder) {
    return detail::call(tenure_gate_observe, get(), epoch, holder);
  }
  Result<void> set_mode(GateMode mode) {
    return detail::call(tenure_gate_set_mode, get(), static_cast<int32_t>(mode));
  }
  /// Sets the mode by its name. See parse_gate_mode().
  Result<void> set_mode(std::string_view name) {
    const Result<GateMode> mode = parse_gate_mode(name);
    return mode ? set_mode(*mode) : mode.error();
  }
  /// Drops the lease and stops campaigning, for a node that has become a replica.
  Result<void> reset() { return detail::call(tenure_gate_reset, get()); }
  /// Stops admitting writes and waits for those in flight.
  Result<void> drain(milliseconds timeout) {
    return detail::call(tenure_gate_drain, get(), timeout);
  }
  Result<void> cancel_drain() { return detail::call(tenure_gate_cancel_drain, get()); }
  /// Waits for the writes that are in flight now, while still admitting new ones.
  Result<void> grace(milliseconds timeout) {
    return detail::call(tenure_gate_grace, get(), timeout);
  }
  /// Drains the gate and releases its lease.
  Result<void> resign(milliseconds timeout) {
    return detail::call(tenure_gate_resign, get(), tenure_bytes{}, timeout);
  }
  /// Drains the gate and transfers its lease to a specific candidate.
  Result<void> resign_to(std::string_view node, milliseconds timeout) {
    return detail::call(tenure_gate_resign, get(), std::optional(node), timeout);
  }
  Result<void> close() { return detail::call(tenure_gate_close, get()); }
  Result<GateStatus> status() const {
    detail::Owned<tenure_gate_status> out;
    const auto done = detail::call(tenure_gate_status_of, get(), &out.data);
    if (!done) return done.error();
    const tenure_gate_status& s = *out.data;
    std::optional<Leader> leader;
    if (s.leader.len != 0)
      leader = Leader{detail::copy(s.leader), detail::copy(s.leader_metadata), s.leader_epoch};
    return GateStatus{static_cast<GatePhase>(s.phase),
                      static_cast<DenialReason>(s.reason),
                      static_cast<GateMode>(s.mode),
                      s.epoch,
                      s.epoch_seen,
                      detail::from_ms(s.remaining_ms),
                      s.grants,
                      s.renewals,
                      s.losses,
                      s.permits,
                      s.in_flight,
                      s.rejected,
                      s.passed,
                      s.uncertain,
                      std::move(leader),
                      detail::copy(s.json)};
  }
  /// Prints the status as lines such as `lease_epoch:7`, for an `INFO` command. See
  /// tenure_gate_info().
  Result<std::string> info(std::string_view prefix = "lease_",
                           std::string_view line_end = "\r\n") const {
    return detail::get_text(tenure_gate_info, get(), prefix, line_end);
  }
  tenure_gate get() const noexcept { return handle_.get(); }

  /// @name Experimental
  /// @warning Experimental: these methods may change in any release.
  /// @{
  /// Like hold(), but the host accepts or declines each grant. See tenure/handover.h.
  Result<void> campaign(std::string_view key, milliseconds ttl, std::string_view metadata = {}) {
    return detail::call(tenure_gate_campaign, get(), key, ttl, metadata);
  }
  /// Waits until a grant of campaign() is pending.
  Result<PendingGrant> wait_for_grant(milliseconds timeout = forever) const {
    uint64_t epoch = 0;
    auto record = detail::get_text(tenure_gate_wait_for_grant, get(), timeout, &epoch);
    if (!record) return record.error();
    return PendingGrant{epoch, std::move(*record)};
  }
  /// Stores `record` as the handover record, then opens the gate under the pending grant.
  Result<void> accept(uint64_t epoch, std::string_view record) {
    return detail::call(tenure_gate_accept, get(), epoch, record);
  }
  /// Releases the pending grant without changing the handover record.
  Result<void> decline(uint64_t epoch) { return detail::call(tenure_gate_decline, get(), epoch); }
  /// Returns the lease's handover record.
  Result<std::string> record() const {
    return detail::get_text(tenure_gate_record, get(), tenure_bytes{});
  }
  /// Returns the handover record of the lease `key`. Needs no campaign.
  Result<std::string> record_of(std::string_view key) const {
    return detail::get_text(tenure_gate_record, get(), std::optional(key));
  }
  /// Replaces the handover record while this gate holds the grant `epoch`.
  /// See tenure_gate_set_record().
  Result<void> set_record(uint64_t epoch, std::string_view record) {
    return detail::call(tenure_gate_set_record, get(), epoch, record);
  }
  /// Deposes the lease's holder. Does nothing if this node is the holder, or if the lease's
  /// handover record is no longer `record`.
  Result<void> preempt(std::string_view record) {
    return detail::call(tenure_gate_preempt, get(), record);
  }
  /// Makes this process the owner of `shared`: the workers then write under this gate's lease. The
  /// shared memory must stay mapped until the process exits.
  Result<void> share(SharedGate shared) {
    return detail::call(tenure_gate_share, get(), shared.memory());
  }
  /// @}

 private:
  using Handle = detail::Handle<tenure_gate, tenure_gate_free>;
  Gate(const tenure_gate_ref* ref, Handle handle) noexcept
      : GateRef(ref), handle_(std::move(handle)) {}
  Handle handle_;
};

}  // namespace tenure

#endif  // TENURE_GATE_HPP
