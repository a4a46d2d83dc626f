/* Writer threads that race with drains. Once a drain has returned, no write may be in flight. */
#ifndef TENURE_TEST_DRAIN_RACE_H
#define TENURE_TEST_DRAIN_RACE_H

#include <pthread.h>

#include "common.h"

static const tenure_gate_ref* ref;
static uint64_t written;
static int stop, drained, late;

static void* writer(void* unused) {
  (void)unused;
  while (!__atomic_load_n(&stop, __ATOMIC_SEQ_CST)) {
    tenure_permit permit;
    if (tenure_gate_enter(ref, &permit) != TENURE_REASON_NONE) continue;
    /* The writer holds a permit here, so the drain cannot have returned. */
    if (__atomic_load_n(&drained, __ATOMIC_SEQ_CST)) __atomic_store_n(&late, 1, __ATOMIC_SEQ_CST);
    __atomic_fetch_add(&written, 1, __ATOMIC_RELAXED);
    if (__atomic_load_n(&drained, __ATOMIC_SEQ_CST)) __atomic_store_n(&late, 1, __ATOMIC_SEQ_CST);
    const int32_t verdict = tenure_permit_finish(&permit);
    (void)verdict;
  }
  return NULL;
}

/* Opens and drains the gate once per epoch, and fails if a write overlaps a completed drain. */
static void race_writers_with_drains(tenure_gate gate, uint64_t epochs) {
  OK(tenure_gate_ref_of(gate, &ref, err));
  pthread_t threads[3];
  for (size_t i = 0; i < 3; i++) CHECK(pthread_create(&threads[i], NULL, writer, NULL) == 0);
  for (uint64_t epoch = 1; epoch <= epochs; epoch++) {
    tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
    tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
    const uint64_t before = __atomic_load_n(&written, __ATOMIC_RELAXED);
    OK(tenure_gate_next_nonce(gate, &h.nonce, err));
    h.epoch = epoch, h.ttl_ms = 60000;
    __atomic_store_n(&drained, 0, __ATOMIC_SEQ_CST);
    OK(tenure_gate_heartbeat(gate, &h, &r, err));
    WAIT_UNTIL(__atomic_load_n(&written, __ATOMIC_RELAXED) > before + 100);
    OK(tenure_gate_drain(gate, 60000, err));
    __atomic_store_n(&drained, 1, __ATOMIC_SEQ_CST);
  }
  __atomic_store_n(&stop, 1, __ATOMIC_SEQ_CST);
  for (size_t i = 0; i < 3; i++) CHECK(pthread_join(threads[i], NULL) == 0);
  CHECK(!late);
}

#endif
