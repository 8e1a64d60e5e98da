// For LD_PRELOAD: the wall clock of a process is CLOCK_SHIFT_S seconds ahead. Its monotonic clocks stay as they are.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long shift;

__attribute__((constructor)) static void read_shift(void) { shift = atol(getenv("CLOCK_SHIFT_S")); }

int clock_gettime(clockid_t clock, struct timespec *time) {
  int failed = syscall(SYS_clock_gettime, clock, time);
  if (!failed && clock == CLOCK_REALTIME) time->tv_sec += shift;
  return failed;
}
