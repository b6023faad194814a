/*
 * File operations that fail. `files` and `fire` preload it into servers.
 *
 * LAB_FILES: a directory; calls for what lies below it are counted by name, such as "write raft/N/current/log_inprogress_N":
 * the call, and the path with N for numbers and ids. LAB_FAULT: a file that the lab and the server map, with these counts,
 * and with the call that is to fail. Not seen: writes through a memory map, and stdio, with which RocksDB writes its LOG.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { NAME = 120, NAMES = 1024 };
enum fault { NONE, FAIL, HALF, DIE }; /* failing.py has the same order, and the same layout of what follows */

struct shared {
  char name[NAME];       /* of the call that is to fail */
  char thread[16];       /* the name of the only threads whose calls are counted; empty: all */
  uint32_t number;       /* the how manieth of this name, from 1; 0: all up to `until`, whatever their path */
  uint32_t fault, error; /* how, and with which errno */
  uint32_t seconds;      /* for which all calls fail that such a disk, or such a process, refuses; 0: this one alone */
  uint32_t failed;       /* calls that have failed */
  uint32_t names;        /* of those below that are in use */
  int64_t until;         /* end of these seconds, of CLOCK_MONOTONIC */
  struct { char name[NAME]; uint32_t count, unused; } seen[NAMES];
};

static struct shared *shared;
static const char *root;
static size_t root_length;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static __thread int inside; /* host.c reads what it records */

__attribute__((constructor)) static void begin(void) {
  const char *file = getenv("LAB_FAULT");
  int fd = file ? open(file, O_RDWR | O_CLOEXEC) : -1;
  root = getenv("LAB_FILES");
  if (fd >= 0 && root) {
    root_length = strlen(root);
    void *map = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (map != MAP_FAILED) shared = map;
  }
}

/* The name of a call for a path; 0 if that is not below the directory. */
static int name_of(const char *call, const char *path, char *name) {
  if (strncmp(path, root, root_length) != 0 || path[root_length] != '/') return 0;
  size_t at = (size_t)snprintf(name, NAME, "%s ", call);
  for (const char *next = path + root_length + 1; *next && at < NAME - 1;) {
    size_t id = strspn(next, "0123456789abcdef-");
    size_t server = strspn(next, "0123456789abcdef"), digits = strspn(next, "0123456789");
    size_t number = id >= 32 ? id : server >= 8 ? server : digits;
    if (number) {
      name[at++] = 'N';
      next += number;
    } else {
      name[at++] = *next++;
    }
  }
  name[at] = 0;
  return 1;
}

static int refuses(uint32_t error, const char *call) {
  switch (error) {
    case EMFILE: return strncmp(call, "open", 4) == 0;
    case ENOSPC: return strcmp(call, "write") == 0 || strcmp(call, "create") == 0 || strcmp(call, "allocate") == 0;
    default: return 1;
  }
}

static int64_t now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return (int64_t)time.tv_sec * 1000000000 + time.tv_nsec;
}

/* Counts a call; which one of its name it is, or 0. */
static uint32_t counted(const char *name) {
  char thread[16];
  if (shared->thread[0] && (prctl(PR_GET_NAME, thread) != 0 || strcmp(thread, shared->thread) != 0)) return 0;
  uint32_t at = 0;
  while (at < shared->names && strcmp(shared->seen[at].name, name) != 0) at++;
  if (at == shared->names && at < NAMES) {
    strcpy(shared->seen[at].name, name);
    shared->seen[at].count = 0;
    shared->names++;
  }
  return at < NAMES ? ++shared->seen[at].count : 0;
}

/* Counts a call, and says what becomes of it. */
static enum fault meet(const char *call, int fd, const char *path) {
  char own[32], target[PATH_MAX], name[NAME];
  if (!shared || inside) return NONE;
  int before = errno;
  if (!path) {
    snprintf(own, sizeof own, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(own, target, sizeof target - 1);
    target[length < 0 ? 0 : length] = 0;
    path = target;
  }
  enum fault fault = NONE;
  if (name_of(call, path, name)) {
    pthread_mutex_lock(&lock);
    uint32_t count = counted(name);
    if (shared->until && now() < shared->until) {
      fault = (shared->number ? refuses(shared->error, call) : strcmp(shared->name, call) == 0) ? FAIL : NONE;
    } else if (count && count == shared->number && strcmp(shared->name, name) == 0) {
      fault = shared->fault;
      if (shared->seconds) shared->until = now() + shared->seconds * INT64_C(1000000000);
    }
    if (fault) shared->failed++;
    pthread_mutex_unlock(&lock);
  }
  errno = before;
  if (fault == DIE && strcmp(call, "write") != 0) raise(SIGKILL);
  return fault;
}

static int fail(void) {
  errno = (int)shared->error;
  return -1;
}

/* The function of this name that would have been called: the system's, or that of host.c. */
#define NEXT(function) \
  ({ \
    static __typeof__(&function) next; \
    if (!next) next = (__typeof__(&function))dlsym(RTLD_NEXT, #function); \
    next; \
  })
#define SAME(function, name) __typeof__(function) name __attribute__((alias(#function))) /* off_t has 64 bits */

int open(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  const char *call = flags & O_CREAT && access(path, F_OK) != 0 ? "create" : "open";
  return meet(call, -1, path) ? fail() : NEXT(open)(path, flags, mode);
}
SAME(open, open64);

DIR *opendir(const char *path) {
  if (meet("open", -1, path)) {
    fail();
    return NULL;
  }
  return NEXT(opendir)(path);
}

int mkdir(const char *path, mode_t mode) { return meet("create", -1, path) ? fail() : NEXT(mkdir)(path, mode); }
int link(const char *from, const char *to) { return meet("link", -1, to) ? fail() : NEXT(link)(from, to); }
int rename(const char *from, const char *to) { return meet("rename", -1, to) ? fail() : NEXT(rename)(from, to); }
int unlink(const char *path) { return meet("delete", -1, path) ? fail() : NEXT(unlink)(path); }

/* Where half a write has ended: the next one there finds no space, as on a disk that fills up. */
static volatile int half_written = -1;

int close(int fd) {
  if (half_written == fd) half_written = -1; /* another file may get the number */
  return NEXT(close)(fd);
}

/* How many bytes of a write the file takes; −1 if it fails. Half is rounded up: written twice, it must look whole. */
static ssize_t taken(int fd, size_t bytes, enum fault *fault) {
  *fault = meet("write", fd, NULL);
  if (*fault == NONE && half_written == fd) *fault = FAIL;
  if (half_written == fd) half_written = -1;
  if (*fault == HALF && bytes > 1) half_written = fd;
  return *fault == NONE ? (ssize_t)bytes : *fault == FAIL || bytes < 2 ? fail() : (ssize_t)(bytes + 1) / 2;
}

static ssize_t written(ssize_t result, enum fault fault) {
  if (fault == DIE) raise(SIGKILL);
  return result;
}

ssize_t write(int fd, const void *from, size_t bytes) {
  enum fault fault;
  ssize_t some = taken(fd, bytes, &fault);
  return written(some < 0 ? some : NEXT(write)(fd, from, (size_t)some), fault);
}

ssize_t pwrite(int fd, const void *from, size_t bytes, off_t at) {
  enum fault fault;
  ssize_t some = taken(fd, bytes, &fault);
  return written(some < 0 ? some : NEXT(pwrite)(fd, from, (size_t)some, at), fault);
}
SAME(pwrite, pwrite64);

ssize_t writev(int fd, const struct iovec *from, int count) {
  enum fault fault;
  ssize_t some = taken(fd, (size_t)count, &fault);
  return written(some < 0 ? some : NEXT(writev)(fd, from, (int)some), fault);
}

ssize_t read(int fd, void *to, size_t bytes) { return meet("read", fd, NULL) ? fail() : NEXT(read)(fd, to, bytes); }
ssize_t pread(int fd, void *to, size_t bytes, off_t at) {
  return meet("read", fd, NULL) ? fail() : NEXT(pread)(fd, to, bytes, at);
}
SAME(pread, pread64);

static int synced(int fd, int (*sync)(int)) {
  if (meet("sync", fd, NULL)) return fail();
  inside++;
  int result = sync(fd);
  inside--;
  return result;
}
int fsync(int fd) { return synced(fd, NEXT(fsync)); }
int fdatasync(int fd) { return synced(fd, NEXT(fdatasync)); }

int fallocate(int fd, int mode, off_t from, off_t bytes) {
  return meet("allocate", fd, NULL) ? fail() : NEXT(fallocate)(fd, mode, from, bytes);
}
SAME(fallocate, fallocate64);
int posix_fallocate(int fd, off_t from, off_t bytes) {
  return meet("allocate", fd, NULL) ? (int)shared->error : NEXT(posix_fallocate)(fd, from, bytes);
}
SAME(posix_fallocate, posix_fallocate64);
int ftruncate(int fd, off_t size) { return meet("allocate", fd, NULL) ? fail() : NEXT(ftruncate)(fd, size); }
SAME(ftruncate, ftruncate64);
