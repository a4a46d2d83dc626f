#include "config.hpp"

#include <fnmatch.h>

#include <cstdlib>

#include "resp.hpp"

namespace kvgate {

namespace {

struct Setting {
  const char* name;
  const char* initial;
  // Accepted values: choices such as "yes|no", "MIN..MAX" for a whole number, "" for any text.
  const char* accepts;
  bool at_run_time;
  const char* help;
};

constexpr Setting kSettings[] = {
    {"bind", "127.0.0.1", "", false, "address to listen on"},
    {"port", "6666", "0..65535", false, "port to listen on; 0 picks a free port"},
    {"dir", "kvgate-data", "", false, "directory for the database, its lease and its topology"},
    {"workers", "2", "1..64", false, "number of threads that serve data commands"},
    {"daemonize", "no", "yes|no", false, "run in the background"},
    {"pidfile", "", "", false, "file to write the process id to"},
    {"logfile", "", "", false, "file to log to; empty for stderr"},
    {"cluster-enabled", "no", "yes|no", false,
     "enable CLUSTER and CLUSTERX, and redirect requests for other nodes' slots"},
    {"sync-writes", "", "yes|no", false,
     "fsync the write-ahead log before acknowledging; defaults to yes in a group"},
    {"master-lease-mode", "disabled", "disabled|log-only|block-write", true,
     "how to treat writes without a controller's lease: allow, allow and log, or reject"},
    {"master-lease-gate-reads", "no", "yes|no", true,
     "serve reads on the primary only while it holds the lease"},
    {"min-replicas-ack", "0", "0..16", true,
     "outside a group, acknowledge a write only when this many replicas have confirmed it"},
    {"replica-ack-timeout-ms", "", "1..600000", true,
     "timeout for replica acknowledgements; defaults to 5000 in a group, and otherwise to 1000"},
    {"replica-group", "", "", false, "join this replica group, whose primary Tenure elects"},
    {"shards", "no", "yes|no", false,
     "join a sharded cluster, in which Tenure assigns groups and migrates slots"},
    {"advertise-address", "", "", false,
     "HOST:PORT advertised to clients and other servers; defaults to bind and port"},
    {"priority", "100", "0..4294967295", false,
     "in a group, the highest priority wins among equal candidates; 0 is never elected"},
    {"replica-options", "{}", "", false, "options of Tenure's replica, as a JSON object"},
    {"shards-wait-ms", "3000", "0..600000", true,
     "maximum time a request waits during a failover, a switchover or a cutover"},
    {"indexes", "no", "yes|no", false,
     "maintain the secondary indexes on hash fields that the catalog defines"},
    {"copy-mb-s", "0", "0..100000", false,
     "copy rate limit per migration, in MiB/s; 0 for no limit"},
    // Settings that Redis clients and tools query. They have no effect.
    {"save", "", "", false, "not used"},
    {"appendonly", "no", "yes|no", false, "not used"},
    {"databases", "1", "1..1", false, "one database"},
    {"maxmemory", "0", "0..0", false, "not used"},
};

const Setting* find(const std::string& name) {
  for (const Setting& setting : kSettings) {
    if (name == setting.name) return &setting;
  }
  return nullptr;
}

bool acceptable(const Setting& setting, const std::string& value) {
  const std::string accepts = setting.accepts;
  if (accepts.empty()) return value.find_first_of("\r\n") == std::string::npos;
  const size_t range = accepts.find("..");
  if (range != std::string::npos) {
    int64_t number = 0;
    return parse_int(value, number) && number >= std::atoll(accepts.c_str()) &&
           number <= std::atoll(accepts.c_str() + range + 2);
  }
  return !value.empty() && value.find('|') == std::string::npos &&
         ("|" + accepts + "|").find("|" + value + "|") != std::string::npos;
}

}  // namespace

Config::Config() {
  for (const Setting& setting : kSettings) values_[setting.name] = setting.initial;
}

bool Config::check(const std::string& name, const std::string& value, bool at_start,
                   std::string& error) const {
  const Setting* setting = find(name);
  if (setting == nullptr) {
    error = "unknown setting '" + name + "'";
    return false;
  }
  if (!at_start && !setting->at_run_time) {
    error = "'" + name + "' can only be set at startup";
    return false;
  }
  if (!acceptable(*setting, value)) {
    error = "invalid value '" + value + "' for '" + name + "'";
    if (*setting->accepts != '\0') error += std::string(": expected ") + setting->accepts;
    return false;
  }
  return true;
}

bool Config::parse(int argc, char** argv, std::string& error) {
  for (int i = 1; i < argc; i += 2) {
    const std::string name = argv[i];
    if (name.rfind("--", 0) != 0 || i + 1 >= argc) {
      error = "expected --name value, found '" + name + "'";
      return false;
    }
    if (name == "--tenure") {
      const std::string pair = argv[i + 1];
      const size_t equals = pair.find('=');
      if (equals == std::string::npos) {
        error = "--tenure takes NAME=VALUE, found '" + pair + "'";
        return false;
      }
      tenure_.emplace_back(pair.substr(0, equals), pair.substr(equals + 1));
      continue;
    }
    if (!check(name.substr(2), argv[i + 1], true, error)) return false;
    values_[name.substr(2)] = argv[i + 1];
  }
  const bool in_group = flag("shards") || !text("replica-group").empty();
  // With synced writes, a sync group survives a power failure of all servers.
  if (values_["sync-writes"].empty()) values_["sync-writes"] = in_group ? "yes" : "no";
  // A write must outlast the lag limit, after which Tenure stops waiting for a failed replica.
  std::string& ack_timeout = values_["replica-ack-timeout-ms"];
  if (ack_timeout.empty()) ack_timeout = in_group ? "5000" : "1000";
  return true;
}

bool Config::set(const std::string& name, const std::string& value, std::string& error) {
  if (!check(name, value, false, error)) return false;
  std::lock_guard<std::mutex> guard(mutex_);
  values_[name] = value;
  return true;
}

std::string Config::text(const std::string& name) const {
  std::lock_guard<std::mutex> guard(mutex_);
  return values_.at(name);
}

long Config::number(const std::string& name) const { return std::atol(text(name).c_str()); }

bool Config::flag(const std::string& name) const { return text(name) == "yes"; }

std::vector<std::pair<std::string, std::string>> Config::matching(
    const std::string& pattern) const {
  std::vector<std::pair<std::string, std::string>> found;
  std::lock_guard<std::mutex> guard(mutex_);
  for (const auto& [name, value] : values_) {
    if (fnmatch(pattern.c_str(), name.c_str(), 0) == 0) found.emplace_back(name, value);
  }
  return found;
}

std::string Config::usage() {
  std::string text = "kvgate: a key-value server whose writes pass a Tenure gate\n\nSettings:\n";
  for (const Setting& setting : kSettings) {
    text += std::string("  --") + setting.name + " " +
            (*setting.accepts != '\0' ? setting.accepts : "TEXT") + "\n      " + setting.help;
    if (*setting.initial != '\0') text += std::string(" [") + setting.initial + "]";
    text += '\n';
  }
  text +=
      "  --tenure NAME=VALUE\n      a Tenure node setting (node_id, listen, peers, ...); "
      "repeatable\n";
  return text;
}

}  // namespace kvgate
