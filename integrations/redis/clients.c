// Closing connections. Some Sentinel clients, such as Lettuce, ask for the primary only when their
// connection closes.
//
// CLIENT KILL is not usable here: it would free the client whose command is running.

#include <sys/socket.h>

#include "module.h"

static long long rejected_writes;

// Returns the value of a field in a line of CLIENT LIST. It ends at a space.
static const char* field(const char* line, const char* name) {
  return strstr(line, name) + strlen(name);
}

// Shuts down the sockets of the clients that match, and returns their number.
static int shut_down(RedisModuleCtx* ctx, bool (*matches)(RedisModuleCtx*, const char*), int how) {
  RedisModuleCallReply* reply = checked(RedisModule_Call(ctx, "CLIENT", "c", "LIST"));
  char *list = reply_text(reply), *rest;
  int count = 0;
  for (char* line = strtok_r(list, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
    // Replicas get no replies, and may need the log to catch up.
    if (field(line, " flags=")[0] == 'S' || !matches(ctx, line)) continue;
    shutdown(atoi(field(line, " fd=")), how);
    count++;
  }
  free(list);
  RedisModule_FreeCallReply(reply);
  return count;
}

static bool has_flag(const char* line, char flag) {
  const char* flags = field(line, " flags=");
  return memchr(flags, flag, strcspn(flags, " ")) != NULL;
}

static bool is_any(RedisModuleCtx* ctx, const char* line) { return true; }

static bool has_reply(const char* line) {
  return atoi(field(line, " obl=")) > 0 || atoi(field(line, " oll=")) > 0;
}

static bool is_not_shutdown(RedisModuleCtx* ctx, const char* line) {
  return strncmp(field(line, " cmd="), "shutdown ", strlen("shutdown ")) != 0;
}

static bool is_blocked(RedisModuleCtx* ctx, const char* line) { return has_flag(line, 'b'); }

// `idle` counts whole seconds. The flag M marks the link to the primary.
static bool is_active(RedisModuleCtx* ctx, const char* line) {
  return !has_flag(line, 'M') && atoi(field(line, " idle=")) <= 1;
}

static bool may_have_written(RedisModuleCtx* ctx, const char* line) {
  if (!is_active(ctx, line)) return false;
  const char* name = field(line, " cmd=");
  RedisModuleCallReply* reply =
      RedisModule_Call(ctx, "COMMAND", "cb", "INFO", name, strcspn(name, " "));
  if (!reply) return false;  // COMMAND is renamed.
  size_t length;
  const char* encoded = RedisModule_CallReplyProto(reply, &length);
  char* info = strndup(encoded, length);
  // A script or transaction may be a read, so it counts only if it has run in this iteration.
  const bool is_compound = strstr(info, "@scripting") || strstr(info, "@transaction");
  const bool may_write =
      strstr(info, "@write") || (is_compound && has_reply(line) && !strstr(info, "_ro\r\n"));
  free(info);
  RedisModule_FreeCallReply(reply);
  return may_write;
}

static long long count_rejected_writes(RedisModuleCtx* ctx) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, "errorstats");
  const char* text = RedisModule_ServerInfoGetFieldC(info, "errorstat_READONLY");
  const long long count = text ? atoll(field(text, "count=")) : 0;
  RedisModule_FreeServerInfo(ctx, info);
  return count;
}

void clients_start(RedisModuleCtx* ctx) { rejected_writes = count_rejected_writes(ctx); }

void clients_close_all(RedisModuleCtx* ctx) { shut_down(ctx, is_any, SHUT_RDWR); }

void clients_close_others(RedisModuleCtx* ctx) { shut_down(ctx, is_not_shutdown, SHUT_RDWR); }

void clients_close_blocked(RedisModuleCtx* ctx) { shut_down(ctx, is_blocked, SHUT_RDWR); }

// Redis counts the errors, and shows only each client's last command. SHUT_RD lets it send the
// error before it closes the connection.
void clients_close_writers(RedisModuleCtx* ctx) {
  const long long previous = rejected_writes;
  rejected_writes = count_rejected_writes(ctx);
  if (rejected_writes <= previous) return;
  // If no client fits, the writer has pipelined a read behind its write.
  if (shut_down(ctx, may_have_written, SHUT_RD) == 0) shut_down(ctx, is_active, SHUT_RD);
}
