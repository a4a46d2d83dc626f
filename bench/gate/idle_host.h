// The host of an `async` group that stores nothing.
#pragma once
#include "common.h"
#include "tenure/shards.hpp"

struct IdleHost : tenure::ShardHost {
  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Async};
  }
  tenure::Result<tenure::Position> position(std::string_view) override {
    return epoch != 0 ? tenure::Position::at(epoch, 1) : tenure::Position::empty();
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>&,
                              uint64_t) override {
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t promoted) override {
    epoch = promoted;
    return {};
  }
  tenure::Result<void> copy_begin(const tenure::ShardCopy&) override { return {}; }
  tenure::Result<tenure::CopyProgress> copy_poll(const tenure::ShardCopy&) override {
    return tenure::CopyProgress{};
  }
  tenure::Result<void> copy_finish(const tenure::ShardCopy&, uint64_t) override { return {}; }
  tenure::Result<void> copy_end(const tenure::ShardCopy&, tenure::CopyOutcome) override {
    return {};
  }
  tenure::Result<void> drop_shards(std::string_view,
                                   const std::vector<tenure::ShardRange>&) override {
    return {};
  }
  tenure::Result<void> drop_group(std::string_view) override { return {}; }
  std::atomic<uint64_t> epoch{0};
};

template <class Condition>
void wait_until(Condition condition) {
  if (!eventually(60, condition)) fail("the group has no primary");
}
