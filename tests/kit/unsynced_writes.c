/* An LD_PRELOAD library that keeps undo records for writes that have not been fsynced, to simulate power loss.
 *
 * UNSYNCED_BELOW is the directory to watch, and UNSYNCED_NOTES the directory for the records. Old data is recorded
 * before each write and discarded on fsync. The records outlive the process; `tests/kit/power_loss.py` documents their
 * format and applies them. With UNSYNCED_KILL_AFTER_RENAME_OF, the process group is killed once it has renamed a file
 * whose name contains that text.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static const char *watched_dir, *undo_dir;
static size_t watched_dir_length;
/* Makes an operation and its undo record atomic across threads. */
static pthread_mutex_t undo_lock = PTHREAD_MUTEX_INITIALIZER;

static int (*real_open)(const char *, int, ...);
static int (*real_openat)(int, const char *, int, ...);
static ssize_t (*real_write)(int, const void *, size_t);
static ssize_t (*real_pwrite)(int, const void *, size_t, off_t);
static int (*real_ftruncate)(int, off_t);
static int (*real_fallocate)(int, off_t, off_t);
static int (*real_fsync)(int);
static int (*real_fdatasync)(int);
static int (*real_rename)(const char *, const char *);
static int (*real_linkat)(int, const char *, int, const char *, int);
static int (*real_mkdir)(const char *, mode_t);

__attribute__((constructor)) static void init(void) {
    watched_dir = getenv("UNSYNCED_BELOW");
    undo_dir = getenv("UNSYNCED_NOTES");
    watched_dir_length = watched_dir ? strlen(watched_dir) : 0;
    real_open = dlsym(RTLD_NEXT, "open64");
    real_openat = dlsym(RTLD_NEXT, "openat64");
    real_write = dlsym(RTLD_NEXT, "write");
    real_pwrite = dlsym(RTLD_NEXT, "pwrite64");
    real_ftruncate = dlsym(RTLD_NEXT, "ftruncate64");
    real_fallocate = dlsym(RTLD_NEXT, "posix_fallocate64");
    real_fsync = dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
    real_rename = dlsym(RTLD_NEXT, "rename");
    real_linkat = dlsym(RTLD_NEXT, "linkat");
    real_mkdir = dlsym(RTLD_NEXT, "mkdir");
}

/* Whether the path is the watched directory or inside it. */
static int is_watched_path(const char *path) {
    return watched_dir_length && strncmp(path, watched_dir, watched_dir_length) == 0 &&
           (path[watched_dir_length] == '/' || path[watched_dir_length] == 0);
}

/* Whether a descriptor is a watched file or directory. */
static int is_watched_fd(int fd, struct stat *st) {
    char link[64], path[4096];
    if (!watched_dir_length || fstat(fd, st) != 0 || !(S_ISREG(st->st_mode) || S_ISDIR(st->st_mode))) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 0) return 0;
    path[length] = 0;
    return is_watched_path(path);
}

static void undo_path(char *path, size_t size, ino_t inode, const char *kind) {
    snprintf(path, size, "%s/%llu.%s", undo_dir, (unsigned long long)inode, kind);
}

static void append_undo(ino_t inode, const char *kind, const void *bytes, size_t length) {
    char path[4096];
    undo_path(path, sizeof path, inode, kind);
    int fd = real_open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (fd < 0 || real_write(fd, bytes, length) != (ssize_t)length) abort();
    close(fd);
}

static void discard_undo(ino_t inode) {
    char path[4096];
    undo_path(path, sizeof path, inode, "bytes");
    unlink(path);
    undo_path(path, sizeof path, inode, "names");
    unlink(path);
}

/* Saves the file size and a byte range before the range is overwritten or truncated. */
static void save_range(int fd, const struct stat *st, off_t offset, size_t length) {
    uint64_t size = st->st_size, from = offset;
    uint64_t saved = from >= size ? 0 : size - from < length ? size - from : length;
    char *bytes = malloc(24 + saved);
    if (!bytes) abort();
    memcpy(bytes, &size, 8);
    memcpy(bytes + 8, &from, 8);
    memcpy(bytes + 16, &saved, 8);
    for (uint64_t at = 0; at < saved;) {
        int reader = fd;
        char link[64];
        ssize_t count = pread(reader, bytes + 24 + at, saved - at, from + at);
        if (count <= 0) { /* open for writing only */
            snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
            reader = real_open(link, O_RDONLY | O_CLOEXEC);
            count = reader < 0 ? -1 : pread(reader, bytes + 24 + at, saved - at, from + at);
            if (reader >= 0) close(reader);
        }
        if (count <= 0) abort();
        at += count;
    }
    append_undo(st->st_ino, "bytes", bytes, 24 + saved);
    free(bytes);
}

/* Returns the last path component and stores the inode of its parent directory. */
static const char *split_path(const char *path, ino_t *dir_inode) {
    char parent[4096];
    struct stat st;
    const char *name = strrchr(path, '/') + 1;
    snprintf(parent, sizeof parent, "%.*s", (int)(name - path), path);
    *dir_inode = stat(parent, &st) == 0 ? st.st_ino : 0;
    return name;
}

static void save_new_name(const char *path) {
    char line[4096];
    ino_t dir_inode;
    const char *name = split_path(path, &dir_inode);
    append_undo(dir_inode, "names", line, snprintf(line, sizeof line, "made\t%s\n", name));
}

static int tracked_open(const char *path, int flags, mode_t mode) {
    struct stat st;
    if (!(flags & (O_CREAT | O_TRUNC)) || !is_watched_path(path)) return real_open(path, flags, mode);
    pthread_mutex_lock(&undo_lock);
    int is_new = stat(path, &st) != 0;
    int fd = real_open(path, flags, mode), error = errno;
    if (fd >= 0 && (is_new || flags & O_TRUNC) && fstat(fd, &st) == 0) {
        discard_undo(st.st_ino); /* the inode was reused or the file truncated */
        save_range(fd, &st, 0, 0);
    }
    if (fd >= 0 && is_new) save_new_name(path);
    pthread_mutex_unlock(&undo_lock);
    errno = error;
    return fd;
}

#define MODE(flags, mode) \
    mode_t mode = 0; \
    if ((flags) & (O_CREAT | O_TMPFILE)) { va_list rest; va_start(rest, flags); mode = va_arg(rest, int); va_end(rest); }

int open(const char *path, int flags, ...) { MODE(flags, mode) return tracked_open(path, flags, mode); }
int open64(const char *path, int flags, ...) { MODE(flags, mode) return tracked_open(path, flags, mode); }
int openat(int at, const char *path, int flags, ...) {
    MODE(flags, mode)
    return path[0] == '/' ? tracked_open(path, flags, mode) : real_openat(at, path, flags, mode);
}
int openat64(int at, const char *path, int flags, ...) {
    MODE(flags, mode)
    return path[0] == '/' ? tracked_open(path, flags, mode) : real_openat(at, path, flags, mode);
}

#define WITH_UNDO(type, fd, offset, length, call) \
    struct stat st; \
    if (!is_watched_fd(fd, &st)) return call; \
    pthread_mutex_lock(&undo_lock); \
    fstat(fd, &st); \
    save_range(fd, &st, offset, length); \
    type result = call; \
    int error = errno; \
    pthread_mutex_unlock(&undo_lock); \
    errno = error; \
    return result;

ssize_t write(int fd, const void *bytes, size_t length) {
    WITH_UNDO(ssize_t, fd, fcntl(fd, F_GETFL) & O_APPEND ? st.st_size : lseek(fd, 0, SEEK_CUR), length,
          real_write(fd, bytes, length))
}
ssize_t pwrite(int fd, const void *bytes, size_t length, off_t at) {
    WITH_UNDO(ssize_t, fd, at, length, real_pwrite(fd, bytes, length, at))
}
ssize_t pwrite64(int fd, const void *bytes, size_t length, off_t at) { return pwrite(fd, bytes, length, at); }
int ftruncate(int fd, off_t size) {
    WITH_UNDO(int, fd, size, st.st_size > size ? st.st_size - size : 0, real_ftruncate(fd, size))
}
int ftruncate64(int fd, off_t size) { return ftruncate(fd, size); }
int posix_fallocate(int fd, off_t at, off_t length) { WITH_UNDO(int, fd, at, 0, real_fallocate(fd, at, length)) }
int posix_fallocate64(int fd, off_t at, off_t length) { return posix_fallocate(fd, at, length); }

static int tracked_sync(int fd, int (*sync)(int)) {
    struct stat st;
    if (!is_watched_fd(fd, &st)) return sync(fd);
    pthread_mutex_lock(&undo_lock);
    int failed = sync(fd), error = errno;
    if (!failed) discard_undo(st.st_ino);
    pthread_mutex_unlock(&undo_lock);
    errno = error;
    return failed;
}

int fsync(int fd) { return tracked_sync(fd, real_fsync); }
int fdatasync(int fd) { return tracked_sync(fd, real_fdatasync); }

int rename(const char *from, const char *to) {
    static unsigned count;
    if (!is_watched_path(to)) return real_rename(from, to);
    char line[8192], saved[4096];
    ino_t from_dir, to_dir;
    const char *from_name = split_path(from, &from_dir), *to_name = split_path(to, &to_dir);
    pthread_mutex_lock(&undo_lock);
    snprintf(saved, sizeof saved, "%s/%d-%u.saved", undo_dir, getpid(), count++);
    const char *backup_name = link(to, saved) == 0 ? strrchr(saved, '/') + 1 : "";
    int failed = real_rename(from, to), error = errno;
    if (!failed)
        append_undo(to_dir, "names", line,
             snprintf(line, sizeof line, "renamed\t%llu\t%s\t%s\t%s\n", (unsigned long long)from_dir, from_name,
                      to_name, backup_name));
    const char *last_suffix = getenv("UNSYNCED_KILL_AFTER_RENAME_OF");
    if (!failed && last_suffix && strstr(from_name, last_suffix)) kill(0, SIGKILL);
    pthread_mutex_unlock(&undo_lock);
    errno = error;
    return failed;
}

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
    if (!is_watched_path(to)) return real_linkat(from_dir, from, to_dir, to, flags);
    pthread_mutex_lock(&undo_lock);
    int failed = real_linkat(from_dir, from, to_dir, to, flags), error = errno;
    if (!failed) save_new_name(to);
    pthread_mutex_unlock(&undo_lock);
    errno = error;
    return failed;
}

/* A new directory may reuse an inode number, so discard any stale undo records. */
int mkdir(const char *path, mode_t mode) {
    struct stat st;
    int failed = real_mkdir(path, mode), error = errno;
    if (!failed && is_watched_path(path) && stat(path, &st) == 0) discard_undo(st.st_ino);
    errno = error;
    return failed;
}
