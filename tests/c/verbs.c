/* Normal use of the lock functions, callbacks, events and the log. Usage: verbs [DIRECTORY]; with a
 * directory, the nodes are durable. */
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>

#include "common.h"

static tenure_session open_session(tenure_node node, const char* name) {
  tenure_session s;
  OK(tenure_session_open(node, text(name), 60000, &s, err));
  return s;
}

static void one_thread(void) {
  tenure_node node = open_node("node_id", "one", NULL);
  tenure_session a = session_of(node), b = open_session(node, "two");
  CHECK(session_of(node).id == a.id);
  uint64_t t1, t2, remaining, count;
  OK(tenure_session_try_acquire(a, text("k"), NULL, &t1, err));
  CHECK(t1 != 0);
  tenure_error e;
  CHECK(tenure_session_try_acquire(b, text("k"), NULL, &t2, &e) == TENURE_ERR_BUSY);
  CHECK(e.token == t1 && tenure_status_is(e.status, TENURE_IS_RETRIABLE) &&
        e.flags == TENURE_IS_RETRIABLE);
  CHECK(tenure_session_acquire(b, text("k"), NULL, 20, &t2, &e) == TENURE_ERR_TIMEOUT);

  static char* json;
  static tenure_holder* holder;
  static const tenure_lock_info** locks;
  size_t needed;
  OK(tenure_session_holder(b, text("k"), fresh(&holder), err));
  CHECK(equals(holder->node, "one") && holder->token == t1 && holder->remaining_ms > 0 &&
        holder->remaining_ms <= 60000);
  OK(tenure_session_holder(b, text("free"), fresh(&holder), err));
  CHECK(holder == NULL);
  OK(tenure_session_remaining(a, text("k"), t1, &remaining, err));
  CHECK(remaining > 0 && remaining <= 60000);
  OK(tenure_node_locks(node, text("k"), text(""), 10, fresh(&locks), &needed, err));
  CHECK(needed == 1 && equals(locks[0]->key, "k") && equals(locks[0]->holders[0]->node, "one"));
  OK(tenure_session_renew(a, text("k"), t1, 120000, &remaining, err));
  CHECK(remaining > 0);

  /* Exactly one caller claims each tick of a job, regardless of locks on the same key. */
  uint64_t first, later = 0;
  OK(tenure_node_once(node, text("k"), 1000, &first, err));
  CHECK(first > t1);
  CHECK(tenure_node_once(node, text("k"), 1000, &later, &e) == TENURE_ERR_EXISTS &&
        e.token == first && later == 0);
  OK(tenure_node_once(node, text("k"), 2000, &later, err));
  CHECK(later > first);
  OK(tenure_node_job_ticks(node, text("k"), 10, fresh(&json), &needed, err));
  CHECK(strstr(json, "\"job\":\"k\"") && strstr(json, "\"tick_ms\":2000"));

  CHECK(tenure_session_release(b, text("k"), t1, &e) == TENURE_ERR_NOT_HOLDER);
  OK(tenure_session_release(a, text("k"), t1, err));
  CHECK(tenure_session_release(a, text("k"), t1, &e) == TENURE_ERR_NOT_HOLDER);
  OK(tenure_session_try_acquire(b, text("k"), NULL, &t2, err));
  CHECK(t2 > t1);
  bool released = false;
  OK(tenure_session_force_release(a, text("k"), 0, &released, err));
  CHECK(released);
  OK(tenure_session_remaining(b, text("k"), t2, &remaining, err));

  /* Shared locks, semaphores, re-entrant locks and metadata. */
  tenure_lock_opts opts = TENURE_LOCK_OPTS_INIT;
  opts.mode = TENURE_LOCK_MODE_SHARED;
  OK(tenure_session_try_acquire(a, text("s"), &opts, &t1, err));
  OK(tenure_session_try_acquire(b, text("s"), &opts, &t2, err));
  opts.mode = TENURE_LOCK_MODE_SEMAPHORE;
  opts.units = 2, opts.limit = 3;
  OK(tenure_session_try_acquire(a, text("p"), &opts, &t1, err));
  CHECK_STATUS(TENURE_ERR_BUSY, tenure_session_try_acquire(b, text("p"), &opts, &t2, err));
  opts.units = 1;
  OK(tenure_session_try_acquire(b, text("p"), &opts, &t2, err));
  tenure_lock_opts again = TENURE_LOCK_OPTS_INIT;
  again.owner = 1;
  again.metadata.ptr = "why\n", again.metadata.len = 4;
  OK(tenure_session_try_acquire(a, text("r"), &again, &t1, err));
  OK(tenure_session_try_acquire(a, text("r"), &again, &t2, err));
  CHECK(t1 == t2);
  again.owner = 2;
  CHECK_STATUS(TENURE_ERR_BUSY, tenure_session_try_acquire(a, text("r"), &again, &t2, err));
  OK(tenure_node_locks(node, text("r"), text(""), 10, fresh(&locks), &needed, err));
  CHECK(equals(locks[0]->holders[0]->metadata, "why\n"));
  OK(tenure_node_locks(node, text("r"), text("q"), 10, fresh(&locks), &needed, err));
  CHECK(needed >= 1 && equals(locks[0]->key, "r"));
  OK(tenure_node_locks(node, text("r"), text("r"), 10, fresh(&locks), &needed, err));
  CHECK(needed == 0 || !equals(locks[0]->key, "r"));

  const tenure_bytes both[] = {text("x"), text("y")};
  uint64_t tokens[2] = {0, 0};
  OK(tenure_session_acquire_all(a, both, 2, NULL, 60000, tokens, err));
  CHECK(tokens[0] != 0 && tokens[1] != 0 && tokens[0] != tokens[1]);
  CHECK_STATUS(TENURE_ERR_BUSY, tenure_session_acquire_all(b, both, 2, NULL, 0, tokens, err));
  tenure_session_release_later(a, text("x"), tokens[0]);
  OK(tenure_session_release_all(a, &count, err));
  CHECK(count >= 4);

  /* A grant that is not renewed expires. */
  tenure_lock_opts brief = TENURE_LOCK_OPTS_INIT;
  brief.flags = TENURE_LOCK_MANUAL;
  /* On a slow machine, a short grant can expire before the call returns. */
  int32_t status = TENURE_ERR_UNAVAILABLE;
  for (brief.ttl_ms = 100; status == TENURE_ERR_UNAVAILABLE && brief.ttl_ms < 30000;
       brief.ttl_ms *= 2)
    status = tenure_session_acquire(a, text("m"), &brief, 60000, &t1, NULL);
  CHECK(status == TENURE_OK);
  OK(tenure_session_acquire(b, text("m"), NULL, 60000, &t2, err));
  CHECK(t2 > t1);

  /* Closing a session leaves its locks to expire. So does freeing an open session. */
  tenure_session c = open_session(node, "three");
  OK(tenure_session_try_acquire(c, text("c"), NULL, &t1, err));
  OK(tenure_session_close(c, err));
  OK(tenure_session_close(c, err));
  CHECK_STATUS(TENURE_ERR_CLOSED, tenure_session_try_acquire(c, text("c"), NULL, &t1, err));
  CHECK_STATUS(TENURE_ERR_BUSY, tenure_session_try_acquire(a, text("c"), NULL, &t1, err));
  tenure_session_free(c);
  c = open_session(node, "four");
  WAIT_UNTIL(tenure_session_try_acquire(c, text("d"), &brief, &t1, NULL) == TENURE_OK);
  tenure_session_free(c);
  OK(tenure_session_acquire(a, text("d"), NULL, 60000, &t1, err));

  tenure_session_free(b);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  OK(tenure_node_status(node, fresh(&json), &needed, err));
  CHECK(strstr(json, "\"state\":\"closed\""));
  tenure_node_free(node);
  CHECK_STATUS(TENURE_ERR_BAD_HANDLE, tenure_session_release_all(a, NULL, err));
}

struct completion {
  atomic_int calls;
  int32_t status;
  uint64_t token;
  tenure_session session;
  tenure_node node;
  pthread_t thread;
  int32_t in_callback[8];
};

static void on_done(void* user, int32_t status, uint64_t token, const tenure_error* e) {
  struct completion* x = user;
  x->status = status;
  x->token = token;
  x->thread = pthread_self();
  CHECK(e != NULL && e->status == status && (status == TENURE_OK || token == 0));
  atomic_fetch_add(&x->calls, 1);
}

/* Inside a callback, calls that block or close are rejected. Other calls are allowed. */
static void on_done_try_blocking(void* user, int32_t status, uint64_t token,
                                 const tenure_error* e) {
  struct completion* x = user;
  uint64_t t, remaining;
  tenure_session s;
  tenure_node n;
  const tenure_bytes key = text("other");
  (void)e;
  x->in_callback[0] = tenure_session_acquire(x->session, key, NULL, 10, &t, NULL);
  x->in_callback[1] = tenure_node_close(x->node, 0, NULL);
  x->in_callback[2] = tenure_session_acquire_all(x->session, &key, 1, NULL, 10, &t, NULL);
  x->in_callback[3] = tenure_session_close(x->session, NULL);
  x->in_callback[4] = tenure_node_open(NULL, &n, NULL);
  x->in_callback[5] = tenure_session_open(x->node, text("z"), 60000, &s, NULL);
  x->in_callback[6] = tenure_node_dispatch(x->node, 1, NULL, NULL);
  CHECK(tenure_session_try_acquire(x->session, key, NULL, &t, NULL) == TENURE_OK);
  CHECK(tenure_session_remaining(x->session, key, t, &remaining, NULL) == TENURE_OK &&
        remaining > 0);
  CHECK(tenure_session_release(x->session, key, t, NULL) == TENURE_OK);
  on_done(user, status, token, e);
}

static void callbacks(void) {
  tenure_node node = open_node("node_id", "cb", NULL);
  tenure_session a = session_of(node), b = open_session(node, "b");
  struct completion x = {0};
  uint64_t op, t;
  bool cancelled = true;
  x.session = a, x.node = node;
  OK(tenure_session_acquire_async(a, text("k"), NULL, 0, on_done_try_blocking, &x, &op, err));
  WAIT_UNTIL(atomic_load(&x.calls) == 1);
  CHECK(x.status == TENURE_OK && !pthread_equal(x.thread, pthread_self()));
  for (int i = 0; i < 7; i++) CHECK(x.in_callback[i] == TENURE_ERR_WOULD_DEADLOCK);
  OK(tenure_session_cancel(a, op, &cancelled, err));
  CHECK(!cancelled);

  /* One request waits and is granted by a release, one is cancelled, one times out. */
  struct completion y = {0};
  OK(tenure_session_acquire_async(b, text("k"), NULL, TENURE_FOREVER, on_done, &y, &op, err));
  OK(tenure_session_release_async(a, text("k"), x.token, on_done, &x, err));
  WAIT_UNTIL(atomic_load(&y.calls) == 1 && atomic_load(&x.calls) == 2);
  CHECK(y.status == TENURE_OK && y.token != 0 && x.token == 0);
  OK(tenure_session_acquire_async(a, text("k"), NULL, TENURE_FOREVER, on_done, &x, &op, err));
  OK(tenure_session_cancel(a, op, &cancelled, err));
  CHECK(cancelled);
  WAIT_UNTIL(atomic_load(&x.calls) == 3);
  CHECK(x.status == TENURE_ERR_CANCELLED);
  OK(tenure_session_acquire_async(a, text("k"), NULL, 10, on_done, &x, NULL, err));
  WAIT_UNTIL(atomic_load(&x.calls) == 4);
  CHECK(x.status == TENURE_ERR_TIMEOUT);
  OK(tenure_session_release_async(a, text("k"), 1, on_done, &x, err));
  WAIT_UNTIL(atomic_load(&x.calls) == 5);
  CHECK(x.status == TENURE_ERR_NOT_HOLDER);

  /* Closing the node fails waiting requests, and no callback runs after it returns. */
  OK(tenure_session_acquire_async(a, text("k"), NULL, TENURE_FOREVER, on_done, &x, NULL, err));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  CHECK(atomic_load(&x.calls) == 6 && x.status != TENURE_OK);
  CHECK_STATUS(TENURE_ERR_CLOSED, tenure_session_try_acquire(a, text("z"), NULL, &t, err));
  tenure_session_free(b);
  tenure_node_free(node);
  CHECK(atomic_load(&x.calls) == 6 && atomic_load(&y.calls) == 1);
}

static int readable(int fd) {
  struct pollfd p = {fd, POLLIN, 0};
  return poll(&p, 1, 0) == 1;
}

static void eventfd(void) {
  tenure_node node = open_node("delivery", "fd", NULL);
  tenure_session a = session_of(node);
  struct completion x = {0};
  int fd = -1;
  size_t done = 99;
  OK(tenure_node_event_fd(node, &fd, err));
  CHECK(fd > 2 && !readable(fd));
  OK(tenure_node_dispatch(node, 10, &done, err));
  CHECK(done == 0);
  for (int i = 0; i < 3; i++) {
    char key[2] = {(char)('a' + i), 0};
    OK(tenure_session_acquire_async(a, text(key), NULL, 0, on_done, &x, NULL, err));
  }
  WAIT_UNTIL(readable(fd));
  CHECK(atomic_load(&x.calls) == 0);
  /* On a durable node, the callbacks may become ready one at a time. */
  for (size_t all = 0; all < 2; all += done) {
    WAIT_UNTIL(readable(fd));
    OK(tenure_node_dispatch(node, 2 - all, &done, err));
    CHECK(done >= 1 && done <= 2 - all);
  }
  CHECK(atomic_load(&x.calls) == 2 && pthread_equal(x.thread, pthread_self()));
  WAIT_UNTIL(readable(fd));
  OK(tenure_node_dispatch(node, 2, &done, err));
  CHECK(done == 1 && atomic_load(&x.calls) == 3 && !readable(fd));
  /* Blocking calls are also rejected in a callback that tenure_node_dispatch() runs. */
  x.session = a, x.node = node;
  OK(tenure_session_acquire_async(a, text("d"), NULL, 0, on_done_try_blocking, &x, NULL, err));
  WAIT_UNTIL(readable(fd));
  OK(tenure_node_dispatch(node, 10, &done, err));
  CHECK(done == 1 && atomic_load(&x.calls) == 4 && x.status == TENURE_OK);
  for (int i = 0; i < 7; i++) CHECK(x.in_callback[i] == TENURE_ERR_WOULD_DEADLOCK);
  /* Closing the node runs the pending callbacks. */
  OK(tenure_session_acquire_async(a, text("e"), NULL, 0, on_done, &x, NULL, err));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  CHECK(atomic_load(&x.calls) == 5);
  tenure_node_free(node);
}

struct event_counts {
  atomic_int at_risk, lost, poisoned;
  atomic_ulong token;
  uint64_t number;
  tenure_node node;
};

static void on_event(void* user, const tenure_event* e) {
  struct event_counts* x = user;
  CHECK(e->struct_size == sizeof *e);
  switch (e->kind) {
    case TENURE_EVENT_KIND_AT_RISK:
      atomic_fetch_add(&x->at_risk, 1);
      break;
    case TENURE_EVENT_KIND_LOST:
      CHECK(e->key.len > 0 && e->loss_reason == TENURE_LOSS_REASON_FORCED);
      atomic_store(&x->token, e->token);
      atomic_fetch_add(&x->lost, 1);
      break;
    case TENURE_EVENT_KIND_POISONED:
      atomic_fetch_add(&x->poisoned, 1);
      break;
    default:
      CHECK(!"unknown event kind");
  }
}

static void on_event_once(void* user, const tenure_event* e) {
  struct event_counts* x = user;
  on_event(user, e);
  CHECK(tenure_node_unsubscribe(x->node, x->number, NULL) == TENURE_OK);
}

static void events(void) {
  tenure_node node = open_node(NULL);
  tenure_session a = session_of(node);
  struct event_counts x = {0}, y = {0};
  uint64_t t;
  bool released;
  y.node = node;
  OK(tenure_node_subscribe(node, on_event, &x, &x.number, err));
  OK(tenure_node_subscribe(node, on_event_once, &y, &y.number, err));
  for (int i = 1; i <= 3; i++) {
    OK(tenure_session_try_acquire(a, text("k"), NULL, &t, err));
    OK(tenure_session_force_release(a, text("k"), 0, &released, err));
    WAIT_UNTIL(atomic_load(&x.lost) == i);
    CHECK(released && atomic_load(&x.token) == t);
  }
  CHECK(atomic_load(&y.lost) == 1);
  CHECK_STATUS(TENURE_ERR_NOT_FOUND, tenure_node_unsubscribe(node, y.number, err));
  OK(tenure_node_unsubscribe(node, x.number, err));
  OK(tenure_session_try_acquire(a, text("k"), NULL, &t, err));
  OK(tenure_session_force_release(a, text("k"), 0, NULL, err));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  CHECK(atomic_load(&x.lost) == 3);
  tenure_node_free(node);
}

struct watch_state {
  atomic_int held, freed, revoke_requests;
  _Atomic uint64_t token;
  char name[16], text[16];
};

static void on_watch(void* user, const tenure_event* e) {
  struct watch_state* x = user;
  CHECK(e->name.len < sizeof x->name && e->text.len < sizeof x->text);
  if (e->kind == TENURE_EVENT_KIND_FREED) atomic_fetch_add(&x->freed, 1);
  if (e->kind != TENURE_EVENT_KIND_HELD && e->kind != TENURE_EVENT_KIND_REVOKE_REQUESTED) return;
  memcpy(x->name, e->name.ptr, e->name.len), x->name[e->name.len] = 0;
  memcpy(x->text, e->text.ptr, e->text.len), x->text[e->text.len] = 0;
  atomic_store(&x->token, e->token);
  atomic_fetch_add(e->kind == TENURE_EVENT_KIND_HELD ? &x->held : &x->revoke_requests, 1);
}

static void watches(void) {
  tenure_node node = open_node("node_id", "one", NULL);
  tenure_session a = session_of(node), b = open_session(node, "two");
  struct watch_state one = {0}, all = {0}, holder = {0};
  uint64_t w1, w2, sub, t, number, remaining;
  static tenure_holder* found;
  static tenure_contenders* contenders;
  const tenure_grant** grants;
  int32_t loss;
  size_t needed;
  OK(tenure_node_watch(node, text("e"), 0, on_watch, &one, &w1, err));
  WAIT_UNTIL(atomic_load(&one.freed) == 1);
  OK(tenure_node_watch(node, NO_BYTES, TENURE_WATCH_PREFIX, on_watch, &all, &w2, err));
  OK(tenure_node_subscribe(node, on_watch, &holder, &sub, err));

  /* An election: campaign, proclaim, leader and contenders. */
  OK(tenure_election_campaign(a, text("e"), text("v1"), 60000, 0, &t, err));
  WAIT_UNTIL(atomic_load(&one.held) == 1 && atomic_load(&all.held) == 1);
  CHECK(strcmp(one.name, "one") == 0 && strcmp(one.text, "v1") == 0 &&
        atomic_load(&one.token) == t);
  OK(tenure_election_proclaim(a, text("e"), t, text("v2"), err));
  WAIT_UNTIL(atomic_load(&one.held) == 2 && atomic_load(&all.held) == 2);
  CHECK(strcmp(one.text, "v2") == 0);
  OK(tenure_election_leader(b, text("e"), fresh(&found), err));
  CHECK(equals(found->metadata, "v2") && found->token == t);
  OK(tenure_session_holder_local(b, text("e"), fresh(&found), &remaining, NULL, err));
  CHECK(equals(found->node, "one") && found->token == t);
  OK(tenure_session_require_ttl(a, text("e"), t, 1, &remaining, err));
  CHECK(remaining > 0);
  CHECK_STATUS(TENURE_ERR_EXPIRED,
               tenure_session_require_ttl(a, text("e"), t, 120000, &remaining, err));
  OK(tenure_session_loss_reason(a, t, &loss, err));
  CHECK(loss == TENURE_LOSS_REASON_NONE);
  uint64_t op;
  struct completion call = {0};
  OK(tenure_session_acquire_async(b, text("e"), NULL, TENURE_FOREVER, on_done, &call, &op, err));
  do OK(tenure_session_contenders(a, text("e"), fresh(&contenders), err));
  while (contenders->waiter_count == 0);
  CHECK(equals(contenders->waiters[0]->node, "two"));

  /* The holder ignores a revocation request and loses the lock. */
  /* A token that was never set names no grant. */
  OK(tenure_session_revoke(b, text("e"), 0, text("please"), 50, &number, err));
  CHECK(number == 0);
  OK(tenure_session_revoke(b, text("e"), TENURE_ANY_TOKEN, text("please"), 50, &number, err));
  CHECK(number == 1);
  WAIT_UNTIL(atomic_load(&holder.revoke_requests) == 1);
  CHECK(strcmp(holder.name, "two") == 0 && strcmp(holder.text, "please") == 0 &&
        atomic_load(&holder.token) == t);
  WAIT_UNTIL(atomic_load(&call.calls) == 1);
  OK(tenure_session_loss_reason(a, t, &loss, err));
  CHECK(loss == TENURE_LOSS_REASON_REVOKED);
  CHECK_STATUS(TENURE_ERR_NOT_HOLDER, tenure_election_proclaim(a, text("e"), t, text("v3"), err));
  CHECK_STATUS(TENURE_ERR_NOT_HOLDER, tenure_election_resign(a, text("e"), t, err));
  WAIT_UNTIL(atomic_load(&one.held) == 3 && atomic_load(&all.held) == 3);

  OK(tenure_node_unwatch(node, w1, err));
  CHECK_STATUS(TENURE_ERR_NOT_FOUND, tenure_node_unwatch(node, w1, err));

  /* A new session takes over the old one and inherits its lock with a new token. */
  uint8_t secret[TENURE_SECRET_SIZE];
  tenure_session c;
  OK(tenure_session_secret(b, secret, err));
  OK(tenure_node_take_over(node, text("three"), 60000, (tenure_bytes){secret, sizeof secret}, true,
                           &c, err));
  OK(tenure_session_inherited(c, &grants, &needed, err));
  CHECK(needed == 1 && equals(grants[0]->key, "e"));
  number = grants[0]->token;
  tenure_free(grants);
  OK(tenure_session_holder(a, text("e"), fresh(&found), err));
  CHECK(equals(found->node, "three") && found->token == number && number > t);
  OK(tenure_session_release(c, text("e"), number, err));
  WAIT_UNTIL(atomic_load(&all.freed) >= 1);
  CHECK_STATUS(TENURE_ERR_EXPIRED,
               tenure_node_take_over(node, text("four"), 60000,
                                     (tenure_bytes){secret, sizeof secret}, true, &c, err));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  CHECK(atomic_load(&one.held) == 3);
  tenure_node_free(node);
}

static atomic_int lines;

static void on_line(void* user, int32_t level, tenure_bytes target, tenure_bytes message) {
  CHECK(user == (void*)&lines && level >= 1 && level <= 5 && target.len > 0);
  CHECK(memchr(message.ptr, '\n', message.len) == NULL);
  atomic_fetch_add(&lines, 1);
}

static void logging(void) {
  OK(tenure_log_set(TENURE_LOG_LEVEL_TRACE, on_line, &lines, err));
  /* Gate state changes are logged. */
  tenure_node node = open_node(NULL);
  tenure_gate gate;
  OK(tenure_gate_open(node, text("g"), NULL, &gate, err));
  OK(tenure_gate_hold(gate, text("lease"), 60000, NO_BYTES, err));
  WAIT_UNTIL(atomic_load(&lines) > 0);
  OK(tenure_log_set(TENURE_LOG_LEVEL_OFF, NULL, NULL, err));
  const int before = atomic_load(&lines);
  OK(tenure_gate_resign(gate, NO_BYTES, 60000, err));
  tenure_gate_free(gate);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  CHECK(atomic_load(&lines) == before);
}

int main(int argc, char** argv) {
  if (argc > 1) data_root = argv[1];
  one_thread();
  callbacks();
  eventfd();
  events();
  watches();
  logging();
  return 0;
}
