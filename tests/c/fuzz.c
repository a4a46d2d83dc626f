/* 64 threads call the API with valid, freed, mistyped and random handles. No call may crash, hang,
 * or return an unknown status. With TENURE_FUZZ_TARGET defined, this file is a libFuzzer target.
 *
 * Usage: fuzz [SEED [CALLS]] prints the seed and runs random calls.
 * fuzz - FILE... replays the choices in each file on a single thread. */
#include <pthread.h>
#include <unistd.h>

#include "idle_host.h"
#include "tenure/permit.h"

#define THREADS 64
#define POOL 48

static uint64_t pool[POOL];

/* Source of random choices: a seeded generator, or a buffer that supplies two bytes per choice. */
typedef struct {
  uint64_t state;
  const uint8_t *at, *end;
} source;

static uint64_t next(source* s) {
  if (s->at != NULL) {
    s->state = 0;
    for (int i = 0; i < 2 && s->at < s->end; i++) s->state = s->state << 8 | *s->at++;
  }
  uint64_t z = s->state += 0x9e3779b97f4a7c15u;
  z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9u;
  z = (z ^ (z >> 27)) * 0x94d049bb133111ebu;
  return z ^ (z >> 31);
}

static uint64_t some_handle(source* s) {
  const uint64_t r = next(s);
  const uint64_t h = __atomic_load_n(&pool[r % POOL], __ATOMIC_SEQ_CST);
  switch (r >> 60) {
    case 0:
      return next(s);
    case 1:
      return h ^ (UINT64_C(1) << (r >> 32) % 64);
    case 2:
      return 0;
    default:
      return h;
  }
}

static void release(uint64_t h) {
  /* The handle has one of these types. The other calls have no effect. */
  const tenure_session s = {h};
  const tenure_gate g = {h};
  const tenure_node n = {h};
  const tenure_replica r = {h};
  tenure_session_free(s);
  tenure_replica_free(r);
  tenure_gate_free(g);
  tenure_node_free(n);
}

/* Stores a handle in a random pool slot. Frees the slot's previous handle, even if another thread
 * is using it. */
static void keep(source* s, uint64_t h) {
  release(__atomic_exchange_n(&pool[next(s) % POOL], h, __ATOMIC_SEQ_CST));
}

static void on_done(void* user, int32_t status, uint64_t token, const tenure_error* e) {
  (void)user, (void)status, (void)token, (void)e;
}

static void on_event(void* user, const tenure_event* e) { (void)user, (void)e; }

static void on_verdict(void* user, int32_t verdict) { (void)user, (void)verdict; }

static int32_t call_replica(source* s, tenure_node n, tenure_bytes name, tenure_error* e) {
  const tenure_replica_host host = idle_host();
  const tenure_log_position position = {next(s) % 3, next(s) % 3};
  tenure_replica r = {some_handle(s)};
  tenure_permit permit = {0};
  tenure_location* primary = NULL;
  int32_t status = TENURE_OK;
  switch (next(s) % 14) {
    case 0:
      status = tenure_replica_open(n, name, &host, NULL, &r, e);
      if (status == TENURE_OK) keep(s, r.id);
      break;
    case 1:
      status = tenure_replica_start(r, e);
      break;
    case 2:
      status = tenure_replica_primary(r, &primary, e);
      break;
    case 3:
      status = tenure_replica_confirmed(r, next(s) % 3, position, e);
      break;
    case 4:
      on_verdict(NULL, tenure_permit_finish_at(&permit, 1, next(s) % 3));
      break;
    case 5:
      tenure_permit_finish_async(&permit, 1, next(s) % 2, 0, on_verdict, NULL);
      break;
    case 6:
      status = tenure_replica_close(r, next(s) % 3, e);
      break;
    case 7:
      tenure_replica_free(r);
      break;
    case 8:
      status = tenure_replica_report_unhealthy(r, name, e);
      break;
    case 9:
      status = tenure_replica_report_healthy(r, e);
      break;
    case 10:
      status = tenure_replica_report_link(r, next(s) % 2 == 0, e);
      break;
    case 11:
      status = tenure_replica_set_priority(r, next(s), e);
      break;
    case 12:
      status = tenure_replica_set_persistence(r, name, e);
      break;
    case 13:
      status = tenure_replica_wait_registered(r, next(s) % 3, e);
      break;
  }
  tenure_free(primary);
  return status;
}

static void call(source* s) {
  char name[2] = {(char)('a' + next(s) % 6), 0}, *text_out = NULL;
  const tenure_bytes key = text(name);
  const tenure_pair setting = {text("gate.ttl_min_ms"), text(next(s) % 8 ? "20" : "x")};
  tenure_node_opts node_opts = TENURE_NODE_OPTS_INIT;
  tenure_gate_opts gate_opts = TENURE_GATE_OPTS_INIT;
  tenure_holder* holder = NULL;
  const tenure_lock_info** locks = NULL;
  tenure_gate_status* gate_status = NULL;
  tenure_contenders* contenders = NULL;
  const tenure_node n = {some_handle(s)};
  const tenure_session ses = {some_handle(s)};
  const tenure_gate g = {some_handle(s)};
  tenure_lock_opts opts = TENURE_LOCK_OPTS_INIT;
  tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  const struct tenure_gate_ref* ref = NULL;
  uint64_t number = 0, tokens[2];
  size_t needed;
  bool flag;
  int fd;
  tenure_error e;
  int32_t status = TENURE_OK;
  opts.ttl_ms = next(s) % 400;
  opts.mode = (int32_t)(next(s) % 4);
  opts.flags = (uint32_t)(next(s) % 5);
  opts.owner = next(s) % 3;
  node_opts.settings = gate_opts.settings = &setting;
  node_opts.setting_count = gate_opts.setting_count = 1;
  h.epoch = next(s) % 50, h.ttl_ms = next(s) % 3000;
  switch (next(s) % 44) {
    case 0:
      status = tenure_gate_wait(g, next(s) % 3, &number, &e);
      break;
    case 1:
      status = tenure_gate_status_of(g, &gate_status, &e);
      break;
    case 2:
      status = tenure_session_contenders(ses, key, &contenders, &e);
      break;
    case 3:
      status = tenure_session_holder_local(ses, key, &holder, NULL, NULL, &e);
      break;
    case 4:
      status = tenure_gate_ping_watchdog(g, &e);
      break;
    case 5: {
      tenure_node opened;
      status = tenure_node_open(next(s) % 2 ? &node_opts : NULL, &opened, &e);
      if (status == TENURE_OK) keep(s, opened.id);
      break;
    }
    case 6:
      if (next(s) % 8 == 0) status = tenure_node_close(n, next(s) % 20, &e);
      break;
    case 7:
      if (next(s) % 4 == 0) tenure_node_free(n);
      break;
    case 8: {
      tenure_session opened;
      status = tenure_node_session(n, &opened, &e);
      if (status == TENURE_OK) keep(s, opened.id);
      break;
    }
    case 9:
      status = tenure_node_id(n, &text_out, &needed, &e);
      break;
    case 10:
      status = tenure_node_status(n, &text_out, &needed, &e);
      break;
    case 11:
      status = tenure_node_locks(n, key, key, 5, &locks, &needed, &e);
      break;
    case 12:
      status = tenure_node_subscribe(n, on_event, NULL, &number, &e);
      break;
    case 13:
      status = tenure_node_unsubscribe(n, next(s) % 9, &e);
      break;
    case 14:
      status = tenure_node_event_fd(n, &fd, &e);
      break;
    case 15:
      status = tenure_node_dispatch(n, 3, &needed, &e);
      break;
    case 16:
      status = call_replica(s, n, key, &e);
      break;
    case 17: {
      tenure_session opened;
      status = tenure_session_open(n, key, 200 + next(s) % 400, &opened, &e);
      if (status == TENURE_OK) keep(s, opened.id);
      break;
    }
    case 18:
      status = tenure_session_close(ses, &e);
      break;
    case 19:
      tenure_session_free(ses);
      break;
    case 20:
      status = call_replica(s, n, key, &e);
      break;
    case 21:
    case 22:
      status = tenure_session_try_acquire(ses, key, next(s) % 2 ? &opts : NULL, &number, &e);
      break;
    case 23:
      status = tenure_session_acquire(ses, key, NULL, next(s) % 3, &number, &e);
      break;
    case 24: {
      const tenure_bytes two[2] = {key, text("b")};
      status = tenure_session_acquire_all(ses, two, 2, &opts, next(s) % 3, tokens, &e);
      break;
    }
    case 25:
    case 26:
      status =
          tenure_session_acquire_async(ses, key, NULL, next(s) % 50, on_done, NULL, &number, &e);
      break;
    case 27:
      status = tenure_session_release_async(ses, key, next(s) % 5000, on_done, NULL, &e);
      break;
    case 28:
      status = tenure_session_cancel(ses, next(s) % 100, &flag, &e);
      break;
    case 29:
      status = tenure_session_release(ses, key, next(s) % 5000, &e);
      break;
    case 30:
      tenure_session_release_later(ses, key, next(s) % 5000);
      break;
    case 31:
      status = tenure_session_renew(ses, key, next(s) % 5000, 200, &number, &e);
      break;
    case 32:
      status = tenure_session_release_all(ses, &number, &e);
      break;
    case 33:
      status = tenure_session_force_release(ses, key, next(s) % 5, &flag, &e);
      break;
    case 34:
      status = tenure_session_holder(ses, key, &holder, &e);
      break;
    case 35:
      status = tenure_session_remaining(ses, key, next(s) % 5000, &number, &e);
      break;
    case 36: {
      tenure_gate opened;
      status = tenure_gate_open(n, key, &gate_opts, &opened, &e);
      if (status == TENURE_OK) keep(s, opened.id);
      break;
    }
    case 37: {
      status = tenure_gate_ref_of(g, &ref, &e);
      tenure_permit p;
      if (status == TENURE_OK && tenure_gate_enter(ref, &p) == TENURE_REASON_NONE)
        on_verdict(NULL, tenure_permit_finish(&p));
      break;
    }
    case 38:
      status = tenure_gate_next_nonce(g, &h.nonce, &e);
      if (status == TENURE_OK) status = tenure_gate_heartbeat(g, &h, &r, &e);
      break;
    case 39:
      status =
          next(s) % 2 ? tenure_gate_observe(g, next(s) % 60, key, &e) : tenure_gate_reset(g, &e);
      break;
    case 40:
      status = tenure_gate_hold(g, key, 300, NO_BYTES, &e);
      break;
    case 41:
      status = next(s) % 2 ? tenure_gate_drain(g, next(s) % 3, &e)
                           : tenure_gate_resign(g, NO_BYTES, next(s) % 3, &e);
      break;
    case 42:
      status = next(s) % 2 ? tenure_gate_set_mode(g, TENURE_GATE_MODE_LOG_ONLY, &e)
                           : tenure_gate_record(g, NO_BYTES, &text_out, &needed, &e);
      break;
    case 43:
      if (next(s) % 2) {
        status = tenure_gate_close(g, &e);
      } else {
        tenure_gate_free(g);
      }
      break;
  }
  tenure_free(text_out);
  tenure_free(holder);
  tenure_free(locks);
  tenure_free(gate_status);
  tenure_free(contenders);
  CHECK(strcmp(tenure_status_name(status), "TENURE_?") != 0);
  if (status == TENURE_ERR_PANIC || status == TENURE_ERR_INTERNAL ||
      status == TENURE_ERR_POISONED) {
    fprintf(stderr, "%s: %s\n", tenure_status_name(status), e.message);
    abort();
  }
}

static void free_all(void) {
  for (int i = 0; i < POOL; i++) {
    const tenure_node n = {__atomic_exchange_n(&pool[i], 0, __ATOMIC_SEQ_CST)};
    tenure_node_close(n, 1000, NULL);
    release(n.id);
  }
}

/* Runs the calls that `data` selects. The limit of 400 bounds the run time of an input. */
int tenure_fuzz_calls(const uint8_t* data, size_t size) {
  source s = {0, data, data + size};
  for (int i = 0; s.at < s.end && i < 400; i++) call(&s);
  free_all();
  return 0;
}

#ifndef TENURE_FUZZ_TARGET
static uint64_t seed;
static unsigned long calls_each = 3000;

static void* run(void* user) {
  source s = {seed + (uint64_t)(uintptr_t)user, NULL, NULL};
  for (unsigned long i = 0; i < calls_each; i++) call(&s);
  return NULL;
}

static void try_file(const char* path) {
  static uint8_t data[1 << 16];
  FILE* file = fopen(path, "rb");
  CHECK(file != NULL);
  const size_t size = fread(data, 1, sizeof data, file);
  fclose(file);
  tenure_fuzz_calls(data, size);
}

int main(int argc, char** argv) {
  if (argc > 1 && strcmp(argv[1], "-") == 0) {
    for (int i = 2; i < argc; i++) try_file(argv[i]);
    return 0;
  }
  struct timespec t;
  clock_gettime(CLOCK_REALTIME, &t);
  seed = argc > 1 ? strtoull(argv[1], NULL, 10) : (uint64_t)t.tv_nsec * 2654435761u;
  if (argc > 2) calls_each = strtoul(argv[2], NULL, 10);
  printf("seed %" PRIu64 "\n", seed);
  fflush(stdout);
  pthread_t threads[THREADS];
  for (uintptr_t i = 0; i < THREADS; i++)
    CHECK(pthread_create(&threads[i], NULL, run, (void*)i) == 0);
  for (int i = 0; i < THREADS; i++) CHECK(pthread_join(threads[i], NULL) == 0);
  free_all();
  return 0;
}
#endif
