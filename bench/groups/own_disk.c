/* An fdatasync that takes SYNC_NS nanoseconds and writes nothing. Preloaded into members whose
 * files are in memory, it simulates a dedicated disk. */
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>

int fdatasync(int fd) {
  (void)fd;
  static _Thread_local struct timespec time;
  if (time.tv_nsec == 0) {
    const char* text = getenv("SYNC_NS");
    time.tv_nsec = text ? atol(text) : 0;
    prctl(PR_SET_TIMERSLACK, 1);
  }
  return nanosleep(&time, NULL);
}
