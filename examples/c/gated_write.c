/* A write that is acknowledged only while this node holds the lease.
 *
 * cc gated_write.c -ltenure && ./a.out */
#include <stdio.h>
#include <tenure.h>
#include <tenure/permit.h>

static int failed(const tenure_error *err) {
  fprintf(stderr, "%s\n", err->message);
  return 1;
}

int main(void) {
  tenure_bytes office = {"primary", 7};
  tenure_node node;
  tenure_gate gate;
  const tenure_gate_cell *cell;
  tenure_gate_permit permit;
  tenure_error err;

  if (tenure_node_open(NULL, &node, &err) != TENURE_OK) return failed(&err);
  if (tenure_gate_open(node, office, NULL, &gate, &err) != TENURE_OK) return failed(&err);
  if (tenure_gate_cell_of(gate, &cell, &err) != TENURE_OK) return failed(&err);
  /* Campaigns for the office. In a cluster one node has it at a time. */
  if (tenure_gate_hold(gate, office, 10000, (tenure_bytes){NULL, 0}, &err) != TENURE_OK)
    return failed(&err);

  if (tenure_gate_wait(gate, 10000, NULL, &err) != TENURE_OK) return failed(&err);

  if (tenure_gate_enter(cell, &permit) != TENURE_REASON_NONE) return 1; /* not the primary */
  printf("write x=1\n"); /* the storage takes the write, with permit.epoch beside it */
  if (tenure_gate_finish(&permit) == TENURE_VERDICT_HELD) printf("acknowledged\n");

  tenure_gate_resign(gate, 1000, NULL); /* the next node is in office at once */
  tenure_gate_free(gate);
  tenure_node_close(node, 1000, NULL);
  tenure_node_free(node);
  return 0;
}
