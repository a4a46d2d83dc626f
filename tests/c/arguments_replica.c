/* Like arguments.c, for the replica functions: each bad argument returns its typed error, and no
 * output is written. */
#include "idle_host.h"

static struct {
  tenure_replica replica;
  const tenure_gate_ref* gate;
  tenure_location* primary;
  const tenure_replica_peer** peers;
  int32_t role;
  char* text;
  size_t length;
} o, canary;

#define REJECTED(want, call)                   \
  do {                                         \
    CHECK_STATUS(want, call);                  \
    CHECK(memcmp(&o, &canary, sizeof o) == 0); \
  } while (0)
#define INVALID(call) REJECTED(TENURE_ERR_INVALID_ARGUMENT, call)
#define OPEN(n, group, host, opts) tenure_replica_open(n, group, host, opts, &o.replica, err)

static void count_free(void* user) { ++*(int*)user; }

int main(void) {
  const tenure_bytes db = text("db"), bad[] = {{NULL, 5}, {"x", SIZE_MAX}, {"\xff\xfe", 2}};
  const tenure_log_position start = {0, 0};
  tenure_replica_host host = idle_host();
  tenure_node node = open_node(NULL);
  tenure_replica r;
  int frees = 0;
  host.user = &frees, host.free = count_free;
  memset(&canary, 0x5a, sizeof canary);
  memset(&o, 0x5a, sizeof o);

  for (int i = 0; i < 7; i++) {
    tenure_replica_host wrong = host;
    if (i == 0) wrong.struct_size = 8;
    if (i == 1) wrong.modes = 0;
    if (i == 2) wrong.reserved[3] = 1;
    if (i == 3) wrong.position = NULL;
    if (i == 4) wrong.follow = NULL;
    if (i == 5) wrong.promote = NULL;
    if (i == 6) wrong.modes |= 4;
    INVALID(OPEN(node, db, &wrong, NULL));
  }
  for (int i = 0; i < 4; i++) {
    tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
    if (i == 0) opts.struct_size = 8;
    if (i == 1) opts.label_count = 1;
    if (i == 2) opts.unreachable_ms = UINT64_MAX;
    if (i == 3) opts.callback_timeout_ms = 0;
    INVALID(OPEN(node, db, &host, &opts));
  }
  INVALID(OPEN(node, db, NULL, NULL));
  INVALID(OPEN(node, NO_BYTES, &host, NULL));
  INVALID(tenure_replica_open(node, db, &host, NULL, NULL, err));
  OK(tenure_replica_open(node, db, &host, NULL, &r, err));
  REJECTED(TENURE_ERR_EXISTS, OPEN(node, db, &host, NULL));

  /* A replica of another group needs the same node-wide options. */
  tenure_replica second;
  tenure_replica_opts different = TENURE_REPLICA_OPTS_INIT;
  different.callback_timeout_ms = 20000;
  const tenure_replica_host second_host = idle_host();
  INVALID(OPEN(node, text("second"), &second_host, &different));
  OK(tenure_replica_open(node, text("second"), &second_host, NULL, &second, err));
  tenure_replica_free(second);

  const uint64_t ids[] = {0, UINT64_MAX, r.id ^ 1, r.id ^ (UINT64_C(1) << 32), node.id};
  for (size_t i = 0; i < sizeof ids / sizeof ids[0]; i++) {
    const tenure_replica g = {ids[i]};
    const tenure_node n = {ids[i] == node.id ? r.id : ids[i]};
    REJECTED(TENURE_ERR_BAD_HANDLE, OPEN(n, db, &host, NULL));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_start(g, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_role_of(g, &o.role, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_peers(g, &o.peers, &o.length, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_gate(g, &o.gate, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_primary(g, &o.primary, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_status(g, &o.text, &o.length, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_wait_registered(g, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_resign(g, NO_BYTES, 0, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_report_unhealthy(g, text("full"), err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_report_healthy(g, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_report_link(g, true, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_set_priority(g, 1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_set_persistence(g, text("none"), err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_confirmed(g, 1, start, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_replica_close(g, 0, err));
    tenure_replica_free(g);
  }
  for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
    INVALID(OPEN(node, bad[i], &host, NULL));
    INVALID(tenure_replica_report_unhealthy(r, bad[i], err));
    INVALID(tenure_replica_resign(r, bad[i], 0, &o.text, NULL, err));
  }
  INVALID(tenure_replica_report_unhealthy(r, NO_BYTES, err));
  INVALID(tenure_replica_role_of(r, NULL, err));
  INVALID(tenure_replica_peers(r, NULL, &o.length, err));
  INVALID(tenure_replica_peers(r, &o.peers, NULL, err));
  INVALID(tenure_replica_gate(r, NULL, err));
  INVALID(tenure_replica_primary(r, NULL, err));
  INVALID(tenure_replica_status(r, NULL, &o.length, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_replica_status(r, &o.text, &o.length, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_replica_resign(r, NO_BYTES, 0, &o.text, &o.length, err));

  OK(tenure_replica_close(r, 60000, err));
  OK(tenure_replica_close(r, 60000, err));
  REJECTED(TENURE_ERR_CLOSED, tenure_replica_start(r, err));
  CHECK(frees == 0);
  tenure_replica_free(r);
  tenure_replica_free(r);
  CHECK(frees == 1);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
