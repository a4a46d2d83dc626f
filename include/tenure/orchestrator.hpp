/// @file
/// The maintenance orchestrator. See docs/guides/orchestrator.md.
///
/// A tick is a scheduled time, and a run executes a schedule's tasks for one tick. An attempt is
/// one node's execution of a run, and a try is one call of a task's handler within an attempt.
#ifndef TENURE_ORCHESTRATOR_HPP
#define TENURE_ORCHESTRATOR_HPP

#include <functional>

#include "lock_service.hpp"
#include "orchestrator_extensions.h"
#include "schedule.hpp"

namespace tenure {

/// One try of one task. Copies refer to the same try. A handler may keep the Task after returning
/// only if it was registered with Orchestrator::task_deferred(). See #tenure_task_info for the
/// accessors.
class Task {
 public:
  explicit Task(tenure_task task) noexcept : task_(task) {}

  tenure_task_info info() const noexcept {
    tenure_task_info info = TENURE_TASK_INFO_INIT;
    tenure_task_get_info(task_, &info, nullptr);
    return info;
  }
  uint64_t run() const noexcept { return info().run; }
  uint64_t token() const noexcept { return info().token; }
  uint32_t attempt() const noexcept { return info().attempt; }
  uint32_t try_number() const noexcept { return info().try_number; }
  std::chrono::system_clock::time_point tick() const noexcept {
    return std::chrono::system_clock::time_point(milliseconds(info().tick_ms));
  }
  std::string_view schedule() const noexcept { return detail::view(info().schedule); }
  std::string_view target() const noexcept { return detail::view(info().target); }
  std::string_view kind() const noexcept { return detail::view(info().kind); }
  std::string_view name() const noexcept { return detail::view(info().name); }
  std::string_view idempotency_key() const noexcept { return detail::view(info().idempotency_key); }
  std::string_view params() const noexcept { return detail::view(info().params); }

  /// Returns why the handler must stop, or StopReason::None if it may continue. Waits up to `wait`
  /// for a stop request.
  StopReason stop_reason(milliseconds wait = milliseconds(0)) const noexcept {
    int32_t reason = TENURE_STOP_REASON_LOST;
    tenure_task_stop_reason(task_, detail::ms(wait), &reason, nullptr);
    return static_cast<StopReason>(reason);
  }
  bool cancelled() const noexcept { return stop_reason() != StopReason::None; }
  /// Returns the remaining time of the attempt's lease, or Status::Expired. Call it before and
  /// after every write.
  Result<milliseconds> check() const {
    return detail::get<milliseconds, uint64_t>(tenure_task_check, task_);
  }
  /// Finishes and frees a task whose handler was registered with Orchestrator::task_deferred().
  void finish(const Result<void>& result = {}) const noexcept {
    const std::string_view message = result ? std::string_view() : result.error().message();
    const int32_t status = result ? TENURE_OK : TENURE_ERR_SERVICE_FAILED;
    tenure_task_finish(task_, status, detail::bytes(message), nullptr);
    tenure_task_free(task_);
  }
  tenure_task get() const noexcept { return task_; }

  /// @name Experimental
  /// @warning Experimental: these methods may change in any release.
  /// @{
  /// Sets the task's note in the record of the run. The first 256 bytes are kept.
  Result<void> note(std::string_view text) const {
    return detail::call(tenure_task_note, task_, text);
  }
  /// Returns what an `on_failure` task is to deliver, as JSON. See tenure_task_failure().
  Result<std::string> failure() const { return detail::get_text(tenure_task_failure, task_); }
  /// Reports the run's progress, from 0 to 1.
  Result<void> progress(double fraction) const {
    if (!(fraction >= 0 && fraction <= 1))
      return Error(Status::InvalidArgument, "cannot report progress: it must be from 0 to 1");
    return detail::call(tenure_task_progress, task_, static_cast<uint32_t>(fraction * 1000));
  }
  /// Returns the latest checkpoint from any attempt.
  Result<std::string> checkpoint() const { return detail::get_text(tenure_task_checkpoint, task_); }
  /// Saves a checkpoint of up to 64 KiB for later attempts. Fails with Status::Fenced if this
  /// attempt is no longer the run's current attempt.
  Result<void> save_checkpoint(std::string_view data) const {
    return detail::call(tenure_task_save_checkpoint, task_, data);
  }
  /// Sleeps as the schedule's throttle requires. Returns false if the handler must stop.
  bool pace(uint64_t byte_count = 0) const noexcept {
    int32_t reason = TENURE_STOP_REASON_LOST;
    tenure_task_pace(task_, byte_count, &reason, nullptr);
    return reason == TENURE_STOP_REASON_NONE;
  }
  /// @}

 private:
  tenure_task task_;
};

/// Runs a task. The task fails if the handler returns an error or throws. See #tenure_task_fn.
using TaskHandler = std::function<Result<void>(const Task&)>;

/// Decides whether a run may start on this node. Return an error to postpone the run. See
/// #tenure_precondition_fn.
using Precondition =
    std::function<Result<void>(std::string_view schedule, std::string_view target)>;

/// A target of a schedule, and the nodes that can run it.
struct Target {
  std::string name;
  std::vector<std::string> nodes;
};

/// Lists the targets of a schedule. See #tenure_topology_fn.
using Topology = std::function<Result<std::vector<Target>>(std::string_view schedule)>;

/// See #tenure_orchestrator_opts, from which the scalar fields are inherited.
struct OrchestratorOptions : tenure_orchestrator_opts {
  OrchestratorOptions() : tenure_orchestrator_opts TENURE_ORCHESTRATOR_OPTS_INIT {}
  Settings labels;
};

/// See #tenure_run_opts.
struct RunOptions {
  bool force = false;
  std::string target{}, key{};
  std::optional<std::string> params{};
  std::optional<int64_t> tick_ms{};
};

/// A node's orchestrator. close() waits for handlers, but the destructor does not.
class [[nodiscard]] Orchestrator {
 public:
  static Result<Orchestrator> open(const Node& node, const OrchestratorOptions& options = {}) {
    const auto labels = detail::pairs_to_c(options.labels);
    tenure_orchestrator_opts opts = options;
    detail::borrow(labels, opts.labels, opts.label_count);
    return detail::get<Orchestrator, tenure_orchestrator>(tenure_orchestrator_open, node.get(),
                                                          &opts);
  }
  /// Takes ownership of a handle.
  explicit Orchestrator(tenure_orchestrator handle) noexcept : handle_(handle) {}

  /// Registers a handler, which runs on its own thread and may block.
  Result<void> task(std::string_view kind, TaskHandler handler) {
    return add_handler(kind, std::move(handler), 0);
  }
  /// Registers a handler that starts its task and returns without waiting for it. When the task is
  /// done, the host must call Task::finish(), on any thread.
  Result<void> task_deferred(std::string_view kind, TaskHandler handler) {
    return add_handler(kind, std::move(handler), TENURE_TASK_DEFERRED);
  }
  /// Sets a lock to acquire around each run on this node. Null removes the lock. For a
  /// DistributedLock, pass a DistributedLockService. See
  /// tenure_orchestrator_set_distributed_lock().
  Result<void> set_distributed_lock(std::shared_ptr<LockService> lock) {
    const auto install = [&](const tenure_lock_service* table) {
      return detail::call(tenure_orchestrator_set_distributed_lock, get(), table);
    };
    return lock ? detail::with_service(std::move(lock), install) : install(nullptr);
  }

  /// Creates or replaces a schedule, and returns its revision.
  Result<uint64_t> schedule(const Schedule& schedule, uint64_t expected = TENURE_ANY_REVISION) {
    const detail::RawSchedule raw(schedule);
    return detail::get<uint64_t>(tenure_orchestrator_schedule, get(), &raw, expected);
  }
  Result<void> remove(std::string_view id, uint64_t expected = TENURE_ANY_REVISION) {
    return detail::call(tenure_orchestrator_remove, get(), id, expected);
  }
  /// Pauses a schedule, or #TENURE_ALL_SCHEDULES.
  Result<void> pause(std::string_view id, std::string_view note = {},
                     int64_t until_ms = TENURE_NEVER) {
    return detail::call(tenure_orchestrator_pause, get(), id, note, until_ms);
  }
  Result<void> resume(std::string_view id) {
    return detail::call(tenure_orchestrator_resume, get(), id);
  }
  /// Restarts a schedule from the current time. Call it after correcting a clock that ran ahead.
  /// Otherwise the schedule stays idle until the time that the wrong clock showed.
  Result<void> reset(std::string_view id) {
    return detail::call(tenure_orchestrator_reset, get(), id);
  }
  /// Requests an immediate run, and returns its ID.
  Result<uint64_t> run_now(std::string_view id, const RunOptions& options = {}) {
    tenure_run_opts opts = TENURE_RUN_OPTS_INIT;
    opts.force = options.force;
    opts.target = detail::bytes(options.target);
    opts.key = detail::bytes(options.key);
    if (options.params) opts.params = detail::bytes(*options.params);
    if (options.tick_ms) opts.tick_ms = *options.tick_ms;
    return detail::get<uint64_t>(tenure_orchestrator_run_now, get(), id, &opts);
  }
  Result<void> cancel(uint64_t run, std::string_view reason = {}) {
    return detail::call(tenure_orchestrator_cancel, get(), run, reason);
  }
  /// Returns the next ticks of a schedule, in Unix ms.
  Result<std::vector<int64_t>> next_fires(std::string_view id, uint32_t limit = 10) const {
    detail::Owned<int64_t> out;
    const auto done =
        detail::call(tenure_orchestrator_next_fires, get(), id, limit, &out.data, &out.size);
    if (!done) return done.error();
    return std::vector<int64_t>(out.data, out.data + out.size);
  }

  /// @name Status reports, as JSON
  /// @{
  Result<std::string> get(std::string_view id) const {
    return detail::get_text(tenure_orchestrator_get, get(), id);
  }
  Result<std::string> schedules(std::string_view after, uint32_t limit) const {
    return detail::get_text(tenure_orchestrator_schedules, get(), after, limit);
  }
  Result<std::string> history(std::string_view id, uint32_t limit = 100) const {
    return detail::get_text(tenure_orchestrator_history, get(), id, limit);
  }
  Result<std::string> run(uint64_t run) const {
    return detail::get_text(tenure_orchestrator_run, get(), run);
  }
  Result<std::string> runs(uint32_t limit) const {
    return detail::get_text(tenure_orchestrator_runs, get(), limit);
  }
  Result<std::string> status() const { return detail::get_text(tenure_orchestrator_status, get()); }
  Result<std::string> health() const { return detail::get_text(tenure_orchestrator_health, get()); }
  Result<std::string> handlers() const {
    return detail::get_text(tenure_orchestrator_handlers, get());
  }
  /// @}

  Result<void> close(milliseconds timeout = milliseconds(5'000)) {
    return detail::call(tenure_orchestrator_close, get(), timeout);
  }
  tenure_orchestrator get() const noexcept { return handle_.get(); }

  /// @name Experimental
  /// @warning Experimental: these methods may change in any release.
  /// @{
  /// See tenure_orchestrator_schedule_json().
  Result<uint64_t> schedule_json(std::string_view json, uint64_t expected = TENURE_ANY_REVISION) {
    return detail::get<uint64_t>(tenure_orchestrator_schedule_json, get(), json, expected);
  }
  /// Adds a precondition that is checked before each attempt on this node.
  Result<void> add_precondition(Precondition precondition) {
    return transfer(std::move(precondition), [&](Precondition* user) {
      return detail::call(tenure_orchestrator_add_precondition, get(), &check_precondition, user,
                          &detail::destroy<Precondition>);
    });
  }
  /// Sets the callback that lists the targets of schedules with the scope `each_target`. An empty
  /// function removes the callback.
  Result<void> set_topology(Topology topology) {
    if (!topology)
      return detail::call(tenure_orchestrator_set_topology, get(), nullptr, nullptr, nullptr);
    return transfer(std::move(topology), [&](Topology* user) {
      return detail::call(tenure_orchestrator_set_topology, get(), &list_targets, user,
                          &detail::destroy<Topology>);
    });
  }
  Result<void> set_budget(std::string_view name, uint32_t limit) {
    return detail::call(tenure_orchestrator_set_budget, get(), name, limit);
  }
  /// Requests a run for each tick from `first_ms` to `last_ms` inclusive, both in Unix ms. Returns
  /// the number of runs.
  Result<uint64_t> backfill(std::string_view id, int64_t first_ms, int64_t last_ms,
                            std::string_view target = {}) {
    return detail::get<uint64_t>(tenure_orchestrator_backfill, get(), id, target, first_ms,
                                 last_ms);
  }
  /// @}

 private:
  // Transfers ownership of a host function to the library if `install` succeeds.
  template <class F, class Install>
  static Result<void> transfer(F function, Install install) {
    auto user = std::make_unique<F>(std::move(function));
    auto result = install(user.get());
    if (result) static_cast<void>(user.release());
    return result;
  }
  Result<void> add_handler(std::string_view kind, TaskHandler handler, uint32_t flags) {
    return transfer(std::move(handler), [&](TaskHandler* user) {
      return detail::call(tenure_orchestrator_task, get(), kind, &run_task, user,
                          &detail::destroy<TaskHandler>, flags);
    });
  }
  static int32_t run_task(void* user, tenure_task task, tenure_error* err) noexcept {
    auto& handler = *static_cast<TaskHandler*>(user);
    return detail::run_callback(err, [&] { return handler(Task(task)); });
  }
  static int32_t check_precondition(void* user, tenure_bytes id, tenure_bytes target,
                                    tenure_error* err) noexcept {
    auto& check = *static_cast<Precondition*>(user);
    return detail::run_callback(err, [&] { return check(detail::view(id), detail::view(target)); });
  }
  static int32_t list_targets(void* user, tenure_bytes id, tenure_target_fn add, void* out,
                              tenure_error* err) noexcept {
    return detail::run_callback(err, [&]() -> Result<void> {
      const auto targets = (*static_cast<Topology*>(user))(detail::view(id));
      if (!targets) return targets.error();
      for (const Target& target : *targets) {
        std::vector<tenure_bytes> nodes;
        for (const std::string& node : target.nodes) nodes.push_back(detail::bytes(node));
        add(out, detail::bytes(target.name), nodes.data(), nodes.size());
      }
      return {};
    });
  }

  detail::Handle<tenure_orchestrator, tenure_orchestrator_free> handle_;
};

}  // namespace tenure

#endif  // TENURE_ORCHESTRATOR_HPP
