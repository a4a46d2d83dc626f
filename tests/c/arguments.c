/* Calls every function with every kind of bad argument. Each call must return its typed error,
 * write to no output, and change no lock. */
#include "common.h"

static tenure_node node;
static tenure_session session;
static tenure_gate gate;

/* All output parameters, and a canary copy that proves that a failed call wrote none of them. */
static struct outputs {
  uint64_t token, number, remaining, tokens[4];
  size_t needed;
  int fd;
  uint32_t key;
  bool flag;
  uint8_t secret[TENURE_SECRET_SIZE];
  int32_t reason;
  char* text;
  tenure_holder* holder;
  tenure_contenders* contenders;
  const tenure_lock_info** locks;
  const tenure_grant** grants;
  const tenure_member** members;
  const tenure_peer** peers;
  const struct tenure_gate_ref* ref;
  tenure_node node;
  tenure_session session;
  tenure_gate gate;
  tenure_statements statements;
  tenure_heartbeat_reply reply;
  tenure_gate_status* status;
} o, canary;

/* Copies the lock table's counters from the node status. */
static void read_table_counters(char* out, size_t size) {
  static char* json;
  size_t needed;
  OK(tenure_node_status(node, fresh(&json), &needed, err));
  const char* from = strstr(json, "\"sessions\":");
  CHECK(from != NULL);
  const char* to = strstr(from, "\"last_token\":");
  CHECK(to != NULL);
  to = strchr(to, ',');
  CHECK(to != NULL && (size_t)(to - from) < size);
  memcpy(out, from, (size_t)(to - from));
  out[to - from] = 0;
}

static char before[512];

static void check_unchanged(int line) {
  char after[512];
  if (memcmp(&o, &canary, sizeof o) != 0) {
    fprintf(stderr, "line %d: an output was written\n", line);
    exit(1);
  }
  read_table_counters(after, sizeof after);
  if (strcmp(before, after) != 0) {
    fprintf(stderr, "line %d: the lock table changed: %s -> %s\n", line, before, after);
    exit(1);
  }
}

static int rejections;

#define REJECTED(want, call)                                                                    \
  do {                                                                                          \
    tenure_error rejected_err;                                                                  \
    tenure_error* const err = &rejected_err;                                                    \
    memset(err, 0xee, sizeof *err);                                                             \
    const int32_t got = (call);                                                                 \
    if (got != (want)) {                                                                        \
      fprintf(stderr, "%s:%d: %s\n  returned %s (%.200s), not %s\n", __FILE__, __LINE__, #call, \
              tenure_status_name(got), err->message, tenure_status_name(want));                 \
      exit(1);                                                                                  \
    }                                                                                           \
    CHECK(err->status == got && err->struct_size == sizeof *err && err->message[0] != 0);       \
    CHECK(memchr(err->message, 0, sizeof err->message) != NULL);                                \
    CHECK(err->retry_after_ms == 0 && err->reserved == 0);                                      \
    check_unchanged(__LINE__);                                                                  \
    rejections++;                                                                               \
  } while (0)

static uint64_t stale_node, stale_session, stale_gate;

/* Tries a call with bad handles: 0, all ones, a flipped bit in each field, a freed handle, and
 * handles of other types. */
#define BAD_HANDLE(type, var, good, stale, call)                          \
  do {                                                                    \
    const uint64_t ids[] = {0,                                            \
                            UINT64_MAX,                                   \
                            (good).id ^ 1,                                \
                            (good).id ^ (UINT64_C(1) << 24),              \
                            (good).id ^ (UINT64_C(1) << 32),              \
                            stale,                                        \
                            node.id,                                      \
                            session.id,                                   \
                            gate.id};                                     \
    for (size_t bad_i = 0; bad_i < sizeof ids / sizeof ids[0]; bad_i++) { \
      type var = {ids[bad_i]};                                            \
      if (var.id != (good).id) REJECTED(TENURE_ERR_BAD_HANDLE, call);     \
    }                                                                     \
  } while (0)

static char long_text[2000];
static tenure_bytes null_with_length, empty, too_long, huge, not_utf8, key;

/* Tries a call with bad keys: NULL with a length, empty, one byte too long, SIZE_MAX. */
#define BAD_KEY(call)                                                      \
  do {                                                                     \
    const tenure_bytes keys[] = {null_with_length, empty, too_long, huge}; \
    for (size_t key_i = 0; key_i < 4; key_i++) {                           \
      const tenure_bytes k = keys[key_i];                                  \
      REJECTED(TENURE_ERR_INVALID_ARGUMENT, call);                         \
    }                                                                      \
  } while (0)

/* Tries a call with bad strings: NULL with a length, SIZE_MAX, invalid UTF-8. */
#define BAD_TEXT(call)                                               \
  do {                                                               \
    const tenure_bytes texts[] = {null_with_length, huge, not_utf8}; \
    for (size_t text_i = 0; text_i < 3; text_i++) {                  \
      const tenure_bytes t = texts[text_i];                          \
      REJECTED(TENURE_ERR_INVALID_ARGUMENT, call);                   \
    }                                                                \
  } while (0)

/* Tries a call with bad string outputs: NULL, or a misaligned length pointer. */
#define BAD_OUTPUT(b, n, call)                   \
  do {                                           \
    char** b = NULL;                             \
    size_t* n = &o.needed;                       \
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, call); \
    b = &o.text;                                 \
    n = (size_t*)((char*)&o.needed + 1);         \
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, call); \
  } while (0)

/* Tries a call with bad options: unknown flags or mode, and bad reserved fields, sizes, TTL, units
 * and metadata. */
#define BAD_OPTS(call)                                                              \
  do {                                                                              \
    struct {                                                                        \
      tenure_lock_opts first;                                                       \
      uint64_t more[4];                                                             \
    } big = {TENURE_LOCK_OPTS_INIT, {0, 0, 0, 1}};                                  \
    for (int opt_i = 0; opt_i < 18; opt_i++) {                                      \
      tenure_lock_opts opts = TENURE_LOCK_OPTS_INIT;                                \
      const tenure_lock_opts* p = &opts;                                            \
      switch (opt_i) {                                                              \
        case 0:                                                                     \
          opts.struct_size = 0;                                                     \
          break;                                                                    \
        case 1:                                                                     \
          opts.struct_size = sizeof opts - 1;                                       \
          break;                                                                    \
        case 2:                                                                     \
          opts.struct_size = UINT32_MAX;                                            \
          break;                                                                    \
        case 3:                                                                     \
          opts.flags = 4;                                                           \
          break;                                                                    \
        case 4:                                                                     \
          opts.flags = UINT32_MAX;                                                  \
          break;                                                                    \
        case 5:                                                                     \
          opts.mode = 3;                                                            \
          break;                                                                    \
        case 6:                                                                     \
          opts.mode = -1;                                                           \
          break;                                                                    \
        case 7:                                                                     \
          opts.ttl_ms = 0;                                                          \
          break;                                                                    \
        case 8:                                                                     \
          opts.ttl_ms = 99;                                                         \
          break;                                                                    \
        case 9:                                                                     \
          opts.ttl_ms = UINT64_MAX;                                                 \
          break;                                                                    \
        case 10:                                                                    \
          opts.lock_delay_ms = UINT64_MAX;                                          \
          break;                                                                    \
        case 11:                                                                    \
          opts.reserved0 = 1;                                                       \
          break;                                                                    \
        case 12:                                                                    \
          opts.units = 2;                                                           \
          break;                                                                    \
        case 13:                                                                    \
          opts.metadata = null_with_length;                                         \
          break;                                                                    \
        case 14:                                                                    \
          opts.metadata = too_long;                                                 \
          break;                                                                    \
        case 15:                                                                    \
          opts.mode = TENURE_LOCK_MODE_SEMAPHORE, opts.units = 0;                   \
          break;                                                                    \
        case 16:                                                                    \
          opts.mode = TENURE_LOCK_MODE_SEMAPHORE;                                   \
          opts.units = 2;                                                           \
          break;                                                                    \
        case 17:                                                                    \
          /* a field of a newer header that is not 0 */                             \
          big.first.struct_size = sizeof big;                                       \
          p = &big.first;                                                           \
          break;                                                                    \
      }                                                                             \
      REJECTED(TENURE_ERR_INVALID_ARGUMENT, call);                                  \
    }                                                                               \
    {                                                                               \
      const tenure_lock_opts* p = (const tenure_lock_opts*)((const char*)&big + 1); \
      REJECTED(TENURE_ERR_INVALID_ARGUMENT, call);                                  \
    }                                                                               \
  } while (0)

static void unexpected_completion(void* user, int32_t status, uint64_t token,
                                  const tenure_error* e) {
  (void)user, (void)status, (void)token, (void)e;
  fprintf(stderr, "a callback of a rejected call ran\n");
  exit(1);
}

static void unexpected_peer_change(void* user, const tenure_peer_change* change) {
  (void)user, (void)change;
  fprintf(stderr, "a callback of a rejected watch ran\n");
  exit(1);
}

static void unexpected_event(void* user, const tenure_event* event) {
  (void)user, (void)event;
  fprintf(stderr, "a callback of a rejected subscription ran\n");
  exit(1);
}

static const tenure_node_opts* setting(tenure_bytes name, tenure_bytes value) {
  static tenure_pair pair;
  static tenure_node_opts opts = TENURE_NODE_OPTS_INIT;
  pair.name = name, pair.value = value;
  opts.settings = &pair, opts.setting_count = 1;
  return &opts;
}

#define OPEN(opts) tenure_node_open(opts, &o.node, err)

static void settings(void) {
  const uint32_t other = TENURE_ABI_VERSION + 1;
  REJECTED(TENURE_ERR_ABI_MISMATCH, tenure_node_open_abi(other, NULL, &o.node, err));
  REJECTED(TENURE_ERR_ABI_MISMATCH, tenure_connect_abi(0, text("127.0.0.1:1"), NULL, &o.node, err));
  REJECTED(TENURE_ERR_ABI_MISMATCH,
           tenure_node_open_with_service_abi(other, NULL, NULL, &o.node, err));
  REJECTED(TENURE_ERR_ABI_MISMATCH, tenure_epoch_fence_open_abi(other, key, NULL, err));
  BAD_TEXT(OPEN(setting(t, text("disabled"))));
  BAD_TEXT(OPEN(setting(text("data_dir"), t)));
  REJECTED(TENURE_ERR_UNKNOWN_OPTION, OPEN(setting(text("gate.mod"), text("disabled"))));
  REJECTED(TENURE_ERR_UNKNOWN_OPTION, OPEN(setting(empty, text("x"))));
  REJECTED(TENURE_ERR_UNKNOWN_OPTION, OPEN(configured("gate.mode = disabled\nx = y")));
  const char* const invalid[] = {"gate.mode = off",
                                 "gate.mode disabled",
                                 "session_ttl_ms = 0",
                                 "session_ttl_ms = 18446744073709551615",
                                 "session_ttl_ms = 18446744073709551616",
                                 "node_id = with space"};
  for (size_t i = 0; i < sizeof invalid / sizeof invalid[0]; i++)
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(configured("%s", invalid[i])));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_connect(text("127.0.0.1:1"), configured("connect = 127.0.0.1:2"), &o.node, err));
  tenure_node_opts opts = TENURE_NODE_OPTS_INIT;
  BAD_TEXT((opts.config = t, OPEN(&opts)));
  opts.config = empty, opts.setting_count = 1;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(&opts));
  opts.setting_count = 0, opts.struct_size = 8;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(&opts));
  /* A gate rejects node settings, which it would otherwise ignore. */
  const tenure_pair node_setting = {text("session_ttl_ms"), text("60000")};
  tenure_gate_opts gate_opts = TENURE_GATE_OPTS_INIT;
  gate_opts.settings = &node_setting, gate_opts.setting_count = 1;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_open(node, key, &gate_opts, &o.gate, err));
  tenure_free(NULL);
}

static int32_t unavailable_acquire(void* user, tenure_bytes k, uint64_t ttl_ms, uint64_t timeout_ms,
                                   uint64_t* out, tenure_error* e) {
  (void)user, (void)k, (void)ttl_ms, (void)timeout_ms, (void)out, (void)e;
  return TENURE_ERR_UNAVAILABLE;
}

static int32_t unavailable_release(void* user, tenure_bytes k, uint64_t token, uint64_t timeout_ms,
                                   tenure_error* e) {
  (void)user, (void)k, (void)token, (void)timeout_ms, (void)e;
  return TENURE_ERR_UNAVAILABLE;
}

static int32_t unavailable_holder(void* user, tenure_bytes k, uint64_t timeout_ms,
                                  tenure_lock_holder* out, tenure_error* e) {
  (void)user, (void)k, (void)timeout_ms, (void)out, (void)e;
  return TENURE_ERR_UNAVAILABLE;
}

static void never_freed(void* user) {
  (void)user;
  fprintf(stderr, "a service was freed although it was rejected\n");
  exit(1);
}

static void services(void) {
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_open_with_service(NULL, NULL, &o.node, err));
  struct {
    tenure_lock_service first;
    uint64_t more;
  } big = {TENURE_LOCK_SERVICE_INIT, 1};
  for (int i = 0; i < 17; i++) {
    tenure_lock_service s = TENURE_LOCK_SERVICE_INIT;
    const tenure_lock_service* p = &s;
    s.node_id = text("svc");
    s.try_acquire = unavailable_acquire;
    s.release = unavailable_release;
    s.holder = unavailable_holder;
    s.free = never_freed;
    switch (i) {
      case 0:
        s.struct_size = 0;
        break;
      case 1:
        s.struct_size = sizeof s - 1;
        break;
      case 2:
        s.struct_size = UINT32_MAX;
        break;
      case 3:
        s.capabilities = 8;
        break;
      case 4:
        s.try_acquire = NULL;
        break;
      case 5:
        s.release = NULL;
        break;
      case 6:
        s.holder = NULL;
        break;
      case 7:
        s.reserved[3] = 1;
        break;
      case 8:
        s.node_id = empty;
        break;
      case 9:
        s.node_id = null_with_length;
        break;
      case 10:
        s.node_id = huge;
        break;
      case 11:
        s.node_id = not_utf8;
        break;
      case 12:
        s.node_id = text("with space");
        break;
      case 13:
        s.ttl_min_ms = 10, s.ttl_max_ms = 9;
        break;
      case 14:
        s.capabilities = TENURE_LOCK_SERVICE_FAIR;
        break;
      case 15:
        p = (const tenure_lock_service*)((const char*)&s + 1);
        break;
      case 16:
        big.first = s;
        big.first.struct_size = sizeof big;
        p = &big.first;
        break;
    }
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_open_with_service(NULL, p, &o.node, err));
  }
  tenure_lock_service good = TENURE_LOCK_SERVICE_INIT;
  good.node_id = text("svc");
  good.try_acquire = unavailable_acquire;
  good.release = unavailable_release;
  good.holder = unavailable_holder;
  good.free = never_freed;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_open_with_service(NULL, &good, NULL, err));
}

static void nodes(void) {
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_open(NULL, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_open(NULL, (tenure_node*)((char*)&o.node + 1), err));
  BAD_TEXT(tenure_connect(t, NULL, &o.node, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_connect(empty, NULL, &o.node, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_connect(text("nowhere"), NULL, &o.node, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_connect(text("10.0.0.1:7001"), NULL, &o.node, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_connect(text("127.0.0.1:7001"), NULL, NULL, err));
  services();
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_close(n, 0, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_session(n, &o.session, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_session(node, NULL, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_id(n, &o.text, &o.needed, err));
  BAD_OUTPUT(b, n, tenure_node_id(node, b, n, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_setting(n, text("connect"), &o.text, &o.needed, err));
  BAD_OUTPUT(b, n, tenure_node_setting(node, text("connect"), b, n, err));
  REJECTED(TENURE_ERR_UNKNOWN_OPTION,
           tenure_node_setting(node, text("conect"), &o.text, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_status(n, &o.text, &o.needed, err));
  BAD_OUTPUT(b, n, tenure_node_status(node, b, n, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_locks(n, empty, empty, 10, &o.locks, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_locks(node, empty, empty, 10, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_locks(node, empty, empty, 0, &o.locks, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_locks(node, empty, empty, SIZE_MAX, &o.locks, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_locks(node, huge, empty, 10, &o.locks, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_locks(node, null_with_length, empty, 10, &o.locks, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_once(n, key, 1, &o.token, err));
  BAD_KEY(tenure_node_once(node, k, 1, &o.token, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_once(node, key, INT64_MAX, &o.token, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_once(node, key, 1, NULL, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_job_ticks(n, empty, 10, &o.text, &o.needed, err));
  BAD_OUTPUT(b, n, tenure_node_job_ticks(node, empty, 10, b, n, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_job_ticks(node, huge, 10, &o.text, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_subscribe(n, unexpected_event, NULL, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_subscribe(node, NULL, NULL, &o.number, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_unsubscribe(n, 1, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_node_unsubscribe(node, UINT64_MAX, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_event_fd(n, &o.fd, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_event_fd(node, &o.fd, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_event_fd(node, NULL, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_wait_ready(n, 1, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_drain(n, 1, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_members(n, &o.members, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_members(node, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_members(node, &o.members, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_transfer_leader(n, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_transfer_leader(node, huge, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_transfer_leader(node, not_utf8, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_transfer_leader(node, empty, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_finish_upgrade(n, err));
  const tenure_bytes limit = text("max_locks");
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_raise_limit(n, limit, 1, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_raise_limit(node, huge, 1, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_raise_limit(node, limit, 0, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_raise_limit(node, limit, 1, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_remove_member(n, text("b"), 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_remove_member(node, null_with_length, 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_remove_member(node, text("b"), 2, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_remove_member(node, text("b"), 0, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_join_token_create(n, text("b"), 60000, &o.text, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_join_token_create(node, huge, 60000, &o.text, &o.needed, err));
  REJECTED(TENURE_ERR_MISUSE,
           tenure_node_join_token_create(node, text("b"), 60000, &o.text, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_acl(n, &o.text, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_acl(node, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_acl(node, &o.text, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_set_acl(n, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_set_acl(node, null_with_length, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_set_acl(node, not_utf8, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_set_acl(node, empty, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_client_usage(n, &o.text, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_client_usage(node, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_client_usage(node, &o.text, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_gate_leases(n, &o.text, &o.needed, err));
  BAD_OUTPUT(b, n, tenure_node_gate_leases(node, b, n, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_ops(n, text("GET"), text("/health"), empty, &o.text, &o.needed, err));
  BAD_OUTPUT(b, n, tenure_node_ops(node, text("GET"), text("/health"), empty, b, n, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_ops(node, text("GET"), not_utf8, empty, &o.text, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_statements_open(n, &o.statements, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_statements_open(node, NULL, err));
  tenure_statements statements;
  OK(tenure_statements_open(node, &statements, err));
  const uint64_t stale_statements = statements.id;
  tenure_statements_free(statements);
  OK(tenure_statements_open(node, &statements, err));
  BAD_HANDLE(tenure_statements, x, statements, stale_statements,
             tenure_statements_execute(x, text("SHOW LOCKS"), &o.text, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_statements_execute(statements, not_utf8, &o.text, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_statements_execute(statements, text("SHOW"), &o.text, NULL, err));
  char long_statement[260] = "DROP INDEX ";
  memset(long_statement + strlen(long_statement), 'x', 240);
  tenure_error truncated;
  CHECK(tenure_statements_execute(statements, text(long_statement), &o.text, NULL, &truncated) ==
        TENURE_ERR_NOT_FOUND);
  CHECK(strlen(truncated.message) == sizeof truncated.message - 1 &&
        strstr(truncated.message, "x (SQLSTATE 42704)"));
  BAD_OUTPUT(b, n, tenure_statements_execute(statements, text("SHOW LOCKS"), b, n, err));
  tenure_statements_free(statements);
  tenure_statements_free((tenure_statements){0});
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_peers(n, &o.peers, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_peers(node, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_peers(node, &o.peers, &o.needed, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_watch_peers(n, unexpected_peer_change, NULL, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_watch_peers(node, NULL, NULL, &o.number, err));
  REJECTED(TENURE_ERR_MISUSE,
           tenure_node_watch_peers(node, unexpected_peer_change, NULL, &o.number, err));
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_gossip_key(n, TENURE_GOSSIP_KEY_ROTATE, 0, &o.key, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_gossip_key(node, 0, 0, &o.key, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_gossip_key(node, TENURE_GOSSIP_KEY_ROTATE, 1, &o.key, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_gossip_key(node, TENURE_GOSSIP_KEY_USE, 1, &o.key, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_dispatch(n, 1, &o.needed, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_node_dispatch(node, 1, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_job_ticks(node, empty, SIZE_MAX, &o.text, NULL, err));
}

static void sessions(void) {
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_session_open(n, text("x"), 10000, &o.session, err));
  BAD_TEXT(tenure_session_open(node, t, 10000, &o.session, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_open(node, empty, 10000, &o.session, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_open(node, text("a b"), 10000, &o.session, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_open(node, text("x"), 0, &o.session, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_open(node, text("x"), UINT64_MAX, &o.session, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_open(node, text("x"), 10000, NULL, err));
  BAD_HANDLE(tenure_session, s, session, stale_session, tenure_session_close(s, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_session_close(session, err));

  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_try_acquire(s, key, NULL, &o.token, err));
  BAD_KEY(tenure_session_try_acquire(session, k, NULL, &o.token, err));
  BAD_OPTS(tenure_session_try_acquire(session, key, p, &o.token, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_try_acquire(session, key, NULL, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_try_acquire(session, key, NULL, (uint64_t*)((char*)&o.token + 1), err));
  REJECTED(TENURE_ERR_BUSY,
           tenure_session_try_acquire(session, text("taken"), NULL, &o.token, err));

  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_acquire(s, key, NULL, 10, &o.token, err));
  BAD_KEY(tenure_session_acquire(session, k, NULL, 10, &o.token, err));
  BAD_OPTS(tenure_session_acquire(session, key, p, 10, &o.token, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_acquire(session, key, NULL, 10, NULL, err));

  const tenure_bytes two[2] = {key, text("l")}, twice[2] = {key, key};
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_acquire_all(s, two, 2, NULL, 0, o.tokens, err));
  BAD_OPTS(tenure_session_acquire_all(session, two, 2, p, 0, o.tokens, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_acquire_all(session, NULL, 2, NULL, 0, o.tokens, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_acquire_all(session, two, 0, NULL, 0, o.tokens, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_acquire_all(session, two, SIZE_MAX, NULL, 0, o.tokens, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_acquire_all(session, two, 2, NULL, 0, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_acquire_all(session, twice, 2, NULL, 0, o.tokens, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_acquire_all(session, (const tenure_bytes*)((const char*)two + 1), 1, NULL,
                                      0, o.tokens, err));
  {
    const tenure_bytes bad[2] = {key, null_with_length};
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_session_acquire_all(session, bad, 2, NULL, 0, o.tokens, err));
    const tenure_bytes taken[2] = {key, text("taken")};
    REJECTED(TENURE_ERR_BUSY,
             tenure_session_acquire_all(session, taken, 2, NULL, 0, o.tokens, err));
  }

  BAD_HANDLE(
      tenure_session, s, session, stale_session,
      tenure_session_acquire_async(s, key, NULL, 0, unexpected_completion, NULL, &o.number, err));
  BAD_KEY(tenure_session_acquire_async(session, k, NULL, 0, unexpected_completion, NULL, &o.number,
                                       err));
  BAD_OPTS(tenure_session_acquire_async(session, key, p, 0, unexpected_completion, NULL, &o.number,
                                        err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_acquire_async(session, key, NULL, 0, NULL, NULL, &o.number, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_release_async(s, key, 1, unexpected_completion, NULL, err));
  BAD_KEY(tenure_session_release_async(session, k, 1, unexpected_completion, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_release_async(session, key, 1, NULL, NULL, err));
  BAD_HANDLE(tenure_session, s, session, stale_session, tenure_session_cancel(s, 1, &o.flag, err));

  BAD_HANDLE(tenure_session, s, session, stale_session, tenure_session_release(s, key, 1, err));
  BAD_KEY(tenure_session_release(session, k, 1, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_session_release(session, key, 0, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_session_release(session, text("taken"), UINT64_MAX, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_release_after(s, key, 1, 1000, true, err));
  BAD_KEY(tenure_session_release_after(session, k, 1, 1000, true, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_release_after(session, key, 0, UINT64_MAX, true, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_session_release_after(session, key, 0, 1000, true, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_renew(s, key, 1, 1000, &o.remaining, err));
  BAD_KEY(tenure_session_renew(session, k, 1, 1000, &o.remaining, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_renew(session, key, 1, 0, &o.remaining, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_renew(session, key, 1, UINT64_MAX, &o.remaining, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_session_renew(session, key, 1, 1000, &o.remaining, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_release_all(s, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_release_all(session, (uint64_t*)((char*)&o.number + 1), err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_force_release(s, key, 0, &o.flag, err));
  BAD_KEY(tenure_session_force_release(session, k, 0, &o.flag, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_force_release(session, text("taken"), UINT64_MAX, &o.flag, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_holder(s, key, &o.holder, err));
  BAD_KEY(tenure_session_holder(session, k, &o.holder, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_holder(session, key, NULL, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_remaining(s, key, 1, &o.remaining, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_remaining(session, key, 1, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_remaining(session, huge, 1, &o.remaining, err));

  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_revoke(s, key, TENURE_ANY_TOKEN, empty, 0, &o.number, err));
  BAD_KEY(tenure_session_revoke(session, k, TENURE_ANY_TOKEN, empty, 0, &o.number, err));
  BAD_TEXT(tenure_session_revoke(session, key, TENURE_ANY_TOKEN, t, 0, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_revoke(session, key, TENURE_ANY_TOKEN, empty,
                                                              UINT64_MAX - 1, &o.number, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_contenders(s, key, &o.contenders, err));
  BAD_KEY(tenure_session_contenders(session, k, &o.contenders, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_contenders(session, key, NULL, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_holder_local(s, key, &o.holder, &o.number, &o.remaining, err));
  BAD_KEY(tenure_session_holder_local(session, k, &o.holder, &o.number, &o.remaining, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_holder_local(session, key, NULL, &o.number, &o.remaining, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_annotate(s, key, 1, empty, err));
  BAD_KEY(tenure_session_annotate(session, k, 1, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_annotate(session, key, 1, huge, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_session_annotate(session, key, 1, null_with_length, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_session_annotate(session, key, 1, empty, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_require_ttl(s, key, 1, 0, &o.remaining, err));
  BAD_KEY(tenure_session_require_ttl(session, k, 1, 0, &o.remaining, err));
  REJECTED(TENURE_ERR_EXPIRED, tenure_session_require_ttl(session, key, 1, 0, &o.remaining, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_loss_reason(s, 1, &o.reason, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_loss_reason(session, 1, NULL, err));
  BAD_HANDLE(tenure_session, s, session, stale_session, tenure_session_secret(s, o.secret, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_secret(session, NULL, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_session_inherited(s, &o.grants, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_session_inherited(session, NULL, &o.needed, err));
  {
    static const char bytes16[16] = "0123456789abcdef";
    const tenure_bytes secret = {bytes16, 16}, short_secret = {bytes16, 15};
    BAD_HANDLE(tenure_node, n, node, stale_node,
               tenure_node_take_over(n, text("t"), 1000, secret, true, &o.session, err));
    BAD_TEXT(tenure_node_take_over(node, t, 1000, secret, true, &o.session, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_node_take_over(node, text("t"), 0, secret, true, &o.session, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_node_take_over(node, text("t"), 1000, short_secret, true, &o.session, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_node_take_over(node, text("t"), 1000, huge, true, &o.session, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_node_take_over(node, text("t"), 1000, secret, true, NULL, err));
    REJECTED(TENURE_ERR_EXPIRED,
             tenure_node_take_over(node, text("t"), 1000, secret, true, &o.session, err));
  }
  BAD_HANDLE(tenure_node, n, node, stale_node,
             tenure_node_watch(n, key, 0, unexpected_event, NULL, &o.number, err));
  BAD_KEY(tenure_node_watch(node, k, 0, unexpected_event, NULL, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_watch(node, key, 2, unexpected_event, NULL, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_watch(node, key, 0, NULL, NULL, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_node_watch(node, huge, TENURE_WATCH_PREFIX,
                                                          unexpected_event, NULL, &o.number, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_unwatch(n, 1, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_node_unwatch(node, 99, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_election_campaign(s, key, empty, 1000, 0, &o.token, err));
  BAD_KEY(tenure_election_campaign(session, k, empty, 1000, 0, &o.token, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_election_campaign(session, key, huge, 1000, 0, &o.token, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_election_campaign(session, key, empty, 0, 0, &o.token, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_election_campaign(session, key, empty, 1000, 0, NULL, err));
  REJECTED(TENURE_ERR_BUSY,
           tenure_election_campaign(session, text("taken"), empty, 1000, 0, &o.token, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_election_proclaim(s, key, 1, empty, err));
  BAD_KEY(tenure_election_proclaim(session, k, 1, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_election_proclaim(session, key, 1, huge, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_election_proclaim(session, key, 1, empty, err));
  BAD_HANDLE(tenure_session, s, session, stale_session,
             tenure_election_leader(s, key, &o.holder, err));
  BAD_KEY(tenure_election_leader(session, k, &o.holder, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_election_leader(session, key, NULL, err));
  BAD_HANDLE(tenure_session, s, session, stale_session, tenure_election_resign(s, key, 1, err));
  BAD_KEY(tenure_election_resign(session, k, 1, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_election_resign(session, key, 1, err));

  /* This function reports no errors, but bad arguments must have no effect. */
  tenure_session unknown_session = {12345};
  tenure_session_release_later(unknown_session, key, 1);
  tenure_session_release_later(session, null_with_length, 1);
  tenure_session_release_later(session, huge, 1);
  tenure_session_release_later(session, text("taken"), 0);
  check_unchanged(__LINE__);
}

static void gates(void) {
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_gate_open(n, text("h"), NULL, &o.gate, err));
  BAD_TEXT(tenure_gate_open(node, t, NULL, &o.gate, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_open(node, empty, NULL, &o.gate, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_open(node, text("h"), NULL, NULL, err));
  REJECTED(TENURE_ERR_EXISTS, tenure_gate_open(node, text("g"), NULL, &o.gate, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_ref_of(g, &o.ref, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_ref_of(gate, NULL, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_wait(g, 0, &o.number, err));
  REJECTED(TENURE_ERR_TIMEOUT, tenure_gate_wait(gate, 1, &o.number, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_set_mode(g, 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_set_mode(gate, 3, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_set_mode(gate, -1, err));

  tenure_heartbeat heartbeat = TENURE_HEARTBEAT_INIT;
  heartbeat.epoch = 5;
  heartbeat.ttl_ms = 1000;
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_heartbeat(g, &heartbeat, &o.reply, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_heartbeat(gate, NULL, &o.reply, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_heartbeat(gate, &heartbeat, NULL, err));
  for (int i = 0; i < 8; i++) {
    tenure_heartbeat bad = heartbeat;
    switch (i) {
      case 0:
        bad.struct_size = 0;
        break;
      case 1:
        bad.struct_size = sizeof bad - 1;
        break;
      case 2:
        bad.struct_size = UINT32_MAX;
        break;
      case 3:
        bad.flags = 1;
        break;
      case 4:
        bad.reserved[0] = 1;
        break;
      case 5:
        bad.ttl_ms = 0;
        break;
      case 6:
        bad.epoch = 0;
        break;
      case 7:
        bad.epoch = UINT64_MAX;
        break;
    }
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_heartbeat(gate, &bad, &o.reply, err));
  }
  o.reply.struct_size = canary.reply.struct_size = 8;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_heartbeat(gate, &heartbeat, &o.reply, err));
  o.reply.struct_size = canary.reply.struct_size = sizeof o.reply;

  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_next_nonce(g, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_next_nonce(gate, NULL, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_observe(g, 1, text("b"), err));
  BAD_TEXT(tenure_gate_observe(gate, 1, t, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_observe(gate, UINT64_MAX, text("b"), err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_reset(g, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_ping_watchdog(g, err));
  BAD_HANDLE(tenure_node, n, node, stale_node, tenure_node_ping_watchdog(n, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_hold(gate, key, 120000, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_hold(gate, key, UINT64_MAX, NO_BYTES, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_hold(g, key, 1000, empty, err));
  BAD_KEY(tenure_gate_hold(gate, k, 1000, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_hold(gate, key, 0, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_hold(gate, key, 1000, null_with_length, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_hold(gate, key, 1000, too_long, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate,
             tenure_gate_campaign(g, text("k"), 1000, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_campaign(gate, empty, 1000, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_campaign(gate, text("k"), 1, empty, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate,
             tenure_gate_wait_for_grant(g, 0, &o.number, NULL, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_wait_for_grant(gate, 0, NULL, NULL, NULL, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_gate_wait_for_grant(gate, 0, &o.number, NULL, NULL, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_accept(g, 1, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_accept(gate, 1, null_with_length, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_decline(g, 1, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate,
             tenure_gate_record(g, NO_BYTES, &o.text, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_record(gate, NO_BYTES, NULL, &o.needed, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate,
             tenure_gate_record(g, text("k"), &o.text, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_record(gate, text("k"), NULL, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_gate_record(gate, null_with_length, &o.text, &o.needed, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_set_record(g, 1, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_set_record(gate, 1, null_with_length, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_preempt(g, empty, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_preempt(gate, null_with_length, err));
  static _Alignas(64) char memory[8192];
  tenure_permit shared_permit;
  CHECK(tenure_shared_gate_size(1) <= sizeof memory);
  CHECK(tenure_shared_gate_enter(memory, 0, &shared_permit) == TENURE_REASON_CLOSED);
  CHECK(tenure_shared_gate_enter(NULL, 0, &shared_permit) == TENURE_REASON_CLOSED);
  CHECK(tenure_shared_gate_enter(memory, 0, NULL) == TENURE_REASON_MISUSE);
  CHECK(tenure_shared_gate_check(memory, NULL) != TENURE_REASON_NONE);
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_share(g, memory, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_share(gate, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_share(gate, memory, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shared_gate_reap(memory, 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shared_gate_init(NULL, 1, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shared_gate_init(memory + 8, 1, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shared_gate_init(memory, 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shared_gate_init(memory, UINT32_MAX, err));
  OK(tenure_shared_gate_init(memory, 1, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_shared_gate_reap(memory, 1, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_drain(g, 0, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_gate_cancel_drain(gate, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_cancel_drain(g, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_grace(g, 0, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_gate_resign(gate, NO_BYTES, 0, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_resign(g, NO_BYTES, 0, err));
  REJECTED(TENURE_ERR_MISUSE, tenure_gate_resign(gate, text("b"), 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_resign(gate, text(""), 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_resign(gate, not_utf8, 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_resign(gate, null_with_length, 0, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_resign(g, text("b"), 0, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_status_of(g, &o.status, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_status_of(gate, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_gate_status_of(gate, (void*)((char*)&o.status + 1), err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_close(g, err));

  CHECK(strcmp(tenure_reason_name(TENURE_REASON_EXPIRED), "expired") == 0);
  CHECK(strcmp(tenure_reason_name(-1), "unknown") == 0 &&
        strcmp(tenure_reason_name(0), "none") == 0);
}

static void receivers(void) {
  tenure_heartbeat_receiver receiver, freed;
  OK(tenure_heartbeat_receiver_open(gate, NO_BYTES, &freed, err));
  tenure_heartbeat_receiver_free(freed);
  tenure_heartbeat_receiver_free(freed);
  OK(tenure_heartbeat_receiver_open(gate, NO_BYTES, &receiver, err));
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_heartbeat_receiver_open(g, key, &freed, err));
  BAD_TEXT(tenure_heartbeat_receiver_open(gate, t, &freed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_heartbeat_receiver_open(gate, text(""), &freed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_heartbeat_receiver_open(gate, key, NULL, err));
  BAD_HANDLE(tenure_heartbeat_receiver, r, receiver, freed.id,
             tenure_heartbeat_receiver_receive(r, key, 1, 1000, err));
  BAD_HANDLE(tenure_heartbeat_receiver, r, receiver, freed.id,
             tenure_heartbeat_receiver_receive_unnamed(r, 1, 1000, err));
  BAD_TEXT(tenure_heartbeat_receiver_receive(receiver, t, 1, 1000, err));
  /* A name that is missing by mistake must not make the heartbeat a grant. */
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_heartbeat_receiver_receive(receiver, NO_BYTES, 1, 1000, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_heartbeat_receiver_receive_unnamed(receiver, UINT64_MAX, 1000, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_heartbeat_receiver_receive_unnamed(receiver, 1, UINT64_MAX, err));
  tenure_heartbeat_receiver_free(receiver);
}

static void texts(void) {
  int32_t mode;
  BAD_TEXT(tenure_gate_mode_parse(t, &mode, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_mode_parse(text("off"), &mode, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_gate_mode_parse(text("disabled"), NULL, err));
  CHECK(strcmp(tenure_gate_mode_name(3), "unknown") == 0);
  BAD_HANDLE(tenure_gate, g, gate, stale_gate, tenure_gate_info(g, key, key, &o.text, NULL, err));
  BAD_TEXT(tenure_gate_info(gate, t, key, &o.text, NULL, err));
  BAD_TEXT(tenure_gate_info(gate, key, t, &o.text, NULL, err));
  BAD_OUTPUT(b, n, tenure_gate_info(gate, key, key, b, n, err));
  BAD_TEXT(tenure_config_read(t, &o.text, NULL, err));
  BAD_OUTPUT(b, n, tenure_config_read(text("/dev/null"), b, n, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_config_read(empty, &o.text, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_config_read(text("/dev/zero"), &o.text, NULL, err));
  REJECTED(TENURE_ERR_IO, tenure_config_read(text("/"), &o.text, NULL, err));
}

static void miscellaneous(void) {
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_log_warn(text("\xff"), err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_log_set(6, NULL, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_log_set(-1, NULL, NULL, err));
  CHECK(strcmp(tenure_status_name(TENURE_ERR_BUSY), "TENURE_ERR_BUSY") == 0);
  CHECK(strcmp(tenure_status_name(12345), "TENURE_?") == 0 &&
        strcmp(tenure_status_name(INT32_MIN), "TENURE_?") == 0);
  CHECK(strcmp(tenure_status_text(-1), "unknown status") == 0 &&
        strlen(tenure_status_text(TENURE_ERR_FORKED)) > 0);
  CHECK(tenure_status_is(TENURE_ERR_BUSY, TENURE_IS_RETRIABLE) &&
        !tenure_status_is(TENURE_ERR_BUSY, TENURE_IS_FATAL));
  CHECK(!tenure_status_is(TENURE_ERR_BUSY, 0) && !tenure_status_is(-5, TENURE_IS_RETRIABLE) &&
        !tenure_status_is(TENURE_ERR_BUSY, UINT32_MAX));
  CHECK(strcmp(tenure_version_string(), TENURE_VERSION_STRING) == 0 &&
        tenure_version_number() == TENURE_VERSION_NUMBER);
  CHECK(tenure_abi_version() == TENURE_ABI_VERSION);
  /* The error pointer may always be NULL. */
  CHECK(tenure_node_session(node, NULL, NULL) == TENURE_ERR_INVALID_ARGUMENT);
  CHECK(tenure_session_try_acquire(session, huge, NULL, NULL, NULL) == TENURE_ERR_INVALID_ARGUMENT);
  /* Freeing an invalid or already freed handle has no effect. */
  const uint64_t ids[] = {0, 1, UINT64_MAX, stale_node, stale_session, stale_gate};
  for (size_t i = 0; i < sizeof ids / sizeof ids[0]; i++) {
    tenure_node n = {ids[i]};
    tenure_session s = {ids[i]};
    tenure_gate g = {ids[i]};
    tenure_node_free(n);
    tenure_session_free(s);
    tenure_gate_free(g);
  }
  /* Neither has freeing a handle of another type, or the node's default session. */
  tenure_node as_node = {session.id};
  tenure_session as_session = {node.id};
  tenure_node_free(as_node);
  tenure_session_free(as_session);
  tenure_session_free(session);
  check_unchanged(__LINE__);
  OK(tenure_session_release_all(session, NULL, err));
}

int main(void) {
  memset(long_text, 'x', sizeof long_text);
  null_with_length.ptr = NULL, null_with_length.len = 5;
  empty.ptr = NULL, empty.len = 0;
  too_long.ptr = long_text, too_long.len = 1025;
  huge.ptr = "k", huge.len = SIZE_MAX;
  not_utf8.ptr = "\xff\xfe", not_utf8.len = 2;
  key = text("k");
  memset(&o, 0xa5, sizeof o);
  o.reply.struct_size = sizeof o.reply;
  memcpy(&canary, &o, sizeof o);

  node = open_node("node_id", "here", NULL);
  session = session_of(node);
  OK(tenure_gate_open(node, text("g"), NULL, &gate, err));
  {
    tenure_session s;
    tenure_gate g;
    tenure_node n = open_node(NULL);
    OK(tenure_session_open(node, text("gone"), 10000, &s, err));
    OK(tenure_gate_open(node, text("gone"), NULL, &g, err));
    stale_session = s.id, stale_gate = g.id, stale_node = n.id;
    OK(tenure_session_close(s, err));
    tenure_session_free(s);
    OK(tenure_gate_close(g, err));
    tenure_gate_free(g);
    OK(tenure_node_close(n, TENURE_FOREVER, err));
    tenure_node_free(n);
  }
  uint64_t token;
  OK(tenure_session_try_acquire(session, text("taken"), NULL, &token, err));
  read_table_counters(before, sizeof before);

  settings();
  nodes();
  sessions();
  gates();
  receivers();
  texts();
  miscellaneous();

  tenure_gate_free(gate);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  CHECK_STATUS(TENURE_ERR_CLOSED, tenure_session_try_acquire(session, key, NULL, &token, err));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  CHECK_STATUS(TENURE_ERR_BAD_HANDLE, tenure_session_try_acquire(session, key, NULL, &token, err));
  CHECK(rejections > 300);
  printf("%d rejections\n", rejections);
  return 0;
}
