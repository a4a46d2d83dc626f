/* Like panics.c, for the replica functions. Requires the `inject` feature. */
#include "idle_host.h"

#define POISONS(call)                                                \
  do {                                                               \
    node = open_node(NULL);                                          \
    OK(tenure_replica_open(node, text("db"), &host, NULL, &r, err)); \
    tenure_test_inject(1, 0);                                        \
    CHECK_STATUS(TENURE_ERR_PANIC, call);                            \
    tenure_test_inject(0, 0);                                        \
    CHECK_STATUS(TENURE_ERR_POISONED, tenure_replica_start(r, err)); \
    tenure_replica_free(r);                                          \
    OK(tenure_node_close(node, TENURE_FOREVER, err));                \
    tenure_node_free(node);                                          \
  } while (0)

int main(void) {
  const tenure_replica_host host = idle_host();
  const tenure_log_position start = {0, 0};
  const tenure_gate_ref* gate;
  tenure_location* primary;
  tenure_node node;
  tenure_replica r, other;
  char* json;
  POISONS(tenure_replica_open(node, text("db"), &host, NULL, &other, err));
  POISONS(tenure_replica_start(r, err));
  POISONS(tenure_replica_role_of(r, NULL, err));
  POISONS(tenure_replica_peers(r, NULL, NULL, err));
  POISONS(tenure_replica_gate(r, &gate, err));
  POISONS(tenure_replica_primary(r, &primary, err));
  POISONS(tenure_replica_status(r, &json, NULL, err));
  POISONS(tenure_replica_wait_registered(r, 0, err));
  POISONS(tenure_replica_resign(r, NO_BYTES, 0, NULL, NULL, err));
  POISONS(tenure_replica_report_unhealthy(r, text("full"), err));
  POISONS(tenure_replica_report_healthy(r, err));
  POISONS(tenure_replica_report_link(r, true, err));
  POISONS(tenure_replica_set_priority(r, 1, err));
  POISONS(tenure_replica_set_persistence(r, text("none"), err));
  POISONS(tenure_replica_confirmed(r, 1, start, err));
  POISONS(tenure_replica_close(r, 0, err));

  /* After a panic in its free function, a handle remains usable and can be freed again. */
  node = open_node(NULL);
  OK(tenure_replica_open(node, text("db"), &host, NULL, &r, err));
  tenure_test_inject(1, 0);
  tenure_replica_free(r);
  tenure_test_inject(0, 0);
  OK(tenure_replica_start(r, err));
  tenure_replica_free(r);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
