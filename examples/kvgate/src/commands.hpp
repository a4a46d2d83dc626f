// The command table, and the functions that run a command.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "connection.hpp"
#include "event_loop.hpp"
#include "storage.hpp"

namespace kvgate {

class Server;

// Context of a command handler. The handler appends exactly one reply to `out`, or none after a
// failed read, which fails the unit. It puts writes into `unit`; the reply is sent only if the unit
// is acknowledged.
struct Call {
  Server& server;
  Connection& connection;
  const Args& args;
  Unit& unit;
  std::string& out;
};

enum CommandFlag : uint32_t {
  kReads = 1,
  kWrites = 2,
  kControlLane = 4,  // served by the control loop
  kWorkerLane = 8,
  kNotInMulti = 16,
  kAdminLane = 32,  // may block for a long time
};

struct CommandSpec {
  const char* name;
  int arity;  // includes the name; -N means at least N
  uint32_t flags;
  int first_key;  // 0: none
  int last_key;   // negative: counted from the last argument
  int key_step;
  void (*run)(Call&);
};

// Command tables, one per source file.
const std::vector<CommandSpec>& string_commands();
const std::vector<CommandSpec>& collection_commands();
const std::vector<CommandSpec>& keyspace_commands();
const std::vector<CommandSpec>& index_commands();
const std::vector<CommandSpec>& server_commands();
const std::vector<CommandSpec>& cluster_commands();

// Finds a command by name, ignoring case. Returns nullptr if it is unknown.
const CommandSpec* find_command(std::string_view name);
std::vector<const CommandSpec*> all_commands();

// Returns the kind of event loop that has to serve the request.
Lane lane_of(const Connection& connection, const Args& args);

// Runs one request and appends its reply to the connection's output. Returns false, with no effect,
// if the request must wait for its slot; retry it later.
bool run_command(Server& server, Connection& connection, const Args& args);

// Appends the reply to a write: `reply` when the write is acknowledged, otherwise an error with the
// reason.
void reply_write(Server& server, const WriteOutcome& outcome, std::string_view reply,
                 std::string& out);

}  // namespace kvgate
