/* Like panics.c, for the shard functions. Requires the `inject` feature. */
#include "migration.h"

#define POISONS(call)                                                              \
  do {                                                                             \
    node = open_node(NULL);                                                        \
    OK(tenure_shards_open(node, NULL, NULL, &s, err));                             \
    tenure_test_inject(1, 0);                                                      \
    CHECK_STATUS(TENURE_ERR_PANIC, call);                                          \
    tenure_test_inject(0, 0);                                                      \
    CHECK_STATUS(TENURE_ERR_POISONED, tenure_shards_locate(s, 0, &location, err)); \
    tenure_shards_free(s);                                                         \
    OK(tenure_node_close(node, TENURE_FOREVER, err));                              \
    tenure_node_free(node);                                                        \
  } while (0)

static void store_verdict(void* user, int32_t verdict) { *(int32_t*)user = verdict; }

int main(void) {
  const tenure_bytes empty = {NULL, 0}, g1 = text("g1");
  tenure_node node;
  tenure_shards s, other;
  const struct tenure_routes* routes;
  const tenure_gate_ref* gate;
  tenure_read read = {0, 0};
  const tenure_log_position start = {0, 0};
  tenure_permit permit = {0};
  tenure_permit copy;
  tenure_location* location;
  tenure_routing* routing;
  int32_t decision;
  uint64_t id;
  size_t needed;
  static char* buf;
  POISONS(tenure_shards_open(node, NULL, NULL, &other, err));
  POISONS(tenure_shards_close(s, 0, err));
  POISONS(tenure_shards_routes(s, &routes, err));
  POISONS(tenure_shards_gate(s, text("g1"), &gate, err));
  POISONS(tenure_shards_define(s, 16, (tenure_bytes){0}, 0, err));
  POISONS(tenure_shards_migrate(s, text("0"), g1, NULL, NULL, err));
  POISONS(tenure_shards_abort(s, 1, err));
  POISONS(tenure_shards_wait(s, 1, 0, err));
  POISONS(tenure_shards_balance(s, TENURE_BALANCE_MODE_ON, err));
  POISONS(tenure_shards_assign(s, text("0"), g1, err));
  POISONS(tenure_shards_plan(s, false, NULL, 0, fresh(&buf), &needed, err));
  POISONS(tenure_shards_explain(s, empty, fresh(&buf), &needed, err));
  POISONS(tenure_shards_explain_migration(s, 1, fresh(&buf), &needed, err));
  POISONS(tenure_shards_ranges(s, fresh(&buf), &needed, err));
  POISONS(tenure_shards_migrations(s, fresh(&buf), &needed, err));
  POISONS(tenure_shards_role_of(s, g1, &decision, err));
  POISONS(tenure_shards_peers(s, g1, NULL, &needed, err));
  POISONS(tenure_shards_start(s, err));
  POISONS(tenure_shards_resign(s, text("g1"), empty, 0, NULL, NULL, err));
  POISONS(tenure_shards_locate(s, 0, &location, err));
  POISONS(tenure_shards_redirect(s, 0, &location, err));
  POISONS(tenure_shards_routing(s, &routing, err));
  POISONS(tenure_shards_routing_version(s, &id, err));
  POISONS(tenure_shards_wait_routing(s, 0, 0, &id, err));
  POISONS(tenure_shards_report_unhealthy(s, text("full"), err));
  POISONS(tenure_shards_report_healthy(s, err));
  POISONS(tenure_shards_set_persistence(s, text("none"), err));
  POISONS(tenure_shards_report_link(s, g1, true, err));
  POISONS(tenure_shards_confirmed(s, text("g1"), 1, start, err));
  POISONS(tenure_shards_enter_all(s, text("g1"), &permit, &decision, err));
  POISONS(tenure_shards_enter_copy(s, 1, 1, 0, &copy, NULL, err));
  POISONS(tenure_shards_begin_read(s, text("strong"), &read, err));
  POISONS(tenure_shards_may_read(s, read, 0, start, &decision, NULL, err));
  POISONS(tenure_shards_read_index_request(s, text("a"), fresh(&buf), &needed, err));
  POISONS(tenure_shards_read_index_respond(s, empty, fresh(&buf), &needed, err));
  POISONS(tenure_shards_read_index_receive(s, empty, err));
  POISONS(tenure_shards_closed_time(s, text("g1"), &id, err));

  /* A panic while a permit ends poisons its node, and the write is uncertain. */
  for (int i = 0; i < 3; i++) {
    int32_t verdict = TENURE_VERDICT_HELD;
    node = open_migrating_node(&s, &copy);
    OK(tenure_shards_gate(s, text("2"), &gate, err));
    WAIT_UNTIL(tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE);
    tenure_test_inject(1, 0);
    if (i == 0) verdict = tenure_permit_finish_at(&permit, 1, 0);
    if (i == 1) tenure_permit_finish_async(&permit, 1, true, 0, store_verdict, &verdict);
    if (i == 2) verdict = tenure_permit_finish_at(&copy, 1, 0);
    tenure_test_inject(0, 0);
    CHECK(verdict == TENURE_VERDICT_UNCERTAIN);
    CHECK_STATUS(TENURE_ERR_POISONED, tenure_shards_locate(s, 0, &location, err));
    tenure_permit_leave(&permit);
    tenure_permit_leave(&copy);
    tenure_shards_free(s);
    OK(tenure_node_close(node, TENURE_FOREVER, err));
    tenure_node_free(node);
  }

  /* After a panic in its free function, a handle remains usable and can be freed again. */
  node = open_node(NULL);
  OK(tenure_shards_open(node, NULL, NULL, &s, err));
  tenure_test_inject(1, 0);
  tenure_shards_free(s);
  tenure_test_inject(0, 0);
  OK(tenure_shards_define(s, 16, (tenure_bytes){0}, 0, err));
  tenure_shards_free(s);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
