/* Every function of tenure/groups.h, on four servers in one process, with default settings.
 * Usage: groups DIRECTORY ADDRESS administration|failover */
#include "common.h"

/* With the default lease TTL, a slow machine can cause an election at any time. */
#define EVENTUALLY(call) WAIT_UNTIL((call) == TENURE_OK)

/* A server's log holds promotion records, which are replicated at once, and client writes, which
 * never are. */
typedef struct server {
  const char* name;
  tenure_node node;
  tenure_replica replica;
  bool is_never_primary, has_long_session, is_freed;
  uint64_t epoch, writes;
} server;

static server a = {.name = "a"}, b = {.name = "b"}, c = {.name = "c"}, d = {.name = "d"};
static const tenure_bytes db = {"db", 2};
static const char* address;
static tenure_node admin;
static char* result;

static int32_t position(void* user, tenure_bytes group, tenure_position* out, tenure_error* err) {
  const server* s = user;
  (void)group, (void)err;
  out->epoch = __atomic_load_n(&s->epoch, __ATOMIC_SEQ_CST);
  out->offset = out->epoch + __atomic_load_n(&s->writes, __ATOMIC_SEQ_CST);
  out->kind = out->epoch != 0 ? TENURE_POSITION_KIND_AT : TENURE_POSITION_KIND_EMPTY;
  return TENURE_OK;
}

static int32_t promote(void* user, tenure_bytes group, uint64_t epoch, tenure_error* err) {
  (void)group, (void)err;
  __atomic_store_n(&((server*)user)->epoch, epoch, __ATOMIC_SEQ_CST);
  return TENURE_OK;
}

static int32_t follow(void* user, tenure_bytes group, const tenure_upstream* primary,
                      uint64_t epoch, tenure_error* err) {
  (void)group, (void)err;
  if (primary != NULL) __atomic_store_n(&((server*)user)->epoch, epoch, __ATOMIC_SEQ_CST);
  return TENURE_OK;
}

static void free_host(void* user) { ((server*)user)->is_freed = true; }

static bool servers_report(const char* expected) {
  OK(tenure_servers_list(admin, fresh(&result), NULL, err));
  return strstr(result, expected) != NULL;
}

static bool is_registered(const server* s) {
  char field[16];
  snprintf(field, sizeof field, "\"name\":\"%s\"", s->name);
  return servers_report(field);
}

static void start(server* s) {
  tenure_replica_host host = TENURE_REPLICA_HOST_INIT;
  tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
  host.modes = TENURE_REPLICATION_MODE_ASYNC, host.user = s, host.free = free_host;
  host.position = position, host.follow = follow, host.promote = promote;
  opts.address = text(s->name);
  if (s->is_never_primary) opts.priority = 0;
  const char* const session =
      s->has_long_session ? "session_ttl_ms = 60000\ngate.refresh_window_ms = 10000" : "";
  OK(tenure_connect(text(address), configured("node_id = %s\n%s", s->name, session), &s->node,
                    err));
  OK(tenure_node_wait_ready(s->node, wait_limit_ms(), err));
  OK(tenure_replica_open(s->node, db, &host, &opts, &s->replica, err));
  OK(tenure_replica_start(s->replica, err));
  WAIT_UNTIL(is_registered(s));
}

static void crash(server* s) {
  tenure_replica_free(s->replica);
  OK(tenure_node_close(s->node, wait_limit_ms(), err));
  tenure_node_free(s->node);
}

static bool reports(const char* expected) {
  OK(tenure_groups_status(admin, db, fresh(&result), NULL, err));
  return strstr(result, expected) != NULL;
}

static int32_t role_of(const server* s) {
  int32_t role;
  OK(tenure_replica_role_of(s->replica, &role, err));
  return role;
}

static bool has_only_peer(const server* s, const char* name) {
  static const tenure_replica_peer** peers;
  size_t count;
  OK(tenure_replica_peers(s->replica, fresh(&peers), &count, err));
  return count == 1 && equals(peers[0]->node, name) && equals(peers[0]->address, name) &&
         peers[0]->in_sync;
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
  CHECK_STATUS(TENURE_ERR_EXISTS, tenure_groups_create(admin, &spec, err));

  OK(tenure_groups_alter(admin, db, &lag, 1, err));
  CHECK(reports("\"lag_limit_ms\":6000"));
  WAIT_UNTIL(has_only_peer(&a, "b") && reports("\"problems\":[]"));
}

static void change_the_membership(void) {
  uint64_t id;
  OK(tenure_groups_add(admin, db, text("c"), NO_BYTES, 0, &id, err));
  OK(tenure_groups_wait(admin, id, wait_limit_ms(), err));
  OK(tenure_groups_add(admin, db, text("c"), NO_BYTES, 0, &id, err));
  CHECK(id == 0);
  OK(tenure_groups_wait(admin, id, 0, err));
  /* An empty name turns a replacement into neither a removal nor an addition. */
  const int32_t invalid = TENURE_ERR_INVALID_ARGUMENT;
  CHECK_STATUS(invalid, tenure_groups_add(admin, db, text(""), text("c"), 0, &id, err));
  CHECK_STATUS(invalid, tenure_groups_add(admin, db, NO_BYTES, text("c"), 0, &id, err));
  CHECK_STATUS(invalid, tenure_groups_add(admin, db, text("d"), text(""), 0, &id, err));
  CHECK(reports("\"node\":\"c\"") && !reports("\"node\":\"d\""));
  OK(tenure_groups_add(admin, db, text("d"), text("c"), 0, &id, err));
  OK(tenure_groups_wait(admin, id, wait_limit_ms(), err));
  CHECK(!reports("\"node\":\"c\"") && reports("\"node\":\"d\""));
  OK(tenure_groups_remove(admin, db, text("d"), &id, err));
  OK(tenure_groups_wait(admin, id, wait_limit_ms(), err));
  CHECK(!reports("\"node\":\"d\""));
}

static void maintain_servers(void) {
  const tenure_bytes unused[] = {text("c"), text("d")}, needed = text("b");
  const uint64_t limit = wait_limit_ms();
  EVENTUALLY(tenure_groups_switchover(admin, db, needed, 0, limit, fresh(&result), NULL, NULL));
  CHECK(strcmp(result, "b") == 0);
  OK(tenure_servers_evacuate(admin, needed, err));
  OK(tenure_servers_wait(admin, needed, limit, err));
  WAIT_UNTIL(role_of(&a) == TENURE_REPLICA_ROLE_PRIMARY &&
             role_of(&b) == TENURE_REPLICA_ROLE_REPLICA);
  OK(tenure_servers_restore(admin, needed, err));
  EVENTUALLY(tenure_groups_switchover(admin, db, NO_BYTES, 0, limit, NULL, NULL, NULL));
  OK(tenure_servers_decommission(admin, unused, 2, err));
  OK(tenure_servers_wait(admin, unused[1], limit, err));
  CHECK_STATUS(TENURE_ERR_REFUSED, tenure_servers_evacuate(admin, unused[1], err));
  CHECK_STATUS(TENURE_ERR_UNSAFE, tenure_servers_decommission(admin, &needed, 1, err));
}

static void accept_loss_and_drop(void) {
  crash(&b);
  crash(&a);
  /* b loses its disk. With its data, it would be elected if a had time to report. */
  __atomic_store_n(&b.epoch, 0, __ATOMIC_SEQ_CST);
  start(&b);
  WAIT_UNTIL(reports("tenure group accept-loss db b") && reports("\"state\":\"blocked\""));
  WAIT_UNTIL(role_of(&b) == TENURE_REPLICA_ROLE_DETACHED);
  OK(tenure_groups_accept_loss(admin, db, NO_BYTES, 0, wait_limit_ms(), fresh(&result), NULL, err));
  CHECK(strcmp(result, "b") == 0);
  OK(tenure_groups_list(admin, fresh(&result), NULL, err));
  CHECK(strstr(result, "\"name\":\"db\""));
  OK(tenure_groups_drop(admin, db, TENURE_GROUPS_FORCE, err));
  OK(tenure_groups_list(admin, fresh(&result), NULL, err));
  CHECK(strcmp(result, "[]") == 0);
}

static void administration(void) {
  start(&a), start(&b), start(&c), start(&d);
  create_and_alter();
  change_the_membership();
  maintain_servers();
  accept_loss_and_drop();
  crash(&b), crash(&c), crash(&d);
  OK(tenure_node_close(admin, wait_limit_ms(), err));
}

static void discarding_data_needs_force(void) {
  const tenure_bytes names[] = {text("a"), text("b")};
  tenure_group_spec spec = TENURE_GROUP_SPEC_INIT;
  uint64_t id;
  b.epoch = 77;
  start(&a), start(&b);
  WAIT_UNTIL(servers_report("\"offset\":77"));
  spec.name = db, spec.replicas = names, spec.replica_count = 2, spec.primary = text("a");
  CHECK_STATUS(TENURE_ERR_UNSAFE, tenure_groups_create(admin, &spec, err));
  spec.flags = TENURE_GROUPS_FORCE;
  OK(tenure_groups_create(admin, &spec, err));
  WAIT_UNTIL(has_only_peer(&a, "b") && reports("\"problems\":[]"));

  c.epoch = 999999, c.is_never_primary = true;
  start(&c);
  WAIT_UNTIL(servers_report("\"offset\":999999"));
  CHECK_STATUS(TENURE_ERR_UNSAFE, tenure_groups_add(admin, db, text("c"), NO_BYTES, 0, &id, err));
  OK(tenure_groups_add(admin, db, text("c"), NO_BYTES, TENURE_GROUPS_FORCE, &id, err));
  OK(tenure_groups_wait(admin, id, wait_limit_ms(), err));
}

/* While the group is paused, only these calls can change its primary. */
static void failover_needs_an_eligible_replica(void) {
  const uint64_t limit = wait_limit_ms();
  OK(tenure_groups_pause(admin, db, err));
  CHECK(reports("\"paused\":true") && reports("\"priority\":0"));
  WAIT_UNTIL(reports("\"primary\":\"a\"") ||
             tenure_groups_switchover(admin, db, text("a"), 0, limit, NULL, NULL, NULL) ==
                 TENURE_OK);

  /* The report is repeated, because an election would reset it. */
  WAIT_UNTIL(tenure_replica_report_link(b.replica, false, NULL) == TENURE_OK &&
             reports("\"link_down\":true"));
  OK(tenure_replica_report_link(b.replica, true, err));
  WAIT_UNTIL(!reports("\"link_down\":true"));

  OK(tenure_replica_report_unhealthy(b.replica, text("disk full"), err));
  WAIT_UNTIL(reports("\"unhealthy\":\"disk full\""));
  CHECK_STATUS(TENURE_ERR_UNSAFE,
               tenure_groups_failover(admin, db, NO_BYTES, 0, limit, NULL, NULL, err));
  OK(tenure_replica_report_healthy(b.replica, err));
  EVENTUALLY(tenure_groups_failover(admin, db, NO_BYTES, 0, limit, fresh(&result), NULL, NULL));
  CHECK(strcmp(result, "b") == 0);
  WAIT_UNTIL(role_of(&a) == TENURE_REPLICA_ROLE_REPLICA);
  OK(tenure_groups_resume(admin, db, err));
  CHECK_STATUS(TENURE_ERR_MISUSE, tenure_groups_confirm(admin, err));
  CHECK(reports("\"paused\":false"));
}

/* The lease is long, so that the primary outlasts the ledger even on a slow machine. */
static void close_reports_writes_that_may_be_lost(void) {
  const tenure_bytes names[] = {text("d"), text("e")};
  static server e = {.name = "e", .is_never_primary = true, .has_long_session = true};
  const tenure_pair ttl = {text("lease_ttl_ms"), text("60000")};
  tenure_group_spec spec = TENURE_GROUP_SPEC_INIT;
  const tenure_gate_ref* gate;
  tenure_permit permit;
  d.has_long_session = true;
  start(&d), start(&e);
  spec.name = db, spec.replicas = names, spec.replica_count = 2;
  spec.settings = &ttl, spec.setting_count = 1;
  OK(tenure_groups_create(admin, &spec, err));
  OK(tenure_replica_gate(d.replica, &gate, err));
  WAIT_UNTIL(tenure_gate_check(gate, NULL) == TENURE_REASON_NONE);
  CHECK_STATUS(TENURE_ERR_UNSAFE, tenure_groups_drop(admin, db, 0, err));
  crash(&e);
  WAIT_UNTIL(reports("\"in_sync\":false"));

  OK(tenure_node_close(admin, wait_limit_ms(), err));
  CHECK(tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE);
  const uint64_t offset = permit.epoch + __atomic_add_fetch(&d.writes, 1, __ATOMIC_SEQ_CST);
  CHECK(tenure_permit_finish_at(&permit, offset, wait_limit_ms()) == TENURE_VERDICT_HELD);
  CHECK_STATUS(TENURE_ERR_TIMEOUT, tenure_replica_close(d.replica, 200, err));
  CHECK_STATUS(TENURE_ERR_CLOSED, tenure_replica_start(d.replica, err));
  tenure_replica_free(d.replica);
  CHECK(d.is_freed && tenure_gate_check(gate, NULL) != TENURE_REASON_NONE);
  /* Without the ledger, the node cannot end its session. */
  tenure_node_close(d.node, 0, NULL);
  tenure_node_free(d.node);
}

/* Stores the first letter of the primary's name, '?' if there is none, or '-' after a drop. */
static void on_change(void* user, const tenure_group_change* const* changes, size_t count) {
  for (size_t i = 0; i < count; i++) {
    const tenure_group_change* change = changes[i];
    char state = change->is_dropped ? '-' : '?';
    if (change->primary != NULL) state = *(const char*)change->primary->node.ptr;
    CHECK(change->is_dropped == (change->replica_count == 0));
    __atomic_store_n((char*)user, state, __ATOMIC_SEQ_CST);
  }
}

static void failover(void) {
  static char watched;
  uint64_t watch;
  OK(tenure_groups_watch(admin, db, on_change, &watched, &watch, err));
  discarding_data_needs_force();
  failover_needs_an_eligible_replica();
  WAIT_UNTIL(__atomic_load_n(&watched, __ATOMIC_SEQ_CST) ==
             (role_of(&b) == TENURE_REPLICA_ROLE_PRIMARY ? 'b' : 'a'));
  OK(tenure_groups_drop(admin, db, TENURE_GROUPS_FORCE, err));
  WAIT_UNTIL(__atomic_load_n(&watched, __ATOMIC_SEQ_CST) == '-');
  OK(tenure_node_unwatch(admin, watch, err));
  crash(&a), crash(&b), crash(&c);
  close_reports_writes_that_may_be_lost();
}

int main(int argc, char** argv) {
  CHECK(argc == 4);
  address = argv[2];
  const char* const settings = "node_id = m\ndata_dir = %s/m\nlisten = %s\npeers = m=%s";
  OK(tenure_node_open(configured(settings, argv[1], address, address), &admin, err));
  if (strcmp(argv[3], "failover") == 0)
    failover();
  else
    administration();
  tenure_node_free(admin);
  return 0;
}
