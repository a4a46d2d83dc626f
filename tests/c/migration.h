/* A node whose migration never finishes, for tests that need a copy permit. */
#ifndef TENURE_TEST_MIGRATION_H
#define TENURE_TEST_MIGRATION_H

#include "common.h"

/* The epoch of each group, `1` and `2`. Every log has at most its promotion record. */
static uint64_t epochs[2];

static uint64_t* epoch_of(tenure_bytes group) { return &epochs[*(const char*)group.ptr - '1']; }

static int32_t position(void* user, tenure_bytes group, tenure_position* out, tenure_error* err) {
  (void)user, (void)err;
  out->epoch = group.len != 0 ? __atomic_load_n(epoch_of(group), __ATOMIC_SEQ_CST) : 0;
  out->kind = out->epoch != 0 ? TENURE_POSITION_KIND_AT : TENURE_POSITION_KIND_EMPTY;
  return TENURE_OK;
}

static int32_t promote(void* user, tenure_bytes group, uint64_t epoch, tenure_error* err) {
  (void)user, (void)err;
  __atomic_store_n(epoch_of(group), epoch, __ATOMIC_SEQ_CST);
  return TENURE_OK;
}

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wunused-parameter"
#define SUCCEEDS(name, ...) \
  static int32_t name(void* user, __VA_ARGS__, tenure_error* err) { return TENURE_OK; }
SUCCEEDS(follow, tenure_bytes group, const tenure_upstream* primary, uint64_t epoch)
SUCCEEDS(copy_begin, const tenure_shard_copy* copy)
SUCCEEDS(copy_poll, const tenure_shard_copy* copy, tenure_copy_progress* out)
SUCCEEDS(copy_finish, const tenure_shard_copy* copy, uint64_t offset)
SUCCEEDS(copy_end, const tenure_shard_copy* copy, int32_t outcome)
SUCCEEDS(drop_shards, tenure_bytes group, const tenure_shard_range* ranges, size_t count)
SUCCEEDS(drop_group, tenure_bytes group)
#pragma GCC diagnostic pop

/* Opens a node that migrates shard 0 from group `1` to group `2`, and admits a batch. */
static tenure_node open_migrating_node(tenure_shards* s, tenure_permit* permit) {
  const tenure_node node = open_node("node_id", "n", NULL);
  const tenure_bytes name = text("n");
  const tenure_pair lease_ttl = {text("lease_ttl_ms"), text("60000")};
  tenure_group_spec group = TENURE_GROUP_SPEC_INIT;
  tenure_shard_host host = TENURE_SHARD_HOST_INIT;
  tenure_shards_opts opts = TENURE_SHARDS_OPTS_INIT;
  uint64_t id;
  host.modes = TENURE_REPLICATION_MODE_SYNC;
  host.position = position, host.follow = follow, host.promote = promote;
  host.copy_begin = copy_begin, host.copy_poll = copy_poll, host.copy_finish = copy_finish;
  host.copy_end = copy_end, host.drop_shards = drop_shards, host.drop_group = drop_group;
  opts.max_groups = 2;
  epochs[0] = epochs[1] = 0;
  OK(tenure_shards_open(node, &host, &opts, s, err));
  OK(tenure_shards_start(*s, err));
  group.name = text("2"), group.replicas = &name, group.replica_count = 1;
  group.settings = &lease_ttl, group.setting_count = 1;
  WAIT_UNTIL(tenure_groups_create(node, &group, NULL) == TENURE_OK);
  group.name = text("1");
  OK(tenure_groups_create(node, &group, err));
  OK(tenure_shards_define(*s, 1, text("1=0"), 0, err));
  WAIT_UNTIL(tenure_shards_migrate(*s, text("0"), text("2"), NULL, &id, NULL) == TENURE_OK);
  WAIT_UNTIL(tenure_shards_enter_copy(*s, id, __atomic_load_n(&epochs[0], __ATOMIC_SEQ_CST), 0,
                                      permit, NULL, NULL) == TENURE_OK);
  return node;
}

#endif
