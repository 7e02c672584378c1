/* Remembers how to undo what a program writes below a folder until that is synced. A library to be preloaded.
 *
 * UNSYNCED_BELOW is the folder, UNSYNCED_NOTES where the notes go. Notes are written before what they undo, and go when it
 * is synced; they outlive the program. `tests/kit/power_loss.py` says what they look like, and undoes.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static const char *below, *notes;
static size_t below_length;
/* A note and what it is about belong together. */
static pthread_mutex_t turn = PTHREAD_MUTEX_INITIALIZER;

static int (*real_open)(const char *, int, ...);
static int (*real_openat)(int, const char *, int, ...);
static ssize_t (*real_write)(int, const void *, size_t);
static ssize_t (*real_pwrite)(int, const void *, size_t, off_t);
static int (*real_ftruncate)(int, off_t);
static int (*real_fallocate)(int, off_t, off_t);
static int (*real_fsync)(int);
static int (*real_fdatasync)(int);
static int (*real_rename)(const char *, const char *);
static int (*real_mkdir)(const char *, mode_t);

__attribute__((constructor)) static void begin(void) {
    below = getenv("UNSYNCED_BELOW");
    notes = getenv("UNSYNCED_NOTES");
    below_length = below ? strlen(below) : 0;
    real_open = dlsym(RTLD_NEXT, "open64");
    real_openat = dlsym(RTLD_NEXT, "openat64");
    real_write = dlsym(RTLD_NEXT, "write");
    real_pwrite = dlsym(RTLD_NEXT, "pwrite64");
    real_ftruncate = dlsym(RTLD_NEXT, "ftruncate64");
    real_fallocate = dlsym(RTLD_NEXT, "posix_fallocate64");
    real_fsync = dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
    real_rename = dlsym(RTLD_NEXT, "rename");
    real_mkdir = dlsym(RTLD_NEXT, "mkdir");
}

/* Also the folder itself. */
static int is_below(const char *path) {
    return below_length && strncmp(path, below, below_length) == 0 &&
           (path[below_length] == '/' || path[below_length] == 0);
}

/* Whether a descriptor is a file or a folder that is watched. */
static int is_watched(int fd, struct stat *about) {
    char link[64], path[4096];
    if (!below_length || fstat(fd, about) != 0 || !(S_ISREG(about->st_mode) || S_ISDIR(about->st_mode))) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 0) return 0;
    path[length] = 0;
    return is_below(path);
}

static void note_path(char *path, size_t size, ino_t inode, const char *kind) {
    snprintf(path, size, "%s/%llu.%s", notes, (unsigned long long)inode, kind);
}

static void note(ino_t inode, const char *kind, const void *bytes, size_t length) {
    char path[4096];
    note_path(path, sizeof path, inode, kind);
    int fd = real_open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (fd < 0 || real_write(fd, bytes, length) != (ssize_t)length) abort();
    close(fd);
}

static void forget(ino_t inode) {
    char path[4096];
    note_path(path, sizeof path, inode, "bytes");
    unlink(path);
    note_path(path, sizeof path, inode, "names");
    unlink(path);
}

/* The bytes at a place are about to change, or to be cut off. */
static void note_bytes(int fd, const struct stat *about, off_t offset, size_t length) {
    uint64_t size = about->st_size, from = offset;
    uint64_t there = from >= size ? 0 : size - from < length ? size - from : length;
    char *bytes = malloc(24 + there);
    if (!bytes) abort();
    memcpy(bytes, &size, 8);
    memcpy(bytes + 8, &from, 8);
    memcpy(bytes + 16, &there, 8);
    for (uint64_t at = 0; at < there;) {
        int reader = fd;
        char link[64];
        ssize_t more = pread(reader, bytes + 24 + at, there - at, from + at);
        if (more <= 0) { /* open for writing only */
            snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
            reader = real_open(link, O_RDONLY | O_CLOEXEC);
            more = reader < 0 ? -1 : pread(reader, bytes + 24 + at, there - at, from + at);
            if (reader >= 0) close(reader);
        }
        if (more <= 0) abort();
        at += more;
    }
    note(about->st_ino, "bytes", bytes, 24 + there);
    free(bytes);
}

/* The folder of a path, and the name in it. */
static const char *name_in(const char *path, ino_t *folder) {
    char above[4096];
    struct stat about;
    const char *name = strrchr(path, '/') + 1;
    snprintf(above, sizeof above, "%.*s", (int)(name - path), path);
    *folder = stat(above, &about) == 0 ? about.st_ino : 0;
    return name;
}

static int opened(const char *path, int flags, mode_t mode) {
    struct stat about;
    if (!(flags & (O_CREAT | O_TRUNC)) || !is_below(path)) return real_open(path, flags, mode);
    pthread_mutex_lock(&turn);
    int is_new = stat(path, &about) != 0;
    int fd = real_open(path, flags, mode), error = errno;
    if (fd >= 0 && (is_new || flags & O_TRUNC) && fstat(fd, &about) == 0) {
        forget(about.st_ino); /* of a file that had the number before, or of what was cut off */
        note_bytes(fd, &about, 0, 0);
    }
    if (fd >= 0 && is_new) {
        char line[4096];
        ino_t folder;
        const char *name = name_in(path, &folder);
        note(folder, "names", line, snprintf(line, sizeof line, "made\t%s\n", name));
    }
    pthread_mutex_unlock(&turn);
    errno = error;
    return fd;
}

#define MODE(flags, mode) \
    mode_t mode = 0; \
    if ((flags) & (O_CREAT | O_TMPFILE)) { va_list rest; va_start(rest, flags); mode = va_arg(rest, int); va_end(rest); }

int open(const char *path, int flags, ...) { MODE(flags, mode) return opened(path, flags, mode); }
int open64(const char *path, int flags, ...) { MODE(flags, mode) return opened(path, flags, mode); }
int openat(int at, const char *path, int flags, ...) {
    MODE(flags, mode)
    return path[0] == '/' ? opened(path, flags, mode) : real_openat(at, path, flags, mode);
}
int openat64(int at, const char *path, int flags, ...) {
    MODE(flags, mode)
    return path[0] == '/' ? opened(path, flags, mode) : real_openat(at, path, flags, mode);
}

#define NOTED(type, fd, offset, length, act) \
    struct stat about; \
    if (!is_watched(fd, &about)) return act; \
    pthread_mutex_lock(&turn); \
    fstat(fd, &about); \
    note_bytes(fd, &about, offset, length); \
    type done = act; \
    int error = errno; \
    pthread_mutex_unlock(&turn); \
    errno = error; \
    return done;

ssize_t write(int fd, const void *bytes, size_t length) {
    NOTED(ssize_t, fd, fcntl(fd, F_GETFL) & O_APPEND ? about.st_size : lseek(fd, 0, SEEK_CUR), length,
          real_write(fd, bytes, length))
}
ssize_t pwrite(int fd, const void *bytes, size_t length, off_t at) {
    NOTED(ssize_t, fd, at, length, real_pwrite(fd, bytes, length, at))
}
ssize_t pwrite64(int fd, const void *bytes, size_t length, off_t at) { return pwrite(fd, bytes, length, at); }
int ftruncate(int fd, off_t size) {
    NOTED(int, fd, size, about.st_size > size ? about.st_size - size : 0, real_ftruncate(fd, size))
}
int ftruncate64(int fd, off_t size) { return ftruncate(fd, size); }
int posix_fallocate(int fd, off_t at, off_t length) { NOTED(int, fd, at, 0, real_fallocate(fd, at, length)) }
int posix_fallocate64(int fd, off_t at, off_t length) { return posix_fallocate(fd, at, length); }

static int synced(int fd, int (*sync)(int)) {
    struct stat about;
    if (!is_watched(fd, &about)) return sync(fd);
    pthread_mutex_lock(&turn);
    int failed = sync(fd), error = errno;
    if (!failed) forget(about.st_ino);
    pthread_mutex_unlock(&turn);
    errno = error;
    return failed;
}

int fsync(int fd) { return synced(fd, real_fsync); }
int fdatasync(int fd) { return synced(fd, real_fdatasync); }

int rename(const char *from, const char *to) {
    static unsigned count;
    if (!is_below(to)) return real_rename(from, to);
    char line[8192], saved[4096];
    ino_t from_folder, to_folder;
    const char *from_name = name_in(from, &from_folder), *to_name = name_in(to, &to_folder);
    pthread_mutex_lock(&turn);
    snprintf(saved, sizeof saved, "%s/%d-%u.saved", notes, getpid(), count++);
    const char *kept = link(to, saved) == 0 ? strrchr(saved, '/') + 1 : "";
    int failed = real_rename(from, to), error = errno;
    if (!failed)
        note(to_folder, "names", line,
             snprintf(line, sizeof line, "renamed\t%llu\t%s\t%s\t%s\n", (unsigned long long)from_folder, from_name,
                      to_name, kept));
    pthread_mutex_unlock(&turn);
    errno = error;
    return failed;
}

/* A folder may get the number of one that is gone: what was noted of that one is over. */
int mkdir(const char *path, mode_t mode) {
    struct stat about;
    int failed = real_mkdir(path, mode), error = errno;
    if (!failed && is_below(path) && stat(path, &about) == 0) forget(about.st_ino);
    errno = error;
    return failed;
}
