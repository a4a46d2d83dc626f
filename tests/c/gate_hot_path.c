/* After a thread's first write, the write path neither allocates nor makes a system call. */
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "common.h"

static __thread size_t allocations;
void* __libc_malloc(size_t size);
void* malloc(size_t size) { return allocations++, __libc_malloc(size); }

static bool write_twice(const tenure_gate_ref* gate) {
  tenure_permit plain, bound;
  tenure_borrow borrow;
  tenure_gate_enter(gate, &plain);
  tenure_gate_enter_class(gate, TENURE_WRITE_CLASS_DEFERRABLE, &bound);
  tenure_permit_bind(&bound);
  tenure_gate_borrow_bound(gate, TENURE_BORROW_FOR_CLIENT_WRITE, &borrow);
  tenure_borrow_precommit(&borrow);
  tenure_borrow_written(&borrow, 1);
  return tenure_permit_finish(&plain) == TENURE_VERDICT_HELD &&
         tenure_permit_finish(&bound) == TENURE_VERDICT_HELD;
}

/* Kills the process at this thread's next system call. Some machines read the clock with one. */
static void forbid_system_calls(void) {
  struct sock_filter rules[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_clock_gettime, 2, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_exit_group, 1, 0),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  const struct sock_fprog program = {sizeof rules / sizeof rules[0], rules};
  CHECK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) == 0);
}

int main(void) {
  const tenure_node node = open_node(NULL);
  tenure_gate gate;
  const tenure_gate_ref* ref;
  uint64_t epoch;
  OK(tenure_gate_open(node, text("writes"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_gate_hold(gate, text("lease"), 60000, NO_BYTES, err));
  OK(tenure_gate_wait(gate, wait_limit_ms(), &epoch, err));
  CHECK(write_twice(ref) && allocations != 0);

  allocations = 0;
  forbid_system_calls();
  for (int i = 0; i < 10000; i++)
    if (!write_twice(ref)) _exit(2);
  _exit(allocations == 0 ? 0 : 3);
}
