// A minimal parser for the JSON that Tenure returns.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace kvgate {

// A JSON value. Malformed input yields whatever was parsed before the error.
class Json {
 public:
  enum class Kind { kNull, kScalar, kArray, kObject };

  static Json parse(std::string_view text);

  Kind kind() const { return kind_; }
  bool is_null() const { return kind_ == Kind::kNull; }
  // A string, a number as written, or "1" and "0" for true and false. Empty for other kinds.
  const std::string& text() const { return text_; }
  // The value as an unsigned integer, or 0 if it is not one.
  uint64_t number() const;
  bool flag() const { return text_ == "1"; }
  // Array elements and object members. The rvalue overloads move them out.
  const std::vector<Json>& items() const& { return items_; }
  std::vector<Json> items() && { return std::move(items_); }
  using Members = std::vector<std::pair<std::string, Json>>;
  const Members& members() const& { return members_; }
  Members members() && { return std::move(members_); }
  // Returns the named member of an object, or null.
  const Json& operator[](std::string_view name) const;

 private:
  friend class JsonReader;

  Kind kind_ = Kind::kNull;
  std::string text_;
  std::vector<Json> items_;
  Members members_;
};

}  // namespace kvgate
