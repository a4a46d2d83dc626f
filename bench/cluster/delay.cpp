// Runs a command as if its disks and its network were slower. cloud.py prepares the network.
//
// Usage: delay TUN_DEVICE PACKET_US SYNC_US COMMAND...
//
// A packet that is routed to the device comes back out of it after PACKET_US. Each fsync and
// fdatasync of the command and its children takes SYNC_US, and writes nothing. A seccomp filter
// intercepts those calls, because a preloaded library would not affect a Go program.
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <queue>
#include <string>

namespace {

using Clock = std::chrono::steady_clock;

int checked(long result, const char* action) {
  if (result >= 0) return result;
  std::perror(action);
  std::exit(1);
}

// Every item waits equally long, so the oldest is the first to be due.
template <typename Item>
class DelayQueue {
 public:
  explicit DelayQueue(const char* micros) : delay_(std::stol(micros)) {}

  void push(Item item) { items_.emplace(Clock::now() + delay_, std::move(item)); }

  void pop_due(auto&& deliver) {
    for (; next_due() <= Clock::now(); items_.pop()) deliver(items_.front().second);
  }

  Clock::time_point next_due() const {
    return items_.empty() ? Clock::time_point::max() : items_.front().first;
  }

 private:
  const std::chrono::microseconds delay_;
  std::queue<std::pair<Clock::time_point, Item>> items_;
};

int open_device(const std::string& name) {
  const int device = checked(open("/dev/net/tun", O_RDWR | O_NONBLOCK | O_CLOEXEC), "open tun");
  ifreq request{};
  name.copy(request.ifr_name, IFNAMSIZ - 1);
  request.ifr_flags = IFF_TUN | IFF_NO_PI;
  checked(ioctl(device, TUNSETIFF, &request), "attach to the device");
  return device;
}

// Returns a descriptor that reports each sync of this process and its children.
int intercept_syncs() {
  sock_filter filter[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fdatasync, 1, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fsync, 0, 1),
      BPF_STMT(BPF_RET, SECCOMP_RET_USER_NOTIF),
      BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
  };
  const sock_fprog program{std::size(filter), filter};
  // Signals must not restart a sync, and the filter must not slow the processor down.
  const auto flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
                     SECCOMP_FILTER_FLAG_SPEC_ALLOW;
  return checked(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program), "seccomp");
}

pid_t start(char** command) {
  const pid_t child = checked(fork(), "fork");
  if (child == 0) {
    prctl(PR_SET_PDEATHSIG, SIGTERM);
    checked(execvp(command[0], command), command[0]);
  }
  return child;
}

timespec time_until(Clock::time_point due) {
  using namespace std::chrono_literals;
  return {0, std::clamp<std::chrono::nanoseconds>(due - Clock::now(), 0s, 500ms).count()};
}

}  // namespace

int main(int argc, char** argv) {
  if (argc < 5) return 64;
  const int device = open_device(argv[1]), listener = intercept_syncs();
  DelayQueue<std::string> packets(argv[2]);
  DelayQueue<uint64_t> syncs(argv[3]);
  const pid_t child = start(argv + 4);
  const sched_param priority{.sched_priority = 1};
  if (sched_setscheduler(0, SCHED_FIFO, &priority) != 0)
    std::fputs("delay: without real-time priority, a busy machine lengthens the delays\n", stderr);

  const int child_exit = checked(syscall(SYS_pidfd_open, child, 0), "watch the command");
  pollfd inputs[] = {{device, POLLIN, 0}, {listener, POLLIN, 0}, {child_exit, POLLIN, 0}};
  const auto& [has_packet, has_sync, has_exited] = inputs;
  std::array<char, 2048> buffer;
  while (!has_exited.revents) {
    const timespec timeout = time_until(std::min(packets.next_due(), syncs.next_due()));
    ppoll(inputs, std::size(inputs), &timeout, nullptr);
    while (has_packet.revents) {
      const ssize_t size = read(device, buffer.data(), buffer.size());
      if (size <= 0) break;
      packets.push(std::string(buffer.data(), size));
    }
    // Both requests fail if the caller has been killed meanwhile.
    seccomp_notif call{};
    if (has_sync.revents && ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0)
      syncs.push(call.id);
    syncs.pop_due([&](uint64_t id) {
      seccomp_notif_resp success{id, 0, 0, 0};
      ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &success);
    });
    packets.pop_due([&](const std::string& packet) {
      checked(write(device, packet.data(), packet.size()), "deliver a packet");
    });
  }
  int status = 0;
  checked(waitpid(child, &status, 0), "wait for the command");
  return WIFEXITED(status) ? WEXITSTATUS(status) : 1;
}
