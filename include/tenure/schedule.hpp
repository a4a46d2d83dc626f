/// @file
/// Schedule definitions for the orchestrator.
///
/// These structs inherit their scalar fields and defaults from the C structs, and replace the
/// strings, arrays and enums with C++ members of the same names.
#ifndef TENURE_SCHEDULE_HPP
#define TENURE_SCHEDULE_HPP

#include <optional>

#include "node.hpp"
#include "orchestrator.h"

namespace tenure {

/// See #tenure_task_dependency.
struct TaskDependency {
  std::string task;
  bool allow_failure = false;
};

/// See #tenure_task_spec.
struct TaskSpec : tenure_task_spec {
  explicit TaskSpec(std::string task_kind)
      : tenure_task_spec TENURE_TASK_SPEC_INIT, kind(std::move(task_kind)) {}
  std::string kind, name, params;
  std::vector<TaskDependency> after;
  std::vector<std::string> retry_on;
};

/// See #tenure_schedule.
struct Schedule : tenure_schedule {
  Schedule(std::string schedule_id, RunScope run_scope, std::vector<TaskSpec> run_tasks)
      : tenure_schedule TENURE_SCHEDULE_INIT,
        id(std::move(schedule_id)),
        scope(run_scope),
        tasks(std::move(run_tasks)) {}
  std::string id, cron, zone, params;
  RunScope scope;
  std::vector<TaskSpec> tasks;
  std::optional<TaskSpec> on_failure;
  std::vector<tenure_time_window> windows, blackouts;
  Settings required_labels, attributes;
  GapPolicy gap{};
  FoldPolicy fold{};
  WindowClosePolicy on_window_close{};
  PlacementPolicy placement{};
  MisfirePolicy misfire{};
  OverlapPolicy overlap{};
};

namespace detail {

template <class T>
void borrow(const std::vector<T>& items, const T*& first, size_t& count) noexcept {
  first = items.data();
  count = items.size();
}

// The C form of a Schedule. It points into the Schedule, which must therefore outlive it.
class RawSchedule : public tenure_schedule {
 public:
  explicit RawSchedule(const Schedule& s)
      : tenure_schedule(s),
        labels_(pairs_to_c(s.required_labels)),
        attributes_(pairs_to_c(s.attributes)),
        after_(s.tasks.size() + 1),
        retry_on_(s.tasks.size() + 1) {
    for (size_t i = 0; i < s.tasks.size(); i++) add_task(s.tasks[i], after_[i], retry_on_[i]);
    if (s.on_failure) add_task(*s.on_failure, after_.back(), retry_on_.back());
    on_failure = s.on_failure ? &tasks_.back() : nullptr;
    id = bytes(s.id);
    cron = bytes(s.cron);
    zone = bytes(s.zone);
    params = bytes(s.params);
    scope = static_cast<int32_t>(s.scope);
    gap = static_cast<int32_t>(s.gap);
    fold = static_cast<int32_t>(s.fold);
    on_window_close = static_cast<int32_t>(s.on_window_close);
    placement = static_cast<int32_t>(s.placement);
    misfire = static_cast<int32_t>(s.misfire);
    overlap = static_cast<int32_t>(s.overlap);
    tasks = tasks_.data();
    task_count = s.tasks.size();
    borrow(s.windows, windows, window_count);
    borrow(s.blackouts, blackouts, blackout_count);
    borrow(labels_, required_labels, required_label_count);
    borrow(attributes_, attributes, attribute_count);
  }
  RawSchedule(const RawSchedule&) = delete;

 private:
  void add_task(const TaskSpec& task, std::vector<tenure_task_dependency>& after,
                std::vector<tenure_bytes>& retry_on) {
    for (const auto& d : task.after) after.push_back({bytes(d.task), d.allow_failure});
    for (const auto& prefix : task.retry_on) retry_on.push_back(bytes(prefix));
    tenure_task_spec& raw = tasks_.emplace_back(task);
    raw.kind = bytes(task.kind);
    raw.name = bytes(task.name);
    raw.params = bytes(task.params);
    borrow(after, raw.after, raw.after_count);
    borrow(retry_on, raw.retry_on, raw.retry_on_count);
  }

  std::vector<tenure_task_spec> tasks_;
  std::vector<tenure_pair> labels_, attributes_;
  std::vector<std::vector<tenure_task_dependency>> after_;
  std::vector<std::vector<tenure_bytes>> retry_on_;
};

}  // namespace detail

}  // namespace tenure

#endif  // TENURE_SCHEDULE_HPP
