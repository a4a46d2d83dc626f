/* A granter on one node issues a lease to a gate on another. */
#include "common.h"

int main(void) {
  tenure_node controller = open_node(NULL), server = open_node(NULL);
  tenure_granter first, second;
  tenure_gate gate;
  const tenure_gate_ref* ref;
  tenure_lease_grant* grant;
  const tenure_issued_lease** leases;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  tenure_error e;
  uint64_t epoch = 0, nonce = 0, term = 0, later = 0;
  bool is_leader = false;
  size_t needed;
  const tenure_bytes shard = text("shard");

  OK(tenure_gate_open(server, text("master"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_granter_open(controller, text("controller"), 60000, 0, &first, err));
  CHECK_STATUS(TENURE_ERR_BUSY,
               tenure_granter_open(controller, text("controller"), 60000, 0, &second, err));
  OK(tenure_granter_term(first, &term, &is_leader, err));
  CHECK(term != 0 && is_leader);

  OK(tenure_granter_promote(first, shard, text("a"), 5, &epoch, err));
  CHECK(epoch == 5);
  OK(tenure_gate_next_nonce(gate, &nonce, err));
  const uint64_t issued_at = now_ms();
  OK(tenure_granter_heartbeat(first, shard, 60000, nonce, &grant, err));
  const tenure_heartbeat h = grant->heartbeat;
  CHECK(equals(grant->holder, "a") && h.epoch == 5 && h.nonce == nonce);
  tenure_free(grant);
  OK(tenure_gate_heartbeat(gate, &h, &r, err));
  CHECK(tenure_gate_check(ref, NULL) == TENURE_REASON_NONE);

  /* No other holder can be promoted while the current one may still write. The error gives the
   * remaining time. */
  CHECK(tenure_granter_promote(first, shard, text("b"), 0, &epoch, &e) == TENURE_ERR_TOO_EARLY);
  const uint64_t elapsed = now_ms() - issued_at;
  CHECK(e.token == 5 && e.retry_after_ms + elapsed > 55000 && e.retry_after_ms < 62000 &&
        epoch == 5);
  /* The granter needs no nonce, because the holder may keep its own. The gate does need one. */
  OK(tenure_granter_heartbeat(first, shard, 60000, 0, &grant, err));
  CHECK_STATUS(TENURE_ERR_DENIED, tenure_gate_heartbeat(gate, &grant->heartbeat, &r, err));
  tenure_free(grant);

  /* A deposed granter cannot extend a lease, and its successor honors the leases it issued. */
  bool was_held = false;
  OK(tenure_session_force_release(session_of(controller), text("controller"), 0, &was_held, err));
  OK(tenure_granter_open(controller, text("controller"), 60000, TENURE_FOREVER, &second, err));
  OK(tenure_granter_term(second, &later, NULL, err));
  CHECK(later > term);
  CHECK(tenure_granter_heartbeat(first, shard, 60000, nonce, &grant, &e) == TENURE_ERR_FENCED);
  CHECK(e.token == later);
  CHECK_STATUS(TENURE_ERR_TOO_EARLY,
               tenure_granter_promote(second, shard, text("b"), 0, &epoch, err));

  /* After the holder has confirmed that it stepped down, the next holder is promoted at once. */
  OK(tenure_gate_drain(gate, 60000, err));
  OK(tenure_granter_acknowledge(second, shard, 5, err));
  OK(tenure_granter_promote(second, shard, text("b"), 0, &epoch, err));
  CHECK(epoch == 6);
  OK(tenure_node_issued_leases(controller, text("sh"), &leases, &needed, err));
  CHECK(needed == 1 && equals(leases[0]->key, "shard") && leases[0]->epoch == 6 &&
        equals(leases[0]->holder, "b"));
  tenure_free(leases);

  OK(tenure_granter_resign(second, err));
  CHECK_STATUS(TENURE_ERR_NOT_HOLDER, tenure_granter_resign(second, err));
  tenure_granter_free(first);
  tenure_granter_free(second);
  tenure_gate_free(gate);
  OK(tenure_node_close(server, TENURE_FOREVER, err));
  OK(tenure_node_close(controller, TENURE_FOREVER, err));
  tenure_node_free(server);
  tenure_node_free(controller);
  return 0;
}
