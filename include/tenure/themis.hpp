/// @file
/// The maintenance orchestrator API of the ThemisDB database, on top of Tenure's orchestrator. In
/// ThemisDB's terms, an entry is a schedule's definition, and a job is one run of a schedule.
///
/// This API differs from ThemisDB's in five ways:
/// - The host chooses schedule IDs.
/// - Entries and jobs are JSON text with ThemisDB's field names.
/// - Task types are strings.
/// - A job waits for its window or for a handler, where ThemisDB skips it.
/// - Schedules belong to the cluster, so each tick runs once even without setDistributedLock().
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_THEMIS_HPP
#define TENURE_THEMIS_HPP

#include "orchestrator.hpp"
#include "themis.h"

namespace tenure {

/// All methods are thread-safe, and a task handler may call them. In a handler, stop() does not
/// wait: jobs are signaled to stop, and resume elsewhere after their leases expire.
class DatabaseMaintenanceOrchestrator {
 public:
  /// The node must outlive this object. With `options.lock_only`, nodes coordinate only through the
  /// lock of setDistributedLock(), as in ThemisDB's own orchestrator. A tick can then run on
  /// several nodes.
  explicit DatabaseMaintenanceOrchestrator(const Node& node, OrchestratorOptions options = {})
      : node_(&node), options_(std::move(options)) {}
  ~DatabaseMaintenanceOrchestrator() { stop(); }
  DatabaseMaintenanceOrchestrator(const DatabaseMaintenanceOrchestrator&) = delete;
  DatabaseMaintenanceOrchestrator& operator=(const DatabaseMaintenanceOrchestrator&) = delete;

  /// Starts the orchestrator. Handlers and the lock may be set before this call. Schedules can be
  /// created only after it.
  Result<void> start() {
    const std::lock_guard<std::mutex> settings(settings_mutex_);
    if (running()) return {};
    auto opened = Orchestrator::open(*node_, options_);
    if (!opened) return opened.error();
    const auto orchestrator = std::make_shared<Orchestrator>(std::move(*opened));
    if (lock_set_) {
      if (auto set = apply_lock(*orchestrator); !set) return set;
    }
    for (const auto& [type, handler] : handlers_) {
      if (auto registered = orchestrator->task(type, handler); !registered) return registered;
    }
    const std::lock_guard<std::mutex> lock(mutex_);
    orchestrator_ = orchestrator;
    return {};
  }
  /// Signals this node's jobs to stop, and waits up to `timeout` for them. Returns false if a job
  /// remains, whose run is then lost. To let the jobs finish, call Node::drain() first.
  bool stop(milliseconds timeout = milliseconds(5'000)) {
    const auto orchestrator = running();
    if (!orchestrator) return true;
    const bool has_stopped = orchestrator->close(timeout).has_value();
    const std::lock_guard<std::mutex> lock(mutex_);
    if (orchestrator_ == orchestrator) orchestrator_.reset();
    return has_stopped;
  }
  bool isRunning() const noexcept { return running() != nullptr; }

  /// Creates a schedule and returns the stored entry. Fails with Exists if the ID is taken. An
  /// ID in `entry` is ignored.
  Result<std::string> createSchedule(std::string_view id, std::string_view entry) {
    return write(id, tenure_themis_create, id, entry);
  }
  Result<std::string> getSchedule(std::string_view id) const {
    return read(tenure_themis_schedule, id);
  }
  /// Returns a JSON array of a tenant's schedules, or of all schedules.
  Result<std::string> listSchedules(std::string_view tenant_id = {}) const {
    return read(tenure_themis_schedules, tenant_id);
  }
  /// Replaces a schedule. The schedule keeps its ID, even if `entry` contains another ID.
  Result<std::string> updateSchedule(std::string_view id, std::string_view entry) {
    return write(id, tenure_themis_replace, id, entry);
  }
  /// Changes the given fields.
  Result<std::string> patchSchedule(std::string_view id, std::string_view patch) {
    return write(id, tenure_themis_patch, id, patch);
  }
  Result<void> deleteSchedule(std::string_view id) {
    return with_running([&](Orchestrator& o) { return o.remove(id); });
  }

  /// Requests an immediate job and returns its ID. With `force`, the job may start outside the
  /// schedule's time window; all other conditions still apply.
  Result<std::string> triggerNow(std::string_view schedule_id, bool force = false) {
    auto run = with_running([&](Orchestrator& o) { return o.run_now(schedule_id, {force}); });
    if (!run) return run.error();
    return std::to_string(*run);
  }
  Result<void> cancelJob(std::string_view job_id) {
    return with_running([&](Orchestrator& o) { return o.cancel(run_id(job_id), "cancelJob"); });
  }
  /// Returns a job as JSON. Fails with NotFound if it is no longer in the history.
  Result<std::string> getJob(std::string_view job_id) const {
    return read(tenure_themis_job, run_id(job_id));
  }
  Result<std::string> listJobs(bool active_only = false) const {
    return read(tenure_themis_jobs, active_only);
  }
  Result<std::string> getStatus() const {
    return with_running([](Orchestrator& o) { return o.status(); });
  }
  Result<std::string> getHealthReport() const {
    return with_running([](Orchestrator& o) { return o.health(); });
  }

  /// See Orchestrator::set_distributed_lock(). Null removes the lock.
  Result<void> setDistributedLock(std::shared_ptr<DistributedLock> lock) {
    const std::lock_guard<std::mutex> settings(settings_mutex_);
    lock_ = std::move(lock);
    lock_set_ = true;
    const auto orchestrator = running();
    return orchestrator ? apply_lock(*orchestrator) : Result<void>();
  }
  Result<void> registerTaskHandler(std::string task_type, TaskHandler handler) {
    const std::lock_guard<std::mutex> settings(settings_mutex_);
    handlers_[task_type] = handler;
    const auto orchestrator = running();
    return orchestrator ? orchestrator->task(task_type, std::move(handler)) : Result<void>();
  }
  /// Returns a JSON array of task types.
  Result<std::string> listTaskHandlers() const {
    return with_running([](Orchestrator& o) { return o.handlers(); });
  }
  /// Returns the underlying orchestrator, or null if it is not running.
  std::shared_ptr<Orchestrator> orchestrator() const { return running(); }

 private:
  std::shared_ptr<Orchestrator> running() const noexcept {
    const std::lock_guard<std::mutex> lock(mutex_);
    return orchestrator_;
  }
  template <class F>
  auto with_running(F&& f) const -> decltype(f(std::declval<Orchestrator&>())) {
    if (const auto orchestrator = running()) return f(*orchestrator);
    return Error(Status::Closed, "cannot use the orchestrator: it is not running; call start()");
  }
  template <class F, class... Args>
  Result<std::string> read(F function, const Args&... args) const {
    return with_running(
        [&](Orchestrator& o) { return detail::get_text(function, o.get(), args...); });
  }
  template <class F, class... Args>
  Result<std::string> write(std::string_view id, F function, const Args&... args) const {
    const auto written = with_running(
        [&](Orchestrator& o) { return detail::call(function, o.get(), args..., nullptr); });
    if (!written) return written.error();
    return getSchedule(id);
  }
  Result<void> apply_lock(Orchestrator& orchestrator) {
    return orchestrator.set_distributed_lock(lock_ ? std::make_shared<DistributedLockService>(lock_)
                                                   : nullptr);
  }
  // Converts a job ID to a run ID. An invalid ID yields 0, which no run has.
  static uint64_t run_id(std::string_view job_id) noexcept {
    uint64_t n = 0;
    for (const char c : job_id) {
      if (c < '0' || c > '9' || n > (UINT64_MAX - 9) / 10) return 0;
      n = n * 10 + static_cast<uint64_t>(c - '0');
    }
    return n;
  }

  const Node* node_;
  OrchestratorOptions options_;
  // Guards orchestrator_. Never held during a call into the orchestrator.
  mutable std::mutex mutex_;
  std::shared_ptr<Orchestrator> orchestrator_;
  // Guards the members below. Held while a change is applied to the orchestrator, so that these
  // members and the orchestrator receive changes in the same order.
  std::mutex settings_mutex_;
  std::shared_ptr<DistributedLock> lock_;
  bool lock_set_ = false;
  std::map<std::string, TaskHandler> handlers_;
};

}  // namespace tenure

#endif  // TENURE_THEMIS_HPP
