/* Checks the sizes and offsets that compiled programs rely on. A change here breaks the ABI:
 * increment TENURE_ABI_VERSION. tests/abi/constants.txt has the constants. */
#include <strings.h>

#include "tenure.h"
#include "tenure/catalog.h"
#include "tenure/cluster.h"
#include "tenure/fence_file.h"
#include "tenure/gossip.h"
#include "tenure/handover.h"
#include "tenure/shards.h"
#include "tenure/statements.h"
#include "tenure/takeover.h"

#define IS(what, value) _Static_assert((what) == (value), #what " is not " #value)

IS(sizeof(tenure_bytes), 16);
IS(offsetof(tenure_bytes, len), 8);
IS(sizeof(tenure_node_opts), 40);
IS(sizeof(tenure_gate_opts), 24);
IS(sizeof(tenure_holder), 80);
IS(sizeof(tenure_lock_info), 32);
IS(sizeof(tenure_grant), 24);
IS(sizeof(tenure_member), 48);
IS(sizeof(tenure_peer), 56);
IS(sizeof(tenure_issued_lease), 64);
IS(sizeof(tenure_node), 8);
IS(sizeof(tenure_session), 8);
IS(sizeof(tenure_gate), 8);

IS(sizeof(tenure_error), 256);
IS(offsetof(tenure_error, struct_size), 0);
IS(offsetof(tenure_error, status), 4);
IS(offsetof(tenure_error, flags), 8);
IS(offsetof(tenure_error, os_errno), 12);
IS(offsetof(tenure_error, token), 16);
IS(offsetof(tenure_error, retry_after_ms), 24);
IS(offsetof(tenure_error, reserved), 32);
IS(offsetof(tenure_error, message), 40);

IS(sizeof(tenure_lock_opts), 64);
IS(offsetof(tenure_lock_opts, flags), 4);
IS(offsetof(tenure_lock_opts, mode), 8);
IS(offsetof(tenure_lock_opts, units), 12);
IS(offsetof(tenure_lock_opts, limit), 16);
IS(offsetof(tenure_lock_opts, ttl_ms), 24);
IS(offsetof(tenure_lock_opts, lock_delay_ms), 32);
IS(offsetof(tenure_lock_opts, metadata), 40);
IS(offsetof(tenure_lock_opts, owner), 56);

IS(sizeof(tenure_lock_holder), 96);
IS(offsetof(tenure_lock_holder, token), 8);
IS(offsetof(tenure_lock_holder, remaining_ms), 16);
IS(offsetof(tenure_lock_holder, node), 24);
IS(sizeof(tenure_lock_service), 136);
IS(offsetof(tenure_lock_service, capabilities), 4);
IS(offsetof(tenure_lock_service, ttl_granularity_ms), 8);
IS(offsetof(tenure_lock_service, ttl_min_ms), 16);
IS(offsetof(tenure_lock_service, ttl_max_ms), 24);
IS(offsetof(tenure_lock_service, node_id), 32);
IS(offsetof(tenure_lock_service, user), 48);
IS(offsetof(tenure_lock_service, try_acquire), 56);
IS(offsetof(tenure_lock_service, release), 64);
IS(offsetof(tenure_lock_service, holder), 72);
IS(offsetof(tenure_lock_service, renew), 80);
IS(offsetof(tenure_lock_service, acquire), 88);
IS(offsetof(tenure_lock_service, free), 96);
IS(offsetof(tenure_lock_service, reserved), 104);

IS(sizeof(tenure_orchestrator), 8);
IS(sizeof(tenure_task), 8);
IS(sizeof(tenure_task_info), 136);
IS(offsetof(tenure_task_info, attempt), 4);
IS(offsetof(tenure_task_info, try_number), 8);
IS(offsetof(tenure_task_info, run), 16);
IS(offsetof(tenure_task_info, token), 24);
IS(offsetof(tenure_task_info, tick_ms), 32);
IS(offsetof(tenure_task_info, schedule), 40);
IS(offsetof(tenure_task_info, params), 120);

IS(sizeof(tenure_peer_change), 40);
IS(offsetof(tenure_peer_change, old), 4);
IS(offsetof(tenure_peer_change, current), 8);
IS(offsetof(tenure_peer_change, incarnation), 16);
IS(offsetof(tenure_peer_change, node), 24);

IS(sizeof(tenure_replica), 8);
IS(sizeof(tenure_log_position), 16);
IS(sizeof(tenure_position), 40);
IS(offsetof(tenure_position, applied), 24);
IS(sizeof(tenure_upstream), 48);
IS(sizeof(tenure_location), 56);
IS(sizeof(tenure_replica_host), 80);
IS(offsetof(tenure_replica_host, position), 16);
IS(offsetof(tenure_replica_host, free), 40);
IS(offsetof(tenure_replica_host, modes), 4);

IS(sizeof(tenure_shards), 8);
IS(sizeof(tenure_routing), 40);
IS(sizeof(tenure_route_range), 16);
IS(sizeof(tenure_route_group), 48);
IS(sizeof(tenure_replica_peer), 40);
IS(sizeof(tenure_shard_range), 8);
IS(sizeof(tenure_shard_copy), 112);
IS(offsetof(tenure_shard_copy, id), 8);
IS(offsetof(tenure_shard_copy, ranges), 16);
IS(offsetof(tenure_shard_copy, from), 32);
IS(offsetof(tenure_shard_copy, epoch), 48);
IS(offsetof(tenure_shard_copy, to), 56);
IS(offsetof(tenure_shard_copy, target_epoch), 104);
IS(sizeof(tenure_copy_progress), 32);
IS(offsetof(tenure_copy_progress, reachable), 4);
IS(offsetof(tenure_copy_progress, copied), 8);
IS(offsetof(tenure_copy_progress, offset), 24);
IS(sizeof(tenure_node_load), 32);
IS(sizeof(tenure_shard_host), 136);
IS(offsetof(tenure_shard_host, modes), 4);
IS(offsetof(tenure_shard_host, user), 8);
IS(offsetof(tenure_shard_host, position), 16);
IS(offsetof(tenure_shard_host, drop_group), 80);
IS(offsetof(tenure_shard_host, load), 88);
IS(offsetof(tenure_shard_host, free), 96);
IS(offsetof(tenure_shard_host, reserved), 104);

IS(sizeof(tenure_catalog), 8);
IS(sizeof(tenure_catalog_change), 8);
IS(sizeof(tenure_catalog_lease), 8);
IS(sizeof(tenure_catalog_step), 136);
IS(offsetof(tenure_catalog_step, kind), 8);
IS(offsetof(tenure_catalog_step, payload), 72);
IS(offsetof(tenure_catalog_step, expected), 104);
IS(sizeof(tenure_catalog_effect), 112);
IS(offsetof(tenure_catalog_effect, id), 8);
IS(offsetof(tenure_catalog_effect, kind), 32);
IS(offsetof(tenure_catalog_effect, payload), 80);
IS(sizeof(tenure_catalog_batch), 40);
IS(offsetof(tenure_catalog_batch, position), 8);
IS(offsetof(tenure_catalog_batch, effects), 24);
IS(sizeof(tenure_catalog_opts), 104);
IS(offsetof(tenure_catalog_opts, user), 40);
IS(offsetof(tenure_catalog_opts, apply_batch), 48);
IS(offsetof(tenure_catalog_opts, free), 64);
IS(sizeof(tenure_catalog_committed), 48);
IS(offsetof(tenure_catalog_committed, position), 8);
IS(offsetof(tenure_catalog_committed, pending_hosts), 32);
IS(sizeof(tenure_catalog_object), 80);
IS(offsetof(tenure_catalog_object, version), 24);
IS(offsetof(tenure_catalog_object, payload), 64);

IS(sizeof(tenure_read), 16);

IS(sizeof(tenure_heartbeat), 64);
IS(offsetof(tenure_heartbeat, epoch), 8);
IS(offsetof(tenure_heartbeat, ttl_ms), 16);
IS(offsetof(tenure_heartbeat, nonce), 24);
IS(offsetof(tenure_heartbeat, reserved), 32);
IS(sizeof(tenure_heartbeat_reply), 32);
IS(offsetof(tenure_heartbeat_reply, epoch), 8);
IS(offsetof(tenure_heartbeat_reply, remaining_ms), 16);
IS(offsetof(tenure_heartbeat_reply, next_nonce), 24);

IS(offsetof(tenure_gate_status, json), 144);
IS(offsetof(tenure_gate_status, reason), 0);
IS(offsetof(tenure_gate_status, phase), 4);
IS(offsetof(tenure_gate_status, mode), 8);
IS(offsetof(tenure_gate_status, epoch), 16);
IS(offsetof(tenure_gate_status, remaining_ms), 32);
IS(offsetof(tenure_gate_status, uncertain), 96);

IS(sizeof(tenure_event), 112);
IS(offsetof(tenure_event, epoch), 80);
IS(offsetof(tenure_event, phase), 96);
IS(offsetof(tenure_event, kind), 4);
IS(offsetof(tenure_event, session), 8);
IS(offsetof(tenure_event, token), 16);
IS(offsetof(tenure_event, remaining_ms), 24);
IS(offsetof(tenure_event, key), 32);
IS(offsetof(tenure_event, name), 48);
IS(offsetof(tenure_event, text), 64);

IS(sizeof(tenure_permit), 128);
IS(offsetof(tenure_permit, epoch), 0);
IS(sizeof(tenure_borrow), 64);
IS(offsetof(tenure_borrow, epoch), 0);

/* A struct that can grow must not end in padding, which a new field would reuse. */
#define ENDS_WITH(type, field) IS(offsetof(type, field) + sizeof(((type*)0)->field), sizeof(type))
IS(sizeof(tenure_orchestrator_opts), 32);
IS(sizeof(tenure_run_opts), 64);
IS(sizeof(tenure_schedule), 280);
IS(sizeof(tenure_task_spec), 120);
IS(sizeof(tenure_replica_opts), 56);
IS(sizeof(tenure_group_spec), 72);
IS(sizeof(tenure_shards_opts), 152);
ENDS_WITH(tenure_orchestrator_opts, reserved);
ENDS_WITH(tenure_schedule, on_failure);
ENDS_WITH(tenure_task_spec, reserved);
ENDS_WITH(tenure_replica_opts, unreachable_ms);
ENDS_WITH(tenure_group_spec, setting_count);
ENDS_WITH(tenure_shards_opts, reserved0);
ENDS_WITH(tenure_heartbeat_reply, next_nonce);
ENDS_WITH(tenure_event, reserved);

/* The core has its own type for reasons, whose numbers must agree with the header's. */
#define REASON(name, value)        \
  IS(TENURE_REASON_##name, value); \
  if (strcasecmp(tenure_reason_name(value), #name) != 0) return 2

int main(void) {
  REASON(NONE, 0);
  REASON(NEVER_GRANTED, 1);
  REASON(EXPIRED, 2);
  REASON(SUPERSEDED, 3);
  REASON(DRAINING, 4);
  REASON(CLOCK, 5);
  REASON(POISONED, 6);
  REASON(FORKED, 7);
  REASON(CLOSED, 8);
  REASON(SUSPENDED, 9);
  REASON(RESTORED, 10);
  REASON(WATCHDOG_EXPIRED, 11);
  REASON(HEARTBEAT_REJECTED, 12);
  REASON(RESET, 13);
  REASON(AWAY, 32);
  REASON(FROZEN, 33);
  REASON(UNKNOWN_SHARD, 34);
  REASON(MIGRATING, 35);
  REASON(MISUSE, 64);
  REASON(UNBOUND, 65);
  /* The headers and the linked library have the same version. */
  return tenure_version_number() == TENURE_VERSION_NUMBER &&
                 tenure_abi_version() == TENURE_ABI_VERSION
             ? 0
             : 1;
}
