// Loading, disabling and shutting down.
//
//   loadmodule tenure_redis.so group NAME address HOST:PORT node_id ID [SETTING VALUE]...

#include "module.h"

#define SHUTDOWN_TIMEOUT_MS 10000
// The server's clients wait while the module is being disabled, and Tenure may be down.
#define DISABLE_TIMEOUT_MS 500
// Redis prefers the lowest priority and Tenure the highest, so one is this number divided by the
// other. The default is 100 in both.
#define PRIORITY_PRODUCT 10000

static tenure_node node;
static tenure_replica replica;
static bool is_running;

static void on_log(void* user, int32_t level, tenure_bytes target, tenure_bytes line) {
  RedisModule_Log(NULL, level <= TENURE_LOG_LEVEL_WARN ? "warning" : "notice", "tenure: %.*s",
                  (int)line.len, (const char*)line.ptr);
}

static void on_info(RedisModuleInfoCtx* info, int is_crash_report) {
  if (!is_running) return;
  const char* problem = health_problem();
  RedisModule_InfoAddSection(info, "");
  RedisModule_InfoAddFieldULongLong(info, "epoch", position_epoch());
  RedisModule_InfoAddFieldULongLong(info, "writable", gate_has_permit() && !problem);
  if (problem) RedisModule_InfoAddFieldCString(info, "unhealthy", problem);
}

// The server's own settings

static uint32_t tenure_priority(long replica_priority) {
  if (replica_priority == 0) return 0;
  return replica_priority < PRIORITY_PRODUCT ? PRIORITY_PRODUCT / replica_priority : 1;
}

static void follow_settings(RedisModuleCtx* ctx) {
  server_read_settings(ctx);
  tenure_replica_set_priority(replica, tenure_priority(server_settings.replica_priority), NULL);
  const char* persistence = server_settings.is_append_only ? "buffered" : "none";
  tenure_replica_set_persistence(replica, bytes(persistence), NULL);
}

static void on_config(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  if (is_running) follow_settings(ctx);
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

// Closing a primary switches over. Unless Redis has waited for its replicas, it sends them its last
// writes only after this event, so the switchover must come later still.
static void on_shutdown(RedisModuleCtx* ctx, RedisModuleEvent event, uint64_t phase, void* data) {
  if (!is_running) return;
  stop(ctx);
  atexit(close_replica);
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

static bool open_replica(RedisModuleString** argv, int argc, tenure_error* err) {
  tenure_pair settings[argc / 2 + 1];
  tenure_node_opts node_opts = TENURE_NODE_OPTS_INIT;
  node_opts.settings = settings;
  const char *group = NULL, *address = NULL, *failsafe = NULL;
  bool has_node_id = false;
  for (int i = 0; i + 1 < argc; i += 2) {
    const char* name = RedisModule_StringPtrLen(argv[i], NULL);
    const char* value = RedisModule_StringPtrLen(argv[i + 1], NULL);
    has_node_id |= strcmp(name, "node_id") == 0;
    if (strcmp(name, "group") == 0)
      group = value;
    else if (strcmp(name, "address") == 0)
      address = value;
    else if (strcmp(name, "failsafe_listen") == 0)
      failsafe = value;
    else
      settings[node_opts.setting_count++] = (tenure_pair){bytes(name), bytes(value)};
  }
  if (argc % 2 != 0 || !group || !has_node_id || !address || !is_address(address)) {
    strcpy(err->message,
           "expected the arguments group NAME address HOST:PORT node_id ID [SETTING VALUE]...");
    return false;
  }
  char any_port[256];
  snprintf(any_port, sizeof any_port, "%.*s:0", (int)(strrchr(address, ':') - address), address);
  if (!failsafe) failsafe = any_port;
  if (strcmp(failsafe, "off") != 0)
    settings[node_opts.setting_count++] = (tenure_pair){bytes("failsafe_listen"), bytes(failsafe)};

  tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
  opts.address = bytes(address);
  if (tenure_node_open(&node_opts, &node, err) != TENURE_OK) return false;
  return tenure_replica_open(node, bytes(group), &host_callbacks, &opts, &replica, err) ==
         TENURE_OK;
}

// Timers first run once the data is loaded. Before that, the server has no position to report.
static void start_replica(RedisModuleCtx* ctx, void* unused) {
  if (is_running) tenure_replica_start(replica, NULL);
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
  const tenure_gate_ref* gate;
  if (!server_check(ctx, &err) || !open_replica(argv, argc, &err) ||
      tenure_replica_gate(replica, &gate, &err) != TENURE_OK) {
    RedisModule_Log(ctx, "warning", "cannot load the module: %s", err.message);
    tenure_replica_free(replica);
    tenure_node_free(node);
    return REDISMODULE_ERR;
  }
  is_running = true;
  tenure_log_set(TENURE_LOG_LEVEL_INFO, on_log, NULL, NULL);
  server_configure(ctx);
  follow_settings(ctx);
  gate_start(ctx, gate);
  health_start(ctx, replica);
  host_start(ctx);
  RedisModule_RegisterInfoFunc(ctx, on_info);
  RedisModule_SubscribeToServerEvent(ctx, RedisModuleEvent_Config, on_config);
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
