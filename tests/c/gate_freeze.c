/* Writers into a log that can be frozen, on real threads. gate/writers.rs loads this file as
 * a shared object, gives it the library's functions, and freezes the log again and again. */
#include <stdint.h>

#include "gate_bind.h"

typedef struct {
  uint32_t stop, frozen;
  /* Number of writes, and of those that met the frozen log. */
  uint64_t position, parked;
} frozen_log;

void log_write(const tenure_gate_cell *cell, frozen_log *log) {
  while (!__atomic_load_n(&log->stop, __ATOMIC_RELAXED)) {
    tenure_gate_permit permit;
    if (tenure_gate_enter(cell, &permit) != TENURE_REASON_NONE) continue;
    /* The permit is counted first and the log is looked at second. */
    if (__atomic_load_n(&log->frozen, __ATOMIC_RELAXED))
      __atomic_fetch_add(&log->parked, 1, __ATOMIC_RELAXED);
    else
      __atomic_fetch_add(&log->position, 1, __ATOMIC_RELAXED);
    tenure_gate_finish(&permit);
  }
}
