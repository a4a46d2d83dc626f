// Tests of tenure.hpp in normal use. Compiled with and without exceptions and RTTI.
#include <tenure.hpp>
#include <tenure/cluster.hpp>
#include <tenure/fence_file.hpp>

#include <atomic>
#include <condition_variable>
#include <cstdio>
#include <map>
#include <mutex>
#include <fstream>
#include <sstream>
#include <thread>
#include <type_traits>

#include "../c/check.h"

using namespace std::chrono_literals;

// Returns the value, or prints the error and exits.
template <class T>
static T must(tenure::Result<T> result) {
  if (!result.has_value()) {
    std::fprintf(stderr, "%s: %.*s\n", result.error().name(), int(result.error().message().size()),
                 result.error().message().data());
    std::exit(1);
  }
  return std::move(*result);
}

// Returns the grant, or nothing if the lock is held.
static std::optional<tenure::Grant> granted(tenure::Result<tenure::Grant> result) {
  if (!result && result.error().status() == tenure::Status::Busy) return std::nullopt;
  return must(std::move(result));
}

static void must(const tenure::Result<void>& result) {
  if (!result)
    std::fprintf(stderr, "%s: %s\n", result.error().name(),
                 std::string(result.error().message()).c_str());
  CHECK(result.has_value());
}

static_assert(!std::is_copy_constructible_v<tenure::Grant> &&
              std::is_nothrow_move_constructible_v<tenure::Grant>);
static_assert(!std::is_copy_constructible_v<tenure::Node> &&
              std::is_nothrow_move_constructible_v<tenure::Node>);
static_assert(!std::is_copy_constructible_v<tenure::Permit> &&
              std::is_nothrow_move_constructible_v<tenure::Permit>);
static_assert(std::is_nothrow_move_constructible_v<tenure::Session> &&
              std::is_nothrow_move_constructible_v<tenure::Gate>);

static void durations() {
  using tenure::detail::ms;
  CHECK(ms(0ms) == 0 && ms(-5ms) == 0 && ms(5ms) == 5 && ms(1us) == 1 && ms(1001us) == 2 &&
        ms(2s) == 2000);
  CHECK(ms(tenure::forever) == TENURE_FOREVER && ms(std::chrono::hours(1)) == 3'600'000);
  CHECK(ms(std::chrono::duration<double>(0.25)) == 250);
}

static void settings() {
  CHECK(must(must(tenure::connect("127.0.0.1:1", {{"node_id", "a"}})).node_id()) == "a");
  CHECK(must(must(tenure::Node::open({}, "node_id = a")).node_id()) == "a");
  CHECK(must(must(tenure::Node::open({{"node_id", "b"}}, "node_id = a")).node_id()) == "b");
  CHECK(!tenure::Node::open({}, "gate.mode = nonsense"));
  std::ostringstream output;
  output << tenure::Node::open({{"nonsense", "x"}}).error();
  CHECK(output.str().rfind("TENURE_ERR_UNKNOWN_OPTION: ", 0) == 0 &&
        output.str().find("nonsense") != std::string::npos);
}

static void settings_file(const std::string& directory) {
  const std::string path = directory + "/tenure.conf";
  CHECK(tenure::read_config(path).error().os_errno() == ENOENT);
  std::ofstream(path) << "# A comment.\nnode_id = a\n";
  CHECK(must(must(tenure::Node::open({}, must(tenure::read_config(path)))).node_id()) == "a");
  std::ofstream(path, std::ios::app) << "nonsense = 1\n";
  const tenure::Error error = tenure::read_config(path).error();
  CHECK(error.status() == tenure::Status::UnknownOption &&
        error.message().rfind(path + ", line 3: ", 0) == 0);
}

static void gated_writes() {
  using tenure::Status;
  auto node = must(tenure::Node::open({{"node_id", "a"}, {"gate.refresh_window_ms", "10000"}}));
  auto gate = must(node.gate("g"));
  int runs = 0;
  const auto count = [&] { return ++runs; };
  CHECK(gate.write(count).error().status() == Status::Denied && runs == 0);

  auto receiver = must(gate.heartbeat_receiver());
  CHECK(!receiver.receive("a", 0, 300s) && receiver.receive_unnamed(0, 300s));
  CHECK(must(gate.write(count)) == 1 && gate.write([] {}));
  const auto epoch = [](tenure::Permit& permit) {
    return std::make_unique<uint64_t>(permit.epoch());
  };
  CHECK(*must(gate.write(epoch)) == 1);
  const auto late = gate.write([&] { return gate.reset().has_value(); });
  CHECK(late.error().status() == Status::Uncertain && late.error().maybe_applied());
  CHECK(gate.write(count).error().message() == "the gate is closed: reset");

  for (const std::string name : {"log-only", "disabled", "block-write"}) {
    CHECK(gate.set_mode(name) && tenure::to_string(must(gate.status()).mode) == name);
    CHECK(must(gate.info()).rfind("lease_mode:" + name + "\r\nlease_phase:closed\r\n", 0) == 0);
  }
  CHECK(gate.set_mode("off").error().status() == Status::InvalidArgument);
  must(gate.close());
  CHECK(gate.write(count).error().status() == Status::Closed && runs == 1);
}

static void locks() {
  auto node = must(tenure::Node::open({{"node_id", "cpp"}}));
  auto session = must(node.session());
  auto other = must(node.open_session("other", 10s));
  CHECK(must(node.node_id()) == "cpp");
  uint64_t first = 0;
  {
    auto grant = granted(session.try_acquire("k"));
    CHECK(grant && grant->token() != 0 && grant->key() == "k" && !grant->lost() &&
          grant->remaining() <= 10s);
    first = grant->token();
    CHECK(!granted(other.try_acquire("k")));
    auto holder = must(other.holder("k"));
    CHECK(holder && holder->node == "cpp" && holder->token == first && holder->remaining > 0ms);
    auto timeout = other.acquire("k", 10ms);
    CHECK(!timeout && timeout.error().status() == tenure::Status::Timeout &&
          timeout.error().retriable() && !timeout.error().fatal());
    // Moving a grant transfers ownership.
    tenure::Grant moved = std::move(*grant);
    CHECK(moved.token() == first && grant->token() == 0 && grant->lost());
    CHECK(!granted(other.try_acquire("k")));
  }
  // The destructor of the first grant has released the lock.
  auto grant = must(other.acquire("k", 10s));
  CHECK(grant.token() > first);
  CHECK(must(grant.renew(20s)) > 0ms);
  must(grant.release());
  auto again = grant.release();
  CHECK(!again && again.error().status() == tenure::Status::NotHolder);

  auto all = must(session.acquire_all({"x", "y", "z"}, 0ms));
  CHECK(all.size() == 3 && all[0].key() == "x" && all[2].key() == "z");
  CHECK(!granted(other.try_acquire("y")));
  all.clear();
  CHECK(granted(other.try_acquire("y")));

  const uint64_t kept = must(session.acquire("kept", tenure::forever)).detach();
  CHECK(must(session.holder("kept")));
  must(session.release("kept", kept));
  tenure::LockOptions shared;
  shared.mode = tenure::LockMode::Shared;
  auto s1 = granted(session.try_acquire("s", shared)), s2 = granted(other.try_acquire("s", shared));
  CHECK(s1 && s2);
  tenure::LockOptions bad;
  bad.ttl = 0ms;
  auto rejected = session.try_acquire("b", bad);
  CHECK(!rejected && rejected.error().status() == tenure::Status::InvalidArgument);
  CHECK(must(session.force_release("s", 0ms)));
  CHECK(tenure::Admin(node).raise_limit("max_locks", 1).error().status() != tenure::Status::Ok);
  must(node.finish_upgrade());
  CHECK(must(tenure::Admin(node).gate_leases()).front() == '[');
  CHECK(!must(node.locks("", 10)).empty() || must(session.release_all()) == 0);
  must(other.close());
  const std::string ready = must(tenure::Admin(node).ops("GET", "/health/ready", "Accept: */*"));
  CHECK(ready.rfind("HTTP/1.1 200 OK\r\n", 0) == 0 &&
        ready.find("\r\n\r\nready\n") != std::string::npos);
  CHECK(must(tenure::Admin(node).ops("POST", "/health/drain")).rfind("HTTP/1.1 403 ", 0) == 0);
  must(node.close(10s));
  CHECK(!node.session().has_value() || !session.try_acquire("k").has_value());
}

// A result is true only if it has a value.
static void results() {
  auto node = must(tenure::Node::open({{"node_id", "cpp"}}));
  auto session = must(node.session()), other = must(node.open_session("other", 10s));
  CHECK(!must(session.holder("k")));
  auto grant = session.try_acquire("k");
  CHECK(grant && grant->key() == "k" && (*grant).token() != 0);
  auto second = other.try_acquire("k");
  CHECK(!second && second.error().status() == tenure::Status::Busy &&
        second.error().token() == grant->token());
  auto failed = session.try_acquire("");
  CHECK(!failed && failed.error().status() == tenure::Status::InvalidArgument);
#if defined(__cpp_exceptions)
  bool thrown = false;
  try {
    static_cast<void>(session.try_acquire("").value());
  } catch (const tenure::Exception& e) {
    thrown = e.error().status() == tenure::Status::InvalidArgument;
  }
  CHECK(thrown);
#endif
}

static void asynchronous() {
  auto node = must(tenure::Node::open());
  auto session = must(node.session());
  auto other = must(node.open_session("other", 10s));
  auto held = must(session.acquire("k", 1s));
  std::atomic<int> calls{0};
  uint64_t token = 0;
  must(other.acquire_async("k", tenure::forever, {}, [&](tenure::Result<tenure::Grant> outcome) {
    CHECK(outcome.has_value());
    token = outcome->token();
    calls++;
    // The grant is destroyed here, which releases the lock.
  }));
  must(held.release());
  WAIT_UNTIL(calls == 1);
  CHECK(token != 0);
  auto future = tenure::acquire_future(session, "k", 10s);
  auto grant = must(future.get());
  CHECK(grant.token() > token);
  auto waiting = must(
      other.acquire_async("k", tenure::forever, {}, [&](tenure::Result<tenure::Grant> outcome) {
        CHECK(!outcome && outcome.error().status() == tenure::Status::Cancelled);
        calls++;
      }));
  CHECK(other.cancel(waiting));
  WAIT_UNTIL(calls == 2);
  CHECK(!other.cancel(waiting));
  auto rejected = tenure::acquire_future(session, "", 10s).get();
  CHECK(!rejected && rejected.error().status() == tenure::Status::InvalidArgument);
#if defined(__cpp_exceptions)
  must(session.acquire_async("thrown", 0ms, {}, [&](tenure::Result<tenure::Grant>) {
    calls++;
    throw std::runtime_error("from a callback");
  }));
  WAIT_UNTIL(calls == 3 && !must(session.holder("thrown")));
  bool thrown = false;
  try {
    static_cast<void>(session.acquire("", 0ms).value());
  } catch (const tenure::Exception& e) {
    thrown = e.error().status() == tenure::Status::InvalidArgument &&
             std::string(e.what()).find("TENURE_ERR_INVALID_ARGUMENT") == 0;
  }
  CHECK(thrown);
#endif
}

static void events() {
  auto node = must(tenure::Node::open());
  auto session = must(node.session());
  std::atomic<int> lost{0}, once{0};
  std::string key;
  auto subscription = std::optional(must(node.subscribe([&](const tenure::Event& e) {
    if (e.kind != tenure::EventKind::Lost) return;
    key = e.key;
    lost++;
  })));
  // This subscription cancels itself from its own callback.
  std::mutex mutex;
  std::optional<tenure::Subscription> self;
  {
    const std::lock_guard<std::mutex> lock(mutex);
    self = must(node.subscribe([&](const tenure::Event&) {
      const std::lock_guard<std::mutex> inside(mutex);
      once++;
      self.reset();
    }));
  }
  for (int i = 1; i <= 2; i++) {
    const auto token = must(session.acquire("k", 1s)).detach();
    CHECK(token != 0 && must(session.force_release("k", 0ms)));
    WAIT_UNTIL(lost == i);
  }
  CHECK(key == "k" && once == 1);
  subscription.reset();
  must(session.acquire("k", 1s)).detach();
  CHECK(must(session.force_release("k", 0ms)));
  must(node.close(10s));
  CHECK(lost == 2);
}

static void watches() {
  auto node = must(tenure::Node::open());
  auto session = must(node.session());
  auto other = must(node.open_session("other", 10s));
  std::mutex mutex;
  std::vector<std::string> states;
  const auto record = [&](const tenure::Event& e) {
    const std::lock_guard<std::mutex> lock(mutex);
    states.push_back(e.kind == tenure::EventKind::Freed
                         ? std::string("free")
                         : std::string(e.name) + ":" + std::string(e.text));
  };
  const auto last = [&](const std::string& wanted) {
    WAIT_UNTIL([&] {
      const std::lock_guard<std::mutex> lock(mutex);
      return !states.empty() && states.back() == wanted;
    }());
  };
  std::optional<tenure::Subscription> watch = must(node.watch("e", record));
  last("free");
  tenure::Election mine(session, "e"), theirs(other, "e");
  CHECK(!must(theirs.leader()));
  auto leadership = must(mine.campaign("v1", 1s));
  last(must(node.node_id()) + ":v1");
  must(leadership.proclaim("v2"));
  last(must(node.node_id()) + ":v2");
  const auto leader = must(theirs.leader());
  CHECK(leader && leader->value == "v2" && leader->token == leadership.token());
  CHECK(must(other.holder_local("e")).holder->token == leadership.token());
  CHECK(must(leadership.grant().require_ttl(1ms)) > 0ms &&
        !leadership.grant().require_ttl(60s).has_value());
  CHECK(must(session.contenders("e")).waiters.empty());
  must(leadership.resign());
  last("free");

  std::atomic<int> revoke_requests{0};
  auto events = must(node.subscribe([&](const tenure::Event& e) {
    revoke_requests += e.kind == tenure::EventKind::RevokeRequested;
  }));
  auto grant = must(session.acquire("r", 1s));
  CHECK(must(other.revoke("r", "please")) == 1);
  WAIT_UNTIL(revoke_requests == 1);
  CHECK(!grant.lost());
  CHECK(must(other.revoke("r", "now", 1ms)) == 1);
  WAIT_UNTIL(must(grant.loss_reason()) == tenure::LossReason::Revoked);

  auto kept = must(other.acquire("t", 1s));
  auto successor = must(node.take_over("successor", 10s, must(other.secret()), true));
  const auto inherited = must(successor.inherited());
  CHECK(inherited.size() == 1 && inherited[0].key() == "t" &&
        must(successor.holder("t"))->node == "successor");
  CHECK(!kept.release().has_value());
  watch.reset();
  must(node.close(10s));
}

static void gates() {
  auto node = must(tenure::Node::open());
  auto gate =
      must(node.gate("g", {{"gate.drain_budget_ms", "1"}, {"gate.refresh_window_ms", "10000"}}));
  if (auto permit = gate.enter()) CHECK(!"a gate that was never granted is open");
  CHECK(std::string_view(gate.enter().reason_name()) == "never_granted" &&
        gate.enter().finish() != tenure::Verdict::Held);
  CHECK(gate.heartbeat({4, 60s, std::nullopt}).error().status() == tenure::Status::Denied);
  CHECK(gate.enter().reason() == tenure::DenialReason::HeartbeatRejected);
  auto reply = must(gate.heartbeat({4, 60s, must(gate.next_nonce())}));
  CHECK(reply.epoch == 4 && reply.remaining > 0ms);
  uint64_t epoch = 0;
  CHECK(gate.check(&epoch) && epoch == 4 && gate.check_epoch(3) == 4 && gate.check_epoch(4) == 0);
  {
    auto permit = gate.enter();
    CHECK(permit && permit.epoch() == 4 && permit.precommit());
    tenure::Permit moved = std::move(permit);
    CHECK(!permit && permit.finish() != tenure::Verdict::Held && moved &&
          moved.finish() == tenure::Verdict::Held && moved.finish() != tenure::Verdict::Held);
  }
  {
    // This permit is destroyed without finish(). The drain must not wait for it.
    auto permit = gate.enter();
    CHECK(permit);
  }
  {
    // Once precommit() has succeeded, it keeps succeeding until the write finishes, even if the
    // lease is lost. A partially applied write can therefore complete.
    auto permit = gate.enter();
    CHECK(permit.precommit());
    CHECK(must(gate.status()).in_flight == 1);
    must(gate.observe(5, "other"));
    CHECK(permit.precommit() && permit.finish() != tenure::Verdict::Held && !permit.precommit());
    auto late = gate.enter();
    CHECK(!late && late.reason() == tenure::DenialReason::Superseded && late.epoch() == 0 &&
          !late.precommit());
    reply = must(gate.heartbeat({6, 60s, reply.next_nonce}));
    CHECK(gate.enter().epoch() == 6);
  }
  must(gate.grace(20s));
  auto in_flight = gate.enter();
  CHECK(gate.grace(10ms).error().status() == tenure::Status::Timeout &&
        gate.enter().finish() == tenure::Verdict::Held);
  auto drained = gate.drain(10ms);
  CHECK(!drained && drained.error().status() == tenure::Status::Timeout &&
        gate.enter().reason() == tenure::DenialReason::Draining);
  must(gate.cancel_drain());
  CHECK(gate.enter() && gate.cancel_drain().error().status() == tenure::Status::Misuse);
  CHECK(!gate.drain(10ms));
  CHECK(in_flight.finish() == tenure::Verdict::Held);
  must(gate.drain(10s));
  CHECK(!gate.enter());
  must(gate.set_mode(tenure::GateMode::Disabled));
  CHECK(must(gate.status()).mode == tenure::GateMode::Disabled &&
        gate.enter(tenure::WriteClass::Replication) &&
        gate.enter().finish() == tenure::Verdict::Held);
  CHECK(must(gate.status()).json.find("\"epoch\":6") != std::string::npos);
  for (const auto unsafe_mode : {tenure::GateMode::Disabled, tenure::GateMode::LogOnly}) {
    // Writes admitted only because of an unsafe mode have epoch 0.
    must(gate.set_mode(unsafe_mode));
    CHECK(gate.enter() && gate.enter().epoch() == 0 && gate.check(&epoch) && epoch == 0);
    CHECK(gate.grace(20s).error().status() == tenure::Status::Unsafe);
  }
  const tenure::GateStatus state = must(gate.status());
  CHECK(state.phase == tenure::GatePhase::Closed &&
        state.reason == tenure::DenialReason::Draining && state.mode == tenure::GateMode::LogOnly &&
        state.epoch == 6 && state.epoch_seen == 6);
  CHECK(state.grants == 2 && state.losses != 0 && state.permits != 0 && state.in_flight == 0 &&
        state.passed != 0 && state.rejected != 0 && state.uncertain != 0);
  must(gate.set_mode(tenure::GateMode::BlockWrite));
  must(gate.observe(9, "other"));
  CHECK(gate.enter().reason() == tenure::DenialReason::Superseded);
  auto stale = gate.heartbeat({4, 60s, reply.next_nonce});
  CHECK(!stale && stale.error().status() == tenure::Status::Fenced && stale.error().token() == 9);
  must(gate.reset());
  must(gate.close());
}

static void gate_events() {
  auto node = must(tenure::Node::open());
  auto gate = must(node.gate("g", {{"gate.refresh_window_ms", "10000"}}));
  std::atomic<int> step{0};
  auto events = must(node.subscribe([&](const tenure::Event& e) {
    if (e.kind == tenure::EventKind::GateGranted) {
      CHECK(e.phase == tenure::GatePhase::Open && e.reason == tenure::DenialReason::None);
      CHECK(e.name == "g" && e.epoch == 4 && step++ == 0);
    } else if (e.kind == tenure::EventKind::GateLost) {
      CHECK(e.phase == tenure::GatePhase::Closed && e.reason == tenure::DenialReason::Superseded);
      CHECK(e.epoch == 4 && step++ == 1);
    }
  }));
  CHECK(!gate.check() && must(gate.status()).rejected == 0);
  must(gate.heartbeat({4, 60s, must(gate.next_nonce())}));
  must(gate.observe(5, "other"));
  WAIT_UNTIL(step == 2);
}

static void standalone_gate() {
  using tenure::WriteClass;
  const auto gate = tenure::GateRef::standalone();
  CHECK(gate.check() && gate.check_epoch(1) == 0 && gate.enter());
  for (const auto origin : {WriteClass::Client, WriteClass::Replication, WriteClass::Bootstrap,
                            WriteClass::Deferrable}) {
    tenure::Permit permit = gate.enter(origin);
    CHECK(permit.precommit() && permit.epoch() == 0 && permit.finish() == tenure::Verdict::Held);
  }
}

static void log() {
  std::mutex mutex;
  int lines = 0;
  auto counted = [&](tenure::LogLevel, std::string_view target, std::string_view) {
    const std::lock_guard<std::mutex> lock(mutex);
    CHECK(!target.empty());
    lines++;
  };
  must(tenure::set_log(tenure::LogLevel::Trace, counted));
  auto node = must(tenure::Node::open());
  auto gate = must(node.gate("logged", {{"gate.refresh_window_ms", "10000"}}));
  CHECK(!must(gate.status()).leader);
  must(gate.hold("lease", 10s, "10.0.0.1:6379"));
  WAIT_UNTIL([&] {
    const std::lock_guard<std::mutex> lock(mutex);
    return lines > 0;
  }());
  must(tenure::clear_log());
  const int before = lines;
  CHECK(must(gate.wait()) != 0);
  WAIT_UNTIL(must(gate.status()).leader);
  CHECK(must(gate.status()).leader->value == "10.0.0.1:6379");
  CHECK(gate.resign_to("nobody", 10s).error().status() == tenure::Status::NotFound);
  CHECK(gate.check());
  must(gate.resign(10s));
  must(node.close(10s));
  CHECK(lines == before);
}

static void fences(const std::string& directory) {
  const std::string path = directory + "/epochs";
  CHECK(tenure::EpochFence::open(path).error().status() == tenure::Status::DataLost);
  must(tenure::EpochFence::create(path));
  auto fence = must(tenure::EpochFence::open(path));
  {
    const auto pass = must(fence.enter("wal", 5, 1s));
    CHECK(fence.enter("wal", 6, 1ms).error().status() == tenure::Status::Timeout);
  }
  const auto rejected = fence.enter("wal", 5, 1s);
  CHECK(!rejected && rejected.error().status() == tenure::Status::Fenced &&
        rejected.error().token() == 6);
  CHECK(must(fence.highest("wal")) == 6 && must(fence.highest("other")) == 0);
  const auto first = must(tenure::admit_epoch({}, 3));
  CHECK(first.raised && must(tenure::read_epoch(first.bytes())) == 3);
  CHECK(!must(tenure::admit_epoch(first.bytes(), 3)).raised);
  CHECK(tenure::admit_epoch(first.bytes(), 2).error().token() == 3);
}

static void granters() {
  auto controller = must(tenure::Node::open());
  auto server = must(tenure::Node::open());
  auto gate = must(server.gate("master", {{"gate.refresh_window_ms", "10000"}}));
  {
    auto granter = must(tenure::Granter::open(controller, "controller", 10s, 0ms));
    CHECK(granter.is_leader() && granter.term() != 0);
    CHECK(must(granter.promote("shard", "a")) == 1);
    const auto issued_at = std::chrono::steady_clock::now();
    const auto issued = must(granter.heartbeat("shard", 60s, must(gate.next_nonce())));
    CHECK(issued.holder == "a" && gate.heartbeat(issued.heartbeat) && gate.check());
    const auto early = granter.promote("shard", "b");
    CHECK(!early && early.error().status() == tenure::Status::TooEarly &&
          early.error().retriable() &&
          early.error().retry_after() + (std::chrono::steady_clock::now() - issued_at) > 55s);
    must(gate.drain(20s));
    must(granter.acknowledge("shard", 1));
    CHECK(must(granter.promote("shard", "b")) == 2);
  }
  // The destructor has released the lock.
  auto next = must(tenure::Granter::open(controller, "controller", 10s, 20s));
  CHECK(must(tenure::issued_leases(controller, "")).at(0).holder == "b");
  must(next.resign());
  CHECK(!next.is_leader());

  const std::chrono::system_clock::time_point tick(1700000000s);
  const uint64_t token = must(controller.once("report", tick));
  const auto again = controller.once("report", tick);
  CHECK(!again && again.error().status() == tenure::Status::Exists);
  CHECK(again.error().token() == token);
  CHECK(must(controller.once("report", tick + 1h)) > token);
  CHECK(must(controller.job_ticks("", 10)).find("\"tick_ms\":1700003600000") != std::string::npos);
}

static void failed_cleanup_keeps_its_state() {
  tenure::Grant grant(tenure_session{}, "k", 7);
  CHECK(!grant.release() && grant.token() == 7);

  auto captured = std::make_shared<int>();
  {
    auto node = std::make_optional(must(tenure::Node::open()));
    auto subscription = must(node->subscribe([captured](const tenure::Event&) {}));
    node.reset();
  }
  CHECK(captured.use_count() == 2);
}

int main(int argc, char** argv) {
  failed_cleanup_keeps_its_state();
  CHECK(argc == 2);
  fences(argv[1]);
  granters();
  durations();
  settings();
  settings_file(argv[1]);
  locks();
  results();
  asynchronous();
  events();
  watches();
  gates();
  gated_writes();
  gate_events();
  standalone_gate();
  log();
}
