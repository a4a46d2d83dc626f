// Tests of tenure::Catalog: one host that keeps the definitions in memory.
#include <tenure/catalog.hpp>
#include <tenure/statements.hpp>

#include <atomic>
#include <cstdio>
#include <map>
#include <mutex>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;

class MemoryStore final : public tenure::CatalogHost {
 public:
  tenure::Result<void> apply(const tenure::CatalogBatch& batch) override {
    if (apply_calls_++ == 0) return failed();
    const std::lock_guard<std::mutex> lock(mutex_);
    if (batch.is_reset) objects_.clear();
    for (const tenure::CatalogEffect& effect : batch.effects) {
      if (effect.action == tenure::CatalogAction::Drop) {
        objects_.erase(effect.id);
        continue;
      }
      auto& [name, payload] = objects_[effect.id];
      CHECK(effect.former_name.empty() || effect.former_name == name);
      name = effect.name;
      if (effect.payload) payload = *effect.payload;
    }
    position_ = batch.position;
    return {};
  }
  tenure::Result<void> check(const std::vector<tenure::CatalogStep>& steps) override {
    for (const tenure::CatalogStep& step : steps)
      if (step.payload == "bad")
        return tenure::Error(tenure::Status::InvalidArgument, "a bad definition");
    return {};
  }

  std::string position() {
    const std::lock_guard<std::mutex> lock(mutex_);
    return position_;
  }
  // `name=payload;` for each object.
  std::string text() {
    const std::lock_guard<std::mutex> lock(mutex_);
    std::string text;
    for (const auto& [id, object] : objects_) text += object.first + "=" + object.second + ";";
    return text;
  }

 private:
  static tenure::Result<void> failed() {
#if defined(__cpp_exceptions)
    throw std::runtime_error("disk full");
#else
    return tenure::Error(tenure::Status::Io, "disk full");
#endif
  }
  std::mutex mutex_;
  std::map<uint64_t, std::pair<std::string, std::string>> objects_;
  std::string position_;
  std::atomic<int> apply_calls_{0};
};

static void destructor_waits_for_the_host(const tenure::Node& node) {
  struct SlowHost final : tenure::CatalogHost {
    tenure::Result<void> apply(const tenure::CatalogBatch&) override {
      is_running = true;
      WAIT_UNTIL(is_released);
      is_running = false;
      return {};
    }
    std::atomic<bool> is_running{false}, is_released{false};
  };
  const auto host = std::make_shared<SlowHost>();
  std::optional<tenure::Catalog> catalog = tenure::Catalog::open(node, host, "collection").value();
  WAIT_UNTIL(host->is_running);
  catalog->close(0ms).value();
  std::thread releasing([&, handle = catalog->get()] {
    WAIT_UNTIL(tenure_catalog_change_begin(handle, nullptr, nullptr) == TENURE_ERR_BAD_HANDLE);
    host->is_released = true;
  });
  catalog.reset();
  CHECK(!host->is_running && host.use_count() == 1);
  releasing.join();
}

int main() {
  auto node = tenure::Node::open({{"node_id", "c++"}, {"request_timeout_ms", "60000"}}).value();
  const auto store = std::make_shared<MemoryStore>();
  auto catalog = tenure::Catalog::open(node, store, "collection,index").value();
  {
    auto change = catalog.change().value();
    change.create("collection", "orders", "v1").value();
    change.create("index", "by_day", "day", "orders").value();
    const auto done = change.commit(60s).value();
    CHECK(done.converged && done.pending_hosts.empty() && done.position == store->position());
    CHECK(change.commit(60s).value().position == done.position);
    CHECK(change.drop("index", "by_day").error().status() == tenure::Status::Misuse);
  }
  CHECK(store->text() == "orders=v1;by_day=day;");

  auto lease = catalog.lease().value();
  const auto orders = lease.get("collection", "orders").value();
  CHECK(orders.version == 1 && orders.payload == "v1");
  CHECK(lease.child("collection", "orders", 0).value().name == "by_day");
  CHECK(lease.child("collection", "orders", 1).error().status() == tenure::Status::NotFound);
  CHECK(lease.get("collection", "by_day").error().status() == tenure::Status::NotFound);
  {
    auto change = catalog.change().value();
    change.alter("collection", "orders", "v2", 1).value();
    change.rename("collection", "orders", "sales").value();
    const auto done = change.commit(0ms).value();
    CHECK(!done.converged && done.pending_hosts == "c++");
    auto next = catalog.change().value();
    next.drop("index", "by_day").value();
    CHECK(next.commit(0ms).error().status() == tenure::Status::NotConverged);
  }
  WAIT_UNTIL(lease.replaced());
  CHECK(orders.payload == "v1");
  lease.finish().value();
  CHECK(lease.finish().error().status() == tenure::Status::BadHandle);
  {
    auto change = catalog.change().value();
    change.drop("collection", "sales").value();
    CHECK(change.commit(60s).error().status() == tenure::Status::Unsafe);
    auto bad = catalog.change().value();
    bad.create("collection", "x", "bad").value();
    CHECK(bad.commit(60s).error().message() == "a bad definition");
    const auto rejected = tenure::Statements::open(node)->execute("CREATE COLLECTION x AS 'bad'");
    CHECK(rejected.error().message() == "a bad definition (SQLSTATE 22023)");
    auto unknown = catalog.change().value();
    unknown.create("trigger", "x", "").value();
    CHECK(unknown.commit(60s).error().status() == tenure::Status::Unsupported);
    auto all = catalog.change().value();
    all.drop("collection", "sales", true).value();
    CHECK(all.commit(60s).value().converged && store->text().empty());
  }
  catalog.close(60s).value();

  // The host resumes from its stored position.
  const long owners = store.use_count();
  {
    auto again = tenure::Catalog::open(node, store, "collection,index", store->position()).value();
    CHECK(store.use_count() == owners + 1);
  }
  CHECK(store.use_count() == owners);
  destructor_waits_for_the_host(node);
  node.close(60s).value();
}
