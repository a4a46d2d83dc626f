/* Writer threads that append to a freezable log. gate/writers.rs loads this file as a shared
 * object, binds the library's functions, and freezes the log repeatedly. */
#include <stdint.h>

#include "gate_bind.h"

typedef struct {
  uint32_t stop, frozen;
  /* The number of appended writes, and the number that found the log frozen. */
  uint64_t position, parked;
} frozen_log;

void log_write(const tenure_gate_ref *cell, frozen_log *log) {
  while (!__atomic_load_n(&log->stop, __ATOMIC_RELAXED)) {
    tenure_permit permit;
    if (tenure_gate_enter(cell, &permit) != TENURE_REASON_NONE) continue;
    /* Order matters: the permit is counted before the frozen flag is read. */
    if (__atomic_load_n(&log->frozen, __ATOMIC_RELAXED))
      __atomic_fetch_add(&log->parked, 1, __ATOMIC_RELAXED);
    else
      __atomic_fetch_add(&log->position, 1, __ATOMIC_RELAXED);
    tenure_permit_finish(&permit, 0);
  }
}
