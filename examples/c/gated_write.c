/* A write that is acknowledged only while this node holds the lease. The lease elects the
 * leader of an indexer, which has no replicated data. Do not elect a database's primary this way,
 * because a replica that lacks writes can win; see docs/guides/gate-your-database.md.
 *
 * cc gated_write.c -ltenure && ./a.out */
#include <stdio.h>
#include <tenure.h>

static int failed(const tenure_error* err) {
  fprintf(stderr, "%s\n", err->message);
  return 1;
}

int main(void) {
  tenure_bytes name = {"writes", 6}, lease_key = {"indexer/leader", 14};
  tenure_node node;
  tenure_gate gate;
  const tenure_gate_ref* ref;
  tenure_permit permit;
  tenure_error err;

  if (tenure_node_open(NULL, &node, &err) != TENURE_OK) return failed(&err);
  if (tenure_gate_open(node, name, NULL, &gate, &err) != TENURE_OK) return failed(&err);
  if (tenure_gate_ref_of(gate, &ref, &err) != TENURE_OK) return failed(&err);
  /* Campaign for the lease. In a cluster, at most one node holds it at a time. */
  if (tenure_gate_hold(gate, lease_key, 10000, (tenure_bytes){NULL, 0}, &err) != TENURE_OK)
    return failed(&err);

  if (tenure_gate_wait(gate, 10000, NULL, &err) != TENURE_OK) return failed(&err);

  if (tenure_gate_enter(ref, &permit) != TENURE_REASON_NONE) return 1; /* not the leader */
  printf("write x=1\n"); /* the storage engine stores permit.epoch with the write */
  if (tenure_permit_finish(&permit) == TENURE_VERDICT_HELD) printf("acknowledged\n");

  /* A successor need not wait for the lease to expire. */
  tenure_gate_resign(gate, (tenure_bytes){NULL, 0}, 1000, NULL);
  tenure_gate_free(gate);
  tenure_node_close(node, 1000, NULL);
  tenure_node_free(node);
  return 0;
}
