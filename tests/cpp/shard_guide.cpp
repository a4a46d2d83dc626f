// Runs the server of docs/guides/shards.md as the only replica of a group.
// tests/python/docs/test_docs.py extracts the snippets, and substitutes the cluster's address.
#include <tenure/shards.hpp>

#include "guide_database.hpp"

class Host final : public tenure::ShardHost {
  using Done = tenure::Result<void>;
  using Copy = const tenure::ShardCopy&;

 public:
  explicit Host(Database& db) : db_(db) {}

  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Async};
  }
  tenure::Result<tenure::Position> position(std::string_view) override {
    const auto [epoch, offset] = db_.end_of_log();
    return offset == 0 ? tenure::Position::empty() : tenure::Position::at(epoch, offset);
  }
  Done follow(std::string_view, const std::optional<tenure::Upstream>&, uint64_t) override {
    return {};
  }
  Done promote(std::string_view, uint64_t epoch) override {
    db_.start_epoch(epoch);
    return {};
  }

  // No shard migrates in this test.
  Done copy_begin(Copy) override { return {}; }
  tenure::Result<tenure::CopyProgress> copy_poll(Copy) override { return tenure::CopyProgress{}; }
  Done copy_finish(Copy, uint64_t) override { return {}; }
  Done copy_end(Copy, tenure::CopyOutcome) override { return {}; }
  Done drop_shards(std::string_view, const std::vector<tenure::ShardRange>&) override { return {}; }
  Done drop_group(std::string_view) override { return {}; }

 private:
  Database& db_;
};

enum class Reply { Error, Moved, Retry, Acknowledged, OutcomeUnknown };

static Reply reply_error(const tenure::Error&) { return Reply::Error; }
static Reply reply_moved(std::string_view) { return Reply::Moved; }
static Reply retry_after_routing_change(int, uint64_t) { return Reply::Retry; }
static Reply acknowledge() { return Reply::Acknowledged; }
static Reply reply_outcome_unknown() { return Reply::OutcomeUnknown; }

static Reply serve(const tenure::Shards& shards, Database& db, uint32_t shard) {
  const int request = 1;
  const std::string_view record = "record";
#include "snippet_1.inc"
}

int main() {
  Database db;
#include "snippet_0.inc"
  WAIT_UNTIL(bool(shards.define(16)));
  WAIT_UNTIL(serve(shards, db, 3) == Reply::Error);
  CHECK(db.writes() == 0);

  tenure::GroupOptions group;
  WAIT_UNTIL(bool(node.groups().create("g1", {"s1"}, group)));
  WAIT_UNTIL(serve(shards, db, 3) == Reply::Acknowledged);
  CHECK(db.writes() > 0);
}
