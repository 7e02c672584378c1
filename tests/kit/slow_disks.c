/* An LD_PRELOAD library that delays every fsync of a process.
 *
 * SLOW_DISK_CONTROL names a symbolic link whose target is the delay in milliseconds. It is read again during the wait,
 * so that a test can end a hang.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <unistd.h>

#define STEP_MS 5

static long delay_ms(void) {
    const char *control = getenv("SLOW_DISK_CONTROL");
    char target[32] = {0};
    return control && readlink(control, target, sizeof target - 1) > 0 ? atol(target) : 0;
}

static int delayed(const char *name, int fd) {
    int (*real)(int) = dlsym(RTLD_NEXT, name);
    for (long elapsed_ms = 0; elapsed_ms < delay_ms(); elapsed_ms += STEP_MS) usleep(STEP_MS * 1000);
    return real(fd);
}

int fsync(int fd) { return delayed("fsync", fd); }
int fdatasync(int fd) { return delayed("fdatasync", fd); }
