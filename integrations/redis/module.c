// Loading, disabling and shutting down.
//
//   loadmodule tenure_redis.so group NAME address HOST:PORT node_id ID [SETTING VALUE]...

#include "module.h"

#define SHUTDOWN_TIMEOUT_MS 10000
// The server's clients wait during these two.
#define REGISTER_TIMEOUT_MS 2000
#define SWITCHOVER_TIMEOUT_MS 3000
#define OPEN_RETRY_MS 1000
// The server's clients wait while the module is being disabled, and Tenure may be down.
#define DISABLE_TIMEOUT_MS 500
// Redis prefers the lowest priority and Tenure the highest, so one is this number divided by the
// other. The default is 100 in both.
#define PRIORITY_PRODUCT 10000

static tenure_node node;
static tenure_replica replica;
static bool is_running;
// Why the replica is not open; empty if it is.
static char open_error[sizeof((tenure_error*)NULL)->message];

// The module's arguments. They are never freed.
static struct {
  const char *group, *address;
  tenure_pair* settings;
  size_t setting_count;
} arguments;

static void on_log(void* user, int32_t level, tenure_bytes target, tenure_bytes line) {
  RedisModule_Log(NULL, level <= TENURE_LOG_LEVEL_WARN ? "warning" : "notice", "tenure: %.*s",
                  (int)line.len, (const char*)line.ptr);
}

static void on_info(RedisModuleInfoCtx* info, int is_crash_report) {
  if (!is_running) return;
  const char* problem = open_error[0] ? open_error : health_problem();
  RedisModule_InfoAddSection(info, "");
  RedisModule_InfoAddFieldULongLong(info, "epoch", position_epoch());
  RedisModule_InfoAddFieldULongLong(info, "writable", gate_has_permit() && !problem);
  if (problem) RedisModule_InfoAddFieldCString(info, "unhealthy", problem);
  // A crash may have left a mutex locked.
  if (open_error[0] || is_crash_report) return;
  tenure_error err;
  int32_t role;
  if (tenure_replica_wait_registered(replica, 0, &err) != TENURE_OK)
    RedisModule_InfoAddFieldCString(info, "unmanaged", err.message);
  else if (tenure_replica_role_of(replica, &role, NULL) == TENURE_OK &&
           role == TENURE_REPLICA_ROLE_UNASSIGNED)
    RedisModule_InfoAddFieldCString(info, "unmanaged", "the server is in no group");
}

// The server's own settings

static uint32_t tenure_priority(long replica_priority) {
  if (replica_priority == 0) return 0;
  return replica_priority < PRIORITY_PRODUCT ? PRIORITY_PRODUCT / replica_priority : 1;
}

static void declare_settings(RedisModuleCtx* ctx) {
  server_read_settings(ctx);
  tenure_replica_set_priority(replica, tenure_priority(server_settings.replica_priority), NULL);
  const char* persistence = server_settings.is_append_only ? "buffered" : "none";
  tenure_replica_set_persistence(replica, bytes(persistence), NULL);
}

static void on_config(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  if (!is_running) return;
  server_enforce_settings(ctx);
  declare_settings(ctx);
}

// Leaving the group

static void stop(RedisModuleCtx* ctx) {
  is_running = false;
  health_stop(ctx);
  // After a long snapshot, the last permit waits until Tenure has read the position.
  host_stop(ctx);
  gate_stop(ctx);
}

static void close_replica(void) {
  tenure_error err;
  if (tenure_replica_close(replica, SHUTDOWN_TIMEOUT_MS, &err) != TENURE_OK)
    RedisModule_Log(NULL, "warning", "tenure: cannot leave the group cleanly: %s", err.message);
  tenure_node_close(node, SHUTDOWN_TIMEOUT_MS, NULL);
}

// Redis announces a shutdown only after its final snapshot, which can take minutes. It has already
// waited for its replicas, so they can take over now. If the snapshot fails, the server keeps
// running as a replica.
static void on_persistence(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase,
                           void* data) {
  if (phase == REDISMODULE_SUBEVENT_PERSISTENCE_ENDED ||
      phase == REDISMODULE_SUBEVENT_PERSISTENCE_FAILED)
    server_resume_listening(ctx);
  if (phase != REDISMODULE_SUBEVENT_PERSISTENCE_SYNC_RDB_START) return;
  if (!is_running || !gate_has_permit()) return;
  gate_look_for_writes(ctx);  // The snapshot will reset the count of changes.
  if (!host_is_saving_to_exit(ctx)) return;
  host_freeze(ctx);
  gate_release_permit(ctx);
  tenure_error err;
  const int32_t status = tenure_replica_resign(replica, (tenure_bytes){NULL, 0},
                                               SWITCHOVER_TIMEOUT_MS, NULL, NULL, &err);
  if (status != TENURE_OK)
    RedisModule_Log(ctx, "warning", "cannot switch over before the snapshot: %s", err.message);
  // After a timeout the handover may already be under way, so disconnect the clients then too.
  if (status == TENURE_OK || status == TENURE_ERR_TIMEOUT) {
    // Discovery may still name this server. A client that returned would wait for the whole
    // snapshot, whereas one that is refused asks again.
    server_pause_listening(ctx);
    clients_close_others(ctx);
  }
  host_thaw();
  gate_renew_permit(ctx);
}

// Closing a primary switches over. Unless Redis has waited for its replicas, it sends them its last
// writes only after this event, so the switchover must come later still.
static void on_shutdown(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  if (!is_running) return;
  stop(ctx);
  if (!open_error[0]) atexit(close_replica);
}

// The setting tenure.disabled. It is not a command, so that the ACL for CONFIG protects it and
// CONFIG REWRITE saves it.
static enum { DISABLED_NO, DISABLED_YES, DISABLED_FORCE } disabled;

static int get_disabled(const char* name, void* unused) { return disabled; }

static int set_disabled(const char* name, int value, void* unused, RedisModuleString** err) {
  disabled = value;
  return REDISMODULE_OK;
}

static bool may_have_successor(void) {
  const tenure_replica_peer** peers;
  size_t count;
  if (tenure_replica_peers(replica, &peers, &count, NULL) != TENURE_OK) return true;
  bool is_found = false;
  for (size_t i = 0; i < count; i++) is_found |= peers[i]->in_sync || peers[i]->is_reachable;
  tenure_free(peers);
  return is_found;
}

static int refuse(const char* reason, RedisModuleString** err) {
  *err = RedisModule_CreateString(NULL, reason, strlen(reason));
  return REDISMODULE_ERR;
}

static int apply_disabled(RedisModuleCtx* ctx, void* unused, RedisModuleString** err) {
  if (disabled == DISABLED_NO && !is_running)
    return refuse("restart the server without this setting to enable the module", err);
  if (disabled == DISABLED_NO || !is_running) return REDISMODULE_OK;
  if (disabled != DISABLED_FORCE && server_is_primary(ctx) && may_have_successor())
    return refuse(
        "a replica could be elected beside this primary; disable the module on all replicas first. "
        "If you have, and Tenure is down, use the value `force`",
        err);
  RedisModule_Log(ctx, "warning", "disabled: this server keeps its role, and is not fenced");
  // The context of this callback cannot execute commands.
  RedisModuleCtx* own_ctx = RedisModule_GetDetachedThreadSafeContext(ctx);
  stop(own_ctx);
  RedisModule_FreeThreadSafeContext(own_ctx);
  tenure_replica_free(replica);
  tenure_node_close(node, DISABLE_TIMEOUT_MS, NULL);
  return REDISMODULE_OK;
}

static bool load_disabled(RedisModuleCtx* ctx) {
  const char* names[] = {"no", "yes", "force"};
  const int values[] = {DISABLED_NO, DISABLED_YES, DISABLED_FORCE};
  RedisModule_RegisterEnumConfig(ctx, "disabled", DISABLED_NO, REDISMODULE_CONFIG_DEFAULT, names,
                                 values, 3, get_disabled, set_disabled, apply_disabled, NULL);
  return RedisModule_LoadConfigs(ctx) == REDISMODULE_OK;
}

// Joining the group

// The other servers pass the address to REPLICAOF, which must not fail.
static bool is_address(const char* text) {
  const char* colon = strrchr(text, ':');
  if (!colon || colon == text || colon[1] < '1' || colon[1] > '9') return false;
  char* end;
  if (strtol(colon + 1, &end, 10) > 65535 || *end != '\0') return false;
  return text[0] == '[' ? colon[-1] == ']' : strchr(text, ':') == colon;
}

static void add_setting(const char* name, const char* value) {
  arguments.settings[arguments.setting_count++] = (tenure_pair){bytes(name), bytes(value)};
}

static bool parse_arguments(RedisModuleString** argv, int argc, tenure_error* err) {
  arguments.settings = calloc(argc / 2 + 1, sizeof(tenure_pair));
  arguments.setting_count = 0;
  const char *group = NULL, *address = NULL, *failsafe = NULL;
  bool has_node_id = false;
  for (int i = 0; i + 1 < argc; i += 2) {
    const char* name = strdup(RedisModule_StringPtrLen(argv[i], NULL));
    const char* value = strdup(RedisModule_StringPtrLen(argv[i + 1], NULL));
    has_node_id |= strcmp(name, "node_id") == 0;
    if (strcmp(name, "group") == 0)
      group = value;
    else if (strcmp(name, "address") == 0)
      address = value;
    else if (strcmp(name, "failsafe_listen") == 0)
      failsafe = value;
    else
      add_setting(name, value);
  }
  if (argc % 2 != 0 || !group || !has_node_id || !address || !is_address(address)) {
    strcpy(err->message,
           "expected the arguments group NAME address HOST:PORT node_id ID [SETTING VALUE]...");
    return false;
  }
  static char any_port[256];
  snprintf(any_port, sizeof any_port, "%.*s:0", (int)(strrchr(address, ':') - address), address);
  if (!failsafe) failsafe = any_port;
  if (strcmp(failsafe, "off") != 0) add_setting("failsafe_listen", failsafe);
  arguments.group = group;
  arguments.address = address;
  return true;
}

static void free_replica(void) {
  tenure_replica_free(replica);
  tenure_node_free(node);
  replica = (tenure_replica){0};
  node = (tenure_node){0};
}

static int32_t open_replica(tenure_error* err) {
  tenure_node_opts node_opts = TENURE_NODE_OPTS_INIT;
  node_opts.settings = arguments.settings;
  node_opts.setting_count = arguments.setting_count;
  tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
  opts.address = bytes(arguments.address);
  const tenure_gate_ref* gate;
  int32_t status = tenure_node_open(&node_opts, &node, err);
  if (status == TENURE_OK)
    status =
        tenure_replica_open(node, bytes(arguments.group), &host_callbacks, &opts, &replica, err);
  if (status == TENURE_OK) status = tenure_replica_gate(replica, &gate, err);
  if (status == TENURE_OK)
    gate_attach(gate);
  else
    free_replica();
  return status;
}

// Timers first run once the data is loaded. Before that, the server has no position to report.
static void start_replica(RedisModuleCtx* ctx, void* unused) {
  if (!is_running) return;
  tenure_error err;
  const uint64_t start_us = RedisModule_MonotonicMicroseconds();
  if (open_error[0] && open_replica(&err) != TENURE_OK) {
    strcpy(open_error, err.message);
    // An attempt can wait for DNS, and the server's clients wait with it.
    const uint64_t spent_ms = (RedisModule_MonotonicMicroseconds() - start_us) / 1000;
    RedisModule_CreateTimer(ctx, OPEN_RETRY_MS + 10 * spent_ms, start_replica, NULL);
    return;
  }
  open_error[0] = '\0';
  declare_settings(ctx);
  tenure_replica_start(replica, NULL);
}

// A server that is starting can at least serve reads, until someone renews a certificate or frees a
// port. Only a mistake in the arguments stops it.
static bool open_at_startup(RedisModuleCtx* ctx, tenure_error* err) {
  const int32_t status = open_replica(err);
  if (status != TENURE_ERR_REFUSED && status != TENURE_ERR_IO && status != TENURE_ERR_UNAVAILABLE)
    return status == TENURE_OK;
  RedisModule_Log(ctx, "warning", "read-only until it can connect to Tenure: %s", err->message);
  strcpy(open_error, err->message);
  return true;
}

// A running primary becomes read-only when the module loads, so first make sure that it can join.
static bool register_at_run_time(RedisModuleCtx* ctx, tenure_error* err) {
  if (open_replica(err) != TENURE_OK) return false;
  declare_settings(ctx);
  host_freeze(ctx);
  tenure_replica_start(replica, NULL);
  const bool is_registered =
      tenure_replica_wait_registered(replica, REGISTER_TIMEOUT_MS, err) == TENURE_OK;
  if (!is_registered) {
    tenure_replica_close(replica, DISABLE_TIMEOUT_MS, NULL);
    tenure_node_close(node, DISABLE_TIMEOUT_MS, NULL);
    free_replica();
  }
  host_thaw();
  return is_registered;
}

#pragma GCC visibility push(default)

int RedisModule_OnLoad(RedisModuleCtx* ctx, RedisModuleString** argv, int argc) {
  if (RedisModule_Init(ctx, "tenure", 1, REDISMODULE_APIVER_1)) return REDISMODULE_ERR;
  if (!RedisModule_RegisterEnumConfig) {
    RedisModule_Log(ctx, "warning", "cannot load the module: it needs Redis 7.0 or later");
    return REDISMODULE_ERR;
  }
  RedisModule_SetModuleOptions(ctx, REDISMODULE_OPTIONS_HANDLE_REPL_ASYNC_LOAD);
  if (!load_disabled(ctx)) return REDISMODULE_ERR;
  if (disabled != DISABLED_NO) {
    RedisModule_Log(ctx, "warning", "disabled by tenure.disabled: this server is not fenced");
    return REDISMODULE_OK;
  }
  tenure_error err;
  tenure_log_set(TENURE_LOG_LEVEL_INFO, on_log, NULL, NULL);
  // Redis accepts no connection before it has loaded the modules of its configuration file.
  const bool is_startup = server_info_number(ctx, "clients", "connected_clients") == 0;
  if (!server_check(ctx, &err) || !parse_arguments(argv, argc, &err) ||
      !(is_startup ? open_at_startup(ctx, &err) : register_at_run_time(ctx, &err))) {
    tenure_log_set(TENURE_LOG_LEVEL_INFO, NULL, NULL, NULL);
    RedisModule_Log(ctx, "warning", "cannot load the module: %s", err.message);
    return REDISMODULE_ERR;
  }
  is_running = true;
  server_configure(ctx);
  server_read_settings(ctx);
  clients_start(ctx);
  gate_start(ctx);
  health_start(ctx, &replica);
  host_start(ctx);
  RedisModule_RegisterInfoFunc(ctx, on_info);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Config, on_config);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Persistence, on_persistence);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Shutdown, on_shutdown);
  RedisModule_CreateTimer(ctx, 0, start_replica, NULL);
  return REDISMODULE_OK;
}

// Unloading would remove the gate, and the code that Tenure's threads call.
int RedisModule_OnUnload(RedisModuleCtx* ctx) {
  if (is_running)
    RedisModule_Log(ctx, "warning", "cannot unload the module; use CONFIG SET tenure.disabled yes");
  return REDISMODULE_ERR;
}

#pragma GCC visibility pop
