#include "group.hpp"

#include "json.hpp"
#include "link.hpp"

namespace kvgate {

bool apply_options(const std::string& json, const std::map<std::string, uint64_t*>& numbers,
                   tenure::Settings& labels, std::string& error) {
  const Json document = Json::parse(json);
  if (document.kind() != Json::Kind::kObject) {
    error = "replica-options: expected a JSON object";
    return false;
  }
  for (const auto& [name, value] : document.members()) {
    const auto number = numbers.find(name);
    if (name == "labels") {
      for (const auto& [key, label] : value.members()) labels.emplace_back(key, label.text());
    } else if (number != numbers.end() && value.text() == std::to_string(value.number())) {
      *number->second = value.number();
    } else {
      error = "replica-options: unknown option or invalid value: " + name;
      return false;
    }
  }
  return true;
}

ClusterNode cluster_node(const std::string& name, const std::string& address) {
  ClusterNode node;
  node.id = cluster_id(name);
  node.primary = true;
  parse_address(address, node.host, node.port);
  return node;
}

}  // namespace kvgate
