/* Writer threads that use the inline gate functions. gate/writers.rs loads this file as a shared
 * object, binds the library's functions, starts the threads, and drains the gate repeatedly. */
#include <sched.h>
#include <stdint.h>

#include "gate_bind.h"

typedef struct {
  /* Highest epoch that has been drained. The test sets it when the drain has returned. */
  uint64_t released;
  uint32_t stop;
  uint32_t mailbox_full;
  tenure_permit mailbox;
  uint64_t held, uncertain, rejected, remote;
  /* Number of writes or verdicts under an epoch that had already been drained. */
  uint64_t violations;
} shared_state;

#ifdef __cplusplus
extern "C" {
#endif

static void count(uint64_t *counter) { __atomic_fetch_add(counter, 1, __ATOMIC_RELAXED); }

static void finish(shared_state *w, tenure_permit *permit) {
  const uint64_t epoch = permit->epoch;
  int held;
  if (epoch <= __atomic_load_n(&w->released, __ATOMIC_ACQUIRE)) count(&w->violations);
  held = tenure_permit_finish(permit, 0) == TENURE_VERDICT_HELD;
  count(held ? &w->held : &w->uncertain);
  if (tenure_permit_finish(permit, 0) != TENURE_VERDICT_UNCERTAIN) count(&w->violations);
}

/* Leaves a permit in the mailbox, so that another thread can finish the write. */
static int hand_over(shared_state *w, tenure_permit *permit) {
  uint32_t empty = 0;
  if (!__atomic_compare_exchange_n(&w->mailbox_full, &empty, 1, 0, __ATOMIC_ACQUIRE,
                                   __ATOMIC_RELAXED))
    return 0;
  w->mailbox = *permit;
  __atomic_store_n(&w->mailbox_full, 2, __ATOMIC_RELEASE);
  return 1;
}

static void take_over(shared_state *w) {
  uint32_t full = 2;
  tenure_permit permit;
  if (!__atomic_compare_exchange_n(&w->mailbox_full, &full, 3, 0, __ATOMIC_ACQUIRE,
                                   __ATOMIC_RELAXED))
    return;
  permit = w->mailbox;
  __atomic_store_n(&w->mailbox_full, 0, __ATOMIC_RELEASE);
  count(&w->remote);
  finish(w, &permit);
}

void stress_write(const tenure_gate_ref *cell, shared_state *w) {
  uint64_t n = 0, i;
  while (!__atomic_load_n(&w->stop, __ATOMIC_RELAXED)) {
    tenure_permit permit;
    take_over(w);
    if (tenure_gate_enter(cell, &permit) != TENURE_REASON_NONE) {
      count(&w->rejected);
      sched_yield();
      continue;
    }
    for (i = 0; i < (n & 63); i++)
      if (permit.epoch <= __atomic_load_n(&w->released, __ATOMIC_ACQUIRE)) count(&w->violations);
    if (tenure_permit_precommit(&permit) != TENURE_VERDICT_HELD) count(&w->uncertain);
    n++;
    if ((n & 31) == 0 && hand_over(w, &permit)) continue;
    if ((n & 127) == 7)
      tenure_permit_leave(&permit);
    else
      finish(w, &permit);
  }
  take_over(w);
}

#ifdef __cplusplus
}
#endif
