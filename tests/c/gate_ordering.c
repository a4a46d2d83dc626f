/* Drains a gate under load, with the barrier that the library selects by default. */
#include "drain_race.h"

int main(void) {
  tenure_node node = open_node(NULL);
  tenure_gate gate;
  OK(tenure_gate_open(node, text("writes"), NULL, &gate, err));
  race_writers_with_drains(gate, 200);
  tenure_gate_free(gate);
  tenure_node_free(node);
  return 0;
}
