/*
 * Preloaded into a server. BAD_FILE: its byte at BAD_OFFSET can't be read. BAD_FOLDER: no table file can be
 * created below it. BAD_WHILE: that byte is readable, but only while this file does not exist; a read waits for that.
 * BAD_ONCE: it is readable, but wrong if this file exists; that read deletes the file.
 * BAD_GATE: while this file exists, the creation of a table file waits, and has written to it.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_bad(int fd, size_t bytes, off_t from) {
  const char *file = getenv("BAD_FILE");
  struct stat bad, read;
  if (!file || stat(file, &bad) || fstat(fd, &read)) return 0;
  off_t at = atoll(getenv("BAD_OFFSET"));
  return bad.st_dev == read.st_dev && bad.st_ino == read.st_ino && from <= at && at < from + (off_t)bytes;
}

static int fail(void) {
  errno = EIO;
  return -1;
}

ssize_t pread(int fd, void *into, size_t bytes, off_t from) {
  if (is_bad(fd, bytes, from)) {
    const char *once = getenv("BAD_ONCE"), *flag = getenv("BAD_WHILE");
    if (once) {
      ssize_t read = syscall(SYS_pread64, fd, into, bytes, from);
      if (!unlink(once)) ((char *)into)[atoll(getenv("BAD_OFFSET")) - from] ^= 1;
      return read;
    }
    if (!flag) return fail();
    while (!access(flag, F_OK)) usleep(10000);
  }
  return syscall(SYS_pread64, fd, into, bytes, from);
}

static void wait_at(const char *gate) {
  int fd = syscall(SYS_openat, AT_FDCWD, gate, O_WRONLY, 0);
  if (fd < 0) return;
  if (write(fd, "waits", 5) > 0)
    while (!access(gate, F_OK)) usleep(10000);
  close(fd);
}

int open(const char *path, int flags, ...) {
  const char *gate = getenv("BAD_GATE");
  if (gate && (flags & O_CREAT) && strstr(path, ".sst")) wait_at(gate);
  const char *folder = getenv("BAD_FOLDER");
  if (folder && (flags & O_CREAT) && strstr(path, folder) && strstr(path, ".sst")) return fail();
  va_list rest;
  va_start(rest, flags);
  int mode = va_arg(rest, int);
  va_end(rest);
  return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
