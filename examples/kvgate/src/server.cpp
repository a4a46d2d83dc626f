#include "server.hpp"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <signal.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <filesystem>

#include "log.hpp"
#include "replica_group.hpp"

namespace kvgate {

namespace {

// Interval at which the server checks for a new epoch and records it.
constexpr std::chrono::milliseconds kMaintenanceInterval{50};
// How long detach() waits for a batch that is being applied.
constexpr std::chrono::milliseconds kDetachWait{50};

// Deletes incomplete full-sync transfers, in either direction, from an earlier run.
void remove_leftovers(const std::string& directory) {
  std::error_code ignored;
  for (const std::filesystem::directory_entry& entry :
       std::filesystem::directory_iterator(directory, ignored)) {
    const std::string name = entry.path().filename().string();
    if (name == "incoming" || name.rfind("snapshot-", 0) == 0)
      std::filesystem::remove_all(entry.path(), ignored);
  }
}

}  // namespace

bool Server::start(std::string& error) {
  const std::string dir = config_.text("dir");
  if (::mkdir(dir.c_str(), 0750) != 0 && errno != EEXIST) {
    error = "cannot create " + dir + ": " + strerror(errno);
    return false;
  }
  sharded_ = config_.flag("shards");
  in_group_ = sharded_ || !config_.text("replica-group").empty();
  indexed_ = config_.flag("indexes");
  cluster_enabled_ = sharded_ || config_.flag("cluster-enabled");
  read_settings();
  directory_ = dir;
  remove_leftovers(dir);
  if (!check_settings(error)) return false;

  GateSettings gate_settings;
  gate_settings.mode = config_.text("master-lease-mode");
  gate_settings.data_dir = dir + "/lease";
  gate_settings.node = config_.tenure();
  gate_settings.in_group = in_group_;
  if (!gate_.open(gate_settings, error)) return false;

  Storage::Settings storage_settings;
  storage_settings.path = dir + "/db";
  storage_settings.sync = config_.flag("sync-writes");
  storage_settings.finish = [this](Admission& admission, uint64_t sequence) {
    return finish_write(admission, sequence);
  };
  if (!storage_.open(storage_settings, &gate_, error)) return false;
  if (cluster_enabled_ && !in_group_ && !cluster_.open(dir + "/nodes.conf", error)) return false;
  if (!replica_.start(error) || !listen(error)) return false;

  if (in_group_) {
    // Start detached, whatever the role was before: the local log may be stale.
    gate_.set_role(Role::kReplica);
  } else {
    storage_.gated().promote();
    if (cluster_enabled_) follow_topology();
    maintenance_ = std::thread([this] { maintenance(); });
    pthread_setname_np(maintenance_.native_handle(), "kv-maintenance");
  }
  admin_ = std::make_unique<EventLoop>(*this, Lane::kAdmin);
  if (!admin_->start(-1, "kv-admin", error)) return false;
  stall_ = std::make_unique<EventLoop>(*this, Lane::kStall);
  if (!stall_->start(-1, "kv-stall", error)) return false;
  const long workers = config_.number("workers");
  for (long i = 0; i < workers; ++i) {
    workers_.push_back(std::make_unique<EventLoop>(*this, Lane::kWorker));
    if (!workers_.back()->start(-1, "kv-worker-" + std::to_string(i), error)) return false;
  }
  if (indexed_ && !indexes_.open(error)) return false;
  if (in_group_ && !join_group(error)) return false;
  if (in_group_) maintenance_ = std::thread([this] { watch_storage(); });
  control_ = std::make_unique<EventLoop>(*this, Lane::kControl);
  return control_->start(listener_, "kv-control", error);
}

bool Server::join_group(std::string& error) {
  tenure::Result<tenure::Subscription> changes =
      gate_.node().subscribe([this](const tenure::Event& event) {
        if (event.kind == tenure::EventKind::RoutingChanged) unpark();
      });
  if (!succeeded(changes, error)) return false;
  routing_changes_.emplace(std::move(*changes));
  if (sharded_) {
    group_ = std::make_unique<Sharding>(*this);
  } else {
    group_ = std::make_unique<ReplicaGroup>(*this);
  }
  const std::string address = config_.text("advertise-address");
  return group_->open(
      address.empty() ? config_.text("bind") + ":" + std::to_string(port_) : address, error);
}

bool Server::check_settings(std::string& error) {
  if (sharded_ && !config_.text("replica-group").empty()) {
    error = "--replica-group cannot be combined with --shards yes, where Tenure assigns the group";
    return false;
  }
  if (indexed_ && !sharded_) {
    error = "--indexes requires --shards yes";
    return false;
  }
  if (in_group_ && config_.text("bind") == "0.0.0.0" && config_.text("advertise-address").empty()) {
    error = "a server in a group with --bind 0.0.0.0 requires --advertise-address";
    return false;
  }
  const std::string address = config_.text("advertise-address");
  std::string host;
  uint16_t port = 0;
  if (!address.empty() && !parse_address(address, host, port)) {
    error = "advertise-address: expected HOST:PORT, found '" + address + "'";
    return false;
  }
  return true;
}

const char* Server::finish_write(Admission& admission, uint64_t sequence) {
  const long timeout_ms = ack_timeout_ms_.load(std::memory_order_relaxed);
  feeders_.wake();
  // In a group, the verdict waits for the replicas. The borrows have recorded any writes.
  const long needed = min_replicas_ack_.load(std::memory_order_relaxed);
  const bool is_replicated = group_ || feeders_.wait(sequence, needed, timeout_ms);
  const std::chrono::milliseconds timeout(timeout_ms);
  if (admission.permit().finish_observed(sequence, timeout) != tenure::Verdict::Held) {
    return group_ ? "the lease was lost, or the in-sync replicas did not confirm it in time"
                  : "the lease was lost before it completed";
  }
  return is_replicated ? nullptr : "too few replicas acknowledged it in time";
}

void Server::read_settings() {
  // A group always checks its lease for reads.
  gates_reads_.store(!in_group_ && config_.flag("master-lease-gate-reads"));
  min_replicas_ack_.store(config_.number("min-replicas-ack"));
  ack_timeout_ms_.store(config_.number("replica-ack-timeout-ms"));
  shards_wait_ms_.store(config_.number("shards-wait-ms"));
}

void Server::maintenance() {
  std::unique_lock<std::mutex> lock(maintenance_mutex_);
  while (!stopping_) {
    stop_requested_.wait_for(lock, kMaintenanceInterval);
    lock.unlock();
    storage_.announce_epoch();
    lock.lock();
  }
}

// A report fails only if the server is leaving the group.
void Server::watch_storage() {
  std::unique_lock<std::mutex> lock(maintenance_mutex_);
  while (!stopping_) {
    const std::optional<std::string> failure = storage_.failure();
    static_cast<void>(group()->report_health(failure));
    stop_requested_.wait_for(lock, std::chrono::milliseconds(failure ? 1000 : 200));
    if (failure && storage_.recover()) log_line(LogLevel::kInfo, "the disk works again");
  }
}

bool Server::listen(std::string& error) {
  listener_ = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  const int on = 1;
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(static_cast<uint16_t>(config_.number("port")));
  socklen_t length = sizeof address;
  const std::string bind_to = config_.text("bind");
  if (inet_pton(AF_INET, bind_to.c_str(), &address.sin_addr) != 1) {
    error = "'" + bind_to + "' is not an IPv4 address";
    return false;
  }
  if (listener_ < 0 || setsockopt(listener_, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0 ||
      ::bind(listener_, reinterpret_cast<sockaddr*>(&address), sizeof address) != 0 ||
      ::listen(listener_, 511) != 0 ||
      getsockname(listener_, reinterpret_cast<sockaddr*>(&address), &length) != 0) {
    error = "cannot listen on " + bind_to + ":" + config_.text("port") + ": " + strerror(errno);
    return false;
  }
  port_ = ntohs(address.sin_port);
  return true;
}

void Server::stop() {
  // Leave the group first. A primary switches over, so its replicas must still be served.
  // Tenure then detaches the server and reads its final position from the database.
  std::string error;
  if (group_ && !succeeded(group_->close(), error))
    log_line(LogLevel::kError, "cannot leave the group cleanly: " + error);
  routing_changes_.reset();
  // Cancel all waits for replicas, so that the event loops can stop.
  feeders_.retire();
  // The control loop accepts connections and passes them on, so it stops first.
  if (control_) control_->stop();
  if (admin_) admin_->stop();
  if (stall_) stall_->stop();
  for (std::unique_ptr<EventLoop>& worker : workers_) worker->stop();
  migrator_.stop();
  indexes_.close();
  replica_.stop();
  feeders_.retire();
  feeders_.join();
  {
    std::lock_guard<std::mutex> guard(maintenance_mutex_);
    stopping_ = true;
  }
  stop_requested_.notify_all();
  if (maintenance_.joinable()) maintenance_.join();
  if (listener_ >= 0) ::close(listener_);
  listener_ = -1;
  group_.reset();
  // The gate closes before the database, so that nothing can be acknowledged in between.
  gate_.close();
  storage_.close();
}

void Server::request_shutdown() { ::kill(::getpid(), SIGTERM); }

EventLoop& Server::loop_for(Lane lane) {
  if (lane == Lane::kControl) return *control_;
  if (lane == Lane::kAdmin) return *admin_;
  if (lane == Lane::kStall) return *stall_;
  return *workers_[turn_.fetch_add(1) % workers_.size()];
}

void Server::unpark() {
  for (std::unique_ptr<EventLoop>& worker : workers_) worker->unpark();
}

bool Server::detach() {
  become_replica({});
  if (!replica_.wait_idle(kDetachWait)) return false;
  feeders_.join();
  storage_.gated().detach();
  return true;
}

void Server::change_role(Role role, const ReplicationSource& source) {
  std::lock_guard<std::mutex> guard(role_mutex_);
  if (role == gate_.role() && source == replica_.source()) return;
  // The lease is given up before anything is fetched, so that no client's write mixes with the
  // primary's writes.
  gate_.set_role(role);
  if (role == Role::kReplica) {
    feeders_.retire();
    migrator_.stop();
    if (in_group_) {
      storage_.gated().follow(source.epoch);
    } else {
      storage_.gated().follow();
    }
  } else if (!in_group_) {
    storage_.gated().promote();
  }
  replica_.follow(source);
  const std::string address = source.host + ":" + std::to_string(source.port);
  log_line(LogLevel::kInfo, role == Role::kPrimary ? "role: primary"
                            : source.host.empty()  ? "role: replica, detached"
                                                   : "role: replica of " + address);
}

void Server::follow_topology() {
  ClusterNode me;
  if (!cluster_.me(me)) return;
  if (me.primary) {
    become_primary();
    return;
  }
  ClusterNode primary;
  if (cluster_.find(me.primary_id, primary)) become_replica({primary.host, primary.port});
}

}  // namespace kvgate
