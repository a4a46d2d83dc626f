/* Makes every kind of call on threads with the minimum documented stack size.
 * Usage: stacks DIRECTORY HOST:PORT */
#include <pthread.h>

#include "common.h"

#define STACK (64u << 10)

static const char* address;

static void locks(tenure_node node) {
  tenure_session own, other;
  uint64_t token, tokens[2];
  const tenure_bytes keys[2] = {text("a"), text("b")};
  static const tenure_lock_info** held;
  size_t needed;
  OK(tenure_node_wait_ready(node, 60000, err));
  OK(tenure_node_session(node, &own, err));
  OK(tenure_session_open(node, text("other"), 60000, &other, err));
  OK(tenure_session_try_acquire(own, text("k"), NULL, &token, err));
  CHECK_STATUS(TENURE_ERR_TIMEOUT, tenure_session_acquire(other, text("k"), NULL, 1, tokens, err));
  OK(tenure_session_release(own, text("k"), token, err));
  OK(tenure_session_acquire_all(other, keys, 2, NULL, 60000, tokens, err));
  OK(tenure_node_locks(node, text(""), text(""), 10, fresh(&held), &needed, err));
  OK(tenure_session_close(other, err));
  tenure_session_free(other);
}

static void gates(tenure_node node) {
  tenure_gate gate;
  const tenure_gate_ref* ref;
  tenure_permit p;
  tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  OK(tenure_gate_open(node, text("g"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_gate_next_nonce(gate, &h.nonce, err));
  h.epoch = 1, h.ttl_ms = 60000;
  OK(tenure_gate_heartbeat(gate, &h, &r, err));
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE &&
        tenure_permit_finish(&p) == TENURE_VERDICT_HELD);
  OK(tenure_gate_drain(gate, 60000, err));
  OK(tenure_gate_close(gate, err));
  tenure_gate_free(gate);
}

static void schedules(tenure_node node) {
  tenure_orchestrator orchestrator;
  uint64_t revision;
  int64_t* ticks;
  size_t count;
  tenure_task_spec task;
  tenure_schedule nightly = singleton("nightly", "x", &task);
  nightly.cron = text("0 3 * * *");
  nightly.zone = text("Europe/Berlin");
  OK(tenure_orchestrator_open(node, NULL, &orchestrator, err));
  OK(tenure_orchestrator_schedule(orchestrator, &nightly, TENURE_ANY_REVISION, &revision, err));
  OK(tenure_orchestrator_next_fires(orchestrator, text("nightly"), 5, &ticks, &count, err));
  tenure_free(ticks);
  OK(tenure_orchestrator_close(orchestrator, 60000, err));
  tenure_orchestrator_free(orchestrator);
}

static void use(tenure_node node) {
  locks(node);
  gates(node);
  schedules(node);
  OK(tenure_node_close(node, 60000, err));
  tenure_node_free(node);
}

static void* in_memory(void* unused) {
  (void)unused;
  use(open_node(NULL));
  return NULL;
}

static void* on_disk(void* directory) {
  char path[1024];
  snprintf(path, sizeof path, "%s/durable", (const char*)directory);
  use(open_node("data_dir", path, NULL));
  return NULL;
}

/* Uses a single-member cluster and a client of it. */
static void* in_a_cluster(void* directory) {
  char path[1024], peers[256];
  tenure_node member, client;
  snprintf(path, sizeof path, "%s/member", (const char*)directory);
  snprintf(peers, sizeof peers, "a=%s", address);
  member = open_node("node_id", "a", "data_dir", path, "listen", address, "peers", peers, NULL);
  OK(tenure_node_wait_ready(member, 60000, err));
  OK(tenure_connect(text(address), NULL, &client, err));
  use(client);
  use(member);
  return NULL;
}

int main(int argc, char** argv) {
  void* (*const all[])(void*) = {in_memory, on_disk, in_a_cluster};
  CHECK(argc == 3);
  address = argv[2];
  for (size_t i = 0; i < sizeof all / sizeof all[0]; i++) {
    pthread_t thread;
    pthread_attr_t attributes;
    CHECK(pthread_attr_init(&attributes) == 0 &&
          pthread_attr_setstacksize(&attributes, STACK) == 0);
    CHECK(pthread_create(&thread, &attributes, all[i], argv[1]) == 0 &&
          pthread_join(thread, NULL) == 0);
  }
  return 0;
}
