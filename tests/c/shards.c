/* The operations of `tenure shard`, on a node whose migration never finishes by itself. */
#include "migration.h"

static bool is_unhealthy(tenure_node node) {
  static char* json;
  OK(tenure_servers_list(node, fresh(&json), NULL, err));
  return strstr(json, "\"unhealthy\":\"disk full\"") != NULL;
}

int main(void) {
  const tenure_bytes shard = text("0"), source = text("1"), target = text("2"), server = text("n");
  const uint64_t max_pause_ms = 500;
  static char* json;
  tenure_shards s;
  tenure_permit copy;
  const tenure_replica_peer** peers;
  uint64_t first, second;
  size_t count;
  int32_t role;
  const tenure_node node = open_migrating_node(&s, &copy);
  tenure_permit_leave(&copy);
  WAIT_UNTIL(tenure_shards_role_of(s, source, &role, NULL) == TENURE_OK &&
             role == TENURE_REPLICA_ROLE_PRIMARY);
  OK(tenure_shards_peers(s, source, &peers, &count, err));
  CHECK(peers == NULL && count == 0);

  /* Only an identical request counts as a retry. */
  OK(tenure_shards_migrate(s, shard, target, NULL, &first, err));
  CHECK_STATUS(TENURE_ERR_BUSY, tenure_shards_migrate(s, shard, target, &max_pause_ms, NULL, err));
  OK(tenure_shards_explain_migration(s, first, fresh(&json), NULL, err));
  CHECK(strstr(json, "\"code\":\"migrating\""));
  OK(tenure_shards_explain(s, NO_BYTES, fresh(&json), NULL, err));
  CHECK(strstr(json, "\"code\":\"migrating\""));
  CHECK_STATUS(TENURE_ERR_TIMEOUT, tenure_shards_wait(s, first, 0, err));
  OK(tenure_shards_abort(s, first, err));
  CHECK_STATUS(TENURE_ERR_CANCELLED, tenure_shards_wait(s, first, wait_limit_ms(), err));
  OK(tenure_shards_migrations(s, fresh(&json), NULL, err));
  CHECK(strstr(json, "\"open\":[]"));
  OK(tenure_shards_ranges(s, fresh(&json), NULL, err));
  CHECK(strstr(json, "\"group\":\"1\""));
  OK(tenure_shards_migrate(s, shard, source, NULL, &second, err));
  CHECK(second == 0);
  OK(tenure_shards_migrate(s, shard, target, &max_pause_ms, &second, err));
  CHECK(second > first);

  OK(tenure_shards_plan(s, true, NULL, 0, fresh(&json), NULL, err));
  CHECK(strstr(json, "\"rejections\":[]"));
  OK(tenure_shards_plan(s, false, &server, 1, fresh(&json), NULL, err));
  CHECK(strstr(json, "\"rejections\":[\""));
  OK(tenure_shards_balance(s, TENURE_BALANCE_MODE_ON, err));
  OK(tenure_shards_balance(s, TENURE_BALANCE_MODE_OFF, err));
  OK(tenure_shards_balance(s, TENURE_BALANCE_MODE_NOW, err));
  /* There has been no forced recovery. */
  CHECK_STATUS(TENURE_ERR_MISUSE, tenure_shards_assign(s, shard, target, err));

  OK(tenure_shards_report_link(s, source, true, err));
  OK(tenure_shards_report_unhealthy(s, text("disk full"), err));
  WAIT_UNTIL(is_unhealthy(node));
  OK(tenure_shards_report_healthy(s, err));
  WAIT_UNTIL(!is_unhealthy(node));

  tenure_shards_free(s);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
