#include "gatekeeper.hpp"

#include <algorithm>

#include "log.hpp"
#include "status_text.hpp"

namespace kvgate {

namespace {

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

}  // namespace

bool Gatekeeper::open(const GateSettings& settings, std::string& error) {
  if (!succeeded(tenure::set_log(tenure::LogLevel::Info, log_from_library), error)) return false;
  // A client of a Tenure cluster keeps nothing on disk.
  const auto connects = [](const auto& setting) { return setting.first == "connect"; };
  const bool is_client = std::any_of(settings.node.begin(), settings.node.end(), connects);
  std::vector<std::pair<std::string, std::string>> all;
  if (!is_client) all.emplace_back("data_dir", settings.data_dir);
  all.insert(all.end(), settings.node.begin(), settings.node.end());
  tenure::Result<tenure::Node> node = tenure::Node::open(all);
  if (!succeeded(node, error)) return false;
  node_.emplace(std::move(*node));
  tenure::Result<std::string> id = node_->node_id();
  if (!succeeded(id, error)) return false;
  node_id_ = *id;
  if (settings.in_group) return true;
  tenure::Result<tenure::Gate> gate = node_->gate("primary", {{"gate.mode", settings.mode}});
  if (!succeeded(gate, error)) return false;
  gate_.emplace(std::move(*gate));
  blocks_.store(settings.mode == "block-write");
  return true;
}

void Gatekeeper::close() {
  gate_.reset();
  node_.reset();
  const tenure::Result<void> cleared = tenure::clear_log();
  static_cast<void>(cleared);
}

Admission Gatekeeper::enter(WriteClass write_class) {
  // In a group, GatedDB alone decides whether a replicated batch may be applied.
  const tenure::GateRef gate = gate_ ? tenure::GateRef(*gate_) : tenure::GateRef::standalone();
  if (write_class == WriteClass::kClient || write_class == WriteClass::kDeferrable) {
    if (!gate_) return Admission("no_permit");
    const bool blocks = blocks_.load(std::memory_order_relaxed);
    return Admission(write_class == WriteClass::kClient
                         ? gate.enter()
                         : gate.enter(tenure::WriteClass::Deferrable),
                     blocks);
  }
  return Admission(gate.enter(tenure::WriteClass::Replication), false);
}

bool Gatekeeper::may_read() const { return role() == Role::kReplica || gate_->check(); }

std::optional<uint64_t> Gatekeeper::open_epoch() const {
  if (!blocks_.load()) return std::nullopt;
  // Use the deferrable class, so that the probe is not counted as a rejected write.
  const tenure::Permit probe = gate_->enter(tenure::WriteClass::Deferrable);
  return probe ? std::optional<uint64_t>(probe.epoch()) : std::nullopt;
}

tenure::Result<void> Gatekeeper::renew(const HeartbeatRequest& request,
                                       std::optional<tenure::HeartbeatReceiver>& receiver) {
  if (request.nonce) {
    const auto renewal = gate_->heartbeat({request.version + 1, request.ttl, request.nonce});
    return renewal ? tenure::Result<void>() : renewal.error();
  }
  // The receiver is safe only under the rules of safety in docs/reference/heartbeats.md.
  if (!receiver) {
    tenure::Result<tenure::HeartbeatReceiver> opened = gate_->heartbeat_receiver();
    if (!opened) return opened.error();
    receiver = std::move(*opened);
  }
  // The caller has compared the names, because CLUSTERX SETNODEID can change ours at any time.
  return receiver->receive_unnamed(request.version, request.ttl);
}

uint64_t Gatekeeper::issue_nonce() {
  const tenure::Result<uint64_t> nonce = gate_->next_nonce();
  return nonce ? *nonce : 0;
}

void Gatekeeper::set_role(Role role) {
  role_.store(role);
  std::string error;
  if (gate_ && role == Role::kReplica && !drop_lease(error))
    log_line(LogLevel::kError, "lease: " + error);
}

bool Gatekeeper::drain(std::chrono::milliseconds timeout, std::string& error) {
  return succeeded(gate_->drain(timeout), error);
}

bool Gatekeeper::cancel_drain(std::string& error) {
  return succeeded(gate_->cancel_drain(), error);
}

bool Gatekeeper::set_mode(const std::string& mode, std::string& error) {
  if (!gate_) {
    error = "master-lease-mode does not apply to a server in a group";
    return false;
  }
  if (!succeeded(gate_->set_mode(mode), error)) return false;
  blocks_.store(mode == "block-write");
  return true;
}

std::string Gatekeeper::rejection_detail(const char* reason) const {
  const std::string detail = std::string("reason=") + reason;
  return gate_ ? detail + ", epoch=" + std::to_string(epoch_seen()) : detail;
}

std::string Gatekeeper::describe_node() {
  const tenure::Result<std::string> status = node_->status();
  if (!status) return "node_error:" + std::string(status.error().message()) + "\r\n";
  return status_lines(*status, "node_");
}

std::string Gatekeeper::describe() {
  const tenure::Result<tenure::GateStatus> status = gate_->status();
  if (!status) return "lease_error:" + std::string(status.error().message()) + "\r\n";
  return status_lines(status->json, "lease_");
}

}  // namespace kvgate
