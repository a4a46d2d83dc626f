/* The library functions that tenure/permit.h needs, for the shared objects that gate/writers.rs
 * loads. They forward to the implementations in the loading process. */
#ifndef GATE_BIND_H
#define GATE_BIND_H

#include "tenure/permit.h"

typedef struct {
  uint32_t (*thread_index)(void);
  int32_t (*enter_slow)(const tenure_gate_ref *, uint32_t, tenure_permit *);
  int32_t (*finish_slow)(tenure_permit *);
  int32_t (*precommit_slow)(const tenure_permit *);
  void (*leave_slow)(tenure_permit *);
  int32_t (*check_slow)(const tenure_gate_ref *, uint64_t *);
} library;

#ifdef __cplusplus
extern "C" {
#endif

static library lib;

uint32_t tenure_gate_thread_index_v2(void) { return lib.thread_index(); }
int32_t tenure_gate_enter_slow_v2(const tenure_gate_ref *cell, uint32_t write_class,
                               tenure_permit *permit) {
  return lib.enter_slow(cell, write_class, permit);
}
int32_t tenure_gate_finish_slow_v2(tenure_permit *permit) { return lib.finish_slow(permit); }
int32_t tenure_gate_precommit_slow_v2(const tenure_permit *permit) {
  return lib.precommit_slow(permit);
}
void tenure_gate_leave_slow_v2(tenure_permit *permit) { lib.leave_slow(permit); }
int32_t tenure_gate_check_slow_v2(const tenure_gate_ref *cell, uint64_t *out_epoch) {
  return lib.check_slow(cell, out_epoch);
}
/* Only shared gates use this, and these programs have none. */
uint64_t tenure_gate_clock_slow_v2(void) { return 0; }

void gate_bind(const library *functions) { lib = *functions; }

#ifdef __cplusplus
}
#endif
#endif
