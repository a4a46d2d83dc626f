// The write path.
//
// The module API has no hook between a command and its reply, but Redis buffers replies until the
// end of an event loop iteration. A primary therefore holds a permit at all times, and replaces it
// before and after each poll. If the gate rejects the new permit, CLIENT PAUSE WRITE holds back all
// writes, including expiry and eviction. If the old permit's verdict is uncertain, the module shuts
// down the clients' sockets, which is the only way to withhold a buffered reply.

#include "module.h"

#define PAUSE_MS "86400000"
// A write waits only while Tenure removes a lagging replica from the in-sync set.
#define FINISH_TIMEOUT_MS 5000
// A primary that is cut off gets no `follow`, so its waiting clients are disconnected.
#define PAUSE_PATIENCE_US 5000000

static const tenure_gate_ref* gate;
static tenure_permit permit;
static bool has_permit, is_primary, is_paused, is_disconnected;
// Whether a client has written under the permit. Tenure keeps a primary that clients reach, even if
// its replicas do not, so the server's own writes, such as expiry, must not count.
static bool has_written;
static long long changes_since_save;
static uint64_t waiting_since_us;

void gate_disconnect_clients(RedisModuleCtx* ctx) {
  if (!is_disconnected) clients_close_all(ctx);
  is_disconnected = true;
}

void gate_look_for_writes(RedisModuleCtx* ctx) {
  const long long changes = server_info_number(ctx, "persistence", "rdb_changes_since_last_save");
  // A snapshot lowers the count to the number of changes that it lacks.
  if (changes != changes_since_save && changes > 0) has_written = true;
  changes_since_save = changes;
}

static void release_permit(RedisModuleCtx* ctx) {
  is_disconnected = false;  // Clients may have connected since.
  if (!has_permit) return;
  // A switchover waits only for the writes that were reported before the gate drained.
  if (!has_written && tenure_gate_check(gate, NULL) != TENURE_REASON_NONE)
    gate_look_for_writes(ctx);
  // Reading the offset in every iteration would be too slow, so pass an upper bound. No replica
  // ever confirms it, so this could not acknowledge an unreplicated write even in a `sync` group.
  // An iteration without a write needs only the lease. An observation at that bound would make an
  // idle server seem busy, and what the iteration has read was finished under an earlier permit.
  const bool is_held =
      has_written
          ? tenure_permit_finish_at(&permit, UINT64_MAX, FINISH_TIMEOUT_MS) == TENURE_VERDICT_HELD
          : tenure_permit_check(&permit) == TENURE_REASON_NONE;
  tenure_permit_leave(&permit);
  has_permit = has_written = false;
  if (!is_held) gate_disconnect_clients(ctx);
}

// A snapshot may have reset the count of changes, so assume the worst.
void gate_release_permit(RedisModuleCtx* ctx) {
  has_written = true;
  release_permit(ctx);
}

static void end_long_waits(RedisModuleCtx* ctx) {
  const uint64_t now_us = RedisModule_MonotonicMicroseconds();
  if (!is_paused) waiting_since_us = now_us;
  if (now_us - waiting_since_us < PAUSE_PATIENCE_US) return;
  waiting_since_us = now_us;
  clients_close_waiting(ctx);
}

void gate_renew_permit(RedisModuleCtx* ctx) {
  release_permit(ctx);
  has_permit = is_primary && gate && tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE;
  const bool must_pause = is_primary && !has_permit;
  // The pause is repeated, because any client can cancel it.
  if (must_pause) CALL(ctx, "CLIENT", "ccc", "PAUSE", PAUSE_MS, "WRITE");
  if (must_pause) end_long_waits(ctx);
  if (is_paused && !must_pause) CALL(ctx, "CLIENT", "c", "UNPAUSE");
  is_paused = must_pause;
}

bool gate_has_permit(void) { return is_primary && has_permit; }

// Redis aborts if a record is replicated during a pause, including an operator's.
bool gate_may_replicate(void) { return gate_has_permit() && !RedisModule_AvoidReplicaTraffic(); }

// Some replies are sent before the permit is next released: those of a client whose socket was
// full, and in Redis 7.0 those of commands that were pipelined behind a blocking command. So the
// lease is also checked after each write.
static void on_write(RedisModuleCtx* ctx) {
  if (!is_primary) return;
  has_written = true;
  if (tenure_permit_check(&permit) != TENURE_REASON_NONE) gate_disconnect_clients(ctx);
}

static int on_key_change(RedisModuleCtx* ctx, int type, const char* event, RedisModuleString* key) {
  if (type != REDISMODULE_NOTIFY_HASH || strcmp(event, "hexpired") != 0) on_write(ctx);
  return REDISMODULE_OK;
}

static void on_flush(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  if (phase == REDISMODULE_SUBEVENT_FLUSHDB_END) on_write(ctx);
}

static void on_swap(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  on_write(ctx);
}

// The child's snapshot will lower the count of changes, perhaps before it is read again.
static void on_fork(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  if (phase == REDISMODULE_SUBEVENT_FORK_CHILD_BORN && has_permit) gate_look_for_writes(ctx);
}

// Tracking the actual role also fences a server that was promoted without the module.
static void on_role_change(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t role, void* data) {
  is_primary = role == REDISMODULE_EVENT_REPLROLECHANGED_NOW_MASTER;
}

void gate_attach(const tenure_gate_ref* group_gate) { gate = group_gate; }

void gate_start(RedisModuleCtx* ctx) {
  const int own_writes = REDISMODULE_NOTIFY_EXPIRED | REDISMODULE_NOTIFY_EVICTED;
  RedisModule_SubscribeToKeyspaceEvents(ctx, REDISMODULE_NOTIFY_ALL & ~own_writes, on_key_change);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_FlushDB, on_flush);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_SwapDB, on_swap);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_ForkChild, on_fork);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_ReplicationRoleChanged, on_role_change);
}

void gate_stop(RedisModuleCtx* ctx) {
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_ReplicationRoleChanged, NULL);
  gate_release_permit(ctx);
  is_primary = false;
  gate_renew_permit(ctx);
}
