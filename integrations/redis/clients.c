// Closing connections. Some Sentinel clients, such as Lettuce, ask for the primary only when their
// connection closes.
//
// CLIENT KILL is not usable here: it would free the client whose command is running.

#include <sys/socket.h>

#include "module.h"

// Redis 7.0 does not tell a filter whose command it sees. Listing more clients than this takes a
// noticeable time, so there it happens at most once per interval.
#define FEW_CLIENTS 100
#define LIST_INTERVAL_US 2000000

static long long rejected_writes, error_replies;
static uint64_t listed_at_us;
// RedisModule_CommandFilterGetClientId(), or NULL before Redis 7.2.
static unsigned long long (*client_of_command)(RedisModuleCommandFilterCtx*);
// The clients that have sent a command since the last clients_close_writers().
static struct {
  unsigned long long* ids;
  size_t count, capacity;
} senders;

// Returns the value of a field in a line of CLIENT LIST. It ends at a space.
static const char* field(const char* line, const char* name) {
  return strstr(line, name) + strlen(name);
}

static RedisModuleCallReply* list_all(RedisModuleCtx* ctx) {
  return checked(RedisModule_Call(ctx, "CLIENT", "c", "LIST"));
}

static RedisModuleCallReply* list_senders(RedisModuleCtx* ctx) {
  if (!client_of_command) return list_all(ctx);
  RedisModuleString** ids = RedisModule_Calloc(senders.count, sizeof *ids);
  for (size_t i = 0; i < senders.count; i++)
    ids[i] = RedisModule_CreateStringFromLongLong(NULL, (long long)senders.ids[i]);
  RedisModuleCallReply* reply =
      checked(RedisModule_Call(ctx, "CLIENT", "ccv", "LIST", "ID", ids, senders.count));
  for (size_t i = 0; i < senders.count; i++) RedisModule_FreeString(NULL, ids[i]);
  RedisModule_Free(ids);
  return reply;
}

// Shuts down the sockets of the listed clients that match, and returns their number. Frees `reply`.
static int shut_down(RedisModuleCtx* ctx, RedisModuleCallReply* reply,
                     bool (*matches)(RedisModuleCtx*, const char*), int how) {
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

// The flags mark a client that is blocked, a subscriber, and a client that caches keys until the
// server invalidates them. None of them sends a command whose failure would move it on.
static bool is_waiting(RedisModuleCtx* ctx, const char* line) {
  return has_flag(line, 'b') || has_flag(line, 'P') || has_flag(line, 't');
}

// `idle` counts whole seconds. The flag M marks the link to the primary.
static bool is_active(RedisModuleCtx* ctx, const char* line) {
  return !has_flag(line, 'M') && atoi(field(line, " idle=")) <= 1;
}

// Returns the encoded reply of COMMAND INFO, which the caller frees, or NULL if COMMAND is renamed.
static char* command_info(RedisModuleCtx* ctx, const char* name, size_t name_length) {
  RedisModuleCallReply* reply = RedisModule_Call(ctx, "COMMAND", "cb", "INFO", name, name_length);
  if (!reply) return NULL;
  size_t length;
  const char* encoded = RedisModule_CallReplyProto(reply, &length);
  char* info = strndup(encoded, length);
  RedisModule_FreeCallReply(reply);
  return info;
}

static bool may_have_written(RedisModuleCtx* ctx, const char* line) {
  if (!is_active(ctx, line)) return false;
  const char* name = field(line, " cmd=");
  char* info = command_info(ctx, name, strcspn(name, " "));
  if (!info) return false;
  // A script or transaction may be a read, so it counts only if it has run in this iteration.
  const bool is_compound = strstr(info, "@scripting") || strstr(info, "@transaction");
  const bool may_write =
      strstr(info, "@write") || (is_compound && has_reply(line) && !strstr(info, "_ro\r\n"));
  free(info);
  return may_write;
}

// Returns how often the server has refused to run a write or a script, for any reason. If INFO is
// renamed, returns `errors`, the number of all errors.
static long long count_refused_commands(RedisModuleCtx* ctx, long long errors) {
  RedisModuleCallReply* reply = RedisModule_Call(ctx, "INFO", "c", "commandstats");
  if (!reply) return errors;
  char *text = reply_text(reply), *rest;
  long long count = 0;
  for (char* line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
    const long long refused = strstr(line, "cmdstat_") ? atoll(field(line, "rejected_calls=")) : 0;
    if (refused == 0) continue;
    const char* name = field(line, "cmdstat_");
    char* info = command_info(ctx, name, strcspn(name, ":"));
    if (!info || strstr(info, "@write") || strstr(info, "@scripting")) count += refused;
    free(info);
  }
  free(text);
  RedisModule_FreeCallReply(reply);
  return count;
}

// Redis 7.4 and later stop counting errors by type once scripts have returned 128 types. The
// statistics of the commands never stop, but are slow, so they are read only after an error.
static long long count_rejected_writes(RedisModuleCtx* ctx) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, "errorstats");
  const bool is_counting = !RedisModule_ServerInfoGetFieldC(info, "errorstat_ERRORSTATS_DISABLED");
  const char* text = RedisModule_ServerInfoGetFieldC(info, "errorstat_READONLY");
  const long long count = text ? atoll(field(text, "count=")) : 0;
  RedisModule_FreeServerInfo(ctx, info);
  if (is_counting) return count;
  const long long previous = error_replies;
  error_replies = server_info_number(ctx, "stats", "total_error_replies");
  return error_replies == previous ? rejected_writes : count_refused_commands(ctx, error_replies);
}

static bool may_list_senders(RedisModuleCtx* ctx) {
  if (client_of_command) return senders.count > 0;
  if (server_info_number(ctx, "clients", "connected_clients") <= FEW_CLIENTS) return true;
  const uint64_t now_us = RedisModule_MonotonicMicroseconds();
  if (now_us - listed_at_us < LIST_INTERVAL_US) return false;
  listed_at_us = now_us;
  return true;
}

void clients_start(RedisModuleCtx* ctx) {
  rejected_writes = count_rejected_writes(ctx);
  RedisModule_GetApi("RedisModule_CommandFilterGetClientId", (void**)&client_of_command);
}

void clients_on_command(RedisModuleCommandFilterCtx* command) {
  if (!client_of_command) return;
  const unsigned long long id = client_of_command(command);
  // The client that replays the append-only file has no connection.
  if (RedisModule_IsAOFClient(id)) return;
  if (senders.count > 0 && senders.ids[senders.count - 1] == id) return;
  if (senders.count == senders.capacity) {
    senders.capacity = 2 * senders.capacity + 16;
    senders.ids = RedisModule_Realloc(senders.ids, senders.capacity * sizeof id);
  }
  senders.ids[senders.count++] = id;
}

void clients_close_all(RedisModuleCtx* ctx) { shut_down(ctx, list_all(ctx), is_any, SHUT_RDWR); }

void clients_close_others(RedisModuleCtx* ctx) {
  shut_down(ctx, list_all(ctx), is_not_shutdown, SHUT_RDWR);
}

void clients_close_waiting(RedisModuleCtx* ctx) {
  shut_down(ctx, list_all(ctx), is_waiting, SHUT_RDWR);
}

// Redis counts the errors, and shows only each client's last command. SHUT_RD lets it send the
// error before it closes the connection.
void clients_close_writers(RedisModuleCtx* ctx) {
  const long long previous = rejected_writes;
  rejected_writes = count_rejected_writes(ctx);
  if (rejected_writes > previous && may_list_senders(ctx)) {
    // If no client fits, the writer has pipelined a read behind its write.
    if (shut_down(ctx, list_senders(ctx), may_have_written, SHUT_RD) == 0)
      shut_down(ctx, list_senders(ctx), is_active, SHUT_RD);
  }
  senders.count = 0;
}
