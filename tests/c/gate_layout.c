/* Prints the layout that tenure_gate.h and tenure_route.h declare, one "type.field offset" on each
 * line. gate/inline_header.rs compares it. */
#include <stdio.h>

#include "tenure_route.h"

#define FIELD(type, field) printf("%s.%s %zu\n", #type, #field, offsetof(tenure_gate_##type, field))
#define VALUE(name) printf("%s %llu\n", #name, (unsigned long long)TENURE_GATE_##name)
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
  FIELD(cell, fenced);
  FIELD(cell, reason);
  FIELD(cell, idle);
  FIELD(cell, lease_end);
  FIELD(cell, injected);
  FIELD(cell, epoch_seen);
  FIELD(counters, entered);
  FIELD(counters, left);
  FIELD(counters, left_remote);
  FIELD(counters, closest);
  FIELD(permit, epoch);
  FIELD(permit, slot);
  FIELD(permit, mode);
  printf("slot %zu\npermit %zu\n", sizeof(tenure_gate_slot), sizeof(tenure_gate_permit));
  VALUE(LAYOUT);
  VALUE(SLOTS);
  VALUE(SLOTS_OFFSET);
  VALUE(PHASE);
  VALUE(MODE_WIPED);
  VALUE(MODE_DISABLED);
  VALUE(MODE_BOOTTIME);
  VALUE(MODE_TSC);
  VALUE(MODE_EMPTY);
  VALUE(NEVER_GRANTED);
  VALUE(EXPIRED);
  VALUE(SUPERSEDED);
  VALUE(DRAINING);
  VALUE(CLOCK);
  VALUE(POISONED);
  VALUE(FORKED);
  VALUE(CLOSED);
  VALUE(SUSPENDED);
  VALUE(RESTORED);
  VALUE(HOST_SILENT);
  VALUE(CLIENT);
  VALUE(REPLICATION);
  VALUE(BOOTSTRAP);
  VALUE(DEFERRABLE);
  ROUTES(layout);
  ROUTES(shards);
  ROUTES(words);
  ROUTES(gates);
  ROUTE_VALUE(GATE_BITS);
  ROUTE_VALUE(OPEN);
  ROUTE_VALUE(AWAY);
  ROUTE_VALUE(FROZEN);
  ROUTE_VALUE(UNKNOWN);
  return 0;
}
