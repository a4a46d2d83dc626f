/* Tests the inline gate in a dynamically loaded module, including with C libraries other than
 * glibc. The test runs without libtenure, so the module defines the one function that it needs.
 * With MODULE defined, this file is the module. Otherwise it is the program that loads it.
 * Usage: module FILE */
#ifdef MODULE

#include "tenure/permit.h"

uint32_t tenure_gate_thread_index_v2(void) { return 3; }

/* Returns whether the calling thread finds its slot and caches it in thread-local storage. */
int finds_its_slot(void) {
  const uint32_t slot = TENURE_GATE_SLOTS_OFFSET + 2 * sizeof(tenure_gate_slot);
  return tenure_gate_find_slot() == slot && tenure_gate_tls_slot == slot;
}

#else

#include <dlfcn.h>
#include <stdio.h>

int main(int argc, char **argv) {
  int (*finds_its_slot)(void) = 0;
  void *const module = argc == 2 ? dlopen(argv[1], RTLD_NOW) : 0;
  if (module) *(void **)&finds_its_slot = dlsym(module, "finds_its_slot");
  if (!finds_its_slot) return fprintf(stderr, "%s\n", dlerror()), 1;
  return finds_its_slot() ? 0 : 2;
}

#endif
