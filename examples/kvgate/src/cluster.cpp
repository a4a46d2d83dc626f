#include "cluster.hpp"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>
#include <unistd.h>

#include <cstdio>
#include <fstream>
#include <sstream>

#include "batch.hpp"
#include "resp.hpp"

namespace kvgate {

namespace {

constexpr size_t kIdLength = 40;

bool parse_node(const std::string& line, ClusterNode& node, std::string& error) {
  std::istringstream words(line);
  std::string port;
  std::string role;
  words >> node.id >> node.host >> port >> role >> node.primary_id;
  int64_t number = 0;
  if (node.primary_id.empty() || node.id.size() != kIdLength) {
    error = "Invalid cluster nodes info";
    return false;
  }
  if (!parse_int(port, number) || number < 1 || number > 65535) {
    error = "Invalid cluster node port";
    return false;
  }
  node.port = static_cast<uint16_t>(number);
  if (role != "master" && role != "slave" && role != "replica") {
    error = "Invalid cluster node role";
    return false;
  }
  node.primary = role == "master";
  if (node.primary) node.primary_id.clear();
  for (std::string word; words >> word;) {
    SlotRange range;
    if (!node.primary || !parse_slots(word, range)) {
      error = "Invalid cluster slot range";
      return false;
    }
    node.slots.push_back(range);
  }
  return true;
}

}  // namespace

bool Cluster::open(const std::string& file, std::string& error) {
  std::lock_guard<std::mutex> guard(mutex_);
  file_ = file;
  std::ifstream in(file);
  if (!in) return true;
  std::string version_text;
  std::string text;
  std::getline(in, my_id_);
  std::getline(in, version_text);
  for (std::string line; std::getline(in, line);) text += line + "\n";
  int64_t version = 0;
  if (!parse_int(version_text, version)) {
    error = file + ": corrupt file: expected a version on line 2";
    return false;
  }
  if (version < 0) return true;
  if (!adopt(text, version, error)) {
    error = file + ": " + error;
    return false;
  }
  return true;
}

bool Cluster::save(std::string& error) const {
  const std::string temporary = file_ + ".new";
  const std::string content = my_id_ + "\n" + std::to_string(version_) + "\n" + text_;
  const int fd = ::open(temporary.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0640);
  bool ok = fd >= 0;
  if (ok) {
    ok = ::write(fd, content.data(), content.size()) == static_cast<ssize_t>(content.size()) &&
         ::fsync(fd) == 0;
    ::close(fd);
  }
  ok = ok && std::rename(temporary.c_str(), file_.c_str()) == 0;
  if (!ok) error = "cannot write " + file_ + ": " + strerror(errno);
  return ok;
}

bool Cluster::set_my_id(const std::string& id, std::string& error) {
  if (id.size() != kIdLength || id.find_first_of(" \r\n") != std::string::npos) {
    error = "Invalid cluster node id: expected 40 characters";
    return false;
  }
  std::lock_guard<std::mutex> guard(mutex_);
  my_id_ = id;
  return save(error);
}

std::string Cluster::my_id() const {
  std::lock_guard<std::mutex> guard(mutex_);
  return my_id_;
}

bool Cluster::adopt(const std::string& text, int64_t version, std::string& error) {
  std::vector<ClusterNode> nodes;
  std::vector<int16_t> owners(kSlots, -1);
  std::istringstream lines(text);
  for (std::string line; std::getline(lines, line);) {
    if (line.find_first_not_of(" \r") == std::string::npos) continue;
    ClusterNode node;
    if (!parse_node(line, node, error)) return false;
    for (const auto& [first, last] : node.slots) {
      for (int slot = first; slot <= last; ++slot) {
        if (owners[static_cast<size_t>(slot)] >= 0) {
          error = "Slot " + std::to_string(slot) + " has two primaries";
          return false;
        }
        owners[static_cast<size_t>(slot)] = static_cast<int16_t>(nodes.size());
      }
    }
    nodes.push_back(std::move(node));
  }
  if (nodes.empty()) {
    error = "Invalid cluster nodes info";
    return false;
  }
  nodes_.swap(nodes);
  owners_.swap(owners);
  text_ = text;
  if (!text_.empty() && text_.back() != '\n') text_ += '\n';
  version_ = version;
  return true;
}

bool Cluster::set_nodes(const std::string& text, int64_t version, bool force, std::string& error) {
  if (version < 0) {
    error = "Invalid version";
    return false;
  }
  std::lock_guard<std::mutex> guard(mutex_);
  if (!force) {
    if (version < version_) {
      error = "Invalid cluster version";
      return false;
    }
    if (version == version_) return true;
  }
  return adopt(text, version, error) && save(error);
}

int64_t Cluster::version() const {
  std::lock_guard<std::mutex> guard(mutex_);
  return version_;
}

bool Cluster::find(const std::string& id, ClusterNode& node) const {
  std::lock_guard<std::mutex> guard(mutex_);
  for (const ClusterNode& candidate : nodes_) {
    if (candidate.id == id) {
      node = candidate;
      return true;
    }
  }
  return false;
}

bool Cluster::me(ClusterNode& node) const { return find(my_id(), node); }

bool Cluster::owner(int slot, ClusterNode& node) const {
  std::lock_guard<std::mutex> guard(mutex_);
  const int16_t index = owners_[static_cast<size_t>(slot)];
  if (index < 0) return false;
  node = nodes_[static_cast<size_t>(index)];
  return true;
}

Topology Cluster::topology() const {
  std::lock_guard<std::mutex> guard(mutex_);
  return {version_, my_id_, nodes_};
}

std::string Topology::describe_nodes() const {
  std::string text;
  for (const ClusterNode& node : nodes) {
    text += node.id + " " + node.host + ":" + std::to_string(node.port) + "@" +
            std::to_string(node.port + 10000) + " ";
    if (node.id == my_id) text += "myself,";
    text += node.primary ? "master - " : "slave " + node.primary_id + " ";
    text += "0 0 " + std::to_string(version) + " connected";
    for (const auto& [first, last] : node.slots) {
      text += " " + std::to_string(first);
      if (last != first) text += "-" + std::to_string(last);
    }
    text += "\n";
  }
  return text;
}

std::string Topology::describe_info() const {
  int served = 0;
  size_t primaries = 0;
  for (const ClusterNode& node : nodes) {
    for (const auto& [first, last] : node.slots) served += last - first + 1;
    primaries += node.slots.empty() ? 0 : 1;
  }
  const std::string slots = std::to_string(served);
  return std::string("cluster_state:") + (served == kSlots ? "ok" : "fail") +
         "\r\ncluster_slots_assigned:" + slots + "\r\ncluster_slots_ok:" + slots +
         "\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:" +
         std::to_string(nodes.size()) + "\r\ncluster_size:" + std::to_string(primaries) +
         "\r\ncluster_current_epoch:" + std::to_string(version) +
         "\r\ncluster_my_epoch:" + std::to_string(version) + "\r\n";
}

std::string cluster_id(const std::string& name) {
  std::string id;
  for (char part : {'1', '2', '3'}) {
    char digits[2 * sizeof(uint64_t) + 1];
    std::snprintf(digits, sizeof digits, "%016" PRIx64, fingerprint(part + name));
    id += digits;
  }
  return id.substr(0, kIdLength);
}

}  // namespace kvgate
