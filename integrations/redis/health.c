// Whether the server can serve, and whether it reaches its primary.

#include "module.h"

// Redis notices a dead link only after `repl-timeout`, a minute by default. So the primary sends
// keep-alives. As with Sentinel, they are Pub/Sub messages, which are replicated but never saved.
#define KEEP_ALIVE_CHANNEL "__tenure__:keep-alive"
#define KEEP_ALIVE_INTERVAL_MS 1000
#define LINK_TIMEOUT_S 3
// Clients come and go at the limit, and the alert should not.
#define REFUSAL_MEMORY_US 10000000

static const tenure_replica* replica;
static RedisModuleTimerID timer;
static uint64_t last_timer_us;
static const char* problem;
// After a full resynchronization, the append-only file has the old data until it is rewritten. A
// primary in that state would win the election after a power failure, and erase the newer copies.
static bool has_stale_file;
static long long rejected_connections;
static uint64_t refusing_until_us;

static const char* diagnose(RedisModuleCtx* ctx, RedisModuleServerInfoData* info) {
  // Under these two conditions, Redis rejects every write with MISCONF, but still serves reads.
  if (server_settings.is_append_only && !info_equals(info, "aof_last_write_status", "ok"))
    return "cannot write the append-only file";
  if (server_settings.stops_on_save_error && !info_equals(info, "rdb_last_bgsave_status", "ok"))
    return "cannot save a snapshot";
  if (has_stale_file && !server_is_primary(ctx))
    return "the append-only file has not been rewritten since the last full resynchronization";
  return NULL;
}

void health_report(RedisModuleCtx* ctx, bool has_assigned_role) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, "persistence");
  const bool is_rewritten = info_equals(info, "aof_enabled", "1") &&
                            info_equals(info, "aof_rewrite_in_progress", "0") &&
                            info_equals(info, "aof_rewrite_scheduled", "0");
  if (is_rewritten || !server_settings.is_append_only) has_stale_file = false;
  problem = has_assigned_role ? diagnose(ctx, info) : "its role was changed by hand; restart it";
  RedisModule_FreeServerInfo(ctx, info);
  if (problem)
    tenure_replica_report_unhealthy(*replica, bytes(problem), NULL);
  else
    tenure_replica_report_healthy(*replica, NULL);
}

const char* health_problem(void) { return problem; }

bool health_refuses_clients(void) {
  return RedisModule_MonotonicMicroseconds() < refusing_until_us;
}

// Replicas and writers keep the connections that they have, so nothing else shows a full server.
static void look_for_refusals(RedisModuleCtx* ctx, uint64_t now_us) {
  const long long previous = rejected_connections;
  rejected_connections = server_info_number(ctx, "stats", "rejected_connections");
  const long long connections = server_info_number(ctx, "clients", "connected_clients") +
                                server_info_number(ctx, "replication", "connected_slaves");
  const bool is_full = connections >= server_info_number(ctx, "clients", "maxclients");
  if (is_full || rejected_connections > previous) refusing_until_us = now_us + REFUSAL_MEMORY_US;
}

void health_on_loading(uint64_t phase) {
  if (phase != REDISMODULE_SUBEVENT_LOADING_REPL_START) return;
  has_stale_file = true;
  // No timer runs during the load.
  tenure_replica_report_link(*replica, true, NULL);
}

static bool is_link_up(RedisModuleCtx* ctx) {
  const int state = RedisModule_GetContextFlags(ctx);
  if (state & REDISMODULE_CTX_FLAGS_REPLICA_IS_CONNECTING) return false;
  // The replica is receiving a snapshot, or is waiting for the primary to make one.
  if (!(state & REDISMODULE_CTX_FLAGS_REPLICA_IS_ONLINE)) return true;
  return server_info_number(ctx, "replication", "master_last_io_seconds_ago") < LINK_TIMEOUT_S;
}

// Redis closes a broken link only after it has executed the commands that it has read from it.
static void on_link_change(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase,
                           void* data) {
  tenure_replica_report_link(*replica, phase == REDISMODULE_SUBEVENT_MASTER_LINK_UP, NULL);
}

static void on_timer(RedisModuleCtx* ctx, void* unused) {
  // After a stall of this server, the link is silent only because nobody has read from it.
  const uint64_t now_us = RedisModule_MonotonicMicroseconds();
  const bool has_stalled = now_us - last_timer_us > 2 * KEEP_ALIVE_INTERVAL_MS * 1000;
  last_timer_us = now_us;
  look_for_refusals(ctx, now_us);
  if (gate_may_replicate()) CALL(ctx, "PUBLISH", "!Acc", KEEP_ALIVE_CHANNEL, "");
  if (!server_is_primary(ctx) && !has_stalled)
    tenure_replica_report_link(*replica, is_link_up(ctx), NULL);
  timer = RedisModule_CreateTimer(ctx, KEEP_ALIVE_INTERVAL_MS, on_timer, NULL);
}

void health_start(RedisModuleCtx* ctx, const tenure_replica* own_replica) {
  replica = own_replica;
  rejected_connections = server_info_number(ctx, "stats", "rejected_connections");
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_MasterLinkChange, on_link_change);
  timer = RedisModule_CreateTimer(ctx, KEEP_ALIVE_INTERVAL_MS, on_timer, NULL);
}

void health_stop(RedisModuleCtx* ctx) {
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_MasterLinkChange, NULL);
  RedisModule_StopTimer(ctx, timer, NULL);
}
