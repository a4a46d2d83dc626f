// Runs the C++ host of the group guide as the only replica of a group.
// tests/python/docs/test_docs.py extracts the snippets.
#include "guide_database.hpp"

#include "snippet_0.inc"
#include "snippet_1.inc"

int main() {
  Database db;
  const auto node = tenure::Node::open({{"node_id", "a"}, {"session_ttl_ms", "60000"}}).value();
  const auto replica = join(node, db);
  const auto reply = [&] { return std::string_view(write(*replica, db, "record")); };
  CHECK(reply() == "not the primary" && db.writes() == 0);
  WAIT_UNTIL(bool(set_up(node, {"a"})));
  WAIT_UNTIL(!db.is_empty());
  WAIT_UNTIL(reply() == "acknowledged");
  CHECK(db.writes() > 0);
}
