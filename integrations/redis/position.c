// The log position.
//
// The offset is Redis's replication offset. The *epoch record* is a library of Redis Functions.
// Redis replicates and saves a library with the data, and FLUSHALL does not delete it. Unlike a
// module's own commands and RDB fields, it needs no module to load, so the data files and the
// replication stream remain usable by stock Redis.
//
// A client can delete the record, or restore that of another deployment. The primary then writes it
// again. Meanwhile, the replicas ignore a record that lacks one of their replication IDs.

#include <inttypes.h>

#include "module.h"

#define LIBRARY "tenure"
#define RECORD_START "#!lua name=" LIBRARY "\nredis.register_function('tenure_epoch_"
#define RECORD_END "', function() end)"

struct epoch_record {
  uint64_t epoch;  // 0 if the data predates the group.
  char replication_id[41];
  uint64_t offset;  // The replication offset at which the record was written.
};

static uint64_t log_epoch;
// The offset of the record in the data that was last loaded.
static uint64_t loaded_offset;
static int32_t log_kind = TENURE_POSITION_KIND_AT;
// Whether the data has been replaced since `log_epoch` was read.
static bool is_reloaded = true;

static struct epoch_record read_record(RedisModuleCtx* ctx) {
  struct epoch_record record = {0};
  RedisModuleCallReply* libraries = checked(
      RedisModule_Call(ctx, "FUNCTION", "cccc", "LIST", "LIBRARYNAME", LIBRARY, "WITHCODE"));
  size_t length;
  const char* encoded = RedisModule_CallReplyProto(libraries, &length);
  char* text = strndup(encoded, length);
  const char* code = strstr(text, RECORD_START);
  if (code) {
    sscanf(code, RECORD_START "%" SCNu64 "_%40s_%" SCNu64, &record.epoch, record.replication_id,
           &record.offset);
  }
  free(text);
  RedisModule_FreeCallReply(libraries);
  return record;
}

bool position_write_epoch(RedisModuleCtx* ctx, uint64_t epoch) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, "replication");
  char code[200];
  snprintf(code, sizeof code, RECORD_START "%" PRIu64 "_%s_%s" RECORD_END, epoch,
           RedisModule_ServerInfoGetFieldC(info, "master_replid"),
           RedisModule_ServerInfoGetFieldC(info, "master_repl_offset"));
  RedisModule_FreeServerInfo(ctx, info);
  RedisModuleCallReply* reply = RedisModule_Call(ctx, "FUNCTION", "!Eccc", "LOAD", "REPLACE", code);
  const bool is_written = RedisModule_CallReplyType(reply) != REDISMODULE_REPLY_ERROR;
  if (is_written) {
    log_epoch = epoch;
    loaded_offset = 0;
    log_kind = TENURE_POSITION_KIND_AT;
  } else {
    char* cause = reply_text(reply);
    RedisModule_Log(ctx, "warning", "cannot write the epoch record: %s", cause);
    free(cause);
  }
  RedisModule_FreeCallReply(reply);
  return is_written;
}

static void update_epoch(RedisModuleCtx* ctx, RedisModuleServerInfoData* info) {
  const struct epoch_record record = read_record(ctx);
  if (server_is_primary(ctx) && log_epoch != 0) {
    if (record.epoch != log_epoch && gate_may_replicate()) position_write_epoch(ctx, log_epoch);
  } else {
    const bool is_own = info_equals(info, "master_replid", record.replication_id) ||
                        info_equals(info, "master_replid2", record.replication_id);
    if (is_reloaded || (is_own && record.epoch > log_epoch)) log_epoch = record.epoch;
    if (is_reloaded) loaded_offset = record.offset;
  }
  is_reloaded = false;
}

tenure_position position_read(RedisModuleCtx* ctx) {
  RedisModuleServerInfoData* info = RedisModule_GetServerInfo(ctx, "replication");
  uint64_t offset = RedisModule_ServerInfoGetFieldUnsigned(info, "master_repl_offset", NULL);
  update_epoch(ctx, info);
  // A primary that has had no replica neither advances its offset nor saves it. Such a snapshot may
  // be very old, so it must not count as unknown.
  if (offset == 0) offset = loaded_offset;
  // With `repl-diskless-load swapdb`, a partial resynchronization can follow a failed load.
  if (info_equals(info, "master_link_status", "up")) log_kind = TENURE_POSITION_KIND_AT;
  RedisModule_FreeServerInfo(ctx, info);
  tenure_position position = {
      .struct_size = sizeof position, .kind = log_kind, .epoch = log_epoch, .offset = offset};
  if (log_epoch == 0)
    position.kind = server_has_keys(ctx) ? TENURE_POSITION_KIND_AT : TENURE_POSITION_KIND_EMPTY;
  return position;
}

uint64_t position_epoch(void) { return log_epoch; }

void position_on_loading(uint64_t phase) {
  const bool has_ended = phase == REDISMODULE_SUBEVENT_LOADING_ENDED;
  // Unlike an RDB file, an append-only file does not record the replication offset.
  if (phase == REDISMODULE_SUBEVENT_LOADING_AOF_START) log_kind = TENURE_POSITION_KIND_UNKNOWN;
  if (phase == REDISMODULE_SUBEVENT_LOADING_REPL_START) log_kind = TENURE_POSITION_KIND_RESYNCING;
  if (has_ended && log_kind == TENURE_POSITION_KIND_RESYNCING) log_kind = TENURE_POSITION_KIND_AT;
  if (has_ended) is_reloaded = true;
}
