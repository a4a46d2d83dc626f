/* Makes empty writes through an open gate. test_instructions.py counts the instructions in
 * measured(). Usage: guarded_write WRITES */
#include "common.h"

/* Not static or inlined, so that callgrind can find it by name. */
void measured(const tenure_gate_ref* gate, unsigned long count);
__attribute__((noinline)) void measured(const tenure_gate_ref* gate, unsigned long count) {
  while (count-- != 0) {
    tenure_permit permit;
    CHECK(tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE);
    CHECK(tenure_permit_finish(&permit) == TENURE_VERDICT_HELD);
  }
}

int main(int argc, char** argv) {
  const unsigned long count = strtoul(argc > 1 ? argv[1] : "1", NULL, 10);
  tenure_heartbeat heartbeat = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply reply = TENURE_HEARTBEAT_REPLY_INIT;
  const tenure_gate_ref* ref;
  tenure_permit permit;
  tenure_node node;
  tenure_gate gate;
  OK(tenure_node_open(configured("gate.refresh_window_ms = 10000"), &node, err));
  OK(tenure_gate_open(node, text("writes"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_gate_next_nonce(gate, &heartbeat.nonce, err));
  heartbeat.epoch = 1;
  heartbeat.ttl_ms = 300000;
  OK(tenure_gate_heartbeat(gate, &heartbeat, &reply, err));
  /* A thread's first write claims its counters. */
  CHECK(tenure_gate_enter(ref, &permit) == TENURE_REASON_NONE);
  tenure_permit_leave(&permit);
  measured(ref, count);
  OK(tenure_node_close(node, 0, err));
  tenure_node_free(node);
  return 0;
}
