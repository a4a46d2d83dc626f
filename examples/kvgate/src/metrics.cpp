// Exports the INFO fields as Prometheus metrics. Tenure's own endpoint exports the gate metrics.
#include <cctype>
#include <cstdlib>
#include <sstream>

#include "server.hpp"

namespace kvgate {

namespace {

bool is_number(const std::string& text) {
  if (text.empty()) return false;
  char* end = nullptr;
  static_cast<void>(strtod(text.c_str(), &end));
  return *end == '\0' && (std::isdigit(static_cast<unsigned char>(text[0])) != 0 || text[0] == '-');
}

// Escapes the value of a label.
std::string escaped(const std::string& text) {
  std::string out;
  for (char c : text) {
    if (c == '"' || c == '\\') out += '\\';
    out += c;
  }
  return out;
}

}  // namespace

std::string describe_metrics(Server& server) {
  std::istringstream lines(describe(server, ""));
  std::string out;
  std::string section;
  for (std::string line; std::getline(lines, line);) {
    if (!line.empty() && line.back() == '\r') line.pop_back();
    if (line.rfind("# ", 0) == 0) section = lowered(line.substr(2));
    const size_t colon = line.find(':');
    if (colon == std::string::npos) continue;
    // A metric's name begins with the section's name, which is not repeated: lease_epoch becomes
    // kvgate_lease_epoch.
    std::string name = line.substr(0, colon);
    for (char& c : name) {
      if (std::isalnum(static_cast<unsigned char>(c)) == 0) c = '_';
    }
    name = "kvgate_" + (name.rfind(section + "_", 0) == 0 ? name : section + "_" + name);
    const std::string value = line.substr(colon + 1);
    out += is_number(value) ? name + " " + value + "\n"
                            : name + "_info{value=\"" + escaped(value) + "\"} 1\n";
  }
  return out;
}

}  // namespace kvgate
