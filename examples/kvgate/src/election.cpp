#include "election.hpp"

#include <pthread.h>

#include <algorithm>
#include <chrono>
#include <sstream>

#include "link.hpp"
#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr std::chrono::milliseconds kPollInterval{25};
constexpr std::chrono::milliseconds kCampaignBackoff{300};
constexpr int kReplyTimeoutMs = 250;

}  // namespace

bool query_position(const std::string& host, uint16_t port, LogPosition& position) {
  Link link = Link::connect(host, port, kReplyTimeoutMs);
  Args reply;
  return link.open() && link.send({"LOGPOSITION"}) &&
         link.receive(reply, kReplyTimeoutMs) == Link::Received::kFrame && reply.size() == 2 &&
         parse_uint(reply[0], position.epoch) && parse_uint(reply[1], position.sequence);
}

bool Election::set_peers(const std::string& text, std::string& error) {
  std::istringstream parts(text);
  for (std::string part; std::getline(parts, part, ',');) {
    const size_t equals = part.find('=');
    const size_t colon = part.rfind(':');
    int64_t port = 0;
    if (equals == std::string::npos || equals == 0 || equals > 40 || colon == std::string::npos ||
        colon < equals || !parse_int(part.substr(colon + 1), port) || port < 1 || port > 65535) {
      error = "election-peers: expected NAME=HOST:PORT, found '" + part + "'";
      return false;
    }
    peers_.push_back({part.substr(0, equals), part.substr(equals + 1, colon - equals - 1),
                      static_cast<uint16_t>(port)});
  }
  return true;
}

bool Election::start(std::string& error) {
  const std::string& me = server_.gate().node_id();
  bool named = false;
  for (const Peer& peer : peers_) named = named || peer.name == me;
  if (!named) {
    error = "election-peers does not include this server's node_id, '" + me + "'";
    return false;
  }
  if (server_.cluster_enabled() && !server_.cluster().set_my_id(cluster_id(me), error))
    return false;
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "kv-election");
  return true;
}

void Election::stop() {
  stopping_.store(true);
  if (thread_.joinable()) thread_.join();
}

void Election::run() {
  while (!stopping_.load()) {
    poll_lease();
    std::this_thread::sleep_for(resigned_ ? kCampaignBackoff : kPollInterval);
    if (resigned_) {
      std::string error;
      if (!server_.gate().campaign(error))
        log_line(LogLevel::kWarning, "cannot campaign for the lease: " + error);
      resigned_ = false;
    }
  }
}

void Election::poll_lease() {
  std::string holder;
  std::string error;
  uint64_t epoch = 0;
  // Do nothing if the holder is unknown or this epoch was already handled. That is safe, because
  // only the gate decides whether this server may write.
  if (!server_.gate().lease_holder(holder, epoch, error) || epoch == handled_epoch_) return;
  if (holder != server_.gate().node_id()) {
    follow(holder, epoch);
  } else if (server_.gate().open_epoch() == epoch) {
    try_promote(epoch);
  }
}

void Election::follow(const std::string& name, uint64_t epoch) {
  for (const Peer& peer : peers_) {
    if (peer.name != name) continue;
    if (!publish_topology(name, epoch)) return;
    server_.set_replica_of(peer.host, peer.port);
    handled_epoch_ = epoch;
    return;
  }
  log_line(LogLevel::kWarning,
           "cannot follow lease holder '" + name + "': it is not in election-peers");
}

Election::Verdict Election::compare_logs() const {
  // An acknowledged write is on its primary and on min-replicas-ack replicas, so any `needed`
  // servers include one that has it. With min-replicas-ack 0 it may be in only one log, so query
  // every server and skip the unreachable ones.
  const size_t replicas = static_cast<size_t>(server_.config().number("min-replicas-ack"));
  const size_t needed =
      replicas == 0 ? peers_.size() : peers_.size() - std::min(peers_.size() - 1, replicas);
  const LogPosition local = server_.storage().position();
  size_t known = 1;
  for (const Peer& peer : peers_) {
    LogPosition remote;
    if (peer.name == server_.gate().node_id() || !query_position(peer.host, peer.port, remote))
      continue;
    if (local.behind(remote)) return Verdict::kBehind;
    // Stop early: querying a server that is down would only delay the failover.
    if (++known >= needed) return Verdict::kUpToDate;
  }
  return replicas == 0 || known >= needed ? Verdict::kUpToDate : Verdict::kUnknown;
}

// Promotes this server unless another server's log is ahead. The lock was granted after the
// previous lease expired or was released, so the compared logs contain every write that can still
// be acknowledged.
void Election::try_promote(uint64_t epoch) {
  if (server_.gate().role() == Role::kReplica) {
    if (!server_.replica().host().empty()) server_.replica().follow("", 0);
    if (!server_.replica().idle()) return;  // still applying a batch; the next poll retries
  }
  const Verdict verdict = compare_logs();
  if (verdict == Verdict::kUnknown) return;
  if (verdict == Verdict::kBehind) {
    log_line(LogLevel::kInfo, "another server's log is ahead: resigning epoch " +
                                  std::to_string(epoch));
    resignations_.fetch_add(1);
    server_.gate().resign();
    resigned_ = true;
    return;
  }
  if (!publish_topology(server_.gate().node_id(), epoch)) return;
  server_.set_replica_of("", 0);
  server_.gate().confirm(epoch);
  handled_epoch_ = epoch;
  log_line(LogLevel::kInfo, "promoted to primary in epoch " + std::to_string(epoch));
}

bool Election::publish_topology(const std::string& primary, uint64_t epoch) {
  if (!server_.cluster_enabled()) return true;
  std::string text;
  for (const Peer& peer : peers_) {
    const bool is_primary = peer.name == primary;
    text += cluster_id(peer.name) + " " + peer.host + " " + std::to_string(peer.port);
    text += is_primary ? " master - 0-16383\n" : " slave " + cluster_id(primary) + "\n";
  }
  std::string error;
  if (server_.cluster().set_nodes(text, static_cast<int64_t>(epoch), false, error)) return true;
  log_line(LogLevel::kWarning,
           "cannot apply the topology of epoch " + std::to_string(epoch) + ": " + error);
  return false;
}

}  // namespace kvgate
