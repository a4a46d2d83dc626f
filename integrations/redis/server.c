// The server's commands and settings.

#include <errno.h>

#include "module.h"

#define COUNT(array) (sizeof array / sizeof array[0])
#define LISTEN_RETRY_MS 1000

struct server_settings server_settings;
// The value of `bind` that server_resume_listening() restores, or NULL.
static char* paused_addresses;

static const char* const required_commands[] = {"CLIENT", "CONFIG", "FUNCTION", "PUBLISH",
                                                "REPLICAOF"};

// Redis's default is replaced, but an operator's other value is rejected.
static const struct required_setting {
  const char *name, *value, *redis_default, *reason;
} required_settings[] = {
    {"cluster-enabled", "no", "no", "Redis Cluster elects its own primaries"},
    {"replica-read-only", "yes", "yes", "a replica would acknowledge writes without the lease"},
    {"replica-announced", "yes", "yes", "clients can discover every replica of a group"},
    {"repl-backlog-ttl", "0", "3600", "a primary without a backlog does not advance its offset"},
};

char* reply_text(RedisModuleCallReply* reply) {
  size_t length;
  const char* text = RedisModule_CallReplyStringPtr(reply, &length);
  return strndup(text, length);
}

RedisModuleCallReply* checked(RedisModuleCallReply* reply) {
  if (reply && RedisModule_CallReplyType(reply) != REDISMODULE_REPLY_ERROR) return reply;
  RedisModule_Log(NULL, "warning", "tenure: cannot control the server: %s",
                  reply ? reply_text(reply) : strerror(errno));
  exit(1);
}

bool info_equals(RedisModuleServerInfoData* info, const char* field, const char* value) {
  const char* actual = RedisModule_ServerInfoGetFieldC(info, field);
  return actual && strcmp(actual, value) == 0;
}

bool server_is_primary(RedisModuleCtx* ctx) {
  return RedisModule_GetContextFlags(ctx) & REDISMODULE_CTX_FLAGS_MASTER;
}

bool server_has_keys(RedisModuleCtx* ctx) {
  for (int db = 0; RedisModule_SelectDb(ctx, db) == REDISMODULE_OK; db++)
    if (RedisModule_DbSize(ctx) > 0) return true;
  return false;
}

long long server_info_number(RedisModuleCtx* ctx, const char* section, const char* field) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, section);
  const long long number = RedisModule_ServerInfoGetFieldSigned(info, field, NULL);
  RedisModule_FreeServerInfo(ctx, info);
  return number;
}

// The caller frees the value.
static char* read_setting(RedisModuleCtx* ctx, const char* name) {
  RedisModuleCallReply* reply = checked(RedisModule_Call(ctx, "CONFIG", "cc", "GET", name));
  char* value = reply_text(RedisModule_CallReplyArrayElement(reply, 1));
  RedisModule_FreeCallReply(reply);
  return value;
}

static bool setting_equals(RedisModuleCtx* ctx, const char* name, const char* value) {
  char* actual = read_setting(ctx, name);
  const bool is_equal = strcmp(actual, value) == 0;
  free(actual);
  return is_equal;
}

// Each required command needs arguments, so this executes none of them.
static bool has_command(RedisModuleCtx* ctx, const char* name) {
  RedisModuleCallReply* reply = RedisModule_Call(ctx, name, "");
  if (!reply) return errno != ENOENT;
  RedisModule_FreeCallReply(reply);
  return true;
}

bool server_check(RedisModuleCtx* ctx, tenure_error* err) {
  for (size_t i = 0; i < COUNT(required_commands); i++) {
    if (has_command(ctx, required_commands[i])) continue;
    snprintf(err->message, sizeof err->message,
             "%s is renamed or disabled; deny it with an ACL instead", required_commands[i]);
    return false;
  }
  for (size_t i = 0; i < COUNT(required_settings); i++) {
    const struct required_setting* setting = &required_settings[i];
    if (setting_equals(ctx, setting->name, setting->value)) continue;
    if (setting_equals(ctx, setting->name, setting->redis_default)) continue;
    snprintf(err->message, sizeof err->message, "%s must be %s, because %s", setting->name,
             setting->value, setting->reason);
    return false;
  }
  return true;
}

static void change_setting(RedisModuleCtx* ctx, const char* name, const char* value,
                           const char* reason) {
  RedisModule_Log(ctx, "notice", "setting %s to %s, because %s", name, value, reason);
  CALL(ctx, "CONFIG", "ccc", "SET", name, value);
}

void server_enforce_settings(RedisModuleCtx* ctx) {
  for (size_t i = 0; i < COUNT(required_settings); i++) {
    const struct required_setting* setting = &required_settings[i];
    if (!setting_equals(ctx, setting->name, setting->value))
      change_setting(ctx, setting->name, setting->value, setting->reason);
  }
}

void server_configure(RedisModuleCtx* ctx) {
  if (setting_equals(ctx, "repl-diskless-sync-delay", "5"))
    change_setting(ctx, "repl-diskless-sync-delay", "0", "the default would use up the lag limit");
  server_enforce_settings(ctx);
}

void server_read_settings(RedisModuleCtx* ctx) {
  server_settings.is_append_only = setting_equals(ctx, "appendonly", "yes");
  server_settings.stops_on_save_error =
      !setting_equals(ctx, "save", "") && setting_equals(ctx, "stop-writes-on-bgsave-error", "yes");
  char* priority = read_setting(ctx, "replica-priority");
  server_settings.replica_priority = atol(priority);
  free(priority);
}

// An empty `bind` closes both the plain and the TLS listeners.
void server_pause_listening(RedisModuleCtx* ctx) {
  paused_addresses = read_setting(ctx, "bind");
  CALL(ctx, "CONFIG", "ccc", "SET", "bind", "");
}

// Another process may have taken the port. Exiting would lose the data that Redis could not save.
static void listen_again(RedisModuleCtx* ctx, void* data) {
  char* addresses = data;
  // An operator may have chosen other addresses meanwhile.
  if (setting_equals(ctx, "bind", ""))
    RedisModule_FreeCallReply(RedisModule_Call(ctx, "CONFIG", "ccc", "SET", "bind", addresses));
  if (addresses[0] && setting_equals(ctx, "bind", "")) {
    RedisModule_Log(ctx, "warning", "cannot listen on %s again; retrying", addresses);
    RedisModule_CreateTimer(ctx, LISTEN_RETRY_MS, listen_again, addresses);
  } else {
    free(addresses);
  }
}

void server_resume_listening(RedisModuleCtx* ctx) {
  if (paused_addresses) listen_again(ctx, paused_addresses);
  paused_addresses = NULL;
}
