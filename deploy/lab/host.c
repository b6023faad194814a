/*
 * The wall clock and the disk of a host in the lab. hosts.py preloads it into every process there.
 *
 * LAB_CLOCK: a file with the host's error in seconds, a signed 64-bit integer that may change at any time. Whoever reads
 * the wall clock gets it with this error. Clocks that measure durations are right, as they are on a real host whose clock
 * is set.
 *
 * LAB_DISK, LAB_SYNCED: the host's disk, and a directory elsewhere that has what would survive a loss of power: for each
 * inode what its last fsync or fdatasync made durable. "f" and an inode number is a file's content, "d" and one a
 * directory's entries. As POSIX has it, the fsync of a file does not make its name durable. The disk is a tmpfs, which
 * never uses an inode number twice. Written through a memory map, or with copy_file_range after the first fsync: not seen.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *error_seconds;
static const char *synced;
static dev_t disk;
static int (*system_clock)(clockid_t, struct timespec *); /* the C library's needs no system call */

__attribute__((constructor)) static void begin(void) {
  system_clock = (__typeof__(system_clock))dlsym(RTLD_NEXT, "clock_gettime");
  const char *clock = getenv("LAB_CLOCK"), *root = getenv("LAB_DISK");
  int fd = clock ? open(clock, O_RDONLY) : -1;
  if (fd >= 0) {
    void *page = mmap(NULL, sizeof *error_seconds, PROT_READ, MAP_SHARED, fd, 0);
    if (page != MAP_FAILED) error_seconds = page;
    close(fd);
  }
  struct stat at;
  if (root && stat(root, &at) == 0) {
    disk = at.st_dev;
    synced = getenv("LAB_SYNCED");
  }
}

static time_t off(void) { return error_seconds ? (time_t)*error_seconds : 0; }

int clock_gettime(clockid_t clock, struct timespec *now) {
  int result = system_clock ? system_clock(clock, now) : (int)syscall(SYS_clock_gettime, clock, now);
  if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += off();
  return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
  int result = (int)syscall(SYS_gettimeofday, now, zone);
  if (result == 0) now->tv_sec += off();
  return result;
}

time_t time(time_t *out) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (out) *out = now.tv_sec;
  return now.tv_sec;
}

/* A file of the disk, and the range that was written since its last fsync: all of it before the first one here. */
struct file {
  ino_t inode;
  off_t from, to;
  pthread_mutex_t lock;
  struct file *next;
};

static struct file *files[4096];
static pthread_mutex_t files_lock = PTHREAD_MUTEX_INITIALIZER;

static void fail(const char *what) {
  perror(what);
  abort(); /* the lab would find losses that are its own */
}

static int on_disk(int fd, struct stat *at) { return synced && fstat(fd, at) == 0 && at->st_dev == disk; }

static struct file *find(ino_t inode) {
  pthread_mutex_lock(&files_lock);
  struct file **slot = &files[inode % 4096], *file = *slot;
  while (file && file->inode != inode) file = file->next;
  if (!file) {
    if (!(file = malloc(sizeof *file))) fail("lab: a file");
    *file = (struct file){inode, 0, LONG_MAX, PTHREAD_MUTEX_INITIALIZER, *slot};
    *slot = file;
  }
  pthread_mutex_unlock(&files_lock);
  return file;
}

/* Called after the write: an fsync before this line did not promise it. */
static void changed(int fd, off_t from, off_t to) {
  int before = errno;
  struct stat at;
  if (on_disk(fd, &at) && S_ISREG(at.st_mode)) {
    struct file *file = find(at.st_ino);
    pthread_mutex_lock(&file->lock);
    if (from < file->from) file->from = from;
    if (to > file->to) file->to = to;
    pthread_mutex_unlock(&file->lock);
  }
  errno = before;
}

static ssize_t appended(int fd, ssize_t bytes) {
  if (bytes > 0 && synced) {
    int before = errno;
    off_t end = lseek(fd, 0, SEEK_CUR); /* −1 for sockets and pipes */
    if (end >= 0) changed(fd, end - bytes, end);
    errno = before;
  }
  return bytes;
}

static ssize_t written(int fd, off_t at, ssize_t bytes) {
  if (bytes > 0 && synced) changed(fd, at, at + bytes);
  return bytes;
}

ssize_t write(int fd, const void *from, size_t bytes) { return appended(fd, syscall(SYS_write, fd, from, bytes)); }
ssize_t writev(int fd, const struct iovec *from, int count) { return appended(fd, syscall(SYS_writev, fd, from, count)); }
ssize_t pwrite(int fd, const void *from, size_t bytes, off_t at) {
  return written(fd, at, syscall(SYS_pwrite64, fd, from, bytes, at));
}
ssize_t pwrite64(int fd, const void *from, size_t bytes, off_t at) { return pwrite(fd, from, bytes, at); }

int ftruncate(int fd, off_t size) {
  int result = (int)syscall(SYS_ftruncate, fd, size);
  if (result == 0 && synced) changed(fd, size, LONG_MAX);
  return result;
}
int ftruncate64(int fd, off_t size) { return ftruncate(fd, size); }

static void keep_file(int fd, const struct stat *at) {
  char from_path[64], to_path[PATH_MAX], buffer[1 << 16];
  struct file *file = find(at->st_ino);
  snprintf(from_path, sizeof from_path, "/proc/self/fd/%d", fd); /* this one may be open for writing only */
  snprintf(to_path, sizeof to_path, "%s/f%lu", synced, (unsigned long)at->st_ino);
  pthread_mutex_lock(&file->lock); /* whoever syncs the same file waits until it is durable */
  if (file->from < file->to) {
    int from = open(from_path, O_RDONLY | O_CLOEXEC), to = open(to_path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    if (from < 0 || to < 0) fail(to_path);
    ssize_t bytes = 0;
    for (off_t here = file->from; here < file->to; here += bytes) {
      off_t left = file->to - here;
      bytes = pread(from, buffer, left < (off_t)sizeof buffer ? (size_t)left : sizeof buffer, here);
      if (bytes < 0 || (bytes > 0 && syscall(SYS_pwrite64, to, buffer, bytes, here) != bytes)) fail(to_path);
      if (bytes == 0) break;
    }
    struct stat now;
    if (fstat(fd, &now) != 0 || syscall(SYS_ftruncate, to, now.st_size) != 0) fail(to_path);
    close(from);
    close(to);
    file->from = LONG_MAX;
    file->to = 0;
  }
  pthread_mutex_unlock(&file->lock);
}

static void keep_directory(int fd, const struct stat *at) {
  static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
  char from[64], to[PATH_MAX], fresh[PATH_MAX];
  snprintf(from, sizeof from, "/proc/self/fd/%d", fd);
  snprintf(to, sizeof to, "%s/d%lu", synced, (unsigned long)at->st_ino);
  snprintf(fresh, sizeof fresh, "%s/new", synced);
  pthread_mutex_lock(&lock);
  DIR *names = opendir(from);
  FILE *out = fopen(fresh, "we");
  if (!names || !out) fail(to);
  for (struct dirent *name; (name = readdir(names));) {
    if (strcmp(name->d_name, ".") != 0 && strcmp(name->d_name, "..") != 0) {
      fprintf(out, "%c%lu %s\n", name->d_type == DT_DIR ? 'd' : 'f', (unsigned long)name->d_ino, name->d_name);
    }
  }
  closedir(names);
  if (fclose(out) != 0 || rename(fresh, to) != 0) fail(to);
  pthread_mutex_unlock(&lock);
}

static int keep(int fd, int result) {
  struct stat at;
  if (result == 0 && on_disk(fd, &at)) {
    if (S_ISDIR(at.st_mode)) keep_directory(fd, &at);
    else if (S_ISREG(at.st_mode)) keep_file(fd, &at);
  }
  return result;
}

int fsync(int fd) { return keep(fd, (int)syscall(SYS_fsync, fd)); }
int fdatasync(int fd) { return keep(fd, (int)syscall(SYS_fdatasync, fd)); }
