// Runs the documentation's router (snippet 0) and pipeline (snippet 1) on an event loop.
// Usage: event_loop_guide ADDRESS
#include <tenure/replica.hpp>

#include <atomic>

#include "../c/check.h"
#include "snippet_0.inc"
#include "snippet_1.inc"

static const tenure::milliseconds kLimit(wait_limit_ms());

// The log holds only the record of the last promotion. Only the test confirms writes.
struct Host : tenure::ReplicaHost {
  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Sync};
  }
  tenure::Result<tenure::Position> position(std::string_view) override {
    return epoch == 0 ? tenure::Position::empty() : tenure::Position::at(epoch, 0);
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                              uint64_t its_epoch) override {
    if (primary) epoch = its_epoch, replica_id = primary->replica_id;
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t own_epoch) override {
    epoch = own_epoch;
    return {};
  }
  std::atomic<uint64_t> epoch{0}, replica_id{0};
};

struct Server {
  Server(const std::string& name, const std::string& cluster)
      : node(tenure::connect(cluster, {{"node_id", name},
                                       {"delivery", "fd"},
                                       {"session_ttl_ms", "60000"},
                                       {"gate.refresh_window_ms", "10000"}})
                 .value()) {
    tenure::ReplicaOptions options;
    options.address = name + ":1";
    options.callback_timeout_ms = 60000;
    replica = tenure::Replica::open(node, "shard-1", host, options).value();
    replica->start().value();
    replica->wait_registered(kLimit).value();
  }
  ~Server() { tenure_replica_free(replica->get()); }

  tenure::Node node;
  std::shared_ptr<Host> host = std::make_shared<Host>();
  std::optional<tenure::Replica> replica;
};

int main(int argc, char** argv) {
  CHECK(argc == 2);
  Server a("a", argv[1]), b("b", argv[1]);
  Router router(a.node);
  tenure::GroupOptions options;
  options.primary = "a";
  options.settings = {{"min_in_sync", "2"}, {"lease_ttl_ms", "60000"}};
  a.node.groups().create("shard-1", {"a", "b"}, options).value();
  const tenure::GateRef gate = a.replica->gate();
  WAIT_UNTIL(gate.check() && b.host->replica_id != 0);
  CHECK(!router.address_of("shard-1"));
  WAIT_UNTIL(a.node.dispatch(16) && router.address_of("shard-1") == "a:1");

  // The verdicts arrive in the reverse order of the requests.
  const auto connection = std::make_shared<Connection>();
  const auto confirm = [&](uint64_t offset) {
    a.replica->confirmed(b.host->replica_id, {a.host->epoch, offset});
  };
  connection->finish(gate.enter(), 7, "first ");
  connection->finish(gate.enter(), 5, "second ");
  connection->finish(b.replica->gate().enter(), 1, "third ");
  confirm(5);
  CHECK(connection->output.empty());
  confirm(7);
  WAIT_UNTIL(a.node.dispatch(16) && connection->output == "first second -UNCERTAIN\r\n");

  // The router keeps the last address while the group has no primary.
  bool is_vacant = false;
  const auto note_vacancy = [&](const auto& changes) { is_vacant = !changes.at(0).primary; };
  const auto watch = a.node.groups().watch("shard-1", note_vacancy).value();
  (void)b.replica->close();
  (void)a.replica->close(tenure::milliseconds(1000));
  WAIT_UNTIL(a.node.dispatch(16) && is_vacant);
  CHECK(router.address_of("shard-1") == "a:1");

  a.node.groups().drop("shard-1", true).value();
  WAIT_UNTIL(a.node.dispatch(16) && !router.address_of("shard-1"));
}
