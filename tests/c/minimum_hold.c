/* Acquires KEY for a day, and gives it up with a delay. Prints the token and the earliest end of
 * the delay, in seconds of CLOCK_MONOTONIC. Closes its node when stdin is closed.
 * Usage: minimum_hold SETTING VALUE KEY DELAY_MS */
#include "common.h"

#define DAY_MS 86400000

int main(int argc, char** argv) {
  tenure_lock_opts opts = TENURE_LOCK_OPTS_INIT;
  struct timespec now;
  uint64_t token;
  if (argc != 5) return 2;
  const tenure_node node = open_node(argv[1], argv[2], "session_ttl_ms", "86400000", NULL);
  const uint64_t delay_ms = strtoull(argv[4], NULL, 10);
  OK(tenure_node_wait_ready(node, 60000, err));
  const tenure_session session = session_of(node);
  opts.flags = TENURE_LOCK_MANUAL;
  opts.ttl_ms = DAY_MS;
  OK(tenure_session_acquire(session, text(argv[3]), &opts, 60000, &token, err));
  clock_gettime(CLOCK_MONOTONIC, &now);
  const int32_t status =
      tenure_session_release_after(session, text(argv[3]), token, delay_ms, true, NULL);
  /* On a slow machine, the delay may end before the response arrives. */
  CHECK(status == TENURE_OK || status == TENURE_ERR_NOT_HOLDER);
  printf("%" PRIu64 " %f\n", token, now.tv_sec + now.tv_nsec / 1e9 + delay_ms / 1e3);
  fflush(stdout);
  while (getchar() != EOF) {
  }
  OK(tenure_node_close(node, 60000, err));
  tenure_node_free(node);
  return 0;
}
