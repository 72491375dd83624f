// Counts what a process copies in its own memory: loaded before the C library, it takes memcpy and memmove over and adds up the
// bytes of calls of COPIES_LEAST bytes or more. The sum stands, always up to date, in the file COPIES_FILE.
//
// It sees what the process copies, not what the system copies when it reads a socket or writes a file.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

static _Atomic(unsigned long long) nowhere;
static _Atomic(_Atomic(unsigned long long) *) sum;
static size_t least = (size_t)-1;

[[gnu::constructor]] static void begin(void) {
  const char *name = getenv("COPIES_FILE"), *text = getenv("COPIES_LEAST");
  if (!name || !text) return;
  int file = open(name, O_RDWR | O_CREAT, 0644);
  if (file < 0 || ftruncate(file, 4096) != 0) return;
  void *map = mmap(nullptr, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (map == MAP_FAILED) return;
  sum = map;
  least = strtoul(text, nullptr, 10);
}

static void count(size_t bytes) {
  _Atomic(unsigned long long) *to = sum;
  if (bytes >= least) atomic_fetch_add(to ? to : &nowhere, bytes);
}

void *memcpy(void *to, const void *from, size_t bytes) {
  count(bytes);
  void *at = to;
  __asm__ volatile("rep movsb" : "+D"(at), "+S"(from), "+c"(bytes)::"memory");
  return to;
}

void *memmove(void *to, const void *from, size_t bytes) {
  if (to <= from || (char *)to >= (const char *)from + bytes) return memcpy(to, from, bytes);
  count(bytes);
  for (char *a = to; bytes--;) a[bytes] = ((const char *)from)[bytes];
  return to;
}
