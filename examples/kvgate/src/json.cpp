#include "json.hpp"

#include <cctype>
#include <cstdlib>

#include "resp.hpp"

namespace kvgate {

class JsonReader {
 public:
  explicit JsonReader(std::string_view json) : json_(json) {}

  Json value() {
    Json out;
    if (at('{')) {
      out.kind_ = Json::Kind::kObject;
      take('{');
      while (!at('}')) {
        std::string name = text();
        take(':');
        out.members_.emplace_back(std::move(name), value());
        if (at(',')) take(',');
      }
      take('}');
    } else if (at('[')) {
      out.kind_ = Json::Kind::kArray;
      take('[');
      while (!at(']')) {
        out.items_.push_back(value());
        if (at(',')) take(',');
      }
      take(']');
    } else if (at('"')) {
      out.kind_ = Json::Kind::kScalar;
      out.text_ = text();
    } else if (const std::string found = word(); found != "null") {
      out.kind_ = Json::Kind::kScalar;
      out.text_ = found == "true" ? "1" : found == "false" ? "0" : found;
    }
    return out;
  }

 private:
  // Reads a number, true, false or null.
  std::string word() {
    std::string word;
    while (at_ < json_.size() && (std::isalnum(static_cast<unsigned char>(json_[at_])) != 0 ||
                                  json_[at_] == '-' || json_[at_] == '.' || json_[at_] == '+')) {
      word += json_[at_++];
    }
    if (word.empty()) at_ = json_.size();  // not JSON: stop here
    return word;
  }

  std::string text() {
    std::string out;
    take('"');
    while (at_ < json_.size() && json_[at_] != '"') {
      if (json_[at_] != '\\') {
        out += json_[at_++];
        continue;
      }
      if (++at_ < json_.size()) out += escaped(json_[at_++]);
    }
    take('"');
    return out;
  }

  // Tenure uses \u escapes only for control characters, so one byte suffices.
  char escaped(char c) {
    switch (c) {
      case 'n':
        return '\n';
      case 't':
        return '\t';
      case 'r':
        return '\r';
      case 'b':
        return '\b';
      case 'f':
        return '\f';
      case 'u':
        break;
      default:
        return c;
    }
    const std::string digits(json_.substr(at_, 4));
    at_ += digits.size();
    return static_cast<char>(std::strtoul(digits.c_str(), nullptr, 16));
  }

  bool at(char c) {
    while (at_ < json_.size() && std::isspace(static_cast<unsigned char>(json_[at_])) != 0) ++at_;
    return at_ >= json_.size() ? c == '}' || c == ']' : json_[at_] == c;
  }

  void take(char c) {
    if (at_ < json_.size() && at(c)) ++at_;
  }

  std::string_view json_;
  size_t at_ = 0;
};

Json Json::parse(std::string_view text) { return JsonReader(text).value(); }

uint64_t Json::number() const {
  uint64_t number = 0;
  return parse_uint(text_, number) ? number : 0;
}

const Json& Json::operator[](std::string_view name) const {
  static const Json none;
  for (const auto& [known, value] : members_) {
    if (known == name) return value;
  }
  return none;
}

}  // namespace kvgate
