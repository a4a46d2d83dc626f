#include "gatekeeper.hpp"

#include <algorithm>

#include "log.hpp"
#include "status_text.hpp"

namespace kvgate {

namespace {

// Timeout for resigning an unconfirmed lease. No writes are in flight, so it takes one request.
constexpr std::chrono::milliseconds kResignTimeout{2'000};
constexpr std::chrono::milliseconds kDefaultSessionTtl{10'000};

const char* rejection_name(tenure::HeartbeatRejection rejection) {
  switch (rejection) {
    case tenure::HeartbeatRejection::None: return "";
    case tenure::HeartbeatRejection::NoNonce: return "no_nonce";
    case tenure::HeartbeatRejection::UnknownNonce: return "unknown_nonce";
    case tenure::HeartbeatRejection::Expired: return "expired";
    case tenure::HeartbeatRejection::Draining: return "draining";
    case tenure::HeartbeatRejection::WatchdogExpired: return "watchdog_expired";
  }
  return "unknown";
}

void log_from_library(tenure::LogLevel level, std::string_view target, std::string_view message) {
  std::string text = "tenure ";
  text += target;
  text += ": ";
  text += message;
  log_line(level <= tenure::LogLevel::Error  ? LogLevel::kError
           : level == tenure::LogLevel::Warn ? LogLevel::kWarning
                                            : LogLevel::kInfo,
           text);
}

// Returns whether the outcome is a success. If not, copies its message to `error`.
template <class Outcome>
bool succeeded(const Outcome& outcome, std::string& error) {
  if (outcome.has_value()) return true;
  error = outcome.error().message();
  return false;
}

}  // namespace

bool Gatekeeper::open(const GateSettings& settings, std::string& error) {
  settings_ = settings;
  if (!succeeded(tenure::set_log(tenure::LogLevel::Info, log_from_library), error)) return false;
  // A client of a Tenure cluster keeps nothing on disk.
  const auto connects = [](const auto& setting) { return setting.first == "connect"; };
  const bool is_client = std::any_of(settings.node.begin(), settings.node.end(), connects);
  std::vector<std::pair<std::string, std::string>> all;
  if (!is_client) all.emplace_back("data_dir", settings.data_dir);
  // A lease cannot outlive its session. The operator's own settings take precedence.
  if (!settings.own_lease_key.empty() && settings.own_lease_ttl > kDefaultSessionTtl)
    all.emplace_back("session_ttl_ms", std::to_string(settings.own_lease_ttl.count()));
  all.insert(all.end(), settings.node.begin(), settings.node.end());
  tenure::Result<tenure::Node> node = tenure::Node::open(all);
  if (!succeeded(node, error)) return false;
  node_.emplace(std::move(*node));
  tenure::Result<std::string> id = node_->node_id();
  if (!succeeded(id, error)) return false;
  node_id_ = *id;
  tenure::Result<tenure::Session> session = node_->session();
  if (!succeeded(session, error)) return false;
  session_.emplace(std::move(*session));
  const char* const trust = settings.trust_receipt ? "true" : "false";
  tenure::Result<tenure::Gate> gate = node_->gate(
      "primary", {{"gate.mode", settings.mode}, {"gate.trust_receipt", trust}});
  if (!succeeded(gate, error)) return false;
  gate_.emplace(std::move(*gate));
  blocks_.store(settings.mode == "block-write");
  return true;
}

void Gatekeeper::close() {
  gate_.reset();
  session_.reset();
  node_.reset();
  const tenure::Result<void> cleared = tenure::clear_log();
  static_cast<void>(cleared);
}

Admission Gatekeeper::enter_with_lease(tenure::WriteClass write_class) {
  const bool blocks = blocks_.load(std::memory_order_relaxed);
  tenure::Permit permit = gate_->enter(write_class);
  if (permit && blocks && !confirmed(permit.epoch())) return Admission("epoch_unconfirmed");
  return Admission(std::move(permit), blocks, nullptr);
}

Admission Gatekeeper::enter(WriteClass write_class) {
  if (write_class == WriteClass::kClient) return enter_with_lease(tenure::WriteClass::Client);
  if (write_class == WriteClass::kDeferrable)
    return enter_with_lease(tenure::WriteClass::Deferrable);
  if (write_class == WriteClass::kBootstrap) {
    if (serving_.load()) return Admission("serving");
    return Admission(gate_->enter(tenure::WriteClass::Bootstrap), false, nullptr);
  }
  // Count the batch before reading the role, so that heartbeat() never grants the lease to a new
  // primary while a batch from the old one is still being applied.
  replicating_.fetch_add(1);
  if (role_.load() != Role::kReplica) {
    replicating_.fetch_sub(1);
    return Admission("not_replica");
  }
  return Admission(gate_->enter(tenure::WriteClass::Replication), false, &replicating_);
}

bool Gatekeeper::may_read() const {
  uint64_t epoch = 0;
  return role() == Role::kReplica ||
         (gate_->check(&epoch) && (!blocks_.load() || confirmed(epoch)));
}

std::optional<uint64_t> Gatekeeper::open_epoch() const {
  if (!blocks_.load()) return std::nullopt;
  // Use the deferrable class, so that the probe is not counted as a rejected write.
  const tenure::Permit probe = gate_->enter(tenure::WriteClass::Deferrable);
  return probe ? std::optional<uint64_t>(probe.epoch()) : std::nullopt;
}

HeartbeatReply Gatekeeper::unrenewed(const char* reason) {
  HeartbeatReply reply;
  reply.reason = reason;
  reply.epoch = epoch_seen();
  reply.next_nonce = issue_nonce();
  return reply;
}

HeartbeatReply Gatekeeper::heartbeat(const tenure::Heartbeat& request) {
  if (!settings_.own_lease_key.empty()) return unrenewed("own_lease");
  if (role() == Role::kReplica) return unrenewed("not_primary");
  if (replicating_.load() != 0) return unrenewed("replicating");
  const tenure::Result<tenure::HeartbeatReply> result = gate_->heartbeat(request);
  HeartbeatReply reply;
  if (!result) {
    reply.stale = result.error().status() == tenure::Status::Fenced;
    reply.epoch = result.error().token();
    reply.error = result.error().message();
    return reply;
  }
  reply.accepted = result->accepted;
  reply.epoch = result->epoch;
  reply.remaining_ms = static_cast<uint64_t>(result->remaining.count());
  reply.next_nonce = result->next_nonce;
  reply.reason = rejection_name(result->rejection);
  return reply;
}

HeartbeatReply Gatekeeper::heartbeat_for(const std::string& node_id, uint64_t epoch) {
  const bool is_newer = epoch > epoch_seen();
  const tenure::Result<void> observed = gate_->observe(epoch, node_id);
  if (observed && is_newer) {
    std::lock_guard<std::mutex> guard(holder_mutex_);
    holder_ = node_id;
  }
  HeartbeatReply reply = unrenewed("other_node");
  if (!observed && observed.error().status() != tenure::Status::Fenced) {
    reply.error = observed.error().message();
  }
  return reply;
}

uint64_t Gatekeeper::issue_nonce() {
  const tenure::Result<uint64_t> nonce = gate_->next_nonce();
  return nonce ? *nonce : 0;
}

void Gatekeeper::set_role(Role role) {
  role_.store(role);
  // In an election the role follows the lease, so a change of role must not touch the lease.
  if (settings_.replicas_campaign) return;
  std::string error;
  if (role == Role::kReplica) {
    if (!succeeded(gate_->reset(), error)) log_line(LogLevel::kError, "lease: " + error);
  } else if (serving_.load() && !hold_own_lease(error)) {
    log_line(LogLevel::kError, "cannot campaign for the lease: " + error);
  }
}

bool Gatekeeper::lease_holder(std::string& node_id, uint64_t& epoch, std::string& error) {
  tenure::Result<std::optional<tenure::Holder>> holder = session_->holder(settings_.own_lease_key);
  if (!succeeded(holder, error) || !*holder) return false;
  node_id = (*holder)->node;
  epoch = (*holder)->token;
  return true;
}

void Gatekeeper::resign() {
  std::string error;
  if (!succeeded(gate_->resign(kResignTimeout), error))
    log_line(LogLevel::kWarning, "cannot resign the lease: " + error);
}

bool Gatekeeper::hold_own_lease(std::string& error) {
  return settings_.own_lease_key.empty() ||
         succeeded(gate_->hold(settings_.own_lease_key, settings_.own_lease_ttl), error);
}

bool Gatekeeper::serve(std::string& error) {
  serving_.store(true);
  return (role() == Role::kReplica && !settings_.replicas_campaign) || hold_own_lease(error);
}

bool Gatekeeper::drain(std::chrono::milliseconds timeout, std::string& error) {
  return succeeded(settings_.own_lease_key.empty() ? gate_->drain(timeout) : gate_->resign(timeout),
                   error);
}

bool Gatekeeper::cancel_drain(std::string& error) {
  return succeeded(gate_->cancel_drain(), error);
}

bool Gatekeeper::set_mode(const std::string& mode, std::string& error) {
  // The configuration has validated the name.
  const tenure::GateMode parsed = mode == "disabled"   ? tenure::GateMode::Disabled
                                  : mode == "log-only" ? tenure::GateMode::LogOnly
                                                       : tenure::GateMode::BlockWrite;
  if (!succeeded(gate_->set_mode(parsed), error)) return false;
  blocks_.store(mode == "block-write");
  return true;
}

std::string Gatekeeper::rejection_detail(const char* reason) {
  std::string detail = std::string("reason=") + reason;
  detail += ", epoch=" + std::to_string(epoch_seen());
  std::lock_guard<std::mutex> guard(holder_mutex_);
  if (!holder_.empty()) detail += ", holder=" + holder_;
  return detail;
}

std::string Gatekeeper::describe_node() {
  const tenure::Result<std::string> status = node_->status();
  if (!status) return "node_error:" + std::string(status.error().message()) + "\r\n";
  return status_lines(*status, "node_");
}

std::string Gatekeeper::describe() {
  const tenure::Result<std::string> status = gate_->status();
  if (!status) return "lease_error:" + std::string(status.error().message()) + "\r\n";
  return status_lines(*status, "lease_");
}

}  // namespace kvgate
