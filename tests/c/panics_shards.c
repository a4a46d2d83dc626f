/* Like panics.c, for the shard functions. Requires the `inject` feature. */
#include "common.h"

#define POISONS(call)                                                                         \
  do {                                                                                        \
    node = open_node(NULL);                                                                   \
    OK(tenure_shards_open(node, NULL, NULL, &s, err));                                        \
    tenure_test_inject(1, 0);                                                                 \
    CHECK_STATUS(TENURE_ERR_PANIC, call);                                                     \
    tenure_test_inject(0, 0);                                                                 \
    CHECK_STATUS(TENURE_ERR_POISONED, tenure_shards_locate(s, 0, fresh(&buf), &needed, err)); \
    tenure_shards_free(s);                                                                    \
    OK(tenure_node_close(node, TENURE_FOREVER, err));                                         \
    tenure_node_free(node);                                                                   \
  } while (0)

int main(void) {
  const tenure_bytes empty = {NULL, 0};
  tenure_shard_command define = TENURE_SHARD_COMMAND_INIT;
  define.action = TENURE_SHARD_ACTION_DEFINE, define.count = 16;
  tenure_node node;
  tenure_shards s, other;
  const struct tenure_routes *routes;
  const struct tenure_gate_cell *cell;
  tenure_read read = {0, 0};
  int32_t decision;
  uint64_t id;
  size_t needed;
  static char *buf;
  POISONS(tenure_shards_open(node, NULL, NULL, &other, err));
  POISONS(tenure_shards_close(s, 0, err));
  POISONS(tenure_shards_routes(s, &routes, err));
  POISONS(tenure_shards_gate(s, text("g1"), &cell, err));
  POISONS(tenure_shards_execute(s, &define, &id, err));
  POISONS(tenure_shards_plan(s, NULL, fresh(&buf), &needed, err));
  POISONS(tenure_shards_wait(s, 1, 0, err));
  POISONS(tenure_shards_wait_node(s, text("a"), 0, err));
  POISONS(tenure_shards_ranges(s, fresh(&buf), &needed, err));
  POISONS(tenure_shards_route(s, 0, fresh(&buf), &needed, err));
  POISONS(tenure_shards_groups(s, fresh(&buf), &needed, err));
  POISONS(tenure_shards_nodes(s, fresh(&buf), &needed, err));
  POISONS(tenure_shards_migrations(s, fresh(&buf), &needed, err));
  POISONS(tenure_shards_explain(s, empty, 0, fresh(&buf), &needed, err));
  POISONS(tenure_shards_locate(s, 0, fresh(&buf), &needed, err));
  POISONS(tenure_shards_acks(s, text("g1"), NULL, &needed, err));
  POISONS(tenure_shards_may_copy(s, 1, 1, err));
  POISONS(tenure_shards_begin_read(s, text("strong"), &read, err));
  POISONS(tenure_shards_may_read(s, read, 0, 0, &decision, &id, err));
  POISONS(tenure_shards_read_index_request(s, text("a"), fresh(&buf), &needed, err));
  POISONS(tenure_shards_read_index_respond(s, empty, fresh(&buf), &needed, err));
  POISONS(tenure_shards_read_index_receive(s, empty, err));
  POISONS(tenure_shards_closed_time(s, text("g1"), &id, err));

  /* After a panic in its free function, a handle remains usable and can be freed again. */
  node = open_node(NULL);
  OK(tenure_shards_open(node, NULL, NULL, &s, err));
  tenure_test_inject(1, 0);
  tenure_shards_free(s);
  tenure_test_inject(0, 0);
  OK(tenure_shards_execute(s, &define, &id, err));
  tenure_shards_free(s);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
