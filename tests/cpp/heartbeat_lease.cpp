// HeartbeatLease, judged by its replies and by the verdicts of writes.
#include <tenure/heartbeat_lease.hpp>

#include <filesystem>
#include <thread>

#include "../c/check.h"

using tenure::HeartbeatLease;
using tenure::Verdict;

static bool starts(const std::string& reply, std::string_view prefix) {
  const bool is_one_line = reply.find_first_of("\r\n") == reply.size() - 2;
  return reply.rfind(prefix, 0) == 0 && is_one_line;
}

static long threads() {
  return std::distance(std::filesystem::directory_iterator("/proc/self/task"), {});
}

// The server "a", and one connection from its controller.
struct Server {
  explicit Server(std::string_view mode = "block-write") { CHECK(lease.set_mode(mode)); }

  std::string heartbeat(std::string_view primary, std::string_view version,
                        std::string_view ttl_ms = "300000") {
    return lease.heartbeat(connection, topology, primary, ttl_ms, version);
  }
  void grant(std::string_view version) {
    CHECK(starts(heartbeat("a", version), "-DENIED "));
    CHECK(heartbeat("a", version) == "+OK\r\n");
    CHECK(writes());
  }
  bool writes() const {
    return lease.gate().write([] {}).has_value();
  }

  // A busy machine may stall the gate for longer than the default refresh window.
  HeartbeatLease lease{tenure::Settings{{"gate.refresh_window_ms", "10000"}}};
  HeartbeatLease::Connection connection;
  HeartbeatLease::Topology topology{"a"};
};

static void disabled_has_no_thread() {
  // ThreadSanitizer starts a thread of its own together with the program's first one.
  std::thread([] {}).join();
  const long before = threads();
  Server server("disabled");
  CHECK(server.writes() && server.heartbeat("b", "0") == "+OK\r\n");
  server.lease.reset();
  CHECK(server.lease.reopen() && server.lease.info().empty());
  CHECK(server.writes() && threads() <= before);

  CHECK(server.lease.set_mode("block-write") && !server.writes());
  server.grant("3");
  tenure::Permit permit = server.lease.gate().enter();
  CHECK(server.lease.set_mode("disabled") && server.writes());
  CHECK(permit.finish() == Verdict::Uncertain);
  WAIT_UNTIL(threads() <= before);
}

static void rejects_writes_until_it_has_a_valid_mode() {
  HeartbeatLease lease;
  HeartbeatLease::Connection connection;
  CHECK(!lease.set_mode("blocking") && !lease.gate().enter());
  CHECK(starts(lease.heartbeat(connection, {"a"}, "a", "1000", "0"), "-DENIED "));
  HeartbeatLease misconfigured(tenure::Settings{{"gate.no_such_setting", "1"}});
  CHECK(!misconfigured.set_mode("log-only") && !misconfigured.gate().enter());
}

static void log_only_counts_and_keeps_its_lease_for_block_write() {
  Server server("log-only");
  CHECK(server.writes() && server.lease.info().find("lease_passed:1\r\n") != std::string::npos);
  server.grant("0");
  CHECK(server.lease.set_mode("block-write") && server.writes());
  CHECK(server.lease.reopen() && !server.writes());
}

static void higher_version_costs_no_write_but_fences_lower_ones() {
  Server server;
  server.grant("3");
  tenure::Permit permit = server.lease.gate().enter();
  CHECK(permit.epoch() == 4 && server.heartbeat("a", "5") == "+OK\r\n");
  CHECK(permit.finish() == Verdict::Held);
  CHECK(server.heartbeat("a", "4") == "-STALE 5\r\n");
  server.topology.version = 7;
  CHECK(server.heartbeat("b", "6") == "-STALE 7\r\n" && server.writes());

  // The next lease has a new epoch, so no write spans the two.
  permit = server.lease.gate().enter();
  server.lease.reset();
  CHECK(!server.writes());
  server.grant("7");
  CHECK(server.lease.gate().enter().epoch() == 8 && permit.finish() == Verdict::Uncertain);
}

static void another_name_drops_the_lease_and_the_heartbeats_under_way() {
  Server server;
  server.grant("3");
  HeartbeatLease::Connection other;
  const std::string reply = server.lease.heartbeat(other, server.topology, "b", "300000", "3");
  CHECK(starts(reply, "-NOTPRIMARY ") && !server.writes());
  server.grant("3");
  CHECK(starts(server.heartbeat("b", "4"), "-NOTPRIMARY "));
  CHECK(server.heartbeat("a", "3") == "-STALE 4\r\n" && !server.writes());
}

static void replica_gets_no_lease() {
  Server server;
  server.topology.is_primary = false;
  for (int i = 0; i < 3; ++i) CHECK(starts(server.heartbeat("a", "0"), "-DENIED "));
  CHECK(!server.writes());
}

static void reopened_gate_knows_no_version() {
  Server server;
  server.grant("50");
  CHECK(server.lease.reopen() && !server.writes());
  server.grant("0");
}

static void bad_heartbeat_changes_nothing() {
  Server server;
  server.grant("3");
  for (const char* primary : {"a", "b"}) {
    for (const char* bad : {"", "x", "-1", "9 ", "9\r\n+OK", "1e3", "99999999999999999999"}) {
      CHECK(starts(server.heartbeat(primary, bad), "-ERR version"));
      CHECK(starts(server.heartbeat(primary, "9", bad), "-ERR ttl"));
    }
  }
  for (const char* ttl : {"0", "99", "300001"})
    CHECK(starts(server.heartbeat("a", "9", ttl), "-ERR"));
  CHECK(server.writes() && server.heartbeat("a", "3") == "+OK\r\n");
}

static void gate_is_replaced_beside_writes_and_heartbeats() {
  Server server;
  std::atomic<bool> is_done{false};
  std::thread client([&] {
    while (!is_done) {
      const std::string reply = server.heartbeat("a", "0");
      CHECK(reply == "+OK\r\n" || starts(reply, "-DENIED "));
      server.writes();
      std::this_thread::yield();
    }
  });
  for (int i = 0; i < 10; ++i) {
    CHECK(server.lease.set_mode("disabled") && server.lease.set_mode("block-write"));
    CHECK(server.lease.reopen());
    WAIT_UNTIL(server.writes());
  }
  is_done = true;
  client.join();
}

int main() {
  disabled_has_no_thread();
  rejects_writes_until_it_has_a_valid_mode();
  log_only_counts_and_keeps_its_lease_for_block_write();
  higher_version_costs_no_write_but_fences_lower_ones();
  another_name_drops_the_lease_and_the_heartbeats_under_way();
  replica_gets_no_lease();
  reopened_gate_knows_no_version();
  bad_heartbeat_changes_nothing();
  gate_is_replaced_beside_writes_and_heartbeats();
}
