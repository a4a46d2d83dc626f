/* A replica host that is never ready, for tests that need only a handle. */
#ifndef TENURE_TEST_IDLE_HOST_H
#define TENURE_TEST_IDLE_HOST_H

#include "common.h"

static int32_t position(void* user, tenure_bytes group, tenure_position* out, tenure_error* err) {
  (void)user, (void)group, (void)out, (void)err;
  return TENURE_ERR_AGAIN;
}

static int32_t follow(void* user, tenure_bytes group, const tenure_upstream* primary,
                      uint64_t epoch, tenure_error* err) {
  (void)user, (void)group, (void)primary, (void)epoch, (void)err;
  return TENURE_OK;
}

static int32_t promote(void* user, tenure_bytes group, uint64_t epoch, tenure_error* err) {
  (void)user, (void)group, (void)epoch, (void)err;
  return TENURE_OK;
}

static tenure_replica_host idle_host(void) {
  tenure_replica_host host = TENURE_REPLICA_HOST_INIT;
  host.modes = TENURE_REPLICATION_MODE_ASYNC;
  host.position = position, host.follow = follow, host.promote = promote;
  return host;
}

#endif
