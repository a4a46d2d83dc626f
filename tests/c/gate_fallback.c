/* The gate on a kernel without membarrier, simulated with seccomp. Writers fall back to memory
 * fences, and a drain must still wait for every write. */
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "common.h"
#include "drain_race.h"

int main(void) {
  struct sock_filter rules[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_membarrier, 0, 1),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  const struct sock_fprog program = {sizeof rules / sizeof rules[0], rules};
  CHECK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) == 0);
  CHECK(syscall(SYS_membarrier, 0, 0, 0) == -1 && errno == ENOSYS);

  tenure_node node = open_node(NULL);
  tenure_gate gate;
  OK(tenure_gate_open(node, text("master"), NULL, &gate, err));
  CHECK(strstr(status_of(gate)->json.ptr, "\"barrier\":\"fence\"") != NULL);

  race_writers_with_drains(gate, 50);
  tenure_gate_free(gate);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
