/* Like arguments.c, for the granter functions: each bad argument returns its typed error, and no
 * output is written. */
#include "common.h"

static struct {
  tenure_granter granter;
  tenure_lease_grant* grant;
  uint64_t number;
  size_t needed;
  bool flag;
  const tenure_issued_lease** leases;
} o, canary;

#define REJECTED(want, call)                   \
  do {                                         \
    CHECK_STATUS(want, call);                  \
    CHECK(memcmp(&o, &canary, sizeof o) == 0); \
  } while (0)

#define TERM(g) tenure_granter_term(g, &o.number, &o.flag, err)
#define PROMOTE(g, key, holder) tenure_granter_promote(g, key, holder, 0, &o.number, err)
#define HEARTBEAT(g, lease_key, ttl, nonce) \
  tenure_granter_heartbeat(g, lease_key, ttl, nonce, &o.grant, err)

int main(void) {
  static char long_text[5000];
  const tenure_bytes empty = {NULL, 0}, null_with_length = {NULL, 5}, huge = {long_text, SIZE_MAX},
                     not_utf8 = {"\xff\xfe", 2};
  const tenure_bytes keys[] = {empty, null_with_length, huge, {long_text, 1025}};
  const tenure_bytes holders[] = {empty,    null_with_length, huge,
                                  not_utf8, {long_text, 65},  {"a b", 3}};
  const tenure_bytes lease_key = text("lease");
  const uint64_t nonce = 7;
  tenure_node node = open_node(NULL);
  tenure_granter granter;
  uint64_t epoch;
  memset(&canary, 0x5a, sizeof canary);
  memset(&o, 0x5a, sizeof o);
  memset(long_text, 'x', sizeof long_text);

  for (size_t i = 0; i < 4; i++) {
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_granter_open(node, keys[i], 1000, 0, &o.granter, err));
  }
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_granter_open(node, lease_key, 99, 0, &o.granter, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_granter_open(node, lease_key, UINT64_MAX, 0, &o.granter, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_granter_open(node, lease_key, 1000, 0, NULL, err));
  OK(tenure_granter_open(node, text("controller"), 60000, 0, &granter, err));
  OK(tenure_granter_promote(granter, lease_key, text("a"), 0, &epoch, err));

  const uint64_t ids[] = {0,
                          UINT64_MAX,
                          granter.id ^ 1,
                          granter.id ^ (UINT64_C(1) << 24),
                          granter.id ^ (UINT64_C(1) << 32),
                          node.id};
  for (size_t i = 0; i < sizeof ids / sizeof ids[0]; i++) {
    const tenure_granter g = {ids[i]};
    const tenure_node n = {ids[i] == node.id ? granter.id : ids[i]};
    REJECTED(TENURE_ERR_BAD_HANDLE, TERM(g));
    REJECTED(TENURE_ERR_BAD_HANDLE, PROMOTE(g, lease_key, text("a")));
    REJECTED(TENURE_ERR_BAD_HANDLE, HEARTBEAT(g, lease_key, 1000, nonce));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_granter_acknowledge(g, lease_key, 1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_granter_resign(g, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_granter_open(n, lease_key, 1000, 0, &o.granter, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_node_issued_leases(n, empty, &o.leases, &o.needed, err));
    tenure_granter_free(g);
  }
  for (size_t i = 0; i < 4; i++) {
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PROMOTE(granter, keys[i], text("a")));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, HEARTBEAT(granter, keys[i], 1000, nonce));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_granter_acknowledge(granter, keys[i], 1, err));
  }
  for (size_t i = 0; i < sizeof holders / sizeof holders[0]; i++)
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PROMOTE(granter, lease_key, holders[i]));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_granter_term(granter, NULL, &o.flag, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_granter_promote(granter, lease_key, text("a"), 1, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_granter_promote(granter, lease_key, text("a"), UINT64_MAX, &o.number, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_granter_promote(granter, lease_key, text("a"), 0, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, HEARTBEAT(granter, lease_key, 0, nonce));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, HEARTBEAT(granter, lease_key, UINT64_MAX, nonce));
  REJECTED(TENURE_ERR_NOT_FOUND, HEARTBEAT(granter, text("nobody's"), 1000, nonce));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_granter_heartbeat(granter, lease_key, 1000, nonce, NULL, err));
  REJECTED(TENURE_ERR_NOT_HOLDER, tenure_granter_acknowledge(granter, lease_key, 9, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_issued_leases(node, huge, &o.leases, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_node_issued_leases(node, empty, NULL, &o.needed, err));
  tenure_granter_free(granter);
  REJECTED(TENURE_ERR_BAD_HANDLE, TERM(granter));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
