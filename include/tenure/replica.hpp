/// @file
/// Automatic failover for a database that replicates its own log. tenure/replica.h describes the
/// contract.
///
///     auto replica = tenure::Replica::open(node, "db", host, options).value();
///     replica.start().value();
///     ...
///     tenure::Permit permit = replica.gate().enter();
///     if (!permit) return redirect(client, replica.primary());
///     const uint64_t offset = log.append(batch, permit.epoch());
///     if (permit.finish_at(offset, 5s) == tenure::Verdict::Held) acknowledge(client);
///     else report_unknown_outcome(client);
#ifndef TENURE_REPLICA_HPP
#define TENURE_REPLICA_HPP

#include "groups.hpp"
#include "permit.hpp"
#include "replica.h"

namespace tenure {

/// See #tenure_log_position. Positions are ordered by epoch, then by offset.
struct LogPosition {
  uint64_t epoch = 0, offset = 0;

  friend bool operator==(LogPosition a, LogPosition b) noexcept {
    return a.epoch == b.epoch && a.offset == b.offset;
  }
  friend bool operator<(LogPosition a, LogPosition b) noexcept {
    return a.epoch != b.epoch ? a.epoch < b.epoch : a.offset < b.offset;
  }
  friend bool operator!=(LogPosition a, LogPosition b) noexcept { return !(a == b); }
  friend bool operator>(LogPosition a, LogPosition b) noexcept { return b < a; }
  friend bool operator<=(LogPosition a, LogPosition b) noexcept { return !(b < a); }
  friend bool operator>=(LogPosition a, LogPosition b) noexcept { return !(a < b); }
};

/// What a replica reports about its log. See #tenure_position_kind.
struct Position {
  static Position at(uint64_t epoch, uint64_t offset,
                     std::optional<uint64_t> applied = std::nullopt) noexcept {
    return {PositionKind::At, {epoch, offset}, applied};
  }
  static Position empty() noexcept { return {PositionKind::Empty, {}}; }
  static Position resyncing() noexcept { return {PositionKind::Resyncing, {}}; }
  static Position unknown(std::optional<uint64_t> epoch = std::nullopt) noexcept {
    return {PositionKind::Unknown, {epoch.value_or(0), 0}};
  }

  PositionKind kind;
  LogPosition log;  ///< The end of the log, or with PositionKind::Unknown its epoch, if known.
  std::optional<uint64_t> applied = std::nullopt;  ///< See #tenure_position.
  bool refuses_clients = false;                    ///< See #tenure_position.
};

/// See #tenure_upstream.
struct Upstream {
  std::string node, address;
  uint64_t replica_id;
};

/// A database that replicates its own log. #tenure_replica_host describes each callback, its thread
/// rules and its statuses. Return `Error(Status::Again)` if the operation is not complete yet; the
/// library then repeats the call. If a callback throws, the call counts as failed.
///
/// The library keeps the host alive until its Replica or Shards is destroyed. The host must
/// therefore not own that object, or neither would ever be destroyed.
class ReplicaHost {
 public:
  virtual ~ReplicaHost() = default;
  /// Returns the modes that the host supports. Only a host that calls Replica::confirmed() supports
  /// ReplicationMode::Sync. Called once, by open().
  virtual std::vector<ReplicationMode> modes() const = 0;
  /// Returns the end of the local log.
  virtual Result<Position> position(std::string_view group) = 0;
  /// Starts replicating from `primary`. If `primary` is std::nullopt, stops receiving and sending
  /// log records.
  virtual Result<void> follow(std::string_view group, const std::optional<Upstream>& primary,
                              uint64_t epoch) = 0;
  /// Applies everything received, writes a record in `epoch` and starts serving replicas.
  virtual Result<void> promote(std::string_view group, uint64_t epoch) = 0;
};

/// See #tenure_replica_opts, from which the scalar fields are inherited.
struct ReplicaOptions : tenure_replica_opts {
  ReplicaOptions() : tenure_replica_opts TENURE_REPLICA_OPTS_INIT {}
  std::string address;
  Settings labels;
};

namespace detail {

// True while this thread runs the `position` callback.
inline thread_local bool is_reporting_position = false;

inline tenure_log_position position_to_c(LogPosition p) noexcept { return {p.epoch, p.offset}; }

// The C callbacks of a host. `user` points to a std::shared_ptr<Host>.
template <class Host>
struct ReplicaHostCalls {
  static Host& of(void* user) { return **static_cast<std::shared_ptr<Host>*>(user); }

  static int32_t position(void* u, tenure_bytes group, tenure_position* out,
                          tenure_error* err) noexcept {
    return run_callback(err, [&]() -> Result<void> {
      struct Reporting {
        Reporting() noexcept { is_reporting_position = true; }
        ~Reporting() { is_reporting_position = false; }
      } reporting;
      const Result<Position> position = of(u).position(view(group));
      if (!position) return position.error();
      out->kind = static_cast<int32_t>(position->kind);
      out->epoch = position->log.epoch;
      out->offset = position->log.offset;
      if (out->struct_size < sizeof *out) return {};
      out->applied = position->applied.value_or(0);
      out->has_applied = position->applied.has_value();
      out->refuses_clients = position->refuses_clients;
      return {};
    });
  }
  static int32_t follow(void* u, tenure_bytes group, const tenure_upstream* p, uint64_t epoch,
                        tenure_error* err) noexcept {
    return run_callback(err, [&] {
      std::optional<Upstream> primary;
      if (p != nullptr) primary = Upstream{copy(p->node), copy(p->address), p->replica_id};
      return of(u).follow(view(group), primary, epoch);
    });
  }
  static int32_t promote(void* u, tenure_bytes group, uint64_t epoch, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).promote(view(group), epoch); });
  }

  // Fills in the callback table and passes it to `open`. If `open` succeeds, the library keeps a
  // reference to the host.
  template <class Table, class Open>
  static Result<void> install(std::shared_ptr<Host> host, Table table, Open open) {
    tenure_error err{};
    err.status = run_callback(&err, [&] {
      for (const ReplicationMode mode : host->modes()) table.modes |= static_cast<uint32_t>(mode);
      return Result<void>();
    });
    if (err.status != TENURE_OK) return Error(err);
    auto user = std::make_unique<std::shared_ptr<Host>>(std::move(host));
    table.user = user.get();
    table.position = &position;
    table.follow = &follow;
    table.promote = &promote;
    table.free = &destroy<std::shared_ptr<Host>>;
    const Result<void> opened = open(&table);
    if (opened) static_cast<void>(user.release());
    return opened;
  }
};

}  // namespace detail

/// This node's replica of one group. Destroy it before its node.
///
/// A node can have replicas of up to 256 groups, which share its threads. See
/// tenure_replica_open().
///
/// No callback runs before start(). The destructor calls close(), waits for running callbacks and
/// releases the host. No callback runs after the destructor returns. See tenure_replica_free().
class [[nodiscard]] Replica {
 public:
  /// @param node The node.
  /// @param group Group name.
  /// @param host The host.
  /// @param options Options.
  static Result<Replica> open(const Node& node, std::string_view group,
                              std::shared_ptr<ReplicaHost> host,
                              const ReplicaOptions& options = {}) {
    if (!host) return Error(Status::InvalidArgument, "cannot open the replica: the host is null");
    const auto labels = detail::pairs_to_c(options.labels);
    tenure_replica_opts opts = options;
    opts.address = detail::bytes(options.address);
    opts.labels = labels.data();
    opts.label_count = labels.size();
    tenure_replica handle{};
    const auto opened = detail::ReplicaHostCalls<ReplicaHost>::install(
        std::move(host), tenure_replica_host TENURE_REPLICA_HOST_INIT, [&](const auto* table) {
          return detail::call(tenure_replica_open, node.get(), group, table, &opts, &handle);
        });
    if (!opened) return opened.error();
    Replica replica(handle);
    const auto found = detail::call(tenure_replica_gate, handle, &replica.gate_);
    if (!found) return found.error();
    return replica;
  }

  /// Registers the node and starts calling the host.
  Result<void> start() { return detail::call(tenure_replica_start, get()); }
  /// Waits until the ledger has registered this replica. See tenure_replica_wait_registered().
  Result<void> wait_registered(milliseconds timeout) const {
    return detail::call(tenure_replica_wait_registered, get(), timeout);
  }
  /// Returns the group's gate, which admits writes only while this node is the primary.
  GateRef gate() const noexcept { return GateRef(gate_); }

  /// Records that a replica holds the log up to `position`. See tenure_replica_confirmed().
  void confirmed(uint64_t replica_id, LogPosition position) const noexcept {
    tenure_replica_confirmed(get(), replica_id, detail::position_to_c(position), nullptr);
  }

  /// Reports that this server cannot serve. Never blocks. See tenure_replica_report_unhealthy().
  Result<void> report_unhealthy(std::string_view reason) const {
    return detail::call(tenure_replica_report_unhealthy, get(), reason);
  }
  /// Withdraws report_unhealthy(). Never blocks.
  Result<void> report_healthy() const { return detail::call(tenure_replica_report_healthy, get()); }
  /// Reports whether the link to the primary works. Never blocks. See tenure_replica_report_link().
  Result<void> report_link(bool is_up) const {
    return detail::call(tenure_replica_report_link, get(), is_up);
  }

  /// Changes ReplicaOptions::priority. Never blocks.
  Result<void> set_priority(uint32_t priority) const {
    return detail::call(tenure_replica_set_priority, get(), priority);
  }
  /// Declares what this server keeps in a crash. See tenure_replica_set_persistence().
  Result<void> set_persistence(std::string_view persistence) const {
    return detail::call(tenure_replica_set_persistence, get(), persistence);
  }

  /// Returns the primary, if one is known. The result may be stale: use it only to redirect
  /// clients.
  Result<std::optional<Location>> primary() const {
    return detail::get_optional(&detail::location_from_c, tenure_replica_primary, get());
  }
  /// Returns this node's role, for display. Never blocks.
  Result<ReplicaRole> role() const {
    return detail::get<ReplicaRole, int32_t>(tenure_replica_role_of, get());
  }
  /// Returns the group's other replicas. Never blocks, and the result may be stale.
  Result<std::vector<ReplicaPeer>> peers() const {
    return detail::get_list<std::vector<ReplicaPeer>, tenure_replica_peer>(
        detail::peer_from_c, tenure_replica_peers, get());
  }
  /// Reports the group's status as JSON, with each replica's position and lag. Needs no quorum.
  Result<std::string> status() const { return detail::get_text(tenure_replica_status, get()); }
  /// Switches over to `to`, or to any in-sync replica. Returns the new primary.
  Result<std::string> resign(std::optional<std::string_view> to, milliseconds timeout) {
    return detail::get_text(tenure_replica_resign, get(), to, timeout);
  }
  /// Shuts this replica down gracefully. A primary switches over first, and its successor must
  /// catch up, so keep sending the log to replicas until this call returns.
  ///
  /// The host's callbacks run during the call. Status::Timeout means that the replica is closed,
  /// but that a failover may lose its last writes. The destructor cannot report this error. See
  /// tenure_replica_close().
  Result<void> close(milliseconds timeout = default_close_timeout) {
    return detail::call(tenure_replica_close, get(), timeout);
  }
  tenure_replica get() const noexcept { return handle_.get(); }

 private:
  explicit Replica(tenure_replica handle) noexcept : handle_(handle) {}
  detail::Handle<tenure_replica,
                 detail::close_and_free<tenure_replica, tenure_replica_close, tenure_replica_free>>
      handle_;
  const tenure_gate_ref* gate_ = nullptr;
};

}  // namespace tenure

#endif  // TENURE_REPLICA_HPP
