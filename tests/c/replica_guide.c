/* Runs the C host of docs/reference/replica-hosts.md as the only replica of a group.
 * tests/python/docs/test_docs.py extracts the snippet. */
#include "common.h"

/* The fake database is one atomic epoch: its log holds only promotion records, one per epoch. */
static uint64_t last_epoch(void* db) { return __atomic_load_n((uint64_t*)db, __ATOMIC_SEQ_CST); }

static bool db_is_empty(void* db) { return last_epoch(db) == 0; }
static bool db_is_applying(void* db) { return false; }
static void db_detach(void* db) {}
static void db_replicate_from(void* db, tenure_bytes address, uint64_t replica_id) {}

static void db_end_of_log(void* db, uint64_t* epoch, uint64_t* offset) {
  *epoch = *offset = last_epoch(db);
}

static void db_start_epoch(void* db, uint64_t epoch) {
  __atomic_store_n((uint64_t*)db, epoch, __ATOMIC_SEQ_CST);
}

#include "snippet_0.inc"

int main(void) {
  const tenure_node node = open_node("node_id", "a", NULL);
  const tenure_bytes name = text("a");
  tenure_group_spec group = TENURE_GROUP_SPEC_INIT;
  tenure_replica replica;
  const tenure_gate_ref* gate;
  uint64_t db = 0;
  OK(join(node, &db, &replica, err));
  OK(tenure_replica_gate(replica, &gate, err));
  group.name = text("orders"), group.replicas = &name, group.replica_count = 1;
  WAIT_UNTIL(tenure_groups_create(node, &group, NULL) == TENURE_OK);
  WAIT_UNTIL(!db_is_empty(&db));
  /* The gate opens only if `position` reports the new epoch. */
  WAIT_UNTIL(tenure_gate_check(gate, NULL) == TENURE_REASON_NONE);
  tenure_replica_free(replica);
  tenure_node_free(node);
}
