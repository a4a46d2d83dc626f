/* Acquires and releases uncontended in-memory locks. test_instructions.py counts the instructions
 * in measured(). Usage: lock_pair PAIRS */
#include "common.h"

#define NAMES 1000u

static uint64_t held[NAMES][2], wanted[NAMES][2];

static uint64_t next(uint64_t* seed) {
  *seed ^= *seed << 13;
  *seed ^= *seed >> 7;
  return *seed ^= *seed << 17;
}

static tenure_bytes name(const uint64_t words[2]) {
  tenure_bytes b;
  b.ptr = words;
  b.len = 2 * sizeof *words;
  return b;
}

static void pairs(tenure_session session, unsigned long count) {
  tenure_lock_opts opts = TENURE_LOCK_OPTS_INIT;
  uint64_t seed = 1, token;
  opts.flags = TENURE_LOCK_MANUAL;
  while (count-- != 0) {
    const tenure_bytes key = name(wanted[next(&seed) % NAMES]);
    CHECK(tenure_session_try_acquire(session, key, &opts, &token, NULL) == TENURE_OK);
    CHECK(tenure_session_release(session, key, token, NULL) == TENURE_OK);
  }
}

/* Not static or inlined, so that callgrind can find it by name. */
void measured(tenure_session session, unsigned long count);
__attribute__((noinline)) void measured(tenure_session session, unsigned long count) {
  pairs(session, count);
}

int main(int argc, char** argv) {
  const unsigned long count = strtoul(argc > 1 ? argv[1] : "1", NULL, 10);
  uint64_t seed = 2, token;
  tenure_node node;
  OK(tenure_node_open(NULL, &node, err));
  tenure_session own, other;
  OK(tenure_node_session(node, &own, err));
  OK(tenure_session_open(node, text("other"), 86400000, &other, err));
  for (size_t i = 0; i < NAMES; i++) {
    for (size_t word = 0; word < 2; word++) {
      held[i][word] = next(&seed);
      wanted[i][word] = next(&seed);
    }
    OK(tenure_session_try_acquire(other, name(held[i]), NULL, &token, err));
  }
  /* Warm up with the same keys, so that the measurement excludes one-time initialization. */
  pairs(own, count);
  measured(own, count);
  OK(tenure_node_close(node, 0, err));
  tenure_node_free(node);
  return 0;
}
