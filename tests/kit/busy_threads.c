/* An LD_PRELOAD library that makes a thread compute for as long as a test wants.
 *
 * BUSY_THREAD_CONTROL names a symbolic link whose target is a thread's name. That thread spins in its next `sendmsg`,
 * or its next read of the wall clock, until the link is removed. A forwarding thread does the first for all output, and
 * a stream worker does the second at the start of each iteration.
 */
#define _GNU_SOURCE
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int is_chosen(void) {
    const char *control = getenv("BUSY_THREAD_CONTROL");
    char target[32] = {0}, name[32] = {0};
    return control && readlink(control, target, sizeof target - 1) > 0 && !prctl(PR_GET_NAME, name) && !strcmp(target, name);
}

static void spin(void) {
    while (is_chosen())
        for (volatile int count = 0; count < 1000000; count++) {}
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock == CLOCK_REALTIME) spin();
    return syscall(SYS_clock_gettime, clock, time);
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags) {
    spin();
    return syscall(SYS_sendmsg, fd, message, flags);
}
