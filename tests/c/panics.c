/* Injects a panic into each function and callback. The host gets TENURE_ERR_PANIC, the node is
 * poisoned, its gate rejects writes, and the process survives. Requires the `inject` feature. */
#include "common.h"

static tenure_node node;
static tenure_session session;
static tenure_gate gate;
static tenure_statements statements;
static const tenure_gate_ref* ref;
static int panics, panic_lines;

static void on_line(void* user, int32_t level, tenure_bytes target, tenure_bytes message) {
  (void)user, (void)message;
  if (level == TENURE_LOG_LEVEL_ERROR && target.len == 13 &&
      memcmp(target.ptr, "tenure::panic", 13) == 0)
    __atomic_fetch_add(&panic_lines, 1, __ATOMIC_SEQ_CST);
}

static void on_done(void* user, int32_t status, uint64_t token, const tenure_error* e) {
  (void)status, (void)token, (void)e;
  __atomic_fetch_add((int*)user, 1, __ATOMIC_SEQ_CST);
}

static void on_event(void* user, const tenure_event* e) {
  (void)e;
  __atomic_fetch_add((int*)user, 1, __ATOMIC_SEQ_CST);
}

static void on_peer(void* user, const tenure_peer_change* c) {
  (void)c;
  __atomic_fetch_add((int*)user, 1, __ATOMIC_SEQ_CST);
}

static tenure_heartbeat_receiver receiver;

static void set_up(void) {
  uint64_t nonce;
  tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  node = open_node(NULL);
  session = session_of(node);
  OK(tenure_statements_open(node, &statements, err));
  OK(tenure_gate_open(node, text("g"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_heartbeat_receiver_open(gate, text("a"), &receiver, err));
  OK(tenure_gate_next_nonce(gate, &nonce, err));
  h.epoch = 1, h.ttl_ms = 60000, h.nonce = nonce;
  OK(tenure_gate_heartbeat(gate, &h, &r, err));
  CHECK(tenure_gate_check(ref, NULL) == TENURE_REASON_NONE);
}

static void tear_down(void) {
  tenure_statements_free(statements);
  tenure_heartbeat_receiver_free(receiver);
  tenure_gate_free(gate);
  CHECK(tenure_node_close(node, TENURE_FOREVER, NULL) == TENURE_OK);
  tenure_node_free(node);
}

#define PANICS(call)                                                                          \
  do {                                                                                        \
    tenure_error panic_err;                                                                   \
    tenure_error* const err = &panic_err;                                                     \
    tenure_test_inject(1, 0);                                                                 \
    const int32_t got = (call);                                                               \
    tenure_test_inject(0, 0);                                                                 \
    if (got != TENURE_ERR_PANIC) fprintf(stderr, "%s: %s\n", #call, tenure_status_name(got)); \
    CHECK(got == TENURE_ERR_PANIC && err->status == got && err->message[0] != 0);             \
    CHECK(err->flags == (TENURE_IS_FATAL | TENURE_IS_MAYBE_APPLIED));                         \
    panics++;                                                                                 \
  } while (0)

/* Checks that a panic in the call poisons the node. Each call has its own node. */
#define POISONS(call)                                                                         \
  do {                                                                                        \
    uint64_t poisoned_token;                                                                  \
    static char* poisoned_json;                                                               \
    size_t poisoned_needed;                                                                   \
    set_up();                                                                                 \
    PANICS(call);                                                                             \
    CHECK_STATUS(TENURE_ERR_POISONED,                                                         \
                 tenure_session_try_acquire(session, text("x"), NULL, &poisoned_token, err)); \
    CHECK(tenure_gate_check(ref, NULL) == TENURE_REASON_POISONED);                            \
    OK(tenure_node_status(node, fresh(&poisoned_json), &poisoned_needed, err));               \
    CHECK(strstr(poisoned_json, "\"state\":\"poisoned\"") != NULL);                           \
    tear_down();                                                                              \
  } while (0)

int main(void) {
  tenure_node n;
  tenure_session s;
  tenure_statements opened;
  tenure_gate g;
  const struct tenure_gate_ref* p;
  tenure_holder* holder;
  uint8_t secret[TENURE_SECRET_SIZE];
  int32_t reason;
  static char* buf;
  size_t needed;
  uint64_t number, token;
  bool flag;
  int fd, calls = 0;
  tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  const tenure_bytes key = text("k"), empty = {NULL, 0};

  OK(tenure_log_set(TENURE_LOG_LEVEL_ERROR, on_line, NULL, err));
  PANICS(tenure_log_warn(text("w"), err));
  PANICS(tenure_log_set(TENURE_LOG_LEVEL_OFF, NULL, NULL, err));
  PANICS(tenure_config_read(key, fresh(&buf), NULL, err));
  PANICS(tenure_gate_mode_parse(key, &reason, err));
  PANICS(tenure_node_open(NULL, &n, err));
  PANICS(tenure_node_open_with_service(NULL, NULL, &n, err));
  PANICS(tenure_connect(text("127.0.0.1:1"), NULL, &n, err));

  POISONS(tenure_node_close(node, 0, err));
  POISONS(tenure_node_session(node, &s, err));
  POISONS(tenure_node_id(node, fresh(&buf), &needed, err));
  POISONS(tenure_node_setting(node, key, fresh(&buf), &needed, err));
  POISONS(tenure_node_status(node, fresh(&buf), &needed, err));
  POISONS(tenure_node_locks(node, empty, empty, 10, NULL, &needed, err));
  POISONS(tenure_node_once(node, key, 1, &number, err));
  POISONS(tenure_node_job_ticks(node, empty, 10, fresh(&buf), &needed, err));
  POISONS(tenure_node_subscribe(node, on_event, &calls, &number, err));
  POISONS(tenure_node_unsubscribe(node, 1, err));
  POISONS(tenure_node_event_fd(node, &fd, err));
  POISONS(tenure_node_wait_ready(node, 0, err));
  POISONS(tenure_node_drain(node, 0, err));
  POISONS(tenure_node_members(node, NULL, &needed, err));
  POISONS(tenure_node_transfer_leader(node, empty, err));
  POISONS(tenure_node_finish_upgrade(node, err));
  POISONS(tenure_node_raise_limit(node, text("max_locks"), 1, err));
  POISONS(tenure_node_remove_member(node, key, 0, err));
  POISONS(tenure_node_join_token_create(node, key, 60000, fresh(&buf), &needed, err));
  POISONS(tenure_node_acl(node, fresh(&buf), &needed, err));
  POISONS(tenure_node_set_acl(node, empty, err));
  POISONS(tenure_node_client_usage(node, fresh(&buf), &needed, err));
  POISONS(tenure_node_gate_leases(node, fresh(&buf), &needed, err));
  POISONS(tenure_node_ops(node, text("GET"), text("/health"), empty, fresh(&buf), &needed, err));
  POISONS(tenure_statements_open(node, &opened, err));
  POISONS(tenure_statements_execute(statements, key, fresh(&buf), NULL, err));
  POISONS(tenure_node_peers(node, NULL, &needed, err));
  POISONS(tenure_node_watch_peers(node, on_peer, &calls, &number, err));
  POISONS(tenure_node_gossip_key(node, TENURE_GOSSIP_KEY_ROTATE, 0, NULL, err));
  POISONS(tenure_node_dispatch(node, 1, &needed, err));
  POISONS(tenure_session_open(node, text("s"), 10000, &s, err));
  POISONS(tenure_session_close(session, err));
  POISONS(tenure_session_try_acquire(session, key, NULL, &token, err));
  POISONS(tenure_session_acquire(session, key, NULL, 0, &token, err));
  POISONS(tenure_session_acquire_all(session, &key, 1, NULL, 0, &token, err));
  POISONS(tenure_session_acquire_async(session, key, NULL, 0, on_done, &calls, &number, err));
  POISONS(tenure_session_release(session, key, 1, err));
  POISONS(tenure_session_release_async(session, key, 1, on_done, &calls, err));
  POISONS(tenure_session_cancel(session, 1, &flag, err));
  POISONS(tenure_session_release_after(session, key, 1, 1000, true, err));
  POISONS(tenure_session_renew(session, key, 1, 1000, &number, err));
  POISONS(tenure_session_release_all(session, &number, err));
  POISONS(tenure_session_force_release(session, key, 0, &flag, err));
  POISONS(tenure_session_holder(session, key, &holder, err));
  POISONS(tenure_session_remaining(session, key, 1, &number, err));
  POISONS(tenure_session_revoke(session, key, TENURE_ANY_TOKEN, empty, 0, &number, err));
  POISONS(tenure_session_contenders(session, key, NULL, err));
  POISONS(tenure_session_holder_local(session, key, &holder, &number, &number, err));
  POISONS(tenure_session_annotate(session, key, 1, empty, err));
  POISONS(tenure_session_require_ttl(session, key, 1, 0, &number, err));
  POISONS(tenure_session_loss_reason(session, 1, &reason, err));
  POISONS(tenure_session_secret(session, secret, err));
  POISONS(tenure_session_inherited(session, NULL, &needed, err));
  POISONS(tenure_node_take_over(node, key, 1000, empty, true, &s, err));
  POISONS(tenure_node_watch(node, key, 0, on_event, &calls, &number, err));
  POISONS(tenure_node_unwatch(node, 1, err));
  POISONS(tenure_election_campaign(session, key, empty, 1000, 0, &token, err));
  POISONS(tenure_election_proclaim(session, key, 1, empty, err));
  POISONS(tenure_election_leader(session, key, &holder, err));
  POISONS(tenure_election_resign(session, key, 1, err));
  POISONS(tenure_gate_open(node, text("h"), NULL, &g, err));
  POISONS(tenure_gate_ref_of(gate, &p, err));
  POISONS(tenure_gate_wait(gate, 0, NULL, err));
  POISONS(tenure_gate_set_mode(gate, TENURE_GATE_MODE_DISABLED, err));
  POISONS(tenure_gate_heartbeat(gate, &h, &r, err));
  POISONS(tenure_gate_next_nonce(gate, &number, err));
  POISONS(tenure_gate_observe(gate, 1, text("b"), err));
  POISONS(tenure_heartbeat_receiver_open(gate, key, NULL, err));
  POISONS(tenure_heartbeat_receiver_receive(receiver, key, 1, 1000, err));
  POISONS(tenure_heartbeat_receiver_receive_unnamed(receiver, 1, 1000, err));
  POISONS(tenure_gate_info(gate, key, key, fresh(&buf), NULL, err));
  POISONS(tenure_gate_reset(gate, err));
  POISONS(tenure_gate_ping_watchdog(gate, err));
  POISONS(tenure_node_ping_watchdog(node, err));
  POISONS(tenure_gate_hold(gate, key, 1000, key, err));
  POISONS(tenure_gate_campaign(gate, key, 1000, key, err));
  POISONS(tenure_gate_wait_for_grant(gate, 0, NULL, NULL, NULL, err));
  POISONS(tenure_gate_accept(gate, 1, key, err));
  POISONS(tenure_gate_decline(gate, 1, err));
  POISONS(tenure_gate_record(gate, NO_BYTES, fresh(&buf), &needed, err));
  POISONS(tenure_gate_record(gate, key, fresh(&buf), &needed, err));
  POISONS(tenure_gate_set_record(gate, 1, key, err));
  POISONS(tenure_gate_preempt(gate, key, err));
  POISONS(tenure_gate_share(gate, NULL, err));
  POISONS(tenure_gate_drain(gate, 0, err));
  POISONS(tenure_gate_cancel_drain(gate, err));
  POISONS(tenure_gate_grace(gate, 0, err));
  POISONS(tenure_gate_resign(gate, NO_BYTES, 0, err));
  POISONS(tenure_gate_resign(gate, text("b"), 0, err));
  POISONS(tenure_gate_status_of(gate, NULL, err));
  POISONS(tenure_gate_close(gate, err));
  CHECK(calls == 0);
  WAIT_UNTIL(__atomic_load_n(&panic_lines, __ATOMIC_SEQ_CST) >= panics);

  /* Functions that return no status. */
  tenure_test_inject(1, 0);
  CHECK(strcmp(tenure_status_name(TENURE_ERR_BUSY), "TENURE_?") == 0);
  tenure_test_inject(1, 0);
  CHECK(strcmp(tenure_status_text(TENURE_ERR_BUSY), "unknown status") == 0);
  tenure_test_inject(1, 0);
  CHECK(!tenure_status_is(TENURE_ERR_BUSY, TENURE_IS_RETRIABLE));
  tenure_test_inject(1, 0);
  CHECK(tenure_version_number() == 0);
  tenure_test_inject(1, 0);
  CHECK(strcmp(tenure_gate_mode_name(0), "unknown") == 0);
  tenure_test_inject(1, 0);
  CHECK(tenure_shared_gate_size(1) == 0);
  tenure_test_inject(1, 0);
  CHECK(tenure_shared_gate_init(NULL, 1, NULL) == TENURE_ERR_PANIC);
  tenure_test_inject(1, 0);
  CHECK(tenure_shared_gate_reap(NULL, 0, NULL) == TENURE_ERR_PANIC);
  tenure_test_inject(1, 0);
  CHECK(tenure_version_string()[0] == 0);
  tenure_test_inject(1, 0);
  CHECK(tenure_abi_version() == TENURE_ABI_VERSION);
  set_up();
  tenure_test_inject(1, 0);
  tenure_session_release_later(session, key, 1);
  CHECK(tenure_gate_check(ref, NULL) == TENURE_REASON_POISONED);
  tenure_test_inject(1, 0);
  tenure_heartbeat_receiver_free(receiver);
  tenure_test_inject(1, 0);
  tenure_gate_free(gate);
  tenure_test_inject(1, 0);
  tenure_session_free(session);
  /* The panic leaks the result, which the second call frees. */
  OK(tenure_node_id(node, fresh(&buf), NULL, err));
  tenure_test_inject(1, 0);
  tenure_free(buf);
  tenure_free(buf);
  tenure_test_inject(1, 0);
  tenure_node_free(node);
  /* A handle can still be freed after a panic in an earlier attempt to free it. */
  tenure_test_inject(0, 0);
  tear_down();

  /* A panic during callback delivery loses only that callback. Later callbacks are delivered. */
  set_up();
  OK(tenure_node_subscribe(node, on_event, &calls, &number, err));
  tenure_test_inject(0, 1);
  OK(tenure_session_acquire_async(session, key, NULL, 0, on_done, &calls, &number, err));
  WAIT_UNTIL(__atomic_load_n(&panic_lines, __ATOMIC_SEQ_CST) > panics);
  OK(tenure_session_acquire_async(session, text("k2"), NULL, 0, on_done, &calls, &number, err));
  WAIT_UNTIL(__atomic_load_n(&calls, __ATOMIC_SEQ_CST) == 1);
  tear_down();

  OK(tenure_log_set(TENURE_LOG_LEVEL_OFF, NULL, NULL, err));
  printf("%d panics\n", panics);
  return 0;
}
