/* Every function of tenure/groups.h, on four servers in one process, with default settings.
 * Usage: groups DIRECTORY ADDRESS */
#include "common.h"

/* With the default lease TTL, a slow machine can cause an election at any time. */
#define EVENTUALLY(call) WAIT_UNTIL((call) == TENURE_OK)

/* A server's log holds only promotion records, and is replicated at once. */
typedef struct server {
  const char *name;
  tenure_node node;
  tenure_replica replica;
  uint64_t epoch;
} server;

static server a = {.name = "a"}, b = {.name = "b"}, c = {.name = "c"}, d = {.name = "d"};
static const tenure_bytes db = {"db", 2};
static const char *address;
static tenure_node admin;
static char *result;

static int32_t position(void *user, tenure_bytes group, tenure_position *out, tenure_error *err) {
  (void)group, (void)err;
  out->epoch = out->offset = __atomic_load_n((uint64_t *)user, __ATOMIC_SEQ_CST);
  out->kind = out->epoch != 0 ? TENURE_POSITION_KIND_AT : TENURE_POSITION_KIND_EMPTY;
  return TENURE_OK;
}

static int32_t promote(void *user, tenure_bytes group, uint64_t epoch, tenure_error *err) {
  (void)group, (void)err;
  __atomic_store_n((uint64_t *)user, epoch, __ATOMIC_SEQ_CST);
  return TENURE_OK;
}

static int32_t follow(void *user, tenure_bytes group, const tenure_upstream *primary,
                      uint64_t epoch, tenure_error *err) {
  (void)group, (void)err;
  if (primary != NULL) __atomic_store_n((uint64_t *)user, epoch, __ATOMIC_SEQ_CST);
  return TENURE_OK;
}

static bool is_registered(const server *s) {
  char field[16];
  snprintf(field, sizeof field, "\"name\":\"%s\"", s->name);
  OK(tenure_servers_list(admin, fresh(&result), NULL, err));
  return strstr(result, field) != NULL;
}

static void start(server *s) {
  tenure_replica_host host = TENURE_REPLICA_HOST_INIT;
  tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
  host.modes = TENURE_REPLICATION_MODE_ASYNC, host.user = &s->epoch;
  host.position = position, host.follow = follow, host.promote = promote;
  opts.address = text(s->name);
  OK(tenure_connect(text(address), configured("node_id = %s", s->name), &s->node, err));
  OK(tenure_node_wait_ready(s->node, wait_limit_ms(), err));
  OK(tenure_replica_open(s->node, db, &host, &opts, &s->replica, err));
  OK(tenure_replica_start(s->replica, err));
  WAIT_UNTIL(is_registered(s));
}

static void crash(server *s) {
  tenure_replica_free(s->replica);
  OK(tenure_node_close(s->node, wait_limit_ms(), err));
  tenure_node_free(s->node);
}

static bool reports(const char *expected) {
  OK(tenure_groups_status(admin, db, fresh(&result), NULL, err));
  return strstr(result, expected) != NULL;
}

static int32_t role_of(const server *s) {
  int32_t role;
  OK(tenure_replica_role_of(s->replica, &role, err));
  return role;
}

static bool has_only_peer(const server *s, const char *name) {
  static tenure_route_replica *peers;
  size_t count;
  OK(tenure_replica_peers(s->replica, fresh(&peers), &count, err));
  return count == 1 && equals(peers->node, name) && equals(peers->address, name) && peers->in_sync;
}

static void create_and_alter(void) {
  const tenure_bytes names[] = {text("a"), text("b")};
  const tenure_pair sync = {text("mode"), text("sync")}, lag = {text("lag_limit_ms"), text("6000")};
  tenure_group_spec spec = TENURE_GROUP_SPEC_INIT;
  tenure_error error;
  spec.name = db, spec.replicas = names, spec.replica_count = 2, spec.primary = text("a");
  /* A mode that the hosts do not support is rejected, and is not the default. */
  spec.settings = &sync, spec.setting_count = 1;
  CHECK(tenure_groups_create(admin, &spec, &error) == TENURE_ERR_INVALID_ARGUMENT);
  CHECK(strstr(error.message, "sync") && role_of(&a) == TENURE_REPLICA_ROLE_UNASSIGNED);
  spec.setting_count = 0;
  OK(tenure_groups_create(admin, &spec, err));
  CHECK(reports("\"mode\":\"async\""));
  /* A corrected primary is not mistaken for a retry. */
  OK(tenure_groups_create(admin, &spec, err));
  spec.primary = text("b");
  CHECK_STATUS(TENURE_ERR_MISUSE, tenure_groups_create(admin, &spec, err));

  OK(tenure_groups_alter(admin, db, &lag, 1, err));
  CHECK(reports("\"lag_limit_ms\":6000"));
  WAIT_UNTIL(has_only_peer(&a, "b") && reports("\"problems\":[]"));
}

static void change_the_membership(void) {
  uint64_t id;
  OK(tenure_groups_add(admin, db, text("c"), NO_BYTES, &id, err));
  OK(tenure_groups_wait(admin, id, wait_limit_ms(), err));
  OK(tenure_groups_add(admin, db, text("c"), NO_BYTES, &id, err));
  CHECK(id == 0);
  OK(tenure_groups_wait(admin, id, 0, err));
  /* An empty name turns a replacement into neither a removal nor an addition. */
  const int32_t invalid = TENURE_ERR_INVALID_ARGUMENT;
  CHECK_STATUS(invalid, tenure_groups_add(admin, db, text(""), text("c"), &id, err));
  CHECK_STATUS(invalid, tenure_groups_add(admin, db, NO_BYTES, text("c"), &id, err));
  CHECK_STATUS(invalid, tenure_groups_add(admin, db, text("d"), text(""), &id, err));
  CHECK(reports("\"node\":\"c\"") && !reports("\"node\":\"d\""));
  OK(tenure_groups_add(admin, db, text("d"), text("c"), &id, err));
  OK(tenure_groups_wait(admin, id, wait_limit_ms(), err));
  CHECK(!reports("\"node\":\"c\"") && reports("\"node\":\"d\""));
  OK(tenure_groups_remove(admin, db, text("d"), &id, err));
  OK(tenure_groups_wait(admin, id, wait_limit_ms(), err));
  CHECK(!reports("\"node\":\"d\""));
}

static void maintain_servers(void) {
  const tenure_bytes unused[] = {text("c"), text("d")}, needed = text("b");
  const uint64_t limit = wait_limit_ms();
  EVENTUALLY(tenure_groups_switchover(admin, db, needed, limit, fresh(&result), NULL, NULL));
  CHECK(strcmp(result, "b") == 0);
  OK(tenure_servers_evacuate(admin, needed, err));
  OK(tenure_servers_wait(admin, needed, limit, err));
  WAIT_UNTIL(role_of(&a) == TENURE_REPLICA_ROLE_PRIMARY &&
             role_of(&b) == TENURE_REPLICA_ROLE_REPLICA);
  OK(tenure_servers_restore(admin, needed, err));
  EVENTUALLY(tenure_groups_switchover(admin, db, NO_BYTES, limit, NULL, NULL, NULL));
  OK(tenure_servers_decommission(admin, unused, 2, err));
  OK(tenure_servers_wait(admin, unused[1], limit, err));
  CHECK_STATUS(TENURE_ERR_REFUSED, tenure_servers_evacuate(admin, unused[1], err));
  CHECK_STATUS(TENURE_ERR_UNSAFE, tenure_servers_decommission(admin, &needed, 1, err));
}

static void accept_loss_and_drop(void) {
  crash(&b);
  crash(&a);
  start(&b);
  WAIT_UNTIL(reports("\"state\":\"blocked\"") && reports("\"alive\":true"));
  WAIT_UNTIL(role_of(&b) == TENURE_REPLICA_ROLE_DETACHED);
  OK(tenure_groups_accept_loss(admin, db, text("b"), wait_limit_ms(), fresh(&result), NULL, err));
  CHECK(strcmp(result, "b") == 0);
  OK(tenure_groups_list(admin, fresh(&result), NULL, err));
  CHECK(strstr(result, "\"name\":\"db\""));
  OK(tenure_groups_drop(admin, db, err));
  OK(tenure_groups_list(admin, fresh(&result), NULL, err));
  CHECK(strcmp(result, "[]") == 0);
}

int main(int argc, char **argv) {
  CHECK(argc == 3);
  address = argv[2];
  const char *const settings = "node_id = m\ndata_dir = %s/m\nlisten = %s\npeers = m=%s";
  OK(tenure_node_open(configured(settings, argv[1], address, address), &admin, err));
  start(&a), start(&b), start(&c), start(&d);
  create_and_alter();
  change_the_membership();
  maintain_servers();
  accept_loss_and_drop();
  crash(&b), crash(&c), crash(&d);
  OK(tenure_node_close(admin, wait_limit_ms(), err));
  tenure_node_free(admin);
  return 0;
}
