/* Prints the layout that tenure/permit.h and tenure/route.h declare, as "type.field offset" lines.
 * gate/inline_header.rs compares it with the Rust layout. */
#include <stdio.h>

#include "tenure/route.h"

#define FIELD(type, field) printf("%s.%s %zu\n", #type, #field, offsetof(tenure_gate_##type, field))
#define VALUE(name) printf("%s %llu\n", #name, (unsigned long long)TENURE_GATE_##name)
#define CONSTANT(prefix, name) printf("%s %d\n", #name, (int)TENURE_##prefix##_##name)
#define ROUTES(field) printf("routes.%s %zu\n", #field, offsetof(tenure_routes, field))
#define ROUTE_VALUE(name) printf("ROUTE_%s %u\n", #name, (unsigned)TENURE_ROUTE_##name)

int main(void) {
  FIELD(window, soft);
  FIELD(window, hard);
  FIELD(window, limit);
  FIELD(window, last);
  FIELD(cell, mode);
  FIELD(cell, layout);
  FIELD(cell, epoch);
  FIELD(cell, boottime);
  FIELD(cell, clock);
  FIELD(cell, phase);
  FIELD(cell, drain);
  FIELD(cell, tsc);
  FIELD(cell, kind);
  FIELD(cell, needs_memory_fence);
  FIELD(cell, reason);
  FIELD(cell, idle);
  FIELD(cell, lease_end);
  FIELD(cell, injected);
  FIELD(cell, epoch_seen);
  FIELD(cell, awaits_write);
  FIELD(cell, async_epoch);
  FIELD(counters, entered);
  FIELD(counters, left);
  FIELD(counters, left_remote);
  FIELD(counters, closest);
  FIELD(permit, epoch);
  FIELD(permit, slot);
  FIELD(permit, mode);
  printf("slot %zu\npermit %zu\n", sizeof(tenure_gate_slot), sizeof(tenure_permit));
  VALUE(LAYOUT);
  VALUE(SLOTS);
  VALUE(SLOTS_OFFSET);
  VALUE(PHASE);
  CONSTANT(CELL, MODE_WIPED);
  CONSTANT(CELL, MODE_DISABLED);
  CONSTANT(CELL, MODE_BOOTTIME);
  CONSTANT(CELL, MODE_TSC);
  CONSTANT(CELL, MODE_EMPTY);
  ROUTES(layout);
  ROUTES(shards);
  ROUTES(words);
  ROUTES(gates);
  ROUTE_VALUE(GATE_BITS);
  ROUTE_VALUE(OPEN);
  return 0;
}
