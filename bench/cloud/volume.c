/* A FUSE file system with one file, "device", whose reads and writes each take a fixed time and can run in parallel.
 *
 * Usage: volume IMAGE MICROSECONDS MOUNT_POINT
 */
#define FUSE_USE_VERSION 31
#include <errno.h>
#include <fcntl.h>
#include <fuse.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int image, latency_us;

static int or_error(ssize_t result) { return result < 0 ? -errno : result; }

static int on_getattr(const char *path, struct stat *out, struct fuse_file_info *file) {
    if (strcmp(path, "/") != 0) return strcmp(path, "/device") == 0 ? or_error(fstat(image, out)) : -ENOENT;
    *out = (struct stat){.st_mode = S_IFDIR | 0700, .st_nlink = 2};
    return 0;
}

static int on_read(const char *path, char *into, size_t size, off_t offset, struct fuse_file_info *file) {
    usleep(latency_us);
    return or_error(pread(image, into, size, offset));
}

static int on_write(const char *path, const char *from, size_t size, off_t offset, struct fuse_file_info *file) {
    usleep(latency_us);
    return or_error(pwrite(image, from, size, offset));
}

/* A network volume has no cache to flush. */
static int on_fsync(const char *path, int data_only, struct fuse_file_info *file) { return 0; }

int main(int argc, char **argv) {
    struct fuse_operations handlers = {.getattr = on_getattr, .read = on_read, .write = on_write, .fsync = on_fsync};
    if (argc != 4 || (image = open(argv[1], O_RDWR)) < 0) return 2;
    latency_us = atoi(argv[2]);
    return fuse_main(3, ((char *[]){argv[0], "-f", argv[3], NULL}), &handlers, NULL);
}
