/// @file
/// Replica groups and shards. See docs/shards.md.
///
/// A group is a set of servers that replicate the same shards. A migration copies shards to another
/// group, and ends with a cutover: a short write pause during which ownership changes.
///
/// @warning Experimental: the host callbacks and routing queries will change.
#ifndef TENURE_SHARDS_HPP
#define TENURE_SHARDS_HPP

#include "node.hpp"
#include "shards.h"

namespace tenure {

using ShardRange = tenure_shard_range;

/// See #tenure_shard_copy. The views are valid only during the callback.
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
  uint64_t done = 0, total = 0, lag = 0;
  bool reachable = false;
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

/// A host that stores and replicates shards. #tenure_shard_host describes each callback, its thread
/// rules and its statuses. An exception counts as a failure.
class ShardHost {
 public:
  virtual ~ShardHost() = default;
  virtual Result<void> follow(std::string_view group, std::string_view primary,
                              std::string_view address, uint64_t epoch) = 0;
  virtual Result<void> lead(std::string_view group, uint64_t epoch, milliseconds timeout) = 0;
  virtual Result<void> position(std::string_view group, uint64_t& out) = 0;
  virtual Result<void> acked(std::string_view group, std::string_view node, uint64_t& out) = 0;
  virtual Result<void> copy_begin(const ShardCopy& copy) = 0;
  virtual Result<void> copy_poll(const ShardCopy& copy, CopyProgress& out) = 0;
  virtual Result<void> copy_finish(const ShardCopy& copy, uint64_t position,
                                   milliseconds timeout) = 0;
  virtual Result<void> copy_cancel(const ShardCopy& copy) = 0;
  virtual Result<void> unpark(const std::vector<ShardRange>& ranges) = 0;
  virtual Result<void> drop_shards(std::string_view group, const std::vector<ShardRange>& ranges,
                                   uint64_t upto) = 0;
  virtual Result<void> drop_group(std::string_view group) = 0;
  /// By default, the load is unknown.
  virtual Result<void> load(NodeLoad&) { return Error(Status::Unsupported); }
};

/// See #tenure_shards_opts, from which the scalar fields are inherited.
struct ShardOptions : tenure_shards_opts {
  ShardOptions() : tenure_shards_opts TENURE_SHARDS_OPTS_INIT {}
  std::string address;
  Settings labels;
  std::vector<std::string> groups;
};

/// See #tenure_shard_command, from which the scalar fields are inherited.
struct ShardCommand : tenure_shard_command {
  explicit ShardCommand(ShardAction kind) : tenure_shard_command TENURE_SHARD_COMMAND_INIT {
    action = static_cast<int32_t>(kind);
  }
  std::string group, node, replaces, shards;
  std::vector<std::string> nodes;
};

/// A read in progress.
using ShardRead = tenure_read;

/// The result of Shards::may_read().
struct ReadDecision {
  ReadAction action;
  uint64_t position;  ///< With ReadAction::Wait, the position to apply first.
};

/// Permission for one write to shards of one group. A cutover waits until it is finished or
/// destroyed. It belongs to one thread at a time. tenure/route.h has an example.
class RoutePermit {
 public:
  /// @param routes From tenure_shards_routes(). Null rejects every write.
  /// @param shard Shard number.
  RoutePermit(const tenure_routes* routes, uint32_t shard) noexcept
      : reason_(routes == nullptr ? int32_t{TENURE_REASON_UNKNOWN_SHARD}
                                  : tenure_route_enter(routes, shard, &raw_)) {
    if (!*this) raw_.gate.epoch = 0;
  }
  RoutePermit(RoutePermit&& other) noexcept
      : raw_(other.raw_), reason_(std::exchange(other.reason_, TENURE_REASON_CLOSED)) {}
  RoutePermit& operator=(RoutePermit&&) = delete;
  /// Releases an unfinished permit. Its write must not be acknowledged.
  ~RoutePermit() {
    if (*this) tenure_route_leave(&raw_);
  }

  /// Returns whether the write is admitted.
  explicit operator bool() const noexcept { return reason_ == TENURE_REASON_NONE; }
  DenialReason reason() const noexcept { return static_cast<DenialReason>(reason_); }
  const char* reason_name() const noexcept { return to_string(reason()); }
  /// Returns the epoch to store with the write.
  uint64_t epoch() const noexcept { return raw_.gate.epoch; }
  /// Extends the permit to another shard of the same group. Returns DenialReason::None on success.
  DenialReason extend(uint32_t shard) const noexcept {
    return static_cast<DenialReason>(*this ? tenure_route_extend(&raw_, shard) : reason_);
  }
  /// Releases the permit once all required replicas have acknowledged the write. Acknowledge it to
  /// the client only after Verdict::Held.
  [[nodiscard]] Verdict finish() noexcept {
    if (!*this) return Verdict::Uncertain;
    reason_ = TENURE_REASON_CLOSED;
    return static_cast<Verdict>(tenure_route_finish(&raw_));
  }

 private:
  tenure_route_permit raw_;
  int32_t reason_;
};

namespace detail {

// The result borrows from `strings`.
inline std::vector<tenure_bytes> strings_to_c(const std::vector<std::string>& strings) {
  return convert_all<std::vector<tenure_bytes>>(strings.data(), strings.size(), bytes);
}

struct ShardHostCalls {
  static ShardHost& of(void* user) { return *static_cast<ShardHost*>(user); }

  static std::vector<ShardRange> ranges(const tenure_shard_range* first, size_t count) {
    return {first, first + count};
  }
  static ShardCopy copy(const tenure_shard_copy* c) {
    return {c->id, ranges(c->ranges, c->range_count), view(c->from), c->epoch, view(c->to),
            view(c->target), view(c->address), c->target_epoch};
  }

  static int32_t follow(void* u, tenure_bytes group, tenure_bytes primary, tenure_bytes address,
                        uint64_t epoch, tenure_error* err) noexcept {
    return run_callback(
        err, [&] { return of(u).follow(view(group), view(primary), view(address), epoch); });
  }
  static int32_t lead(void* u, tenure_bytes group, uint64_t epoch, uint64_t timeout,
                      tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).lead(view(group), epoch, from_ms(timeout)); });
  }
  static int32_t position(void* u, tenure_bytes group, uint64_t* out, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).position(view(group), *out); });
  }
  static int32_t acked(void* u, tenure_bytes group, tenure_bytes node, uint64_t* out,
                       tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).acked(view(group), view(node), *out); });
  }
  static int32_t copy_begin(void* u, const tenure_shard_copy* c, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).copy_begin(copy(c)); });
  }
  static int32_t copy_poll(void* u, const tenure_shard_copy* c, tenure_copy_progress* out,
                           tenure_error* err) noexcept {
    return run_callback(err, [&] {
      CopyProgress progress;
      Result<void> status = of(u).copy_poll(copy(c), progress);
      out->done = progress.done;
      out->total = progress.total;
      out->lag = progress.lag;
      out->reachable = progress.reachable ? 1 : 0;
      return status;
    });
  }
  static int32_t copy_finish(void* u, const tenure_shard_copy* c, uint64_t position,
                             uint64_t timeout, tenure_error* err) noexcept {
    return run_callback(
        err, [&] { return of(u).copy_finish(copy(c), position, from_ms(timeout)); });
  }
  static int32_t copy_cancel(void* u, const tenure_shard_copy* c, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).copy_cancel(copy(c)); });
  }
  static int32_t unpark(void* u, const tenure_shard_range* first, size_t count,
                        tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).unpark(ranges(first, count)); });
  }
  static int32_t drop_shards(void* u, tenure_bytes group, const tenure_shard_range* first,
                             size_t count, uint64_t upto, tenure_error* err) noexcept {
    return run_callback(
        err, [&] { return of(u).drop_shards(view(group), ranges(first, count), upto); });
  }
  static int32_t drop_group(void* u, tenure_bytes group, tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(u).drop_group(view(group)); });
  }

  static int32_t load(void* u, tenure_node_load* out, tenure_shard_load_fn add, void* loads,
                      tenure_error* err) noexcept {
    return run_callback(err, [&] {
      NodeLoad load;
      Result<void> status = of(u).load(load);
      if (load.cpu) out->cpu = static_cast<uint64_t>(*load.cpu * 1000);
      if (load.p95) out->p95_us = static_cast<uint64_t>(load.p95->count());
      if (load.bytes) out->bytes = *load.bytes;
      for (const ShardLoad& s : load.shards) add(loads, s.shard, s.bytes, s.requests);
      return status;
    });
  }

  static tenure_shard_host table(ShardHost* host) noexcept {
    tenure_shard_host table = TENURE_SHARD_HOST_INIT;
    table.user = host;
    table.follow = &follow;
    table.lead = &lead;
    table.position = &position;
    table.acked = &acked;
    table.copy_begin = &copy_begin;
    table.copy_poll = &copy_poll;
    table.copy_finish = &copy_finish;
    table.copy_cancel = &copy_cancel;
    table.unpark = &unpark;
    table.drop_shards = &drop_shards;
    table.drop_group = &drop_group;
    table.load = &load;
    return table;
  }
};

}  // namespace detail

/// A node's shards. The destructor closes them without waiting for the host.
class Shards {
 public:
  /// @param node The node.
  /// @param host Null for a node without replicas. It must outlive close() and its own callbacks.
  /// @param options Options.
  static Result<Shards> open(const Node& node, ShardHost* host, const ShardOptions& options = {}) {
    const tenure_shard_host table = detail::ShardHostCalls::table(host);
    const auto labels = detail::pairs_to_c(options.labels);
    const auto groups = detail::strings_to_c(options.groups);
    tenure_shards_opts opts = options;
    opts.address = detail::bytes(options.address);
    opts.labels = labels.data();
    opts.label_count = labels.size();
    opts.groups = groups.data();
    opts.group_count = groups.size();
    tenure_shards handle{};
    const auto done =
        detail::call(tenure_shards_open, node.get(), host ? &table : nullptr, &opts, &handle);
    if (!done) return done.error();
    Shards shards(handle);
    if (host == nullptr) return shards;
    const auto routed =
        detail::call(tenure_shards_routes_abi, TENURE_ROUTE_LAYOUT_ID, handle, &shards.routes_);
    if (!routed) return routed.error();
    return shards;
  }

  /// Requests a permit for a client write to a shard.
  RoutePermit enter(uint32_t shard) const noexcept { return RoutePermit(routes_, shard); }
  /// Returns the routing table for tenure/route.h; null without a host.
  const tenure_routes* routes() const noexcept { return routes_; }
  /// Returns a group's gate, for the host's own writes with WriteClass::Deferrable.
  Result<GateRef> gate(std::string_view group) const {
    return detail::get<GateRef, const tenure_gate_cell*>(
        tenure_shards_gate_abi, TENURE_GATE_LAYOUT_ID, get(), group);
  }

  /// Executes a command. Returns the ID of the migration that started, or 0.
  Result<uint64_t> execute(const ShardCommand& command) {
    const auto nodes = detail::strings_to_c(command.nodes);
    const tenure_shard_command raw = to_c(command, nodes);
    return detail::get<uint64_t>(tenure_shards_execute, get(), &raw);
  }
  /// Waits until a migration has ended. Fails with Status::Cancelled if it was aborted.
  Result<void> wait(uint64_t migration, milliseconds timeout) const {
    return detail::call(tenure_shards_wait, get(), migration, timeout);
  }
  /// Waits until an evacuated node has no primaries, or a decommissioned node is gone.
  Result<void> wait_node(std::string_view node, milliseconds timeout) const {
    return detail::call(tenure_shards_wait_node, get(), node, timeout);
  }
  /// Returns the client address of a shard's primary.
  Result<std::string> locate(uint32_t shard) const {
    return detail::get_text(tenure_shards_locate, get(), shard);
  }
  /// Returns the replicas that must acknowledge a write. See tenure_shards_acks().
  Result<std::vector<std::string>> acks(std::string_view group) const {
    return detail::get_list<std::vector<std::string>, tenure_bytes>(
        detail::copy, tenure_shards_acks, get(), group);
  }
  /// Checks that a batch of a copy may be written here. See tenure_shards_may_copy().
  Result<void> may_copy(uint64_t migration, uint64_t epoch) const {
    return detail::call(tenure_shards_may_copy, get(), migration, epoch);
  }

  /// @name Status reports, as JSON
  /// @{
  Result<std::string> plan() const { return detail::get_text(tenure_shards_plan, get(), nullptr); }
  Result<std::string> plan(const ShardCommand& command) const {
    const auto nodes = detail::strings_to_c(command.nodes);
    const tenure_shard_command raw = to_c(command, nodes);
    return detail::get_text(tenure_shards_plan, get(), &raw);
  }
  Result<std::string> ranges() const { return detail::get_text(tenure_shards_ranges, get()); }
  Result<std::string> route(uint32_t shard) const {
    return detail::get_text(tenure_shards_route, get(), shard);
  }
  Result<std::string> groups() const { return detail::get_text(tenure_shards_groups, get()); }
  Result<std::string> nodes() const { return detail::get_text(tenure_shards_nodes, get()); }
  Result<std::string> migrations() const {
    return detail::get_text(tenure_shards_migrations, get());
  }
  Result<std::string> explain(std::string_view name = {}, uint64_t migration = 0) const {
    return detail::get_text(tenure_shards_explain, get(), name, migration);
  }
  /// @}

  /// Starts a read at level `strong`, `bounded_staleness:SECONDS` or `eventual`.
  Result<ShardRead> begin_read(std::string_view level) const {
    return detail::get<ShardRead>(tenure_shards_begin_read, get(), level);
  }
  /// Decides whether this replica, which has applied the log up to `applied`, may serve a read.
  Result<ReadDecision> may_read(const ShardRead& read, uint32_t shard, uint64_t applied) const {
    int32_t action = 0;
    uint64_t position = 0;
    const auto done =
        detail::call(tenure_shards_may_read, get(), read, shard, applied, &action, &position);
    if (!done) return done.error();
    return ReadDecision{static_cast<ReadAction>(action), position};
  }
  /// Builds a request to send to a primary every 200 ms, over the host's own link.
  Result<std::string> read_index_request(std::string_view peer) const {
    return detail::get_text(tenure_shards_read_index_request, get(), peer);
  }
  /// Builds the primary's response to a request.
  Result<std::string> read_index_respond(std::string_view request) const {
    return detail::get_text(tenure_shards_read_index_respond, get(), request);
  }
  /// Records a primary's response.
  Result<void> read_index_receive(std::string_view response) {
    return detail::call(tenure_shards_read_index_receive, get(), response);
  }
  /// Returns a group's closed timestamp: the time, in Unix ms, up to which no write is in flight.
  /// Returns 0 if it is unknown.
  Result<uint64_t> closed_time(std::string_view group) const {
    return detail::get<uint64_t>(tenure_shards_closed_time, get(), group);
  }

  Result<void> close(milliseconds timeout) {
    return detail::call(tenure_shards_close, get(), timeout);
  }
  tenure_shards get() const noexcept { return handle_.get(); }

 private:
  explicit Shards(tenure_shards handle) noexcept : handle_(handle) {}
  // The result borrows from both arguments.
  static tenure_shard_command to_c(const ShardCommand& command,
                                   const std::vector<tenure_bytes>& nodes) noexcept {
    tenure_shard_command raw = command;
    raw.group = detail::bytes(command.group);
    raw.node = detail::bytes(command.node);
    raw.replaces = detail::bytes(command.replaces);
    raw.shards = detail::bytes(command.shards);
    raw.nodes = nodes.data();
    raw.node_count = nodes.size();
    return raw;
  }
  detail::Handle<tenure_shards, tenure_shards_free> handle_;
  const tenure_routes* routes_ = nullptr;
};

}  // namespace tenure

#endif  // TENURE_SHARDS_HPP
