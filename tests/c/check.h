/* Assertions and polling for the C and C++ test programs. */
#ifndef TENURE_TEST_CHECK_H
#define TENURE_TEST_CHECK_H

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

/* Prints the location and exits with status 1 if the condition is false. */
#define CHECK(condition)                                                            \
  do {                                                                              \
    if (!(condition)) {                                                             \
      fprintf(stderr, "%s:%d: check failed: %s\n", __FILE__, __LINE__, #condition); \
      exit(1);                                                                      \
    }                                                                               \
  } while (0)

static inline uint64_t now_ms(void) {
  struct timespec t;
  clock_gettime(CLOCK_MONOTONIC, &t);
  return (uint64_t)t.tv_sec * 1000u + (uint64_t)t.tv_nsec / 1000000u;
}

/* Upper bound on any wait: one minute, times TENURE_TEST_TIME_SCALE. */
static inline uint64_t wait_limit_ms(void) {
  const char* scale = getenv("TENURE_TEST_TIME_SCALE");
  return (uint64_t)(60000 * (scale ? atof(scale) : 1));
}

/* Polls until the condition is true, and exits with status 1 on a timeout. The macro is variadic
 * so that the condition may contain commas. */
#define WAIT_UNTIL(...)                                                                          \
  do {                                                                                           \
    const uint64_t wait_deadline = now_ms() + wait_limit_ms();                                   \
    const struct timespec wait_pause = {0, 1000000};                                             \
    while (!(__VA_ARGS__)) {                                                                     \
      if (now_ms() > wait_deadline) {                                                            \
        fprintf(stderr, "%s:%d: timed out waiting for: %s\n", __FILE__, __LINE__, #__VA_ARGS__); \
        exit(1);                                                                                 \
      }                                                                                          \
      nanosleep(&wait_pause, NULL);                                                              \
    }                                                                                            \
  } while (0)

#endif
