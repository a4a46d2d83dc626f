// Tenure's callbacks, and the server's role.
//
// Callbacks run on Tenure's threads, and hand their work to Redis's main thread. They cannot use
// Redis's global lock: the main thread holds it while it loads data, and during the switchover that
// precedes a shutdown.

#include <pthread.h>
#include <stdatomic.h>
#include <strings.h>

#include "module.h"

// No server can listen on port 0. A replica of this address keeps its data and its replication ID,
// rejects writes and serves no replicas, whereas REPLICAOF NO ONE would make it a primary.
#define DETACHED "127.0.0.1:0"
#define REJECT_COMMAND "tenure.reject"

static enum {
  // A replica whose data predates the group keeps its old primary until Tenure assigns it a role,
  // so that the module can be added to one server at a time.
  ROLE_INHERITED,
  ROLE_REPLICA,  // Also a detached server.
  ROLE_PRIMARY,
} assigned_role;

static RedisModuleCommandFilter* filter;
// What has run in this iteration of the event loop.
static enum { RAN_NOTHING, RAN_COMMAND, RAN_SAVE } last_command;

// Requests from the callbacks to the main thread, and its responses.
static struct {
  pthread_mutex_t mutex;
  pthread_cond_t changed;
  atomic_bool is_pending;  // The main thread polls this without the mutex.
  char* follow_address;    // NULL once the server follows it.
  uint64_t promote_epoch;  // 0 unless `promote` is waiting.
  tenure_position position;
  bool is_promoted, is_loading, is_frozen;
  // A snapshot may lack writes that came after the last `position` call, and load before the next.
  bool owes_resyncing;
} shared = {.mutex = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};

// Role changes, on the main thread

static void replicate_from(RedisModuleCtx* ctx, const char* address) {
  // As Sentinel does, disconnect the clients of a demoted primary, so that they find the new one.
  if (assigned_role == ROLE_PRIMARY) gate_disconnect_clients(ctx);
  assigned_role = ROLE_REPLICA;
  const char* colon = strrchr(address, ':');
  // Redis takes an IPv6 address without its brackets.
  const size_t bracket = address[0] == '[' ? 1 : 0;
  CALL(ctx, "REPLICAOF", "bc", address + bracket, colon - address - 2 * bracket, colon + 1);
  CALL(ctx, "CLIENT", "ccc", "KILL", "TYPE", "replica");
}

static bool start_epoch(RedisModuleCtx* ctx, uint64_t epoch) {
  assigned_role = ROLE_PRIMARY;
  CALL(ctx, "CLIENT", "c", "UNPAUSE");
  CALL(ctx, "REPLICAOF", "cc", "NO", "ONE");
  return position_write_epoch(ctx, epoch);
}

static void observe(RedisModuleCtx* ctx) {
  shared.position = position_read(ctx);
  shared.position.refuses_clients = health_refuses_clients();
  if (assigned_role == ROLE_INHERITED && shared.position.epoch != 0) replicate_from(ctx, DETACHED);
  health_report(ctx, server_is_primary(ctx) == (assigned_role == ROLE_PRIMARY));
  if (gate_has_permit()) gate_look_for_writes(ctx);
}

static void serve_requests(RedisModuleCtx* ctx) {
  pthread_mutex_lock(&shared.mutex);
  if (shared.follow_address) replicate_from(ctx, shared.follow_address);
  if (shared.promote_epoch) shared.is_promoted = start_epoch(ctx, shared.promote_epoch);
  // The epoch record is appended only when this event handler returns, so the position is read
  // in the next iteration.
  shared.is_pending = shared.promote_epoch != 0;
  if (!shared.is_pending) observe(ctx);
  free(shared.follow_address);
  shared.follow_address = NULL;
  shared.promote_epoch = 0;
  pthread_cond_broadcast(&shared.changed);
  pthread_mutex_unlock(&shared.mutex);
}

static void on_event_loop(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  gate_renew_permit(ctx);
  if (phase != REDISMODULE_SUBEVENT_EVENTLOOP_BEFORE_SLEEP) return;
  if (last_command != RAN_NOTHING && assigned_role != ROLE_PRIMARY) clients_close_writers(ctx);
  last_command = RAN_NOTHING;
  // After a promotion, the next call pauses writes before any client is read from.
  if (shared.is_pending) serve_requests(ctx);
}

static void on_loading(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  position_on_loading(phase);
  health_on_loading(phase);
  pthread_mutex_lock(&shared.mutex);
  shared.is_loading = phase == REDISMODULE_SUBEVENT_LOADING_REPL_START;
  if (shared.is_loading) {
    shared.position.kind = TENURE_POSITION_KIND_RESYNCING;
    if (shared.position.epoch != 0) shared.owes_resyncing = true;
  }
  shared.is_pending = true;  // The new data may have another epoch.
  pthread_cond_broadcast(&shared.changed);
  pthread_mutex_unlock(&shared.mutex);
}

// Commands of clients, on the main thread

static int reject_command(RedisModuleCtx* ctx, RedisModuleString** argv, int argc) {
  return RedisModule_ReplyWithError(
      ctx, "ERR cannot change the role: Tenure manages it; use `tenure group switchover`");
}

// Runs before every command. A filter cannot reply, so it substitutes a command that does.
static void filter_command(RedisModuleCommandFilterCtx* command) {
  size_t length;
  const char* name = RedisModule_StringPtrLen(RedisModule_CommandFilterArgGet(command, 0), &length);
  const bool may_save = strcasecmp(name, "SAVE") == 0 || strcasecmp(name, "DEBUG") == 0;
  last_command = may_save ? RAN_SAVE : RAN_COMMAND;
  if (assigned_role != ROLE_PRIMARY) clients_on_command(command);
  if (length < strlen("SLAVEOF") || length > strlen("REPLICAOF")) return;
  if (strcasecmp(name, "FUNCTION") == 0) shared.is_pending = true;  // Check the epoch record.
  if (strcasecmp(name, "REPLICAOF") == 0 || strcasecmp(name, "SLAVEOF") == 0 ||
      strcasecmp(name, "FAILOVER") == 0) {
    RedisModuleString* substitute =
        RedisModule_CreateString(NULL, REJECT_COMMAND, strlen(REJECT_COMMAND));
    RedisModule_CommandFilterArgReplace(command, 0, substitute);
  }
}

// Callbacks, on Tenure's threads

static void wake(void* unused) {}

// The caller holds the mutex. A role change must wait for a load to finish; a position need not.
static void wait_for_main_thread(bool changes_role) {
  shared.is_pending = true;
  while (shared.is_pending && !shared.is_frozen && (changes_role || !shared.is_loading)) {
    RedisModule_EventLoopAddOneShot(wake, NULL);
    pthread_cond_wait(&shared.changed, &shared.mutex);
  }
}

static int32_t position(void* user, tenure_bytes group, tenure_position* out, tenure_error* err) {
  pthread_mutex_lock(&shared.mutex);
  wait_for_main_thread(false);
  // The struct of an older library is shorter.
  memcpy(out, &shared.position, out->struct_size < sizeof *out ? out->struct_size : sizeof *out);
  if (shared.owes_resyncing) out->kind = TENURE_POSITION_KIND_RESYNCING;
  shared.owes_resyncing = false;
  pthread_mutex_unlock(&shared.mutex);
  return TENURE_OK;
}

// A frozen server processes no records, so it already counts as detached.
static int32_t follow(void* user, tenure_bytes group, const tenure_upstream* primary,
                      uint64_t epoch, tenure_error* err) {
  char* address = primary ? strndup(primary->address.ptr, primary->address.len) : strdup(DETACHED);
  pthread_mutex_lock(&shared.mutex);
  free(shared.follow_address);
  shared.follow_address = address;
  wait_for_main_thread(true);
  pthread_mutex_unlock(&shared.mutex);
  return TENURE_OK;
}

static int32_t promote(void* user, tenure_bytes group, uint64_t epoch, tenure_error* err) {
  pthread_mutex_lock(&shared.mutex);
  shared.promote_epoch = epoch;
  wait_for_main_thread(true);
  int32_t status = TENURE_OK;
  if (shared.is_frozen) {
    shared.promote_epoch = 0;
    strcpy(err->message, "the server is starting or stopping");
    status = TENURE_ERR_CLOSED;
  } else if (!shared.is_promoted) {
    strcpy(err->message, "cannot write the epoch record; the server's log gives the cause");
    status = TENURE_ERR_IO;
  }
  pthread_mutex_unlock(&shared.mutex);
  return status;
}

const tenure_replica_host host_callbacks = {.struct_size = sizeof host_callbacks,
                                            .modes = TENURE_REPLICATION_MODE_ASYNC,
                                            .position = position,
                                            .follow = follow,
                                            .promote = promote};

// Startup and shutdown

void host_start(RedisModuleCtx* ctx) {
  RedisModule_CreateCommand(ctx, REJECT_COMMAND, reject_command, "allow-stale", 0, 0, 0);
  filter = RedisModule_RegisterCommandFilter(ctx, filter_command, REDISMODULE_CMDFILTER_NOSELF);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Loading, on_loading);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_EventLoop, on_event_loop);
  if (server_is_primary(ctx)) replicate_from(ctx, DETACHED);
  shared.position.struct_size = sizeof shared.position;
  shared.is_pending = true;
}

void host_freeze(RedisModuleCtx* ctx) {
  pthread_mutex_lock(&shared.mutex);
  if (!shared.is_loading) shared.position = position_read(ctx);
  shared.is_frozen = true;
  pthread_cond_broadcast(&shared.changed);
  pthread_mutex_unlock(&shared.mutex);
}

void host_thaw(void) {
  pthread_mutex_lock(&shared.mutex);
  shared.is_frozen = false;
  pthread_mutex_unlock(&shared.mutex);
}

// Redis also saves in the foreground for SAVE, for DEBUG RELOAD, and after FLUSHALL.
bool host_is_saving_to_exit(RedisModuleCtx* ctx) {
  return last_command != RAN_SAVE && server_has_keys(ctx);
}

void host_stop(RedisModuleCtx* ctx) {
  RedisModule_UnregisterCommandFilter(ctx, filter);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Loading, NULL);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_EventLoop, NULL);
  host_freeze(ctx);
}
