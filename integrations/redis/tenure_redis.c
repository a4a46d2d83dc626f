// Automatic failover for unmodified Redis 7 and Valkey, as a host of an `async` replica group.
//
//   loadmodule tenure_redis.so group NAME address HOST:PORT [SETTING VALUE]...
//
// Tenure elects the primary. This module reports the server's log position, changes its role on
// request, and keeps it from acknowledging writes without the lease. With the setting
// failsafe_listen on every server, the primary keeps serving while Tenure is down.
//
// Position. The offset is Redis's replication offset. The epoch is a record in the replication
// stream (TENURE.EPOCH) and an auxiliary field of the RDB file, so it follows the data through
// partial and full resynchronizations and restarts, and FLUSHALL does not delete it.
//
// Write path. The module API has no hook between a command and its reply, but Redis buffers replies
// until the end of an event loop iteration. A primary therefore holds a permit at all times, and
// replaces it before and after each poll. If the gate rejects the new permit, CLIENT PAUSE WRITE
// holds back all writes, including expiry and eviction. If the old permit's verdict is uncertain,
// the module shuts down all sockets, which is the only way to withhold a buffered reply.
//
// Threads. Callbacks run on Tenure's threads, and hand their work to Redis's main thread. They
// cannot use Redis's global lock: the main thread holds it while it loads data, and during the
// switchover that precedes a shutdown.

#include <pthread.h>
#include <redismodule.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <tenure/replica.h>

// No server can listen on port 0. A replica of this address keeps its data and its replication ID,
// rejects writes and serves no replicas, whereas REPLICAOF NO ONE would make it a primary.
#define DETACHED "127.0.0.1:0"
#define PAUSE_MS "86400000"
// A write waits only while Tenure removes a lagging replica from the in-sync set.
#define FINISH_TIMEOUT_MS 5000
#define CLOSE_TIMEOUT_MS 10000
#define HEALTH_INTERVAL_MS 1000

static tenure_node node;
static tenure_replica replica;
static tenure_group_gate gate;

// State of the main thread.
static tenure_group_permit permit;
static bool has_permit, is_primary, is_paused, is_disconnected;
static uint64_t log_epoch;
static int32_t log_kind = TENURE_POSITION_KIND_AT;

// Requests from the callbacks to the main thread, and its responses.
static struct {
  pthread_mutex_t mutex;
  pthread_cond_t changed;
  atomic_bool is_pending;  // The main thread polls this without the mutex.
  char* follow_address;    // NULL unless `follow` is waiting.
  uint64_t promote_epoch;  // 0 unless `promote` is waiting.
  tenure_position position;
  bool is_loading, is_stopping;
} shared = {.mutex = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};

// Executes a command. The callers' commands fail only if they are disabled, which would leave the
// server unfenced.
#define CALL(ctx, ...) RedisModule_FreeCallReply(checked(RedisModule_Call(ctx, __VA_ARGS__)))

static RedisModuleCallReply* checked(RedisModuleCallReply* reply) {
  if (reply && RedisModule_CallReplyType(reply) != REDISMODULE_REPLY_ERROR) return reply;
  RedisModule_Log(NULL, "warning", "cannot control the server: CLIENT, CONFIG or REPLICAOF failed");
  exit(1);
}

// The write path

// CLIENT KILL is not usable here: it would free the client whose command is running.
static void disconnect_all(RedisModuleCtx* ctx) {
  if (is_disconnected) return;
  is_disconnected = true;
  RedisModuleCallReply* reply = checked(RedisModule_Call(ctx, "CLIENT", "c", "LIST"));
  size_t length;
  const char* text = RedisModule_CallReplyStringPtr(reply, &length);
  char* list = strndup(text, length);
  for (char* at = list; (at = strstr(at, " fd=")); at += 4) shutdown(atoi(at + 4), SHUT_RDWR);
  free(list);
  RedisModule_FreeCallReply(reply);
}

static void release_permit(RedisModuleCtx* ctx) {
  is_disconnected = false;  // Clients may have connected since.
  // Reading the offset in every iteration would be too slow, so pass an upper bound. No replica
  // ever confirms it, so this could not acknowledge an unreplicated write even in a `sync` group.
  if (has_permit &&
      tenure_group_finish_at(&permit, UINT64_MAX, FINISH_TIMEOUT_MS) != TENURE_VERDICT_HELD)
    disconnect_all(ctx);
  has_permit = false;
}

static void renew_permit(RedisModuleCtx* ctx) {
  release_permit(ctx);
  has_permit = is_primary && tenure_group_enter(gate, &permit) == TENURE_REASON_NONE;
  const bool must_pause = is_primary && !has_permit;
  // The pause is repeated, because any client can cancel it.
  if (must_pause) CALL(ctx, "CLIENT", "ccc", "PAUSE", PAUSE_MS, "WRITE");
  if (is_paused && !must_pause) CALL(ctx, "CLIENT", "c", "UNPAUSE");
  is_paused = must_pause;
}

// Some replies are sent before the permit is next released: those of a client whose socket was
// full, and in Redis 7.0 those of commands that were pipelined behind a blocking command. So the
// lease is also checked after each change to a key.
static int on_key_change(RedisModuleCtx* ctx, int type, const char* event, RedisModuleString* key) {
  if (is_primary && !(has_permit && tenure_group_may_commit(&permit))) disconnect_all(ctx);
  return REDISMODULE_OK;
}

// FLUSHALL and FLUSHDB send no keyspace notification.
static void on_flush(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  if (phase == REDISMODULE_SUBEVENT_FLUSHDB_END) on_key_change(ctx, 0, NULL, NULL);
}

// Tracking the actual role also fences a server that an operator promotes with REPLICAOF NO ONE.
static void on_role_change(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t role, void* data) {
  is_primary = role == REDISMODULE_EVENT_REPLROLECHANGED_NOW_MASTER;
}

// The log position

static int epoch_command(RedisModuleCtx* ctx, RedisModuleString** argv, int argc) {
  const int from_log = REDISMODULE_CTX_FLAGS_REPLICATED | REDISMODULE_CTX_FLAGS_LOADING;
  long long epoch;
  if (!(RedisModule_GetContextFlags(ctx) & from_log) || argc != 2 ||
      RedisModule_StringToLongLong(argv[1], &epoch) != REDISMODULE_OK)
    return RedisModule_ReplyWithError(ctx, "ERR cannot set the epoch: only a primary's log may");
  log_epoch = epoch;
  RedisModule_ReplicateVerbatim(ctx);
  return RedisModule_ReplyWithSimpleString(ctx, "OK");
}

static void save_epoch(RedisModuleIO* rdb, int when) { RedisModule_SaveUnsigned(rdb, log_epoch); }

static int load_epoch(RedisModuleIO* rdb, int version, int when) {
  log_epoch = RedisModule_LoadUnsigned(rdb);
  return REDISMODULE_OK;
}

static void on_loading(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  const bool has_ended = phase == REDISMODULE_SUBEVENT_LOADING_ENDED;
  // Unlike an RDB file, an append-only file does not record the replication offset.
  if (phase == REDISMODULE_SUBEVENT_LOADING_AOF_START) log_kind = TENURE_POSITION_KIND_UNKNOWN;
  if (phase == REDISMODULE_SUBEVENT_LOADING_REPL_START) log_kind = TENURE_POSITION_KIND_RESYNCING;
  if (has_ended && log_kind == TENURE_POSITION_KIND_RESYNCING) log_kind = TENURE_POSITION_KIND_AT;
  pthread_mutex_lock(&shared.mutex);
  shared.is_loading = phase == REDISMODULE_SUBEVENT_LOADING_REPL_START;
  if (shared.is_loading) shared.position.kind = log_kind;
  pthread_cond_broadcast(&shared.changed);
  pthread_mutex_unlock(&shared.mutex);
}

static bool has_keys(RedisModuleCtx* ctx) {
  for (int db = 0; RedisModule_SelectDb(ctx, db) == REDISMODULE_OK; db++)
    if (RedisModule_DbSize(ctx) > 0) return true;
  return false;
}

static tenure_position read_position(RedisModuleCtx* ctx) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, "replication");
  const uint64_t offset = RedisModule_ServerInfoGetFieldUnsigned(info, "master_repl_offset", NULL);
  RedisModule_FreeServerInfo(ctx, info);
  tenure_position position = {sizeof position, log_kind, log_epoch, offset};
  if (log_epoch == 0)  // Any data predates the group.
    position.kind = has_keys(ctx) ? TENURE_POSITION_KIND_AT : TENURE_POSITION_KIND_EMPTY;
  return position;
}

// Health

static bool is_enabled(RedisModuleCtx* ctx, const char* setting) {
  RedisModuleCallReply* reply = checked(RedisModule_Call(ctx, "CONFIG", "cc", "GET", setting));
  size_t length;
  const char* value =
      RedisModule_CallReplyStringPtr(RedisModule_CallReplyArrayElement(reply, 1), &length);
  const bool is_off = length == 0 || (length == 2 && memcmp(value, "no", 2) == 0);
  RedisModule_FreeCallReply(reply);
  return !is_off;
}

static bool has_failed(RedisModuleServerInfoData* info, const char* field) {
  return strcmp(RedisModule_ServerInfoGetFieldC(info, field), "ok") != 0;
}

// Under these conditions, Redis rejects every write with MISCONF, but still serves reads.
static void report_health(RedisModuleCtx* ctx, void* unused) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, "persistence");
  static const char reason[] = "cannot write to the disk";
  if ((has_failed(info, "aof_last_write_status") && is_enabled(ctx, "appendonly")) ||
      (has_failed(info, "rdb_last_bgsave_status") && is_enabled(ctx, "save") &&
       is_enabled(ctx, "stop-writes-on-bgsave-error")))
    tenure_replica_report_unhealthy(replica, (tenure_bytes){reason, sizeof reason - 1}, NULL);
  else
    tenure_replica_report_healthy(replica, NULL);
  RedisModule_FreeServerInfo(ctx, info);
  RedisModule_CreateTimer(ctx, HEALTH_INTERVAL_MS, report_health, NULL);
}

// Role changes, on the main thread

static void replicate_from(RedisModuleCtx* ctx, const char* address) {
  // As Sentinel does, disconnect the clients of a demoted primary, so that they find the new one.
  if (is_primary) disconnect_all(ctx);
  const char* colon = strrchr(address, ':');
  CALL(ctx, "REPLICAOF", "bc", address, (size_t)(colon - address), colon + 1);
  CALL(ctx, "CLIENT", "ccc", "KILL", "TYPE", "replica");
}

static void start_epoch(RedisModuleCtx* ctx, uint64_t epoch) {
  // Redis aborts if a record is replicated during a pause, including an operator's.
  CALL(ctx, "CLIENT", "c", "UNPAUSE");
  CALL(ctx, "REPLICAOF", "cc", "NO", "ONE");
  RedisModule_Replicate(ctx, "TENURE.EPOCH", "l", (long long)epoch);
  log_epoch = epoch;
  log_kind = TENURE_POSITION_KIND_AT;
}

static void serve_requests(RedisModuleCtx* ctx) {
  pthread_mutex_lock(&shared.mutex);
  if (shared.follow_address) replicate_from(ctx, shared.follow_address);
  if (shared.promote_epoch) start_epoch(ctx, shared.promote_epoch);
  // The epoch record is appended only when this event handler returns, so the position is read
  // in the next iteration.
  shared.is_pending = shared.promote_epoch != 0;
  if (!shared.is_pending) shared.position = read_position(ctx);
  shared.follow_address = NULL;
  shared.promote_epoch = 0;
  pthread_cond_broadcast(&shared.changed);
  pthread_mutex_unlock(&shared.mutex);
}

static void on_event_loop(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  renew_permit(ctx);
  // After a promotion, the next call pauses writes before any client is read from.
  if (phase == REDISMODULE_SUBEVENT_EVENTLOOP_BEFORE_SLEEP && shared.is_pending)
    serve_requests(ctx);
}

// Callbacks, on Tenure's threads

static void wake(void* unused) {}

// The caller holds the mutex. A role change must wait for a load to finish; a position need not.
static void wait_for_main_thread(bool changes_role) {
  shared.is_pending = true;
  while (shared.is_pending && !shared.is_stopping && (changes_role || !shared.is_loading)) {
    RedisModule_EventLoopAddOneShot(wake, NULL);
    pthread_cond_wait(&shared.changed, &shared.mutex);
  }
}

static int32_t position(void* user, tenure_bytes group, tenure_position* out, tenure_error* err) {
  pthread_mutex_lock(&shared.mutex);
  wait_for_main_thread(false);
  *out = shared.position;
  pthread_mutex_unlock(&shared.mutex);
  return TENURE_OK;
}

// A server that is stopping processes no more records, so it already counts as detached.
static int32_t follow(void* user, tenure_bytes group, const tenure_upstream* primary,
                      uint64_t epoch, tenure_error* err) {
  char* address = primary ? strndup(primary->address.ptr, primary->address.len) : strdup(DETACHED);
  pthread_mutex_lock(&shared.mutex);
  shared.follow_address = address;
  wait_for_main_thread(true);
  pthread_mutex_unlock(&shared.mutex);
  free(address);
  return TENURE_OK;
}

static int32_t promote(void* user, tenure_bytes group, uint64_t epoch, tenure_error* err) {
  pthread_mutex_lock(&shared.mutex);
  shared.promote_epoch = epoch;
  wait_for_main_thread(true);
  const int32_t status = shared.is_stopping ? TENURE_ERR_CLOSED : TENURE_OK;
  pthread_mutex_unlock(&shared.mutex);
  return status;
}

// Startup and shutdown

static void on_log(void* user, int32_t level, tenure_bytes target, tenure_bytes line) {
  RedisModule_Log(NULL, level <= TENURE_LOG_LEVEL_WARN ? "warning" : "notice", "tenure: %.*s",
                  (int)line.len, (const char*)line.ptr);
}

static void on_info(RedisModuleInfoCtx* info, int is_crash_report) {
  RedisModule_InfoAddSection(info, "");
  RedisModule_InfoAddFieldULongLong(info, "epoch", log_epoch);
  RedisModule_InfoAddFieldULongLong(info, "writable", has_permit);
}

// Redis has already waited for its replicas, so closing the replica switches over without loss.
// Closing also calls `follow` and `position`, which cannot wait for this thread, so the final
// position is read first.
static void on_shutdown(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  release_permit(ctx);
  pthread_mutex_lock(&shared.mutex);
  if (!shared.is_loading) shared.position = read_position(ctx);
  shared.is_stopping = true;
  pthread_cond_broadcast(&shared.changed);
  pthread_mutex_unlock(&shared.mutex);
  tenure_error err;
  if (tenure_replica_close(replica, CLOSE_TIMEOUT_MS, &err) != TENURE_OK)
    RedisModule_Log(ctx, "warning", "cannot leave the group cleanly: %s", err.message);
  tenure_node_close(node, CLOSE_TIMEOUT_MS, NULL);
}

// Timers first run once the data is loaded. Before that, the server has no position to report.
static void start_replica(RedisModuleCtx* ctx, void* unused) {
  tenure_replica_start(replica, NULL);
  report_health(ctx, NULL);
}

static bool open_replica(RedisModuleString** argv, int argc, tenure_error* err) {
  tenure_pair settings[argc / 2 + 1];
  tenure_node_opts node_opts = TENURE_NODE_OPTS_INIT;
  node_opts.settings = settings;
  tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
  tenure_bytes group = {0};
  for (int i = 0; i + 1 < argc; i += 2) {
    const char* name = RedisModule_StringPtrLen(argv[i], NULL);
    const char* text = RedisModule_StringPtrLen(argv[i + 1], NULL);
    const tenure_bytes value = {text, strlen(text)};
    if (strcmp(name, "group") == 0)
      group = value;
    else if (strcmp(name, "address") == 0 && strchr(text, ':'))
      opts.address = value;
    else
      settings[node_opts.setting_count++] = (tenure_pair){{name, strlen(name)}, value};
  }
  if (argc % 2 != 0 || !group.ptr || !opts.address.ptr) {
    strcpy(err->message, "expected the arguments group NAME address HOST:PORT [SETTING VALUE]...");
    return false;
  }
  const tenure_replica_host host = {.struct_size = sizeof host,
                                    .modes = TENURE_REPLICATION_MODE_ASYNC,
                                    .position = position,
                                    .follow = follow,
                                    .promote = promote};
  return tenure_node_open(&node_opts, &node, err) == TENURE_OK &&
         tenure_replica_open(node, group, &host, &opts, &replica, err) == TENURE_OK &&
         tenure_replica_gate(replica, &gate, err) == TENURE_OK;
}

int RedisModule_OnLoad(RedisModuleCtx* ctx, RedisModuleString** argv, int argc) {
  if (RedisModule_Init(ctx, "tenure", 1, REDISMODULE_APIVER_1)) return REDISMODULE_ERR;
  tenure_error err;
  if (!open_replica(argv, argc, &err)) {
    RedisModule_Log(ctx, "warning", "cannot load the module: %s", err.message);
    tenure_replica_free(replica);
    tenure_node_free(node);
    return REDISMODULE_ERR;
  }
  tenure_log_set(TENURE_LOG_LEVEL_INFO, on_log, NULL, NULL);
  // The data type also makes Redis reject MODULE UNLOAD, which would remove the gate.
  RedisModuleTypeMethods methods = {.version = REDISMODULE_TYPE_METHOD_VERSION,
                                    .aux_save = save_epoch,
                                    .aux_load = load_epoch,
                                    .aux_save_triggers = REDISMODULE_AUX_AFTER_RDB};
  RedisModule_CreateDataType(ctx, "tenure-ep", 0, &methods);
  RedisModule_CreateCommand(ctx, "tenure.epoch", epoch_command, "write", 0, 0, 0);
  RedisModule_RegisterInfoFunc(ctx, on_info);
  RedisModule_SubscribeToKeyspaceEvents(ctx, REDISMODULE_NOTIFY_ALL, on_key_change);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_FlushDB, on_flush);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_ReplicationRoleChanged, on_role_change);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Loading, on_loading);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_EventLoop, on_event_loop);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Shutdown, on_shutdown);
  // A primary that has freed its backlog no longer advances its offset. The default delay of a full
  // resynchronization, 5 s, would use up the lag limit and remove the replica from the in-sync set.
  CALL(ctx, "CONFIG", "ccccc", "SET", "repl-backlog-ttl", "0", "repl-diskless-sync-delay", "0");
  // Start detached, whatever role the configuration file has.
  replicate_from(ctx, DETACHED);
  RedisModule_CreateTimer(ctx, 0, start_replica, NULL);
  return REDISMODULE_OK;
}
