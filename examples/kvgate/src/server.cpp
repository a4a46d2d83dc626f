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

namespace kvgate {

namespace {

// Interval at which the server checks for a new epoch and records it.
constexpr std::chrono::milliseconds kMaintenanceInterval{50};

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
  indexed_ = config_.flag("indexes");
  cluster_enabled_ = sharded_ || config_.flag("cluster-enabled");
  read_settings();
  directory_ = dir;
  remove_leftovers(dir);
  if (!check_settings(error)) return false;

  GateSettings gate_settings;
  gate_settings.mode = config_.text("master-lease-mode");
  gate_settings.data_dir = dir + "/lease";
  gate_settings.trust_receipt = config_.flag("master-lease-trust-receipt");
  gate_settings.own_lease_key = config_.text("master-lease-key");
  gate_settings.own_lease_ttl = std::chrono::milliseconds(config_.number("master-lease-ttl-ms"));
  gate_settings.node = config_.tenure();
  gate_settings.replicas_campaign = elects_;
  if (!gate_.open(gate_settings, error)) return false;

  Storage::Settings storage_settings;
  storage_settings.path = dir + "/db";
  storage_settings.sync = config_.flag("sync-writes");
  storage_settings.replicated = [this](uint64_t sequence) {
    const long timeout_ms = ack_timeout_ms_.load(std::memory_order_relaxed);
    if (sharded_) return sharding_.confirmed(sequence, std::chrono::milliseconds(timeout_ms));
    return feeders_.wait(sequence, min_replicas_ack_.load(std::memory_order_relaxed), timeout_ms);
  };
  if (!storage_.open(storage_settings, &gate_, error)) return false;
  if (cluster_enabled_ && !sharded_ && !cluster_.open(dir + "/nodes.conf", error)) return false;
  if (!replica_.start(error) || !listen(error)) return false;

  if (election_setting() != nullptr) {
    gate_.set_role(Role::kReplica);
  } else if (cluster_enabled_) {
    follow_topology();
  }
  if (!gate_.serve(error)) return false;
  maintenance_ = std::thread([this] { maintenance(); });
  pthread_setname_np(maintenance_.native_handle(), "kv-maintenance");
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
  if (sharded_ && !sharding_.open(error)) return false;
  control_ = std::make_unique<EventLoop>(*this, Lane::kControl);
  if (!control_->start(listener_, "kv-control", error)) return false;
  return !elects_ || election_.start(error);
}

bool Server::check_settings(std::string& error) {
  const std::string peers = config_.text("election-peers");
  const bool has_key = !config_.text("master-lease-key").empty();
  elects_ = !peers.empty();
  if (elects_ && !has_key) {
    error = "--election-peers requires --master-lease-key";
    return false;
  }
  if (sharded_ && (has_key || config_.text("master-lease-mode") != "disabled")) {
    error = "--shards requires --master-lease-mode disabled and no --master-lease-key";
    return false;
  }
  if (indexed_ && !sharded_) {
    error = "--indexes requires --shards yes";
    return false;
  }
  if (sharded_ && config_.text("bind") == "0.0.0.0" && config_.text("shards-address").empty()) {
    error = "--shards with --bind 0.0.0.0 requires --shards-address";
    return false;
  }
  return !elects_ || election_.set_peers(peers, error);
}

void Server::read_settings() {
  gates_reads_.store(config_.flag("master-lease-gate-reads"));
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
  election_.stop();
  // Close the shards first: the primary's last writes still need their replicas.
  sharding_.close();
  // Cancel all waits for replicas, so that the event loops can stop.
  feeders_.retire();
  // The control loop accepts connections and passes them on, so it stops first.
  if (control_) control_->stop();
  if (admin_) admin_->stop();
  if (stall_) stall_->stop();
  for (std::unique_ptr<EventLoop>& worker : workers_) worker->stop();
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

void Server::set_replica_of(const std::string& host, uint16_t port) {
  change_role(host.empty() ? Role::kPrimary : Role::kReplica, host, port);
}

bool Server::stand_by(std::chrono::milliseconds timeout) {
  change_role(Role::kReplica, "", 0);
  if (!replica_.wait_idle(timeout)) return false;
  feeders_.join();
  storage_.settle();
  return true;
}

void Server::change_role(Role role, const std::string& host, uint16_t port) {
  std::lock_guard<std::mutex> guard(role_mutex_);
  if (role == gate_.role() && host == replica_.host() && port == replica_.port()) return;
  // The lease is given up before anything is fetched, so that no client's write mixes with the
  // primary's writes.
  gate_.set_role(role);
  if (role == Role::kReplica) {
    feeders_.retire();
    sharding_.migrator().stop();
  }
  replica_.follow(host, port);
  log_line(LogLevel::kInfo, role == Role::kPrimary ? "role: primary"
                            : host.empty()        ? "role: replica, no primary"
                                                  : "role: replica of " + host + ":" +
                                                        std::to_string(port));
}

void Server::follow_topology() {
  if (election_setting() != nullptr) return;
  ClusterNode me;
  if (!cluster_.me(me)) return;
  if (me.primary) {
    set_replica_of("", 0);
    return;
  }
  ClusterNode primary;
  if (cluster_.find(me.primary_id, primary)) set_replica_of(primary.host, primary.port);
}

}  // namespace kvgate
