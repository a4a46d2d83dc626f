/* A `sync` group of three servers in one process, through tenure/replica.h alone: writes that wait
 * for replicas, a switchover, a failover, and the lifetime of the host.
 * Usage: replica DIRECTORY ADDRESS */
#include <pthread.h>

#include "common.h"

#define SERVERS 3

/* A server's log is just its end position. */
typedef struct server {
  char name[2];
  tenure_node node;
  tenure_replica replica;
  const tenure_gate_ref* gate;
  /* Guarded by `mutex`. */
  tenure_log_position log;
  struct server* upstream;
  uint64_t replica_id;
  bool is_started, is_serving, is_stalled, is_freed;
  int promotions;
} server;

static server servers[SERVERS];
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static bool is_stopping;

#define LOCKED(...)               \
  do {                            \
    pthread_mutex_lock(&mutex);   \
    __VA_ARGS__;                  \
    pthread_mutex_unlock(&mutex); \
  } while (0)

static server* enter_callback(void* user, tenure_bytes group) {
  server* s = user;
  pthread_mutex_lock(&mutex);
  CHECK(s->is_started && !s->is_freed && equals(group, "db"));
  return s;
}

static int32_t position(void* user, tenure_bytes group, tenure_position* out, tenure_error* err) {
  server* s = enter_callback(user, group);
  (void)err;
  out->kind = s->log.offset == 0 ? TENURE_POSITION_KIND_EMPTY : TENURE_POSITION_KIND_AT;
  out->epoch = s->log.epoch, out->offset = s->log.offset;
  pthread_mutex_unlock(&mutex);
  return TENURE_OK;
}

static int32_t follow(void* user, tenure_bytes group, const tenure_upstream* primary,
                      uint64_t epoch, tenure_error* err) {
  server* s = enter_callback(user, group);
  (void)err;
  s->is_serving = false, s->upstream = NULL;
  if (primary != NULL) {
    s->upstream = &servers[*(const char*)primary->node.ptr - 'a'];
    s->replica_id = primary->replica_id;
    CHECK(equals(primary->address, s->upstream->name) && s->upstream->log.epoch >= epoch);
  }
  pthread_mutex_unlock(&mutex);
  return TENURE_OK;
}

static int32_t promote(void* user, tenure_bytes group, uint64_t epoch, tenure_error* err) {
  server* s = enter_callback(user, group);
  const bool is_ready = s->promotions++ > 0;
  CHECK(tenure_replica_close(s->replica, 0, err) == TENURE_ERR_WOULD_DEADLOCK);
  if (is_ready) {
    s->is_serving = true, s->upstream = NULL;
    s->log.epoch = epoch, s->log.offset++;
  }
  pthread_mutex_unlock(&mutex);
  return is_ready ? TENURE_OK : TENURE_ERR_AGAIN;
}

static void free_host(void* user) {
  server* s = user;
  LOCKED(CHECK(!s->is_freed); s->is_freed = true; s->is_serving = false; s->upstream = NULL);
}

static void* replicate(void* unused) {
  const struct timespec pause = {0, 1000000};
  for (unsigned i = 0; !__atomic_load_n(&is_stopping, __ATOMIC_SEQ_CST); i++) {
    server* s = &servers[i % SERVERS];
    pthread_mutex_lock(&mutex);
    if (s->upstream != NULL && s->upstream->is_serving && !s->is_stalled) {
      s->log = s->upstream->log;
      /* This fails while the primary's handle is being freed. */
      tenure_replica_confirmed(s->upstream->replica, s->replica_id, s->log, NULL);
    }
    pthread_mutex_unlock(&mutex);
    nanosleep(&pause, NULL);
  }
  return unused;
}

static void open_server(server* s, char name, const char* address) {
  tenure_replica_host host = TENURE_REPLICA_HOST_INIT;
  tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
  s->name[0] = name;
  host.modes = TENURE_REPLICATION_MODE_SYNC | TENURE_REPLICATION_MODE_ASYNC;
  host.user = s, host.free = free_host;
  host.position = position, host.follow = follow, host.promote = promote;
  opts.address = text(s->name);
  /* A slow machine must not cause a failover of its own. */
  opts.callback_timeout_ms = 60000;
  /* The unsafe gate settings must have no effect on a group. */
  const char* const settings =
      "node_id = %c\nsession_ttl_ms = 60000\n"
      "request_timeout_ms = 60000\ngate.refresh_window_ms = 10000\n"
      "gate.mode = log-only\ngate.start_open = true";
  OK(tenure_connect(text(address), configured(settings, name), &s->node, err));
  OK(tenure_node_wait_ready(s->node, wait_limit_ms(), err));
  OK(tenure_replica_open(s->node, text("db"), &host, &opts, &s->replica, err));
  OK(tenure_replica_gate(s->replica, &s->gate, err));
}

static bool is_open(const server* s) {
  return tenure_gate_check(s->gate, NULL) == TENURE_REASON_NONE;
}

static bool is_healthy(const server* s) {
  static char* json;
  OK(tenure_replica_status(s->replica, fresh(&json), NULL, err));
  return strstr(json, "\"problems\":[]") && !strstr(json, "\"in_sync\":false") &&
         !strstr(json, "\"proven\":false");
}

static bool redirects_to(const server* s, const server* primary) {
  static tenure_location* found;
  OK(tenure_replica_primary(s->replica, fresh(&found), err));
  return found != NULL && equals(found->address, primary->name) && equals(found->group, "db");
}

/* Appends a record, and returns its offset. The caller finishes the permit. */
static uint64_t append(server* s, tenure_permit* permit) {
  uint64_t offset;
  CHECK(tenure_gate_enter(s->gate, permit) == TENURE_REASON_NONE);
  LOCKED(CHECK(permit->epoch == s->log.epoch); offset = ++s->log.offset);
  return offset;
}

static uint64_t write_and_wait(server* s) {
  tenure_permit permit;
  const uint64_t offset = append(s, &permit);
  CHECK(tenure_permit_finish_at(&permit, offset, wait_limit_ms()) == TENURE_VERDICT_HELD);
  CHECK(tenure_permit_finish_at(&permit, offset, 0) == TENURE_VERDICT_UNCERTAIN);
  return offset;
}

static void store_verdict(void* user, int32_t verdict) {
  CHECK(__atomic_exchange_n((int32_t*)user, verdict, __ATOMIC_SEQ_CST) == -1);
}

static void write_async(server* s, int32_t* verdict) {
  tenure_permit permit;
  const uint64_t offset = append(s, &permit);
  *verdict = -1;
  tenure_permit_finish_async(&permit, offset, true, TENURE_FOREVER, store_verdict, verdict);
}

int main(int argc, char** argv) {
  server *const a = &servers[0], *const b = &servers[1], *const c = &servers[2];
  const tenure_bytes names[SERVERS] = {text("a"), text("b"), text("c")};
  tenure_permit permit;
  const tenure_pair timeouts[] = {{text("lease_ttl_ms"), text("60000")},
                                  {text("switchover_timeout_ms"), text("60000")}};
  tenure_group_spec group = TENURE_GROUP_SPEC_INIT;
  tenure_node ledger;
  pthread_t replicator;
  char* successor = NULL;
  int32_t verdict;
  CHECK(argc == 3);
  const char* const settings = "node_id = m\ndata_dir = %s/m\nlisten = %s\npeers = m=%s";
  OK(tenure_node_open(configured(settings, argv[1], argv[2], argv[2]), &ledger, err));
  for (int i = 0; i < SERVERS; i++) open_server(&servers[i], (char)('a' + i), argv[2]);
  CHECK(pthread_create(&replicator, NULL, replicate, NULL) == 0);
  CHECK_STATUS(TENURE_ERR_NOT_FOUND, tenure_replica_status(a->replica, &successor, NULL, err));
  for (int i = 0; i < SERVERS; i++) {
    LOCKED(servers[i].is_started = true);
    OK(tenure_replica_start(servers[i].replica, err));
  }
  group.name = text("db"), group.settings = timeouts, group.setting_count = 2;
  group.replicas = names, group.replica_count = SERVERS, group.primary = text("a");
  WAIT_UNTIL(tenure_groups_create(a->node, &group, NULL) == TENURE_OK);
  OK(tenure_groups_create(b->node, &group, err));
  WAIT_UNTIL(is_open(a) && is_healthy(a) && redirects_to(c, a));
  CHECK(!is_open(b) && !is_open(c));
  uint64_t acknowledged = write_and_wait(a);
  LOCKED(CHECK(b->log.offset == acknowledged || c->log.offset == acknowledged));

  /* No write is acknowledged without a replica. */
  LOCKED(b->is_stalled = c->is_stalled = true);
  write_async(a, &verdict);
  append(a, &permit);
  CHECK(tenure_permit_finish(&permit) == TENURE_VERDICT_UNCERTAIN);
  const uint64_t unconfirmed = append(a, &permit);
  CHECK(tenure_permit_finish_at(&permit, unconfirmed, 20) == TENURE_VERDICT_UNCERTAIN);
  /* A retry finds that write, and changes nothing. */
  CHECK(tenure_gate_enter(a->gate, &permit) == TENURE_REASON_NONE);
  CHECK(tenure_permit_finish_observed(&permit, unconfirmed, 20) == TENURE_VERDICT_UNCERTAIN);
  CHECK(__atomic_load_n(&verdict, __ATOMIC_SEQ_CST) == -1);
  LOCKED(b->is_stalled = c->is_stalled = false);
  WAIT_UNTIL(__atomic_load_n(&verdict, __ATOMIC_SEQ_CST) == TENURE_VERDICT_HELD);

  /* A switchover. It would wait for these permits if they had not been released. */
  append(a, &permit);
  tenure_permit_storage_failed(&permit);
  append(a, &permit);
  tenure_permit_finish_async(&permit, 0, true, 0, NULL, NULL);
  WAIT_UNTIL(is_healthy(a));
  acknowledged = write_and_wait(a);
  CHECK_STATUS(TENURE_ERR_NOT_HOLDER,
               tenure_replica_resign(c->replica, NO_BYTES, 0, NULL, NULL, err));
  OK(tenure_replica_resign(a->replica, text("b"), wait_limit_ms(), &successor, NULL, err));
  CHECK(strcmp(successor, "b") == 0 && !is_open(a));
  tenure_free(successor);
  WAIT_UNTIL(is_open(b) && is_healthy(b) && redirects_to(a, b));
  CHECK(write_and_wait(b) > acknowledged + 1);

  /* A failover elects the replica that has the last write, although `a` is preferred. */
  LOCKED(a->is_stalled = true);
  acknowledged = write_and_wait(b);
  LOCKED(c->is_stalled = true);
  write_async(b, &verdict);
  tenure_replica_free(b->replica);
  LOCKED(CHECK(b->is_freed));
  CHECK(__atomic_load_n(&verdict, __ATOMIC_SEQ_CST) == TENURE_VERDICT_UNCERTAIN && !is_open(b));
  LOCKED(a->is_stalled = c->is_stalled = false);
  WAIT_UNTIL(is_open(a) || is_open(c));
  CHECK(is_open(c) && write_and_wait(c) > acknowledged + 1);

  OK(tenure_replica_close(a->replica, wait_limit_ms(), err));
  LOCKED(CHECK(a->upstream == NULL));
  for (int i = 0; i < SERVERS; i++) {
    tenure_replica_free(servers[i].replica);
    LOCKED(CHECK(servers[i].is_freed));
    OK(tenure_node_close(servers[i].node, wait_limit_ms(), err));
    tenure_node_free(servers[i].node);
  }
  __atomic_store_n(&is_stopping, true, __ATOMIC_SEQ_CST);
  CHECK(pthread_join(replicator, NULL) == 0);
  OK(tenure_node_close(ledger, wait_limit_ms(), err));
  tenure_node_free(ledger);
  return 0;
}
