/// @file
/// The server's side of the protocol in docs/reference/heartbeats.md, without a nonce.
#ifndef TENURE_HEARTBEAT_LEASE_HPP
#define TENURE_HEARTBEAT_LEASE_HPP

#include <algorithm>
#include <atomic>
#include <charconv>
#include <mutex>

#include "node.hpp"

namespace tenure {

/// A gate that gets its lease from a controller's heartbeats, together with the node that it needs.
/// It stores nothing on disk, and has no thread while its mode is "disabled". It rejects all writes
/// until set_mode() is called. Thread-safe.
class HeartbeatLease {
 public:
  /// The state of one connection to the server. Never share it between connections.
  class Connection {
    friend HeartbeatLease;
    std::optional<HeartbeatReceiver> receiver_;
    uint64_t generation_ = 0;
  };

  /// What the server's own topology says about it.
  struct Topology {
    std::string_view node_id;
    bool is_primary = true;
    /// Heartbeats with a lower version are stale. It is negative if there is no topology.
    int64_t version = -1;
  };

  HeartbeatLease() = default;
  /// @param settings The `gate.*` settings. set_mode() reports those that are invalid.
  explicit HeartbeatLease(Settings settings) : settings_(std::move(settings)) {}

  /// Sets the mode to "block-write", "log-only" or "disabled". The mode "disabled" closes the node,
  /// so the lease and the versions are forgotten, and the writes in flight become uncertain.
  Result<void> set_mode(std::string_view name) {
    const Result<GateMode> mode = parse_gate_mode(name);
    if (!mode) return mode.error();
    const std::lock_guard<std::mutex> lock(mutex_);
    if (*mode == GateMode::Disabled) {
      writers_ = GateRef::standalone();
      close();
      return {};
    }
    const Result<void> done = open_ ? open_->gate.set_mode(*mode) : open(*mode);
    if (done) open_->mode = *mode;
    return done;
  }

  /// Returns the gate for the write path. Call this for each request, because set_mode() and
  /// reopen() replace the gate. It takes no lock.
  GateRef gate() const noexcept { return writers_; }

  /// Applies `CLUSTERX HEARTBEAT <primary> <ttl-ms> <version>`, and returns the reply, including
  /// its line ending. In the mode "disabled", every valid heartbeat gets `+OK`.
  std::string heartbeat(Connection& connection, const Topology& topology, std::string_view primary,
                        std::string_view ttl_ms, std::string_view version) {
    uint32_t ttl = 0;
    int64_t number = 0;
    if (!parse(ttl_ms, ttl)) return "-ERR ttl-ms: expected a number of milliseconds\r\n";
    if (!parse(version, number) || number < 0) return "-ERR version: expected a number from 0\r\n";
    const std::lock_guard<std::mutex> lock(mutex_);
    if (!open_)
      return gate().check() ? "+OK\r\n" : "-DENIED the server has not opened its gate\r\n";

    const int64_t known = std::max(open_->version, topology.version);
    if (number < known) return "-STALE " + std::to_string(known) + "\r\n";
    if (primary != topology.node_id) {
      open_->version = number;
      // The controller takes this reply as proof that the lease has ended.
      const Result<void> dropped = open_->gate.reset();
      return dropped ? "-NOTPRIMARY the heartbeat names another server\r\n" : denial(dropped);
    }
    if (!topology.is_primary) return "-DENIED this server is not a primary in its topology\r\n";
    const Result<void> renewed = renew(connection, number, milliseconds(ttl));
    if (!renewed && renewed.error().status() == Status::InvalidArgument)
      return "-ERR " + std::string(renewed.error().message()) + "\r\n";
    open_->version = number;
    return renewed ? "+OK\r\n" : denial(renewed);
  }

  /// Drops the lease, for a server that becomes a replica. See Gate::reset().
  void reset() {
    const std::lock_guard<std::mutex> lock(mutex_);
    // A gate fails to reset only if it already rejects all writes.
    if (open_) static_cast<void>(open_->gate.reset());
  }

  /// Replaces the gate by a fresh one that knows no version, for a server that leaves its cluster.
  /// After an error, writes are rejected until set_mode() succeeds.
  Result<void> reopen() {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (!open_) return {};
    const GateMode mode = open_->mode;
    close();
    return open(mode);
  }

  /// Returns the lines of Gate::info(), or nothing in the mode "disabled".
  std::string info() const {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (!open_) return {};
    const Result<std::string> text = open_->gate.info();
    return text ? *text : "lease_error:" + std::string(text.error().message()) + "\r\n";
  }

 private:
  struct Open {
    Node node;
    Gate gate;
    GateMode mode;
    int64_t version = 0;  // The highest version of any heartbeat.
  };

  template <class Number>
  static bool parse(std::string_view text, Number& number) {
    const char* const end = text.data() + text.size();
    const auto parsed = std::from_chars(text.data(), end, number);
    return parsed.ec == std::errc() && parsed.ptr == end;
  }

  static std::string denial(const Result<void>& failed) {
    return "-DENIED " + std::string(failed.error().message()) + "\r\n";
  }

  Result<void> open(GateMode mode) {
    Result<Node> node = Node::open();
    if (!node) return node.error();
    Settings settings = settings_;
    settings.emplace_back("gate.mode", to_string(mode));
    Result<Gate> gate = node->gate("writes", settings);
    if (!gate) return gate.error();
    open_.emplace(Open{std::move(*node), std::move(*gate), mode});
    writers_ = open_->gate;
    ++generation_;
    return {};
  }

  void close() {
    // The caller may itself hold a permit, as in a transaction, so nothing must wait for permits.
    if (open_) static_cast<void>(open_->node.close(milliseconds(0)));
    open_.reset();
  }

  Result<void> renew(Connection& connection, int64_t version, milliseconds ttl) {
    if (connection.generation_ != generation_) {
      Result<HeartbeatReceiver> receiver = open_->gate.heartbeat_receiver();
      if (!receiver) return receiver.error();
      connection.receiver_ = std::move(*receiver);
      connection.generation_ = generation_;
    }
    // The failover of any shard can raise the version. A lease that is still valid keeps its epoch,
    // because a new epoch would give the writes in flight an unknown outcome.
    uint64_t epoch = 0;
    const bool is_held = open_->gate.check(&epoch) && epoch != 0;
    return connection.receiver_->receive_unnamed(
        is_held ? epoch - 1 : static_cast<uint64_t>(version), ttl);
  }

  const Settings settings_;
  mutable std::mutex mutex_;
  std::optional<Open> open_;
  uint64_t generation_ = 0;  // Counts the gates, so that a connection notices a new one.
  std::atomic<GateRef> writers_{GateRef()};
};

}  // namespace tenure

#endif  // TENURE_HEARTBEAT_LEASE_HPP
