// Every method of tenure::Groups and tenure::Servers, on four servers in one process, with default
// settings.
// Usage: groups DIRECTORY ADDRESS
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

// The log holds only promotion records, and is replicated at once.
class Log : public tenure::ReplicaHost {
 public:
  std::vector<ReplicationMode> modes() const override { return {ReplicationMode::Async}; }
  tenure::Result<tenure::Position> position(std::string_view) override {
    const uint64_t epoch = epoch_;
    return epoch == 0 ? tenure::Position::empty() : tenure::Position::at(epoch, epoch);
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                              uint64_t epoch) override {
    if (primary) epoch_ = epoch;
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t epoch) override {
    epoch_ = epoch;
    return {};
  }

 private:
  std::atomic<uint64_t> epoch_{0};
};

// The group treats the destruction of a server as a crash.
struct Server {
  Server(const std::string& name, const std::string& ledger)
      : node(tenure::connect(ledger, {{"node_id", name}}).value()) {
    node.wait_ready(kLimit).value();
    replica = tenure::Replica::open(node, "db", std::make_shared<Log>()).value();
    replica->start().value();
    WAIT_UNTIL(contains(node.servers().list(), "\"name\":\"" + name + "\""));
  }
  ~Server() { tenure_replica_free(replica->get()); }
  ReplicaRole role() const { return replica->role().value(); }

  tenure::Node node;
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
  CHECK(fails(create(), Status::Misuse));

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

int main(int argc, char** argv) {
  CHECK(argc == 3);
  const std::string directory = argv[1], address = argv[2];
  const tenure::Node admin = tenure::Node::open({{"node_id", "m"},
                                                 {"data_dir", directory + "/m"},
                                                 {"listen", address},
                                                 {"peers", "m=" + address}})
                                 .value();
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
  WAIT_UNTIL(contains(groups.status("db"), R"("data":"empty")"));
  WAIT_UNTIL(contains(groups.status("db"), R"("state":"blocked")"));
  CHECK(groups.accept_loss("db", "b", kLimit).value() == "b");
  CHECK(groups.drop("db") && groups.list().value() == "[]");
  WAIT_UNTIL(b.role() == ReplicaRole::Unassigned);
}
