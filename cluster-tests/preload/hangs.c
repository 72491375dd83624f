// Makes the calls that open or look at certain files hang.
//
// HANGS_FILE  while this file exists, a call hangs if its path contains the file's text.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define NEXT(name) ((typeof(&name))dlsym(RTLD_NEXT, #name))

static void hang_if_named(const char *path) {
  for (;;) {
    char text[256] = {};
    int file = NEXT(open64)(getenv("HANGS_FILE"), O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    if (length <= 0 || !strstr(path, text)) return;
    usleep(50000);
  }
}

int open64(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  hang_if_named(path);
  return NEXT(open64)(path, flags, mode);
}

int statx(int dir, const char *path, int flags, unsigned mask, struct statx *found) {
  // Rust probes for this call with a null path.
  const char *volatile named = path;
  if (named) hang_if_named(named);
  return NEXT(statx)(dir, path, flags, mask, found);
}
