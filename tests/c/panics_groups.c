/* Like panics.c, for the functions of tenure/groups.h. Requires the `inject` feature. */
#include "common.h"

#define POISONS(call)                                                              \
  do {                                                                             \
    const tenure_node node = open_node(NULL);                                      \
    tenure_test_inject(1, 0);                                                      \
    CHECK_STATUS(TENURE_ERR_PANIC, call);                                          \
    tenure_test_inject(0, 0);                                                      \
    CHECK_STATUS(TENURE_ERR_POISONED, tenure_groups_list(node, &json, NULL, err)); \
    OK(tenure_node_close(node, TENURE_FOREVER, err));                              \
    tenure_node_free(node);                                                        \
  } while (0)

int main(void) {
  const tenure_bytes g = text("g"), a = text("a");
  const tenure_pair size = {text("size"), text("1")};
  const tenure_group_spec spec = TENURE_GROUP_SPEC_INIT;
  char* json;
  POISONS(tenure_groups_create(node, &spec, err));
  POISONS(tenure_groups_alter(node, g, &size, 1, err));
  POISONS(tenure_groups_drop(node, g, 0, err));
  POISONS(tenure_groups_pause(node, g, err));
  POISONS(tenure_groups_resume(node, g, err));
  POISONS(tenure_groups_confirm(node, err));
  POISONS(tenure_groups_add(node, g, a, NO_BYTES, 0, NULL, err));
  POISONS(tenure_groups_remove(node, g, a, NULL, err));
  POISONS(tenure_groups_wait(node, 1, 0, err));
  POISONS(tenure_groups_switchover(node, g, a, 0, 0, &json, NULL, err));
  POISONS(tenure_groups_failover(node, g, a, 0, 0, &json, NULL, err));
  POISONS(tenure_groups_accept_loss(node, g, a, 0, 0, &json, NULL, err));
  POISONS(tenure_groups_status(node, g, &json, NULL, err));
  POISONS(tenure_groups_history(node, g, 5, &json, NULL, err));
  POISONS(tenure_groups_list(node, &json, NULL, err));
  POISONS(tenure_groups_watch(node, g, NULL, NULL, NULL, err));
  POISONS(tenure_servers_evacuate(node, a, err));
  POISONS(tenure_servers_restore(node, a, err));
  POISONS(tenure_servers_decommission(node, &a, 1, err));
  POISONS(tenure_servers_wait(node, a, 0, err));
  POISONS(tenure_servers_list(node, &json, NULL, err));
  return 0;
}
