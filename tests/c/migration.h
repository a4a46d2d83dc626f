/* A node whose migration never finishes, for tests that need a copy permit. */
#ifndef TENURE_TEST_MIGRATION_H
#define TENURE_TEST_MIGRATION_H

#include "common.h"

/* The epoch of each group, `1` and `2`. Every log has at most its promotion record. */
static uint64_t epochs[2];

static uint64_t *epoch_of(tenure_bytes group) { return &epochs[*(const char *)group.ptr - '1']; }

static int32_t position(void *user, tenure_bytes group, tenure_position *out, tenure_error *err) {
  (void)user, (void)err;
  out->epoch = group.len != 0 ? __atomic_load_n(epoch_of(group), __ATOMIC_SEQ_CST) : 0;
  out->kind = out->epoch != 0 ? TENURE_POSITION_KIND_AT : TENURE_POSITION_KIND_EMPTY;
  return TENURE_OK;
}

static int32_t promote(void *user, tenure_bytes group, uint64_t epoch, tenure_error *err) {
  (void)user, (void)err;
  __atomic_store_n(epoch_of(group), epoch, __ATOMIC_SEQ_CST);
  return TENURE_OK;
}

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wunused-parameter"
#define SUCCEEDS(name, ...) \
  static int32_t name(void *user, __VA_ARGS__, tenure_error *err) { return TENURE_OK; }
SUCCEEDS(follow, tenure_bytes group, const tenure_upstream *primary, uint64_t epoch)
SUCCEEDS(copy_begin, const tenure_shard_copy *copy)
SUCCEEDS(copy_poll, const tenure_shard_copy *copy, tenure_copy_progress *out)
SUCCEEDS(copy_finish, const tenure_shard_copy *copy, uint64_t offset)
SUCCEEDS(copy_end, const tenure_shard_copy *copy, int32_t outcome)
SUCCEEDS(drop_shards, tenure_bytes group, const tenure_shard_range *ranges, size_t count)
SUCCEEDS(drop_group, tenure_bytes group)
#pragma GCC diagnostic pop

/* Opens a node that migrates shard 0 from group `1` to group `2`, and admits a batch. */
static tenure_node open_migrating_node(tenure_shards *s, tenure_copy_permit *permit) {
  const tenure_node node = open_node("node_id", "n", "session_ttl_ms", "60000",
                                     "gate.refresh_window_ms", "10000", NULL);
  const tenure_bytes name = text("n");
  const tenure_shard_command blank = TENURE_SHARD_COMMAND_INIT;
  tenure_shard_command define = blank, create = blank, migrate = blank;
  tenure_shard_host host = TENURE_SHARD_HOST_INIT;
  tenure_shards_opts opts = TENURE_SHARDS_OPTS_INIT;
  uint64_t id;
  host.position = position, host.follow = follow, host.promote = promote;
  host.copy_begin = copy_begin, host.copy_poll = copy_poll, host.copy_finish = copy_finish;
  host.copy_end = copy_end, host.drop_shards = drop_shards, host.drop_group = drop_group;
  opts.max_groups = 2, opts.lease_ttl_ms = 60000;
  epochs[0] = epochs[1] = 0;
  OK(tenure_shards_open(node, &host, &opts, s, err));
  OK(tenure_shards_start(*s, err));
  define.action = TENURE_SHARD_ACTION_DEFINE, define.count = 1;
  OK(tenure_shards_execute(*s, &define, NULL, err));
  create.action = TENURE_SHARD_ACTION_CREATE_GROUP, create.nodes = &name, create.node_count = 1;
  create.group = text("2");
  WAIT_UNTIL(tenure_shards_execute(*s, &create, NULL, NULL) == TENURE_OK);
  create.group = text("1"), create.shards = text("0");
  OK(tenure_shards_execute(*s, &create, NULL, err));
  migrate.action = TENURE_SHARD_ACTION_MIGRATE;
  migrate.shards = text("0"), migrate.group = text("2");
  WAIT_UNTIL(tenure_shards_execute(*s, &migrate, &id, NULL) == TENURE_OK);
  WAIT_UNTIL(tenure_shards_enter_copy(*s, id, __atomic_load_n(&epochs[0], __ATOMIC_SEQ_CST), 0,
                                      permit, NULL, NULL) == TENURE_OK);
  return node;
}

#endif
