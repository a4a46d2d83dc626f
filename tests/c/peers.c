/* A client that participates in gossip. Prints one "OLD NOW" line for each state change of PEER,
 * until stdin is closed. Usage: peers ADDRESSES GOSSIP_ADDRESS PEER */
#include "common.h"

static const char* watched;

static void on_change(void* user, const tenure_peer_change* change) {
  (void)user;
  if (change->node.len != strlen(watched) || memcmp(change->node.ptr, watched, change->node.len))
    return;
  printf("%d %d\n", change->old, change->current);
  fflush(stdout);
}

int main(int argc, char** argv) {
  tenure_node node;
  uint64_t watch;
  if (argc != 4) return 2;
  watched = argv[3];
  /* Long timeouts, so that a slow peer is never suspected during the test. */
  const tenure_node_opts* config = configured(
      "node_id = c\ngossip_listen = %s\ngossip_interval_ms = 60000\n"
      "gossip_direct_ms = 25000\ngossip_indirect_ms = 25000\n"
      "gossip_suspicion_min_ms = 60000",
      argv[2]);
  OK(tenure_connect(text(argv[1]), config, &node, err));
  OK(tenure_node_wait_ready(node, 60000, err));
  OK(tenure_node_watch_peers(node, on_change, NULL, &watch, err));
  while (getchar() != EOF) {
  }
  OK(tenure_node_unwatch(node, watch, err));
  OK(tenure_node_close(node, 60000, err));
  tenure_node_free(node);
  return 0;
}
