// Pauses the threads of a process at random: whichever one is running after each 10 ms of CPU time, and any before a file system call.
//
// PAUSES_SEED  selects the sequence of pauses. Which thread gets each one is up to the scheduler.
// PAUSES_FILE  grows by a byte with each pause: `t` for the timer, `f` for a file system call.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static _Atomic uint64_t state;
static int tally = -1;

// SplitMix64.
static uint64_t draw(void) {
  uint64_t z = atomic_fetch_add(&state, 0x9e3779b97f4a7c15);
  z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
  z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
  return z ^ (z >> 31);
}

// Most pauses last from 0.1 to 26 ms, and reorder threads. One in 256 lasts up to a second, which timeouts notice.
// It runs in a signal handler, so its calls must be async-signal-safe.
static void pause_thread(char cause) {
  int saved = errno;
  long micros = draw() % 256 ? 100L << draw() % 9 : (long)(draw() % 1000000);
  struct timespec left = {.tv_nsec = micros * 1000};
  if (write(tally, &cause, 1) != 1) abort();
  while (nanosleep(&left, &left) != 0 && errno == EINTR) continue;
  errno = saved;
}

static void on_timer(int) { pause_thread('t'); }

static void before_call(void) {
  if (tally >= 0 && draw() % 4 == 0) pause_thread('f');
}

[[gnu::constructor]] static void begin(void) {
  const char *seed = getenv("PAUSES_SEED"), *file = getenv("PAUSES_FILE");
  if (!seed || !file) abort();
  state = strtoull(seed, nullptr, 10);
  tally = open(file, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
  struct sigaction action = {.sa_handler = on_timer, .sa_flags = SA_RESTART};
  struct itimerval timer = {.it_interval.tv_usec = 10000, .it_value.tv_usec = 10000};
  if (tally < 0 || sigaction(SIGPROF, &action, nullptr) != 0 || setitimer(ITIMER_PROF, &timer, nullptr) != 0) abort();
}

#define NEXT(name) ((typeof(&name))dlsym(RTLD_NEXT, #name))
#define PAUSE_BEFORE(name, parameters, arguments) \
  int name parameters {                           \
    before_call();                                \
    return NEXT(name) arguments;                  \
  }

PAUSE_BEFORE(fsync, (int file), (file))
PAUSE_BEFORE(fdatasync, (int file), (file))
PAUSE_BEFORE(ftruncate64, (int file, off64_t length), (file, length))
PAUSE_BEFORE(mkdir, (const char *path, mode_t mode), (path, mode))
PAUSE_BEFORE(rename, (const char *from, const char *to), (from, to))
PAUSE_BEFORE(unlink, (const char *path), (path))
PAUSE_BEFORE(unlinkat, (int dir, const char *path, int flags), (dir, path, flags))

int open64(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  before_call();
  return NEXT(open64)(path, flags, mode);
}
