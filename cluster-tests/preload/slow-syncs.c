// Makes each sync of a process last at least 2 ms, as on a cloud volume. If SYNCS_FILE names a file of 16 bytes, the number of syncs and
// their nanoseconds are added to its two counters.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

constexpr int SECOND = 1'000'000'000;
constexpr int LEAST_NANOSECONDS = 2'000'000;

static struct totals {
  _Atomic int64_t syncs, nanoseconds;
} unreported, *totals = &unreported;

[[gnu::constructor]] static void map_totals(void) {
  const char *name = getenv("SYNCS_FILE");
  if (!name) return;
  int file = open(name, O_RDWR);
  totals = mmap(nullptr, sizeof *totals, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (totals == MAP_FAILED) abort();
  close(file);
}

static int64_t now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (int64_t)time.tv_sec * SECOND + time.tv_nsec;
}

// Leaves errno as the system call set it.
static int slowly(long call, long first, long second, long third) {
  int64_t began = now(), end = began + LEAST_NANOSECONDS;
  int result = (int)syscall(call, first, second, third);
  struct timespec until = {end / SECOND, end % SECOND};
  while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, nullptr) == EINTR) {}
  totals->syncs += 1;
  totals->nanoseconds += now() - began;
  return result;
}

int fsync(int file) { return slowly(SYS_fsync, file, 0, 0); }

int fdatasync(int file) { return slowly(SYS_fdatasync, file, 0, 0); }

// Kafka syncs its indexes this way.
int msync(void *start, size_t length, int flags) { return slowly(SYS_msync, (long)start, (long)length, flags); }
