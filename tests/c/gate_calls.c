/* The inline functions of tenure/permit.h as exported functions, for gate/writers.rs. */
#include "gate_bind.h"

int call_enter(const tenure_gate_ref *cell, uint32_t write_class, tenure_permit *permit) {
  return tenure_gate_enter_class(cell, write_class, permit);
}
int call_enter_batch(const tenure_gate_ref *cell, uint32_t write_class, size_t writes,
                     tenure_permit *permit) {
  return tenure_gate_enter_batch(cell, write_class, writes, permit);
}
int call_finish(tenure_permit *permit) { return tenure_permit_finish(permit, 0); }
int call_precommit(const tenure_permit *permit) { return tenure_permit_precommit(permit); }
void call_leave(tenure_permit *permit) { tenure_permit_leave(permit); }
int call_check(const tenure_gate_ref *cell, uint64_t *out_epoch) {
  return tenure_gate_check(cell, out_epoch);
}
uint64_t call_check_epoch(const tenure_gate_ref *cell, uint64_t epoch) {
  return tenure_gate_check_epoch(cell, epoch);
}
