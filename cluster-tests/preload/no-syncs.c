// Makes a process skip its syncs: the positive control of the power cut tests.

#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int) { return 0; }

int fdatasync(int file) { return fsync(file); }

// A direct write would survive without a sync, since the cut spares what has reached the loop device.
ssize_t pwrite64(int file, const void *bytes, size_t len, off64_t pos) {
  fcntl(file, F_SETFL, fcntl(file, F_GETFL) & ~O_DIRECT);
  return syscall(SYS_pwrite64, file, bytes, len, pos);
}
