/* A host that gates its writes by a controller's heartbeats, and a check of what the minimal build
 * omits.
 * Usage: minimal write DIRECTORY EPOCH   prints the outcome of one write, and exits without closing
 *        minimal omitted DIRECTORY */
#include <unistd.h>

#include "common.h"

static void write_under(const char* directory, uint64_t epoch) {
  tenure_node node = open_node("data_dir", directory, NULL);
  tenure_heartbeat heartbeat = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply reply = TENURE_HEARTBEAT_REPLY_INIT;
  const tenure_gate_ref* ref;
  tenure_permit permit;
  tenure_error error;
  tenure_gate gate;
  OK(tenure_gate_open(node, text("writes"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  CHECK(tenure_gate_enter(ref, &permit) != TENURE_REASON_NONE);
  OK(tenure_gate_next_nonce(gate, &heartbeat.nonce, err));
  heartbeat.epoch = epoch;
  heartbeat.ttl_ms = 60000;
  if (tenure_gate_heartbeat(gate, &heartbeat, &reply, &error) == TENURE_ERR_FENCED) {
    CHECK(tenure_gate_enter(ref, &permit) != TENURE_REASON_NONE);
    printf("fenced by %" PRIu64 "\n", error.token);
  } else {
    CHECK(tenure_gate_enter(ref, &permit) == TENURE_REASON_NONE);
    printf("wrote under %" PRIu64 "\n", permit.epoch);
    CHECK(tenure_permit_finish(&permit) == TENURE_VERDICT_HELD);
  }
  fflush(stdout);
  _exit(0);
}

static void check_omitted(const char* directory) {
  static const char* const settings[] = {"connect", "listen", "seeds", "ops_listen"};
  tenure_node memory = open_node(NULL), durable = open_node("data_dir", directory, NULL), node;
  const tenure_shards no_shards = {0};
  tenure_error error;
  uint64_t token;
  size_t needed;
  OK(tenure_session_try_acquire(session_of(memory), text("k"), NULL, &token, err));
  OK(tenure_session_release(session_of(memory), text("k"), token, err));
  CHECK_STATUS(TENURE_ERR_UNSUPPORTED,
               tenure_session_try_acquire(session_of(durable), text("k"), NULL, &token, err));
  CHECK(tenure_node_members(memory, NULL, &needed, &error) == TENURE_ERR_UNSUPPORTED);
  CHECK(strstr(error.message, "tenure_node_members") != NULL);
  CHECK_STATUS(TENURE_ERR_UNSUPPORTED, tenure_node_remove_member(memory, text("a"), 0, err));
  CHECK_STATUS(TENURE_ERR_UNSUPPORTED, tenure_node_drain(memory, 0, err));
  tenure_shards_free(no_shards);
  for (size_t i = 0; i < sizeof settings / sizeof *settings; i++) {
    CHECK_STATUS(TENURE_ERR_UNSUPPORTED,
                 tenure_node_open(configured("%s = 127.0.0.1:7001", settings[i]), &node, err));
  }
  OK(tenure_node_close(durable, 60000, err));
  OK(tenure_node_close(memory, 60000, err));
}

int main(int argc, char** argv) {
  CHECK(argc >= 3);
  if (strcmp(argv[1], "write") == 0) write_under(argv[2], strtoull(argv[3], NULL, 10));
  check_omitted(argv[2]);
  return 0;
}
