// Every method of tenure::Groups and tenure::Servers, on four servers in one process, with default
// settings.
// Usage: groups DIRECTORY ADDRESS administration|failover
#include <tenure/replica.hpp>

#include <atomic>
#include <map>

#include "../c/check.h"

using tenure::ReplicaRole;
using tenure::ReplicationMode;
using tenure::Status;

static const tenure::milliseconds kLimit(wait_limit_ms());

template <class T>
static bool fails(const tenure::Result<T>& result, Status status) {
  return !result.has_value() && result.error().status() == status;
}

static bool contains(const tenure::Result<std::string>& json, const std::string& expected) {
  return json.value().find(expected) != std::string::npos;
}

// The log holds promotion records, which are replicated at once, and writes, which never are.
class Log : public tenure::ReplicaHost {
 public:
  explicit Log(uint64_t epoch = 0) : epoch_(epoch) {}
  std::vector<ReplicationMode> modes() const override { return {ReplicationMode::Async}; }
  tenure::Result<tenure::Position> position(std::string_view) override {
    const uint64_t epoch = epoch_;
    if (epoch == 0) return tenure::Position::empty();
    if (!is_overloaded) return tenure::Position::at(epoch, epoch + writes_);
    tenure::Position position = tenure::Position::at(epoch, epoch + writes_, /*applied=*/0);
    position.refuses_clients = true;
    return position;
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                              uint64_t epoch) override {
    if (primary) epoch_ = epoch;
    is_following_ = primary.has_value();
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t epoch) override {
    epoch_ = epoch;
    return {};
  }
  uint64_t append() { return epoch_ + ++writes_; }
  bool is_following() const { return is_following_; }

  std::atomic<bool> is_overloaded{false};

 private:
  std::atomic<uint64_t> epoch_, writes_{0};
  std::atomic<bool> is_following_{false};
};

// The group treats the destruction of a server as a crash.
struct Server {
  Server(const std::string& name, const std::string& ledger, uint64_t epoch = 0,
         const tenure::ReplicaOptions& options = {})
      : node(tenure::connect(ledger, {{"node_id", name}}).value()),
        log(std::make_shared<Log>(epoch)) {
    node.wait_ready(kLimit).value();
    replica = tenure::Replica::open(node, "db", log, options).value();
    replica->start().value();
    WAIT_UNTIL(contains(node.servers().list(), "\"name\":\"" + name + "\""));
  }
  ~Server() { tenure_replica_free(replica->get()); }
  ReplicaRole role() const { return replica->role().value(); }

  tenure::Node node;
  std::shared_ptr<Log> log;
  std::optional<tenure::Replica> replica;
};

static void host_must_declare_a_mode(const tenure::Node& node) {
  struct NoModes : Log {
    std::vector<ReplicationMode> modes() const override { return {}; }
  };
  const auto open = [&](auto host) { return tenure::Replica::open(node, "db", host); };
  CHECK(fails(open(std::make_shared<NoModes>()), Status::InvalidArgument));
#if defined(__cpp_exceptions)
  struct Throws : Log {
    std::vector<ReplicationMode> modes() const override { throw std::runtime_error("no config"); }
  };
  CHECK(open(std::make_shared<Throws>()).error().message() == "no config");
#endif
}

static void create_and_alter(const tenure::Groups& groups) {
  tenure::GroupOptions options;
  const auto create = [&] { return groups.create("db", {"a", "b"}, options); };
  options.primary = "";
  CHECK(fails(create(), Status::InvalidArgument));
  // A mode that the hosts do not support is rejected, and is not the default.
  options.primary = "a";
  options.settings = {{"mode", "sync"}};
  CHECK(fails(create(), Status::InvalidArgument));
  options.settings.clear();
  CHECK(create() && contains(groups.status("db"), R"("mode":"async")"));
  // A corrected primary is not mistaken for a retry.
  CHECK(create());
  options.primary = "b";
  CHECK(fails(create(), Status::Exists));

  groups.alter("db", {{"lag_limit_ms", "6000"}}).value();
  CHECK(contains(groups.list(), R"("lag_limit_ms":6000)"));
  WAIT_UNTIL(contains(groups.status("db"), R"("problems":[])"));
}

static void change_the_membership(const tenure::Groups& groups) {
  const auto has = [&](const std::string& name) {
    return contains(groups.status("db"), "\"node\":\"" + name + "\"");
  };
  groups.wait(groups.add("db", "c").value(), kLimit).value();
  CHECK(!groups.add("db", "c").value() && groups.wait(std::nullopt, kLimit));
  // An empty name turns a replacement into neither a removal nor an addition.
  for (const std::string_view empty : {std::string_view(""), std::string_view()}) {
    CHECK(fails(groups.add("db", empty, "c"), Status::InvalidArgument));
    CHECK(fails(groups.add("db", "d", empty), Status::InvalidArgument));
  }
  CHECK(has("c") && !has("d"));
  groups.wait(groups.add("db", "d", "c").value(), kLimit).value();
  CHECK(!has("c") && has("d"));
  groups.wait(groups.remove("db", "d").value(), kLimit).value();
  CHECK(!has("d"));
}

// Switchovers are retried: with the default lease TTL, a slow machine can cause an election.
static void maintain_servers(const tenure::Node& admin, const Server& a, const Server& b) {
  const tenure::Servers servers = admin.servers();
  WAIT_UNTIL(admin.groups().switchover("db", "b", kLimit));
  CHECK(servers.evacuate("b") && servers.wait("b", kLimit));
  WAIT_UNTIL(a.role() == ReplicaRole::Primary && b.role() == ReplicaRole::Replica);
  const auto peers = a.replica->peers().value();
  CHECK(peers.size() == 1 && peers[0].node == "b");
  servers.restore("b").value();
  WAIT_UNTIL(admin.groups().switchover("db", std::nullopt, kLimit));
  CHECK(servers.decommission({"c", "d"}) && servers.wait("d", kLimit));
  CHECK(fails(servers.evacuate("d"), Status::Refused));
  CHECK(fails(servers.decommission({"b"}), Status::Unsafe));
}

static void administration(const tenure::Node& admin, const std::string& address) {
  const tenure::Groups groups = admin.groups();
  std::map<std::string, Server> servers;
  for (const char* name : {"a", "b", "c", "d"}) servers.try_emplace(name, name, address);
  host_must_declare_a_mode(admin);
  create_and_alter(groups);
  change_the_membership(groups);
  maintain_servers(admin, servers.at("a"), servers.at("b"));

  // Only one server returns, with an empty disk.
  servers.clear();
  WAIT_UNTIL(!contains(groups.status("db"), R"("alive":true)"));
  const Server b("b", address);
  WAIT_UNTIL(contains(groups.status("db"), "tenure group accept-loss db b"));
  WAIT_UNTIL(contains(groups.status("db"), R"("state":"blocked")"));
  CHECK(groups.accept_loss("db", std::nullopt, kLimit).value() == "b");
  CHECK(groups.drop("db", /*force=*/true) && groups.list().value() == "[]");
  CHECK(contains(groups.history("db"), "ran: group accept-loss db"));
  WAIT_UNTIL(b.role() == ReplicaRole::Unassigned);
}

// While the group is paused, only these calls can change its primary.
static void failover_needs_an_eligible_replica(const tenure::Groups& groups, const Server& b) {
  const auto reports = [&](const char* text) { return contains(groups.status("db"), text); };
  CHECK(groups.pause("db") && reports(R"("paused":true)") && reports(R"("priority":0)"));
  WAIT_UNTIL(reports(R"("primary":"a")") || groups.switchover("db", "a", kLimit));

  // The report is repeated, because an election would reset it.
  WAIT_UNTIL(b.replica->report_link(false) && reports(R"("link_down":true)"));
  b.replica->report_link(true).value();
  b.log->is_overloaded = true;
  WAIT_UNTIL(reports("replica_not_ready") && reports("refusing_clients"));
  b.log->is_overloaded = false;
  WAIT_UNTIL(!reports("refusing_clients"));
  b.replica->set_priority(77).value();
  WAIT_UNTIL(reports(R"("priority":77)"));
  CHECK(fails(b.replica->set_persistence("tape"), Status::InvalidArgument));
  WAIT_UNTIL(!reports(R"("link_down":true)"));

  CHECK(fails(b.replica->report_unhealthy(""), Status::InvalidArgument));
  b.replica->report_unhealthy("disk full").value();
  WAIT_UNTIL(reports(R"("unhealthy":"disk full")"));
  CHECK(fails(groups.failover("db", std::nullopt, kLimit), Status::Unsafe));
  b.replica->report_healthy().value();
  WAIT_UNTIL(groups.failover("db", "b", kLimit));
  WAIT_UNTIL(b.role() == ReplicaRole::Primary);
  CHECK(groups.resume("db") && reports(R"("paused":false)"));
}

static void failover(const tenure::Node& admin, const std::string& address) {
  // Discarding the data of `b` and `c` needs force.
  const tenure::Groups groups = admin.groups();
  const Server a("a", address), b("b", address, 77);
  WAIT_UNTIL(contains(admin.servers().list(), R"("offset":77)"));
  tenure::GroupOptions options;
  options.primary = "a";
  CHECK(fails(groups.create("db", {"a", "b"}, options), Status::Unsafe));
  options.force = true;
  groups.create("db", {"a", "b"}, options).value();
  WAIT_UNTIL(contains(groups.status("db"), R"("problems":[])"));

  tenure::ReplicaOptions never_primary;
  never_primary.priority = 0;
  Server c("c", address, 999999, never_primary);
  WAIT_UNTIL(contains(admin.servers().list(), R"("offset":999999)"));
  CHECK(fails(groups.add("db", "c"), Status::Unsafe));
  groups.wait(groups.add("db", "c", std::nullopt, /*force=*/true).value(), kLimit).value();

  failover_needs_an_eligible_replica(groups, b);
  WAIT_UNTIL(c.log->is_following());
  CHECK(c.replica->close(kLimit) && !c.log->is_following());
}

// The lease is long, so that the primary outlasts the ledger even on a slow machine.
static void close_reports_writes_that_may_be_lost(tenure::Node& admin, const std::string& address) {
  const tenure::Settings settings = {
      {"node_id", "d"}, {"session_ttl_ms", "60000"}, {"gate.refresh_window_ms", "10000"}};
  tenure::Node node = tenure::connect(address, settings).value();
  node.wait_ready(kLimit).value();
  const auto log = std::make_shared<Log>();
  std::optional<tenure::Replica> replica = tenure::Replica::open(node, "pair", log).value();
  replica->start().value();
  const tenure::GateRef gate = replica->gate();
  tenure::GroupOptions options;
  options.settings = {{"lease_ttl_ms", "60000"}};
  {
    // A group of one has no successor that could lack a write.
    const tenure::Settings other = {{"node_id", "e"}, {"session_ttl_ms", "60000"}};
    const tenure::Node peer = tenure::connect(address, other).value();
    peer.wait_ready(kLimit).value();
    auto stopped = tenure::Replica::open(peer, "pair", std::make_shared<Log>()).value();
    stopped.start().value();
    WAIT_UNTIL(admin.groups().create("pair", {"d", "e"}, options));
    WAIT_UNTIL(gate.check());
  }
  WAIT_UNTIL(contains(admin.groups().status("pair"), R"("in_sync":false)"));
  CHECK(fails(admin.groups().drop("pair"), Status::Unsafe));

  admin.close(kLimit).value();
  tenure::Permit permit = gate.enter();
  CHECK(permit.finish_at(log->append(), kLimit) == tenure::Verdict::Held);
  CHECK(fails(replica->close(tenure::milliseconds(200)), Status::Timeout));
  CHECK(fails(replica->start(), Status::Closed));
  replica.reset();
  CHECK(log.use_count() == 1 && !gate.check());
}

int main(int argc, char** argv) {
  CHECK(argc == 4);
  const std::string directory = argv[1], address = argv[2], scenario = argv[3];
  tenure::Node admin = tenure::Node::open({{"node_id", "m"},
                                           {"data_dir", directory + "/m"},
                                           {"listen", address},
                                           {"peers", "m=" + address}})
                           .value();
  if (scenario == "failover") {
    failover(admin, address);
    close_reports_writes_that_may_be_lost(admin, address);
  } else {
    administration(admin, address);
  }
}
