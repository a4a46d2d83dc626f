/* Like arguments.c, for the shard functions: each bad argument returns its typed error, and no
 * output is written. */
#include "migration.h"

static struct {
  tenure_shards shards;
  const struct tenure_routes* routes;
  const tenure_gate_ref* gate;
  tenure_read read;
  uint64_t id;
  size_t needed;
  int32_t decision;
  char* text;
  const tenure_replica_peer** peers;
  tenure_location* location;
  tenure_routing* routing;
  tenure_permit permit;
} o, canary;

#define REJECTED(want, call)                   \
  do {                                         \
    CHECK_STATUS(want, call);                  \
    CHECK(memcmp(&o, &canary, sizeof o) == 0); \
  } while (0)

#define INVALID(call) REJECTED(TENURE_ERR_INVALID_ARGUMENT, call)
#define OPEN(n, host, options) tenure_shards_open(n, host, options, &o.shards, err)
#define MIGRATE(ranges, group, pause) tenure_shards_migrate(s, ranges, group, pause, &o.id, err)
#define LOCATE(s, shard) tenure_shards_locate(s, shard, &o.location, err)
#define ENTER_ALL(s, group) tenure_shards_enter_all(s, group, &o.permit, &o.decision, err)
#define MAY_READ(s, out) tenure_shards_may_read(s, read, 0, start, out, NULL, err)
#define READ_REQUEST(s, peer) tenure_shards_read_index_request(s, peer, &o.text, &o.needed, err)
#define READ_RESPOND(s, q) tenure_shards_read_index_respond(s, q, &o.text, &o.needed, err)

static void never_freed(void* user) {
  (void)user;
  CHECK(!"a host was freed although it was rejected");
}

static void check_copy_permit(void) {
  tenure_shards s;
  tenure_permit copy;
  const tenure_node node = open_migrating_node(&s, &copy);
  /* A batch always has an offset. */
  CHECK(tenure_permit_finish(&copy) == TENURE_VERDICT_UNCERTAIN);
  tenure_shards_free(s);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
}

int main(void) {
  const tenure_log_position start = {0, 0};
  const tenure_bytes g1 = text("g1");
  static char long_text[5000];
  const tenure_bytes empty = {NULL, 0}, null_with_length = {NULL, 5}, huge = {long_text, SIZE_MAX},
                     not_utf8 = {"\xff\xfe", 2};
  const tenure_bytes bad[] = {null_with_length, huge, not_utf8};
  tenure_node node = open_node(NULL);
  tenure_shards s;
  tenure_read read;
  memset(long_text, 'x', sizeof long_text);
  OK(tenure_shards_open(node, NULL, NULL, &s, err));
  OK(tenure_shards_define(s, 16, (tenure_bytes){0}, 0, err));
  OK(tenure_shards_begin_read(s, text("eventual"), &read, err));
  memset(&canary, 0x5a, sizeof canary);
  memset(&o, 0x5a, sizeof o);

  const uint64_t ids[] = {
      0, UINT64_MAX, s.id ^ 1, s.id ^ (UINT64_C(1) << 24), s.id ^ (UINT64_C(1) << 32), node.id};
  for (size_t i = 0; i < sizeof ids / sizeof ids[0]; i++) {
    const tenure_shards g = {ids[i]};
    const tenure_node n = {ids[i] == node.id ? s.id : ids[i]};
    REJECTED(TENURE_ERR_BAD_HANDLE, OPEN(n, NULL, NULL));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_close(g, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_routes(g, &o.routes, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_gate(g, text("g1"), &o.gate, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_define(g, 16, (tenure_bytes){0}, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_migrate(g, text("0"), g1, NULL, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_abort(g, 1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_wait(g, 1, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_balance(g, TENURE_BALANCE_MODE_ON, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_assign(g, text("0"), g1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_plan(g, false, NULL, 0, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_explain(g, empty, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_explain_migration(g, 1, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_ranges(g, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_migrations(g, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_role_of(g, g1, &o.decision, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_peers(g, g1, &o.peers, &o.needed, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, LOCATE(g, 0));
    REJECTED(TENURE_ERR_BAD_HANDLE, ENTER_ALL(g, g1));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_start(g, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_resign(g, g1, empty, 0, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_redirect(g, 0, &o.location, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_routing(g, &o.routing, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_routing_version(g, &o.id, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_wait_routing(g, 0, 0, &o.id, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_report_unhealthy(g, text("full"), err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_report_healthy(g, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_set_persistence(g, text("none"), err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_report_link(g, g1, true, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_confirmed(g, g1, 1, start, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_enter_copy(g, 1, 1, 0, &o.permit, &o.text, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_begin_read(g, text("strong"), &o.read, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, MAY_READ(g, &o.decision));
    REJECTED(TENURE_ERR_BAD_HANDLE, READ_REQUEST(g, text("a")));
    REJECTED(TENURE_ERR_BAD_HANDLE, READ_RESPOND(g, empty));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_read_index_receive(g, empty, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_closed_time(g, text("g1"), &o.id, err));
    tenure_shards_free(g);
  }
  for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
    tenure_shards_opts opts = TENURE_SHARDS_OPTS_INIT;
    opts.address = bad[i];
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node, NULL, &opts));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_gate(s, bad[i], &o.gate, err));
    INVALID(MIGRATE(bad[i], g1, NULL));
    INVALID(MIGRATE(text("0"), bad[i], NULL));
    INVALID(tenure_shards_assign(s, bad[i], g1, err));
    INVALID(tenure_shards_assign(s, text("0"), bad[i], err));
    INVALID(tenure_shards_plan(s, false, &bad[i], 1, &o.text, NULL, err));
    INVALID(tenure_shards_explain(s, bad[i], &o.text, NULL, err));
    INVALID(tenure_shards_report_unhealthy(s, bad[i], err));
    INVALID(tenure_shards_report_link(s, bad[i], true, err));
    INVALID(tenure_shards_role_of(s, bad[i], &o.decision, err));
    INVALID(tenure_shards_peers(s, bad[i], &o.peers, &o.needed, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_begin_read(s, bad[i], &o.read, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, ENTER_ALL(s, bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_confirmed(s, bad[i], 1, start, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_resign(s, bad[i], empty, 0, 0, 0, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, READ_REQUEST(s, bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, READ_RESPOND(s, bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_read_index_receive(s, bad[i], err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_closed_time(s, bad[i], &o.id, err));
  }
  for (int i = 0; i < 5; i++) {
    tenure_shards_opts opts = TENURE_SHARDS_OPTS_INIT;
    if (i == 0) opts.struct_size = 8;
    if (i == 1) opts.callback_timeout_ms = 0;
    if (i == 2) opts.copies = 0;
    if (i == 3) opts.reserved0 = 1;
    if (i == 4) opts.label_count = 1;
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node, NULL, &opts));
  }
  REJECTED(TENURE_ERR_TIMEOUT, tenure_shards_wait_routing(s, UINT64_MAX, 1, &o.id, err));
  INVALID(MIGRATE(empty, g1, NULL));
  INVALID(MIGRATE(text("4-3"), g1, NULL));
  INVALID(MIGRATE(text("0"), g1, (uint64_t*)((char*)&o.id + 1)));
  INVALID(tenure_shards_balance(s, 0, err));
  INVALID(tenure_shards_plan(s, false, NULL, 1, &o.text, NULL, err));
  INVALID(tenure_shards_explain(s, text(""), &o.text, NULL, err));
  INVALID(tenure_shards_role_of(s, g1, NULL, err));
  INVALID(tenure_shards_peers(s, g1, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_shards_define(s, 17, (tenure_bytes){0}, 0, err));
  tenure_shard_host host = TENURE_SHARD_HOST_INIT;
  host.free = never_freed;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node, &host, NULL));
  host.reserved[0] = 1;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node, &host, NULL));
  host.struct_size = 8;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node, &host, NULL));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_open(node, NULL, NULL, NULL, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_shards_routes(s, &o.routes, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_routes(s, NULL, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_shards_gate(s, text("g1"), &o.gate, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_gate(s, text("g1"), NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_shards_migrate(s, text("0"), g1, NULL, (uint64_t*)((char*)&o.id + 1), err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_shards_wait(s, 99, 0, err));
  OK(tenure_shards_wait(s, 0, 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_ranges(s, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, LOCATE(s, 16));
  REJECTED(TENURE_ERR_UNAVAILABLE, LOCATE(s, 0));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_locate(s, 0, NULL, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_shards_start(s, err));
  REJECTED(TENURE_ERR_UNAVAILABLE, tenure_shards_redirect(s, 0, &o.location, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_redirect(s, 16, &o.location, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_routing(s, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_routing_version(s, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_enter_all(s, g1, NULL, &o.decision, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_enter_all(s, g1, &o.permit, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_enter_copy(s, 99, 1, 0, NULL, &o.text, err));
  REJECTED(TENURE_ERR_AGAIN, tenure_shards_enter_copy(s, 99, 1, 0, &o.permit, &o.text, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_begin_read(s, text("session"), &o.read, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_begin_read(s, text("strong"), NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, MAY_READ(s, NULL));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_shards_closed_time(s, text("g1"), &o.id, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shards_closed_time(s, text("g1"), NULL, err));

  OK(tenure_shards_close(s, 60000, err));
  OK(tenure_shards_close(s, 60000, err));
  tenure_shards_free(s);
  REJECTED(TENURE_ERR_BAD_HANDLE, tenure_shards_define(s, 16, (tenure_bytes){0}, 0, err));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  check_copy_permit();
  return 0;
}
