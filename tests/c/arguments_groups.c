/* Like arguments.c, for the functions of tenure/groups.h: each bad argument returns its typed
 * error, and no output is written. */
#include "idle_host.h"

static struct {
  uint64_t id;
  char* text;
  size_t length;
} o, canary;

#define REJECTED(want, call)                   \
  do {                                         \
    CHECK_STATUS(want, call);                  \
    CHECK(memcmp(&o, &canary, sizeof o) == 0); \
  } while (0)
#define INVALID(call) REJECTED(TENURE_ERR_INVALID_ARGUMENT, call)

static void ignore(void* user, const tenure_group_change* const* changes, size_t count) {
  (void)user, (void)changes, (void)count;
}

int main(void) {
  const tenure_bytes g = text("g"), a = text("a");
  const tenure_pair size = {text("size"), text("1")};
  const tenure_bytes bad[] = {{NULL, 5}, {"x", SIZE_MAX}, {"\xff\xfe", 2}, {"", 0}};
  const uint32_t unknown_flag = 2;
  const tenure_replica_host host = idle_host();
  const tenure_node node = open_node("node_id", "a", NULL);
  tenure_group_spec spec = TENURE_GROUP_SPEC_INIT;
  tenure_replica replica;
  memset(&canary, 0x5a, sizeof canary);
  memset(&o, 0x5a, sizeof o);

  /* The group and its server exist, so that each call below has only one bad argument. */
  spec.name = g, spec.replicas = &a, spec.replica_count = 1;
  OK(tenure_replica_open(node, g, &host, NULL, &replica, err));
  OK(tenure_replica_start(replica, err));
  WAIT_UNTIL(tenure_groups_create(node, &spec, NULL) == TENURE_OK);

  const uint64_t ids[] = {0, UINT64_MAX, node.id ^ 1, node.id ^ (UINT64_C(1) << 32), replica.id};
  for (size_t i = 0; i < sizeof ids / sizeof ids[0]; i++) {
    const tenure_node n = {ids[i]};
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_create(n, &spec, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_alter(n, g, &size, 1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_drop(n, g, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_pause(n, g, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_resume(n, g, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_confirm(n, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_watch(n, g, ignore, NULL, &o.id, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_add(n, g, a, NO_BYTES, 0, &o.id, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_remove(n, g, a, &o.id, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_wait(n, 1, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_switchover(n, g, a, 0, 0, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_failover(n, g, a, 0, 0, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_accept_loss(n, g, a, 0, 0, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_status(n, g, &o.text, &o.length, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_history(n, g, 5, &o.text, &o.length, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_groups_list(n, &o.text, &o.length, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_servers_evacuate(n, a, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_servers_restore(n, a, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_servers_decommission(n, &a, 1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_servers_wait(n, a, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_servers_list(n, &o.text, &o.length, err));
  }
  for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
    const tenure_pair bad_name = {bad[i], size.value}, bad_value = {size.name, bad[i]};
    INVALID(tenure_groups_alter(node, g, &bad_name, 1, err));
    INVALID(tenure_groups_alter(node, g, &bad_value, 1, err));
    INVALID(tenure_groups_alter(node, bad[i], &size, 1, err));
    INVALID(tenure_groups_drop(node, bad[i], 0, err));
    INVALID(tenure_groups_pause(node, bad[i], err));
    if (bad[i].len != 0) INVALID(tenure_groups_watch(node, bad[i], ignore, NULL, &o.id, err));
    INVALID(tenure_groups_resume(node, bad[i], err));
    INVALID(tenure_groups_add(node, bad[i], a, NO_BYTES, 0, &o.id, err));
    INVALID(tenure_groups_add(node, g, bad[i], NO_BYTES, 0, &o.id, err));
    INVALID(tenure_groups_remove(node, bad[i], a, &o.id, err));
    INVALID(tenure_groups_remove(node, g, bad[i], &o.id, err));
    INVALID(tenure_groups_switchover(node, bad[i], a, 0, 0, &o.text, &o.length, err));
    INVALID(tenure_groups_failover(node, bad[i], a, 0, 0, &o.text, &o.length, err));
    INVALID(tenure_groups_switchover(node, g, bad[i], 0, 0, &o.text, &o.length, err));
    INVALID(tenure_groups_failover(node, g, bad[i], 0, 0, &o.text, &o.length, err));
    INVALID(tenure_groups_accept_loss(node, bad[i], a, 0, 0, &o.text, &o.length, err));
    INVALID(tenure_groups_accept_loss(node, g, bad[i], 0, 0, &o.text, &o.length, err));
    INVALID(tenure_groups_status(node, bad[i], &o.text, &o.length, err));
    INVALID(tenure_groups_history(node, bad[i], 5, &o.text, &o.length, err));
    INVALID(tenure_servers_evacuate(node, bad[i], err));
    INVALID(tenure_servers_restore(node, bad[i], err));
    INVALID(tenure_servers_decommission(node, &bad[i], 1, err));
    INVALID(tenure_servers_wait(node, bad[i], 0, err));
    INVALID(tenure_groups_add(node, g, a, bad[i], 0, &o.id, err));
  }
  const tenure_pair twice[] = {size, size}, fixed = {text("mode"), text("sync")};
  INVALID(tenure_groups_create(node, NULL, err));
  INVALID(tenure_groups_watch(node, g, NULL, NULL, &o.id, err));
  INVALID(tenure_groups_alter(node, g, twice, 2, err));
  INVALID(tenure_groups_alter(node, g, &fixed, 1, err));
  INVALID(tenure_groups_alter(node, g, NULL, 0, err));
  INVALID(tenure_groups_add(node, g, a, NO_BYTES, 0, (uint64_t*)((char*)&o.id + 1), err));
  INVALID(tenure_groups_drop(node, g, unknown_flag, err));
  INVALID(tenure_groups_add(node, g, a, NO_BYTES, unknown_flag, &o.id, err));
  INVALID(tenure_groups_switchover(node, g, a, unknown_flag, 0, &o.text, &o.length, err));
  INVALID(tenure_groups_failover(node, g, a, unknown_flag, 0, &o.text, &o.length, err));
  INVALID(tenure_groups_accept_loss(node, g, a, unknown_flag, 0, &o.text, &o.length, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_groups_wait(node, 99, 0, err));
  INVALID(tenure_groups_status(node, g, NULL, &o.length, err));
  INVALID(tenure_groups_history(node, g, 5, NULL, &o.length, err));
  INVALID(tenure_groups_list(node, NULL, &o.length, err));
  INVALID(tenure_servers_decommission(node, NULL, 1, err));
  INVALID(tenure_servers_list(node, NULL, &o.length, err));

  OK(tenure_groups_drop(node, g, TENURE_GROUPS_FORCE, err));
  char* history = NULL;
  OK(tenure_groups_history(node, g, 50, &history, NULL, err));
  CHECK(strstr(history, "ran: group drop") != NULL);
  tenure_free(history);
  for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
    const tenure_pair bad_value = {size.name, bad[i]};
    for (int field = 0; field < 4; field++) {
      tenure_group_spec wrong = spec;
      if (field == 0) wrong.name = bad[i];
      if (field == 1) wrong.replicas = &bad[i];
      if (field == 2) wrong.primary = bad[i];
      if (field == 3) wrong.settings = &bad_value, wrong.setting_count = 1;
      INVALID(tenure_groups_create(node, &wrong, err));
    }
  }
  for (int i = 0; i < 4; i++) {
    tenure_group_spec wrong = spec;
    if (i == 0) wrong.struct_size = 8;
    if (i == 1) wrong.flags = unknown_flag;
    if (i == 2) wrong.replicas = NULL;
    if (i == 3) wrong.setting_count = 1;
    INVALID(tenure_groups_create(node, &wrong, err));
  }

  tenure_replica_free(replica);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  REJECTED(TENURE_ERR_CLOSED, tenure_groups_list(node, &o.text, &o.length, err));
  tenure_node_free(node);
  return 0;
}
