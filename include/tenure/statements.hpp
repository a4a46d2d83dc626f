/// @file
/// Administrative SQL statements.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_STATEMENTS_HPP
#define TENURE_STATEMENTS_HPP

#include "node.hpp"
#include "statements.h"

namespace tenure {

/// An operator's SQL session. It remembers the parameters that `SET` has changed.
class [[nodiscard]] Statements {
 public:
  static Result<Statements> open(const Node& node) {
    return detail::get<Statements, tenure_statements>(tenure_statements_open, node.get());
  }
  /// Takes ownership of a handle.
  explicit Statements(tenure_statements handle) noexcept : handle_(handle) {}
  /// Executes a statement such as `SHOW LOCKS`, and returns JSON for display.
  Result<std::string> execute(std::string_view statement) {
    return detail::get_text(tenure_statements_execute, get(), statement);
  }
  tenure_statements get() const noexcept { return handle_.get(); }

 private:
  detail::Handle<tenure_statements, tenure_statements_free> handle_;
};

}  // namespace tenure

#endif  // TENURE_STATEMENTS_HPP
