/// @file
/// Shards that migrate between replica groups. See docs/guides/shards.md, and tenure/replica.hpp
/// for failover without shards.
///
/// A shard is a subset of the keys. A group is a primary and its replicas. A migration copies
/// shards to another group, and ends with a cutover, which makes that group the owner. Writes to
/// those shards pause briefly for the cutover.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_SHARDS_HPP
#define TENURE_SHARDS_HPP

#include "replica.hpp"
#include "route.hpp"
#include "shards.h"

namespace tenure {

using ShardRange = tenure_shard_range;

/// See #tenure_shard_copy. The string views are valid only during the callback.
struct ShardCopy {
  uint64_t id;
  std::vector<ShardRange> ranges;
  std::string_view from;
  uint64_t epoch;
  std::string_view to, target, address;
  uint64_t target_epoch;
};

/// See #tenure_copy_progress.
struct CopyProgress {
  uint64_t copied = 0, total = 0;
  std::optional<uint64_t> offset{};
  bool reachable = true;
};

/// Load of one shard.
struct ShardLoad {
  uint32_t shard;
  uint64_t bytes;
  uint64_t requests;  ///< Requests per second.
};

/// Load of a node.
struct NodeLoad {
  std::optional<double> cpu;                     ///< CPU utilization, 0 to 1.
  std::optional<std::chrono::microseconds> p95;  ///< 95th percentile of request latency.
  std::optional<uint64_t> bytes;                 ///< Total data size.
  std::vector<ShardLoad> shards;                 ///< All shards, or at least the hottest ones.
};

/// A database that can also migrate shards. #tenure_shard_host describes each callback.
class ShardHost : public ReplicaHost {
 public:
  virtual Result<void> copy_begin(const ShardCopy& copy) = 0;
  virtual Result<CopyProgress> copy_poll(const ShardCopy& copy) = 0;
  virtual Result<void> copy_finish(const ShardCopy& copy, uint64_t offset) = 0;
  virtual Result<void> copy_end(const ShardCopy& copy, CopyOutcome outcome) = 0;
  virtual Result<void> drop_shards(std::string_view group,
                                   const std::vector<ShardRange>& ranges) = 0;
  virtual Result<void> drop_group(std::string_view group) = 0;
  /// By default, the load is unknown.
  virtual Result<NodeLoad> load() { return Error(Status::Unsupported); }
};

/// See #tenure_shards_opts, from which the scalar fields are inherited.
struct ShardOptions : tenure_shards_opts {
  ShardOptions() : tenure_shards_opts TENURE_SHARDS_OPTS_INIT {}
  std::string address;
  Settings labels;
};

/// What Shards::plan() assumes to have happened. The default is the current state.
struct PlanScenario {
  bool balance = false;                     ///< Automatic balancing is on.
  std::vector<std::string> decommission{};  ///< These servers are being decommissioned.
};

/// See #tenure_route_group.
struct RouteGroup {
  std::string name;
  std::optional<uint64_t> epoch;  ///< Epoch of the last promoted primary.
  std::optional<size_t> primary;  ///< Index in `replicas`.
  std::vector<ReplicaPeer> replicas;
};

/// See #tenure_route_range.
using RouteRange = tenure_route_range;

/// See #tenure_routing.
struct Routing {
  uint64_t version;
  std::vector<RouteRange> ranges;
  std::vector<RouteGroup> groups;
};

/// A read in progress.
using ShardRead = tenure_read;

/// The result of Shards::may_read().
struct ReadDecision {
  ReadAction action;
  LogPosition position;  ///< With ReadAction::Wait, the position to apply first.
};

namespace detail {

struct ShardHostCalls : ReplicaHostCalls<ShardHost> {
  static std::vector<ShardRange> ranges(const tenure_shard_range* first, size_t count) {
    return {first, first + count};
  }
  static ShardCopy copy(const tenure_shard_copy* c) {
    return {c->id,
            ranges(c->ranges, c->range_count),
            view(c->from),
            c->epoch,
            view(c->to),
            view(c->target),
            view(c->address),
            c->target_epoch};
  }

  static int32_t copy_begin(void* u, const tenure_shard_copy* c, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).copy_begin(copy(c)); });
  }
  static int32_t copy_poll(void* u, const tenure_shard_copy* c, tenure_copy_progress* out,
                           tenure_error* err) noexcept {
    return run_callback(err, [&]() -> Result<void> {
      const Result<CopyProgress> progress = of(u).copy_poll(copy(c));
      if (!progress) return progress.error();
      out->copied = progress->copied;
      out->total = progress->total;
      if (progress->offset) out->offset = *progress->offset;
      out->reachable = progress->reachable ? 1 : 0;
      return {};
    });
  }
  static int32_t copy_finish(void* u, const tenure_shard_copy* c, uint64_t offset,
                             tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).copy_finish(copy(c), offset); });
  }
  static int32_t copy_end(void* u, const tenure_shard_copy* c, int32_t outcome,
                          tenure_error* err) noexcept {
    return run_callback(err,
                        [&] { return of(u).copy_end(copy(c), static_cast<CopyOutcome>(outcome)); });
  }
  static int32_t drop_shards(void* u, tenure_bytes group, const tenure_shard_range* first,
                             size_t count, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).drop_shards(view(group), ranges(first, count)); });
  }
  static int32_t drop_group(void* u, tenure_bytes group, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).drop_group(view(group)); });
  }
  static int32_t load(void* u, tenure_node_load* out, tenure_shard_load_fn add, void* loads,
                      tenure_error* err) noexcept {
    return run_callback(err, [&]() -> Result<void> {
      const Result<NodeLoad> load = of(u).load();
      if (!load) return load.error();
      if (load->cpu) out->cpu = static_cast<uint64_t>(*load->cpu * 1000);
      if (load->p95) out->p95_us = static_cast<uint64_t>(load->p95->count());
      if (load->bytes) out->bytes = *load->bytes;
      for (const ShardLoad& s : load->shards) add(loads, s.shard, s.bytes, s.requests);
      return {};
    });
  }

  static tenure_shard_host table() noexcept {
    tenure_shard_host table = TENURE_SHARD_HOST_INIT;
    table.copy_begin = &copy_begin;
    table.copy_poll = &copy_poll;
    table.copy_finish = &copy_finish;
    table.copy_end = &copy_end;
    table.drop_shards = &drop_shards;
    table.drop_group = &drop_group;
    table.load = &load;
    return table;
  }
};

inline RouteGroup route_group_from_c(const tenure_route_group& g) {
  const auto primary = g.primary != SIZE_MAX ? std::optional<size_t>(g.primary) : std::nullopt;
  using Replicas = std::vector<ReplicaPeer>;
  return {copy(g.name), nonzero(g.epoch), primary,
          convert_all<Replicas>(g.replicas, g.replica_count, peer_from_c)};
}

}  // namespace detail

/// A node's sharding service. Destroy this object before its node.
///
/// No callback runs before start(). The destructor calls close(), waits for running callbacks and
/// releases the host. No callback runs after the destructor returns. See tenure_shards_free().
class [[nodiscard]] Shards {
 public:
  /// @param node The node.
  /// @param host Null for a node that only administers shards and reads the routing table.
  /// @param options Options.
  static Result<Shards> open(const Node& node, std::shared_ptr<ShardHost> host,
                             const ShardOptions& options = {}) {
    using Calls = detail::ShardHostCalls;
    const auto labels = detail::pairs_to_c(options.labels);
    tenure_shards_opts opts = options;
    opts.address = detail::bytes(options.address);
    opts.labels = labels.data();
    opts.label_count = labels.size();
    tenure_shards handle{};
    const auto open_with = [&](const tenure_shard_host* table) {
      return detail::call(tenure_shards_open, node.get(), table, &opts, &handle);
    };
    const auto opened = host ? Calls::install(host, Calls::table(), open_with) : open_with(nullptr);
    if (!opened) return opened.error();
    Shards shards(handle);
    if (!host) return shards;
    const auto routes = detail::get<RouteRef, const tenure_routes*>(tenure_shards_routes, handle);
    if (!routes) return routes.error();
    shards.routes_ = *routes;
    return shards;
  }

  /// Registers the node and starts calling the host.
  Result<void> start() { return detail::call(tenure_shards_start, get()); }

  /// @name Writes
  /// @{

  /// Returns the routing table. The reference is null if open() was called without a host.
  RouteRef routes() const noexcept { return routes_; }
  /// Requests a permit for a client write to a shard.
  Permit enter(uint32_t shard) const noexcept { return routes_.enter(shard); }
  /// Requests a permit for a client write to all shards of a group, such as `FLUSHALL`. It is
  /// rejected with DenialReason::Migrating while shards migrate from or to the group.
  Permit enter_all(std::string_view group) const noexcept {
    Permit permit;
    tenure_shards_enter_all(get(), detail::bytes(group), &permit.raw_, &permit.reason_, nullptr);
    return permit;
  }
  /// Requests a permit for a batch of copied data. Call it on the target of a migration, with the
  /// ShardCopy::id and ShardCopy::epoch that the source has sent with the batch. See
  /// tenure_shards_enter_copy(). `group`, if not null, receives the name of the target group.
  Result<Permit> enter_copy(uint64_t migration, uint64_t epoch, milliseconds timeout,
                            std::string* group = nullptr) const {
    Permit permit;
    detail::Owned<char> name;
    const auto entered = detail::call(tenure_shards_enter_copy, get(), migration, epoch, timeout,
                                      &permit.raw_, &name.data);
    if (!entered) return entered.error();
    permit.reason_ = TENURE_REASON_NONE;
    if (group != nullptr) *group = name.data;
    return permit;
  }
  /// Returns a group's gate, for writes to shards that the group does not own, such as deleting
  /// their data.
  Result<GateRef> gate(std::string_view group) const {
    return detail::get<GateRef, const tenure_gate_ref*>(tenure_shards_gate, get(), group);
  }
  /// See Replica::confirmed().
  void confirmed(std::string_view group, uint64_t replica_id, LogPosition position) const noexcept {
    tenure_shards_confirmed(get(), detail::bytes(group), replica_id,
                            detail::position_to_c(position), nullptr);
  }
  /// @}

  /// @name Routing
  /// @{

  /// Returns a shard's primary. To find where to send a rejected request, use redirect() instead.
  Result<Location> locate(uint32_t shard) const {
    detail::Owned<tenure_location> out;
    const auto done = detail::call(tenure_shards_locate, get(), shard, &out.data);
    if (!done) return done.error();
    return detail::location_from_c(*out.data);
  }
  /// Returns where to send a request that this node has rejected. If no location is returned, delay
  /// the request until the routing version changes. See tenure_shards_redirect().
  Result<std::optional<Location>> redirect(uint32_t shard) const {
    return detail::get_optional(&detail::location_from_c, tenure_shards_redirect, get(), shard);
  }
  /// Returns a snapshot of the shard ranges and the groups.
  Result<Routing> routing() const {
    detail::Owned<tenure_routing> out;
    const auto done = detail::call(tenure_shards_routing, get(), &out.data);
    if (!done) return done.error();
    const tenure_routing& r = *out.data;
    const auto copy = [](const RouteRange& range) { return range; };
    return Routing{r.version,
                   detail::convert_all<std::vector<RouteRange>>(r.ranges, r.range_count, copy),
                   detail::convert_all<std::vector<RouteGroup>>(r.groups, r.group_count,
                                                                detail::route_group_from_c)};
  }
  /// Returns a number that increases with every EventKind::RoutingChanged; 0 if the routing version
  /// is not known.
  uint64_t routing_version() const noexcept {
    uint64_t version = 0;
    tenure_shards_routing_version(get(), &version, nullptr);
    return version;
  }
  /// Waits up to `timeout` until the routing version exceeds `version`. Returns the current
  /// version.
  Result<uint64_t> wait_routing(uint64_t version, milliseconds timeout) const {
    return detail::get<uint64_t>(tenure_shards_wait_routing, get(), version, timeout);
  }
  /// See Replica::role().
  Result<ReplicaRole> role(std::string_view group) const {
    return detail::get<ReplicaRole, int32_t>(tenure_shards_role_of, get(), group);
  }
  /// See Replica::peers().
  Result<std::vector<ReplicaPeer>> peers(std::string_view group) const {
    return detail::get_list<std::vector<ReplicaPeer>, tenure_replica_peer>(
        detail::peer_from_c, tenure_shards_peers, get(), group);
  }
  /// @}

  /// Like Replica::report_unhealthy(), for all of this node's replicas.
  Result<void> report_unhealthy(std::string_view reason) const {
    return detail::call(tenure_shards_report_unhealthy, get(), reason);
  }
  /// Withdraws report_unhealthy().
  Result<void> report_healthy() const { return detail::call(tenure_shards_report_healthy, get()); }
  /// See Replica::set_persistence().
  Result<void> set_persistence(std::string_view persistence) const {
    return detail::call(tenure_shards_set_persistence, get(), persistence);
  }
  /// See Replica::report_link().
  Result<void> report_link(std::string_view group, bool is_up) const {
    return detail::call(tenure_shards_report_link, get(), group, is_up);
  }

  /// Like Groups::switchover(), but only the group's primary can call it. It needs no `admin`
  /// permission.
  Result<std::string> resign(std::string_view group, std::optional<std::string_view> to,
                             milliseconds timeout) {
    return detail::get_text(tenure_shards_resign, get(), group, to, timeout);
  }

  /// @name Administration
  /// The operations of `tenure shard`. `ranges` are shard ranges, such as `0-4095,5000`.
  /// @{

  /// Sets the number of shards and declares their owners, once. See tenure_shards_define().
  Result<void> define(uint32_t count, std::optional<std::string_view> owners = std::nullopt,
                      bool force = false) {
    return detail::call(tenure_shards_define, get(), count, owners,
                        force ? TENURE_GROUPS_FORCE : 0u);
  }
  /// Starts migrating shards to `group`. `max_pause` limits the write pause of the first cutover
  /// attempt. Returns the ID of the migration for wait(), or std::nullopt if no data has to move.
  Result<std::optional<uint64_t>> migrate(std::string_view ranges, std::string_view group,
                                          std::optional<milliseconds> max_pause = {}) {
    const uint64_t ms = max_pause ? detail::ms(*max_pause) : 0;
    return detail::get_nonzero(tenure_shards_migrate, get(), ranges, group,
                               max_pause ? &ms : nullptr);
  }
  /// Rolls back a migration that has not cut over.
  Result<void> abort(uint64_t migration) {
    return detail::call(tenure_shards_abort, get(), migration);
  }
  /// Like Groups::wait(). Afterwards, this object's routing includes the result.
  Result<void> wait(std::optional<uint64_t> migration, milliseconds timeout) const {
    return detail::call(tenure_shards_wait, get(), migration.value_or(0), timeout);
  }
  /// Turns automatic load balancing on or off, or balances once.
  Result<void> balance(BalanceMode mode) {
    return detail::call(tenure_shards_balance, get(), static_cast<int32_t>(mode));
  }
  /// After a forced recovery, assigns shards to the group that has their data.
  Result<void> assign(std::string_view ranges, std::string_view group) {
    return detail::call(tenure_shards_assign, get(), ranges, group);
  }
  /// @}

  /// @name Status reports, as JSON
  /// @{

  /// Reports what the rebalancer would do. Changes nothing.
  Result<std::string> plan(const PlanScenario& scenario = {}) const {
    const auto servers = detail::strings_to_c(scenario.decommission);
    return detail::get_text(tenure_shards_plan, get(), scenario.balance, servers.data(),
                            servers.size());
  }
  /// Reports what a group or a server is waiting for; by default, everything that is waiting.
  Result<std::string> explain(std::optional<std::string_view> name = {}) const {
    return detail::get_text(tenure_shards_explain, get(), name);
  }
  /// Reports what a migration is waiting for.
  Result<std::string> explain(uint64_t migration) const {
    return detail::get_text(tenure_shards_explain_migration, get(), migration);
  }
  /// Reports all shards with their owners.
  Result<std::string> ranges() const { return detail::get_text(tenure_shards_ranges, get()); }
  /// Reports the active and recently ended migrations.
  Result<std::string> migrations() const {
    return detail::get_text(tenure_shards_migrations, get());
  }
  /// @}

  /// Starts a read at level `strong`, `bounded_staleness:SECONDS` or `eventual`.
  Result<ShardRead> begin_read(std::string_view level) const {
    return detail::get<ShardRead>(tenure_shards_begin_read, get(), level);
  }
  /// Decides whether this replica, which has applied the log up to `applied`, may serve a read.
  Result<ReadDecision> may_read(const ShardRead& read, uint32_t shard, LogPosition applied) const {
    int32_t action = 0;
    tenure_log_position position{};
    const auto done = detail::call(tenure_shards_may_read, get(), read, shard,
                                   detail::position_to_c(applied), &action, &position);
    if (!done) return done.error();
    return ReadDecision{static_cast<ReadAction>(action), {position.epoch, position.offset}};
  }
  /// Builds a read-index request, which queries how far the log of the primary `peer` extends. Send
  /// such a request every 200 ms over the host's replication link, and whenever may_read() calls
  /// for a new one.
  Result<std::string> read_index_request(std::string_view peer) const {
    return detail::get_text(tenure_shards_read_index_request, get(), peer);
  }
  /// Builds the primary's response to a read-index request. Calls ReplicaHost::position() on the
  /// caller's thread.
  Result<std::string> read_index_respond(std::string_view request) const {
    return detail::get_text(tenure_shards_read_index_respond, get(), request);
  }
  /// Records a primary's response to a read-index request.
  Result<void> read_index_receive(std::string_view response) {
    return detail::call(tenure_shards_read_index_receive, get(), response);
  }
  /// Returns a group's closed timestamp in Unix ms: all writes that started before that time have
  /// finished. Returns std::nullopt if the timestamp is unknown.
  Result<std::optional<uint64_t>> closed_time(std::string_view group) const {
    return detail::get_nonzero(tenure_shards_closed_time, get(), group);
  }

  /// Shuts this node's replicas down gracefully. Primaries switch over first, and their successors
  /// must catch up, so keep sending the log to replicas until this call returns. The rules and the
  /// errors of Replica::close() apply.
  Result<void> close(milliseconds timeout = default_close_timeout) {
    return detail::call(tenure_shards_close, get(), timeout);
  }
  tenure_shards get() const noexcept { return handle_.get(); }

 private:
  explicit Shards(tenure_shards handle) noexcept : handle_(handle) {}
  detail::Handle<tenure_shards,
                 detail::close_and_free<tenure_shards, tenure_shards_close, tenure_shards_free>>
      handle_;
  RouteRef routes_;
};

}  // namespace tenure

#endif  // TENURE_SHARDS_HPP
