// The server's settings: `--name value` on the command line, CONFIG GET and CONFIG SET at run time.
#pragma once

#include <map>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

namespace kvgate {

class Config {
 public:
  Config();

  // Parses `--name value` pairs. On invalid input, returns false and sets `error`.
  bool parse(int argc, char** argv, std::string& error);
  // Changes a setting at run time. Rejects startup-only settings.
  bool set(const std::string& name, const std::string& value, std::string& error);
  // Validates a value without storing it. Rejects startup-only settings unless `at_start` is true.
  bool check(const std::string& name, const std::string& value, bool at_start,
             std::string& error) const;

  std::string text(const std::string& name) const;
  long number(const std::string& name) const;
  bool flag(const std::string& name) const;
  // Returns the settings whose name matches a shell pattern, with their values.
  std::vector<std::pair<std::string, std::string>> matching(const std::string& pattern) const;

  // Settings of the library's node, each given by `--tenure name=value`.
  const std::vector<std::pair<std::string, std::string>>& tenure() const { return tenure_; }

  static std::string usage();

 private:
  mutable std::mutex mutex_;
  std::map<std::string, std::string> values_;
  std::vector<std::pair<std::string, std::string>> tenure_;
};

}  // namespace kvgate
