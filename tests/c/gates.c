/* Gates through the C API: opened by heartbeats or by holding a lease.
 * Usage: gates [DIRECTORY]; with a directory, the node is durable. */
#include <unistd.h>

#include "common.h"

static tenure_heartbeat_reply send_heartbeat(tenure_gate gate, uint64_t epoch, uint64_t ttl_ms,
                                             uint64_t nonce) {
  tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  h.epoch = epoch, h.ttl_ms = ttl_ms, h.nonce = nonce;
  OK(tenure_gate_heartbeat(gate, &h, &r, err));
  CHECK(r.struct_size == sizeof r && r.next_nonce != 0);
  return r;
}

static void heartbeats(tenure_node node) {
  tenure_gate gate;
  const tenure_gate_ref* ref;
  tenure_permit p;
  uint64_t nonce, epoch = 0;
  OK(tenure_gate_open(node, text("pushed"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NEVER_GRANTED);
  CHECK(tenure_gate_check(ref, &epoch) == TENURE_REASON_NEVER_GRANTED);

  tenure_heartbeat without_nonce = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  without_nonce.epoch = 7, without_nonce.ttl_ms = 60000;
  CHECK(tenure_gate_heartbeat(gate, &without_nonce, &r, NULL) == TENURE_ERR_DENIED);
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_HEARTBEAT_REJECTED);
  OK(tenure_gate_next_nonce(gate, &nonce, err));
  r = send_heartbeat(gate, 7, 60000, nonce);
  CHECK(r.epoch == 7 && r.remaining_ms > 0 && r.remaining_ms <= 60000);
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE && p.epoch == 7);
  CHECK(tenure_permit_precommit(&p) == TENURE_REASON_NONE);
  CHECK(tenure_permit_finish(&p) == TENURE_VERDICT_HELD);
  CHECK(tenure_permit_finish(&p) == TENURE_VERDICT_UNCERTAIN);
  CHECK(tenure_gate_check(ref, &epoch) == TENURE_REASON_NONE && epoch == 7);
  CHECK(tenure_gate_check_epoch(ref, 7) == 0 && tenure_gate_check_epoch(ref, 6) == 7);

  /* A heartbeat with an older epoch is fenced. */
  tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
  tenure_error e;
  h.epoch = 6, h.ttl_ms = 60000, h.nonce = r.next_nonce;
  CHECK(tenure_gate_heartbeat(gate, &h, &r, &e) == TENURE_ERR_FENCED && e.token == 7);

  /* Another node's higher epoch closes the gate during a write. */
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE);
  OK(tenure_gate_observe(gate, 8, text("other"), err));
  CHECK(tenure_permit_finish(&p) == TENURE_VERDICT_UNCERTAIN);
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_SUPERSEDED);

  /* The mode can change at run time. */
  OK(tenure_gate_set_mode(gate, TENURE_GATE_MODE_LOG_ONLY, err));
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE && p.epoch == 0 &&
        tenure_permit_finish(&p) == TENURE_VERDICT_HELD);
  CHECK(tenure_gate_check(ref, &epoch) == TENURE_REASON_NONE && epoch == 0);
  OK(tenure_gate_set_mode(gate, TENURE_GATE_MODE_DISABLED, err));
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE && p.epoch == 0 &&
        tenure_permit_finish(&p) == TENURE_VERDICT_HELD);
  CHECK(tenure_gate_check(ref, &epoch) == TENURE_REASON_NONE && epoch == 0);
  OK(tenure_gate_set_mode(gate, TENURE_GATE_MODE_BLOCK_WRITE, err));
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_SUPERSEDED);
  OK(tenure_gate_reset(gate, err));
  CHECK(tenure_gate_enter(ref, &p) != TENURE_REASON_NONE);

  const tenure_gate_status state = *status_of(gate);
  CHECK(strstr(state.json.ptr, "\"name\":\"pushed\"") && strstr(state.json.ptr, "\"uncertain\""));
  CHECK(state.phase == TENURE_GATE_PHASE_CLOSED && state.mode == TENURE_GATE_MODE_BLOCK_WRITE &&
        state.reason == TENURE_REASON_RESET);
  CHECK(state.epoch_seen == 8 && state.grants == 1 && state.remaining_ms == 0 && state.passed != 0);
  OK(tenure_gate_close(gate, err));
  OK(tenure_gate_close(gate, err));
  tenure_gate_free(gate);
  /* The reference outlives its gate and then reports "closed". */
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_CLOSED);
}

static void receiver(tenure_node node) {
  tenure_gate gate;
  tenure_heartbeat_receiver r;
  static char* info;
  int32_t mode;
  OK(tenure_gate_open(node, text("received"), NULL, &gate, err));
  OK(tenure_heartbeat_receiver_open(gate, NO_BYTES, &r, err));
  CHECK_STATUS(TENURE_ERR_DENIED,
               tenure_heartbeat_receiver_receive(r, text("gates"), 0, 300000, err));
  OK(tenure_heartbeat_receiver_receive(r, text("gates"), 0, 300000, err));
  CHECK(status_of(gate)->epoch == 1);
  OK(tenure_heartbeat_receiver_receive_unnamed(r, 1, 300000, err));
  CHECK_STATUS(TENURE_ERR_DENIED, tenure_heartbeat_receiver_receive(r, text("b"), 2, 300000, err));

  OK(tenure_gate_mode_parse(text("log-only"), &mode, err));
  CHECK(mode == TENURE_GATE_MODE_LOG_ONLY && strcmp(tenure_gate_mode_name(mode), "log-only") == 0);
  OK(tenure_gate_set_mode(gate, mode, err));
  OK(tenure_gate_info(gate, NO_BYTES, text(" "), fresh(&info), NULL, err));
  CHECK(strcmp(info,
               "mode:log-only phase:closed reason:superseded epoch:2 epoch_seen:3 remaining_ms:0 "
               "grants:2 renewals:0 losses:1 in_flight:0 rejected:0 passed:0 uncertain:0 ") == 0);
  /* A connection may outlive the gate. */
  tenure_gate_free(gate);
  CHECK_STATUS(TENURE_ERR_CLOSED, tenure_heartbeat_receiver_receive_unnamed(r, 3, 300000, err));
  tenure_heartbeat_receiver_free(r);
}

static void held_lease(tenure_node node) {
  tenure_gate gate;
  const tenure_gate_ref* ref;
  tenure_permit p;
  uint64_t epoch = 0;
  OK(tenure_gate_open(node, text("held"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  CHECK_STATUS(TENURE_ERR_MISUSE, tenure_gate_resign(gate, NO_BYTES, 10, err));
  CHECK_STATUS(TENURE_ERR_MISUSE, tenure_gate_cancel_drain(gate, err));
  OK(tenure_gate_hold(gate, text("lease"), 60000, NO_BYTES, err));
  CHECK_STATUS(TENURE_ERR_MISUSE, tenure_gate_hold(gate, text("lease"), 60000, NO_BYTES, err));
  OK(tenure_gate_wait(gate, wait_limit_ms(), &epoch, err));
  tenure_holder* holder = NULL;
  OK(tenure_session_holder(session_of(node), text("lease"), &holder, err));
  CHECK(holder->token == epoch && equals(holder->node, "gates"));

  /* A drain waits for writes in flight, and can be cancelled. */
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE);
  CHECK_STATUS(TENURE_ERR_TIMEOUT, tenure_gate_drain(gate, 20, err));
  tenure_permit late;
  CHECK(tenure_gate_enter(ref, &late) == TENURE_REASON_DRAINING);
  OK(tenure_gate_cancel_drain(gate, err));
  WAIT_UNTIL(tenure_gate_check(ref, NULL) == TENURE_REASON_NONE);
  CHECK(tenure_permit_finish(&p) == TENURE_VERDICT_HELD);
  CHECK_STATUS(TENURE_ERR_NOT_FOUND, tenure_gate_resign(gate, text("nobody"), 60000, err));
  CHECK(tenure_gate_check(ref, NULL) == TENURE_REASON_NONE);
  OK(tenure_gate_resign(gate, NO_BYTES, 60000, err));
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_DRAINING);
  OK(tenure_session_holder(session_of(node), text("lease"), fresh(&holder), err));
  CHECK(holder == NULL);
  tenure_gate_free(gate);
}

/* If `held`, returns whether the lease holder advertises `address`. Otherwise returns whether the
 * lease has no holder. */
static int holder_is(tenure_gate gate, const char* address, int held) {
  const tenure_gate_status* status = status_of(gate);
  return status->leader_epoch == 0 ? !held : held && equals(status->leader_metadata, address);
}

static void standby(tenure_node node) {
  tenure_gate gate;
  tenure_session other;
  uint64_t token;
  tenure_lock_opts options = TENURE_LOCK_OPTS_INIT;
  options.metadata = text("10.0.0.1:6379");
  OK(tenure_session_open(node, text("incumbent"), 60000, &other, err));
  OK(tenure_session_try_acquire(other, text("shard"), &options, &token, err));
  OK(tenure_gate_open(node, text("standby"), NULL, &gate, err));
  CHECK(holder_is(gate, "", 0));
  OK(tenure_gate_hold(gate, text("shard"), 60000, text("10.0.0.2:6379"), err));
  WAIT_UNTIL(holder_is(gate, "10.0.0.1:6379", 1));
  CHECK(strstr(status_of(gate)->json.ptr, "\"holder_hint\":\"incumbent\""));
  OK(tenure_session_release(other, text("shard"), token, err));
  WAIT_UNTIL(holder_is(gate, "10.0.0.2:6379", 1));
  OK(tenure_gate_resign(gate, NO_BYTES, 60000, err));
  WAIT_UNTIL(holder_is(gate, "", 0));
  tenure_session_free(other);
  tenure_gate_free(gate);
}

/* Closes the node while its gate waits for a lease that another session holds. */
static void closed_while_campaigning(void) {
  tenure_node node = open_node("node_id", "candidate", NULL);
  tenure_session other;
  tenure_gate gate;
  uint64_t token;
  static const tenure_lock_info** locks;
  size_t count;
  OK(tenure_session_open(node, text("incumbent"), 60000, &other, err));
  OK(tenure_session_try_acquire(other, text("taken"), NULL, &token, err));
  OK(tenure_gate_open(node, text("waiting"), NULL, &gate, err));
  OK(tenure_gate_hold(gate, text("taken"), 60000, NO_BYTES, err));
  WAIT_UNTIL(tenure_node_locks(node, text("taken"), text(""), 10, fresh(&locks), &count, NULL) ==
                 TENURE_OK &&
             count == 1 && locks[0]->holders[0]->waiters == 1);
  alarm(100);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  alarm(0);
  tenure_gate_free(gate);
  tenure_session_free(other);
  tenure_node_free(node);
}

static void record_rejects_hold(void) {
  const tenure_node node = open_node(NULL);
  uint64_t epoch;
  tenure_gate gate;
  OK(tenure_gate_open(node, text("writes"), NULL, &gate, err));
  OK(tenure_gate_campaign(gate, text("lease"), 60000, NO_BYTES, err));
  OK(tenure_gate_wait_for_grant(gate, wait_limit_ms(), &epoch, NULL, NULL, err));
  OK(tenure_gate_accept(gate, epoch, text("timeline 1"), err));
  CHECK_STATUS(TENURE_ERR_TIMEOUT, tenure_gate_wait_for_grant(gate, 1, &epoch, NULL, NULL, err));
  OK(tenure_gate_resign(gate, NO_BYTES, wait_limit_ms(), err));
  /* A node with a disk reads the record in the background. */
  const int32_t status = tenure_gate_hold(gate, text("lease"), 60000, NO_BYTES, NULL);
  CHECK(status == TENURE_ERR_MISUSE || status == TENURE_OK);
  CHECK_STATUS(TENURE_ERR_MISUSE, tenure_gate_wait(gate, wait_limit_ms(), NULL, err));
  tenure_gate_free(gate);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
}

int main(int argc, char** argv) {
  if (argc > 1) data_root = argv[1];
  tenure_node node = open_node("node_id", "gates", NULL);
  heartbeats(node);
  receiver(node);
  held_lease(node);
  standby(node);
  closed_while_campaigning();
  record_rejects_hold();
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
