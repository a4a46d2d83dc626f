// The log callback in a daemon, which sets it before it forks.
#include <tenure/node.hpp>

#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <stdexcept>

#include "../c/check.h"

static std::atomic<bool> is_logged{false};

static void continue_in_a_child() {
  const pid_t child = fork();
  if (child == 0) return;
  int status;
  CHECK(waitpid(child, &status, 0) == child && status == 0);
  exit(0);
}

int main() {
  tenure::set_log(tenure::LogLevel::Warn, [](tenure::LogLevel, auto, std::string_view line) {
    if (line.find("from the host") != std::string_view::npos) is_logged = true;
  }).value();
  continue_in_a_child();
  continue_in_a_child();

  tenure::Node node = tenure::Node::open().value();
  const auto watch = node.watch("key", [](auto&) { throw std::runtime_error("from the host"); });
  CHECK(watch);
  WAIT_UNTIL(is_logged);
}
