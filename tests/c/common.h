/* Shared helpers of the C test programs. A failed check prints its place and ends the program with
 * status 1. */
#ifndef TENURE_TEST_COMMON_H
#define TENURE_TEST_COMMON_H

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "check.h"
#include "tenure.h"

#define CHECK_STATUS(want, call)                                                           \
  do {                                                                                     \
    tenure_error check_err;                                                                \
    tenure_error *const err = &check_err;                                                  \
    const int32_t check_got = (call);                                                      \
    if (check_got != (want)) {                                                             \
      fprintf(stderr, "%s:%d: %s\n  gave %s (%s), not %s\n", __FILE__, __LINE__, #call,    \
              tenure_status_name(check_got), check_err.message, tenure_status_name(want)); \
      exit(1);                                                                             \
    }                                                                                      \
  } while (0)

/* Checks that a call succeeds. The call passes `err` for its error. */
#define OK(call) CHECK_STATUS(TENURE_OK, call)

static inline tenure_bytes text(const char *s) {
  tenure_bytes b;
  b.ptr = s;
  b.len = strlen(s);
  return b;
}

/* Folder in which open_node() gives each node a data directory of its own. NULL: nodes are in
 * memory. */
static const char *data_base;

/* Opens a node with these settings: name, value, ..., NULL. */
static inline tenure_node open_node(const char *name, ...) {
  tenure_config config;
  tenure_node node = {0};
  va_list rest;
  OK(tenure_config_new(&config, err));
  va_start(rest, name);
  while (name != NULL) {
    const char *value = va_arg(rest, const char *);
    OK(tenure_config_set(config, text(name), text(value), err));
    name = va_arg(rest, const char *);
  }
  va_end(rest);
  if (data_base) {
    static int count;
    char path[1024];
    snprintf(path, sizeof path, "%s/node%d", data_base, count++);
    OK(tenure_config_set(config, text("data_dir"), text(path), err));
  }
  OK(tenure_node_open(config, &node, err));
  tenure_config_free(config);
  return node;
}

static inline tenure_session session_of(tenure_node node) {
  tenure_session session = {0};
  OK(tenure_node_session(node, &session, err));
  return session;
}

#endif
