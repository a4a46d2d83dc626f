/* Makes empty writes through a gate. test_instructions.py counts the instructions in measured().
 * Usage: guarded_write WRITES MODE leased|unleased */
#include "common.h"

/* Not static or inlined, so that callgrind can find it by name. */
unsigned long measured(const tenure_gate_ref* gate, unsigned long count);
__attribute__((noinline)) unsigned long measured(const tenure_gate_ref* gate, unsigned long count) {
  unsigned long rejected = 0;
  while (count-- != 0) {
    tenure_permit permit;
    if (tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE) {
      CHECK(tenure_permit_finish(&permit) == TENURE_VERDICT_HELD);
    } else {
      rejected++;
    }
  }
  return rejected;
}

int main(int argc, char** argv) {
  CHECK(argc == 4);
  const unsigned long count = strtoul(argv[1], NULL, 10);
  const bool is_leased = strcmp(argv[3], "leased") == 0;
  const bool is_open = is_leased || strcmp(argv[2], "block-write") != 0;
  tenure_heartbeat heartbeat = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply reply = TENURE_HEARTBEAT_REPLY_INIT;
  const tenure_gate_ref* ref;
  tenure_permit permit;
  tenure_node node;
  tenure_gate gate;
  OK(tenure_node_open(configured("gate.refresh_window_ms = 10000\ngate.mode = %s", argv[2]), &node,
                      err));
  OK(tenure_gate_open(node, text("writes"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_gate_next_nonce(gate, &heartbeat.nonce, err));
  heartbeat.epoch = 1;
  heartbeat.ttl_ms = 300000;
  if (is_leased) OK(tenure_gate_heartbeat(gate, &heartbeat, &reply, err));
  /* A thread's first write claims its counters. */
  CHECK((tenure_gate_enter(ref, &permit) == TENURE_REASON_NONE) == is_open);
  tenure_permit_leave(&permit);
  CHECK(measured(ref, count) == (is_open ? 0 : count));
  OK(tenure_node_close(node, 0, err));
  tenure_node_free(node);
  return 0;
}
