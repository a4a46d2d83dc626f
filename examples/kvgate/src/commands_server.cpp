// Commands on the connection and on the server itself.
#include <arpa/inet.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/socket.h>

#include <chrono>
#include <cstdlib>
#include <thread>

#include "commands.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

std::string peer_address(int socket) {
  sockaddr_in peer{};
  socklen_t length = sizeof peer;
  char text[INET_ADDRSTRLEN] = "";
  if (getpeername(socket, reinterpret_cast<sockaddr*>(&peer), &length) == 0)
    inet_ntop(AF_INET, &peer.sin_addr, text, sizeof text);
  return text;
}

void ping(Call& call) {
  if (call.args.size() > 1) {
    reply_bulk(call.out, call.args[1]);
  } else {
    reply_simple(call.out, "PONG");
  }
}

void echo(Call& call) { reply_bulk(call.out, call.args[1]); }

void quit(Call& call) {
  reply_simple(call.out, "OK");
  call.connection.closing = true;
}

void hello(Call& call) {
  if (call.args.size() > 1) {
    if (call.args[1] != "2" && call.args[1] != "3") {
      reply_error(call.out, "NOPROTO unsupported protocol version");
      return;
    }
    call.connection.protocol = call.args[1] == "3" ? Protocol::kResp3 : Protocol::kResp2;
  }
  for (size_t i = 2; i + 1 < call.args.size(); i += 2) {
    if (!equals_ignoring_case(call.args[i], "setname")) {
      reply_error(call.out, "ERR HELLO supports only SETNAME: this server has no authentication");
      return;
    }
    call.connection.name = call.args[i + 1];
  }
  reply_map(call.out, 7, call.connection.protocol);
  reply_bulk(call.out, "server");
  reply_bulk(call.out, "kvgate");
  reply_bulk(call.out, "version");
  reply_bulk(call.out, "7.0.0");
  reply_bulk(call.out, "proto");
  reply_integer(call.out, static_cast<int>(call.connection.protocol));
  reply_bulk(call.out, "id");
  reply_integer(call.out, static_cast<int64_t>(call.connection.id));
  reply_bulk(call.out, "mode");
  reply_bulk(call.out, call.server.cluster_enabled() ? "cluster" : "standalone");
  reply_bulk(call.out, "role");
  reply_bulk(call.out, call.server.gate().role() == Role::kPrimary ? "master" : "replica");
  reply_bulk(call.out, "modules");
  reply_array(call.out, 0);
}

void client(Call& call) {
  const std::string subcommand = lowered(call.args[1]);
  if (subcommand == "setname" && call.args.size() == 3) {
    call.connection.name = call.args[2];
    reply_simple(call.out, "OK");
  } else if (subcommand == "getname") {
    reply_bulk(call.out, call.connection.name);
  } else if (subcommand == "id") {
    reply_integer(call.out, static_cast<int64_t>(call.connection.id));
  } else if (subcommand == "setinfo") {
    reply_simple(call.out, "OK");
  } else {
    reply_error(call.out, "ERR unknown subcommand or wrong number of arguments for CLIENT");
  }
}

void describe_command(const CommandSpec& spec, std::string& out) {
  reply_array(out, 6);
  reply_bulk(out, spec.name);
  reply_integer(out, spec.arity);
  reply_array(out, 1);
  reply_simple(out, (spec.flags & kWrites) != 0  ? "write"
                    : (spec.flags & kReads) != 0 ? "readonly"
                                                 : "admin");
  reply_integer(out, spec.first_key);
  reply_integer(out, spec.last_key);
  reply_integer(out, spec.key_step);
}

void command(Call& call) {
  const std::string subcommand = call.args.size() > 1 ? lowered(call.args[1]) : "";
  const std::vector<const CommandSpec*> all = all_commands();
  if (subcommand == "count") {
    reply_integer(call.out, static_cast<int64_t>(all.size()));
  } else if (subcommand == "docs") {
    reply_map(call.out, 0, call.connection.protocol);
  } else if (subcommand.empty()) {
    reply_array(call.out, all.size());
    for (const CommandSpec* spec : all) describe_command(*spec, call.out);
  } else {
    reply_error(call.out, "ERR COMMAND, COMMAND COUNT and COMMAND DOCS are supported");
  }
}

void config_set(Call& call) {
  if (call.args.size() < 4 || call.args.size() % 2 != 0) {
    reply_error(call.out, "ERR wrong number of arguments for 'config|set' command");
    return;
  }
  std::string error;
  for (size_t i = 2; i < call.args.size(); i += 2) {
    const std::string name = lowered(call.args[i]);
    if (!call.server.config().check(name, call.args[i + 1], false, error)) {
      reply_error(call.out, "ERR CONFIG SET failed: " + error);
      return;
    }
  }
  for (size_t i = 2; i < call.args.size(); i += 2) {
    const std::string name = lowered(call.args[i]);
    if (name == "master-lease-mode" && !call.server.gate().set_mode(call.args[i + 1], error)) {
      reply_error(call.out, "ERR CONFIG SET failed: " + error);
      return;
    }
    call.server.config().set(name, call.args[i + 1], error);
  }
  call.server.read_settings();
  reply_simple(call.out, "OK");
}

void config(Call& call) {
  const std::string subcommand = lowered(call.args[1]);
  if (subcommand == "set") {
    config_set(call);
  } else if (subcommand == "get" && call.args.size() >= 3) {
    std::string values;
    size_t count = 0;
    for (size_t i = 2; i < call.args.size(); ++i) {
      for (const auto& [name, value] : call.server.config().matching(lowered(call.args[i]))) {
        reply_bulk(values, name);
        reply_bulk(values, value);
        ++count;
      }
    }
    reply_map(call.out, count, call.connection.protocol);
    call.out += values;
  } else {
    reply_error(call.out, "ERR CONFIG GET pattern and CONFIG SET name value are supported");
  }
}

void info(Call& call) {
  reply_bulk(call.out, describe(call.server, call.args.size() > 1 ? call.args[1] : ""));
}

void select(Call& call) {
  if (call.args[1] == "0") {
    reply_simple(call.out, "OK");
  } else {
    reply_error(call.out, "ERR DB index is out of range");
  }
}

void role(Call& call) {
  Server& server = call.server;
  if (server.gate().role() == Role::kPrimary) {
    reply_array(call.out, 3);
    reply_bulk(call.out, "master");
    reply_integer(call.out, static_cast<int64_t>(server.storage().sequence()));
    reply_array(call.out, 0);
    return;
  }
  reply_array(call.out, 5);
  reply_bulk(call.out, "slave");
  const ReplicationSource source = server.replica().source();
  reply_bulk(call.out, source.host);
  reply_integer(call.out, source.port);
  reply_bulk(call.out, server.replica().link_up() ? "connected" : "connect");
  reply_integer(call.out, static_cast<int64_t>(server.storage().sequence()));
}

void replica_of(Call& call) {
  if (call.server.group() != nullptr) {
    reply_error(call.out, "ERR cannot change the role: Tenure manages this server's group");
    return;
  }
  if (equals_ignoring_case(call.args[1], "no") && equals_ignoring_case(call.args[2], "one")) {
    call.server.become_primary();
    reply_simple(call.out, "OK");
    return;
  }
  int64_t port = 0;
  if (!parse_int(call.args[2], port) || port < 1 || port > 65535) {
    reply_error(call.out, "ERR the primary's port is not an integer or out of range");
    return;
  }
  call.server.become_replica({call.args[1], static_cast<uint16_t>(port)});
  reply_simple(call.out, "OK");
}

// Detaches a connection's socket for blocking use by another thread. Returns -1 if the process is
// out of file descriptors. The event loop then closes its own descriptor.
int take_socket(Connection& connection) {
  connection.broken = true;
  const int socket = fcntl(connection.fd, F_DUPFD_CLOEXEC, 3);
  // Both descriptors share one socket, which the event loop no longer uses.
  if (socket >= 0) fcntl(socket, F_SETFL, fcntl(socket, F_GETFL) & ~O_NONBLOCK);
  return socket;
}

// Runs PSYNC, a replica's request for the log (see FeedRequest). From here on the connection
// belongs to the feeder.
void psync(Call& call) {
  FeedRequest request;
  uint64_t epoch = 0;
  const bool has_group = call.args.size() == 7;
  if (!parse_uint(call.args[1], request.next) ||
      (has_group &&
       (!parse_uint(call.args[5], epoch) || !parse_uint(call.args[6], request.replica_id)))) {
    reply_error(call.out, "ERR value is not an integer or out of range");
    return;
  }
  if (!call.server.storage().gated().may_serve_replicas()) {
    reply_error(call.out, "ERR not a primary");
    return;
  }
  // The replica trusts this log, so it must not be another server that now has the same address.
  const Failover& failover = *call.server.failover();
  const std::string group = failover.group();
  // A replica outside any group checks the log itself. It must be served while a running deployment
  // is being adopted.
  const bool is_in_group = has_group && !call.args[4].empty();
  if (is_in_group && (call.args[4] != group || epoch != failover.primary_epoch())) {
    reply_error(call.out, "ERR this server is the primary of group '" + group + "' in epoch " +
                              std::to_string(failover.primary_epoch()));
    return;
  }
  request.proof = call.args[2];
  request.peer = "ip=" + peer_address(call.connection.fd) +
                 ",port=" + std::to_string(std::atoi(call.args[3].c_str()));
  const int socket = take_socket(call.connection);
  if (socket >= 0) call.server.feeders().attach(socket, request);
}

// Runs "IMPORTSLOTS migration epoch slots resume|restart", which the source's primary sends to
// start a copy. The connection then belongs to the receiver.
void import_slots(Call& call) {
  ImportRequest request;
  if (!call.server.sharded() || !parse_uint(call.args[1], request.migration) ||
      !parse_uint(call.args[2], request.epoch) || !parse_slot_list(call.args[3], request.slots)) {
    reply_error(call.out, "ERR IMPORTSLOTS is an internal command for slot migration");
    return;
  }
  request.restart = call.args[4] == "restart";
  const int socket = take_socket(call.connection);
  if (socket >= 0) call.server.migrator().attach(socket, std::move(request));
}

// Replies with the epoch and the sequence number at which the log ends. Never waits.
void log_position(Call& call) {
  const LogPosition position = call.server.storage().position();
  reply_array(call.out, 2);
  reply_bulk(call.out, std::to_string(position.epoch));
  reply_bulk(call.out, std::to_string(position.offset));
}

// Replies with the epoch of this connection's last acknowledged write, which the client can use as
// a fencing token.
void last_epoch(Call& call) { reply_bulk(call.out, std::to_string(call.connection.last_epoch)); }

void metrics(Call& call) { reply_bulk(call.out, describe_metrics(call.server)); }

void debug_sleep(Call& call, const std::string& text) {
  char* end = nullptr;
  const double seconds = std::strtod(text.c_str(), &end);
  if (end == text.c_str() || *end != '\0' || !(seconds >= 0 && seconds <= 3600)) {
    reply_error(call.out, "ERR seconds must be a number from 0 to 3600");
    return;
  }
  std::this_thread::sleep_for(std::chrono::duration<double>(seconds));
  reply_simple(call.out, "OK");
}

// Runs "DEBUG WAL-EPOCHS from-sequence limit". Replies, for each batch in the write-ahead log, with
// its first sequence number, its number of writes, and its epoch (nil when it has none).
void debug_wal_epochs(Call& call) {
  uint64_t from = 0;
  uint64_t limit = 0;
  std::vector<LoggedBatch> batches;
  if (!parse_uint(call.args[2], from) || !parse_uint(call.args[3], limit)) {
    reply_error(call.out, "ERR value is not an integer or out of range");
    return;
  }
  const rocksdb::Status status = call.server.storage().read_log(from, limit, batches);
  if (!status.ok()) {
    reply_error(call.out, "ERR cannot read the WAL: " + status.ToString());
    return;
  }
  reply_array(call.out, batches.size());
  for (const LoggedBatch& batch : batches) {
    reply_array(call.out, 3);
    reply_integer(call.out, static_cast<int64_t>(batch.sequence));
    reply_integer(call.out, static_cast<int64_t>(batch.count));
    if (batch.epoch) {
      reply_integer(call.out, static_cast<int64_t>(*batch.epoch));
    } else {
      reply_null(call.out, call.connection.protocol);
    }
  }
}

constexpr uint64_t kMaxDebugMs = 3'600'000;

// Runs "DEBUG STALL milliseconds". The stall stops early if the client disconnects.
void debug_stall(Call& call, uint64_t milliseconds) {
  call.server.storage().stall([&call, milliseconds] {
    pollfd client{call.connection.fd, POLLRDHUP, 0};
    poll(&client, 1, static_cast<int>(milliseconds));
  });
  reply_simple(call.out, "OK");
}

void debug(Call& call) {
  const std::string subcommand = lowered(call.args[1]);
  uint64_t milliseconds = 0;
  const bool has_duration = call.args.size() == 3 && parse_uint(call.args[2], milliseconds) &&
                            milliseconds <= kMaxDebugMs;
  if (subcommand == "sleep" && call.args.size() == 3) {
    debug_sleep(call, call.args[2]);
  } else if (subcommand == "wal-epochs" && call.args.size() == 4) {
    debug_wal_epochs(call);
  } else if (subcommand == "stall" && has_duration) {
    debug_stall(call, milliseconds);
  } else if (subcommand == "replication-delay" && has_duration) {
    call.server.replica().set_delay(std::chrono::milliseconds(milliseconds));
    reply_simple(call.out, "OK");
  } else {
    reply_error(call.out,
                "ERR DEBUG SLEEP seconds, DEBUG STALL milliseconds, DEBUG REPLICATION-DELAY "
                "milliseconds and DEBUG WAL-EPOCHS sequence limit are supported");
  }
}

void compact(Call& call) {
  const rocksdb::Status status = call.server.storage().compact();
  if (status.ok()) {
    reply_simple(call.out, "OK");
  } else {
    reply_error(call.out, "ERR compaction failed: " + status.ToString());
  }
}

void shutdown(Call& call) {
  call.connection.closing = true;
  call.server.request_shutdown();
}

}  // namespace

const std::vector<CommandSpec>& server_commands() {
  static const std::vector<CommandSpec> commands = {
      {"ping", -1, 0, 0, 0, 0, ping},
      {"echo", 2, 0, 0, 0, 0, echo},
      {"quit", -1, kNotInMulti, 0, 0, 0, quit},
      {"hello", -1, kNotInMulti, 0, 0, 0, hello},
      {"client", -2, 0, 0, 0, 0, client},
      {"command", -1, 0, 0, 0, 0, command},
      {"config", -2, kNotInMulti, 0, 0, 0, config},
      {"info", -1, 0, 0, 0, 0, info},
      {"select", 2, 0, 0, 0, 0, select},
      {"role", 1, 0, 0, 0, 0, role},
      {"slaveof", 3, kControlLane | kNotInMulti, 0, 0, 0, replica_of},
      {"replicaof", 3, kControlLane | kNotInMulti, 0, 0, 0, replica_of},
      {"psync", -4, kControlLane | kNotInMulti, 0, 0, 0, psync},
      {"importslots", 5, kControlLane | kNotInMulti, 0, 0, 0, import_slots},
      {"logposition", 1, 0, 0, 0, 0, log_position},
      {"lastepoch", 1, 0, 0, 0, 0, last_epoch},
      {"metrics", 1, 0, 0, 0, 0, metrics},
      {"debug", -2, kWorkerLane | kNotInMulti, 0, 0, 0, debug},
      {"compact", 1, kWorkerLane | kNotInMulti, 0, 0, 0, compact},
      {"shutdown", -1, kControlLane | kNotInMulti, 0, 0, 0, shutdown},
      // Handled by run_command() itself, so they need no function.
      {"evalwrites", -4, kWorkerLane | kNotInMulti, 0, 0, 0, nullptr},
      {"multi", 1, kWorkerLane, 0, 0, 0, nullptr},
      {"exec", 1, kWorkerLane, 0, 0, 0, nullptr},
      {"discard", 1, kWorkerLane, 0, 0, 0, nullptr},
  };
  return commands;
}

}  // namespace kvgate
