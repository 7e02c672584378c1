/* Changes the wall clock of a process. The symlink that WALL_CLOCK_CONTROL names points to an offset in seconds, or to
 * "=SECONDS" for a frozen clock. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const char *control;

__attribute__((constructor)) static void find_control(void) { control = getenv("WALL_CLOCK_CONTROL"); }

int clock_gettime(clockid_t id, struct timespec *now) {
    char text[32] = {0};
    int result = syscall(SYS_clock_gettime, id, now);
    if (id != CLOCK_REALTIME || !control || readlink(control, text, sizeof text - 1) < 0) return result;
    if (text[0] == '=') *now = (struct timespec){atol(text + 1), 0};
    else now->tv_sec += atol(text);
    return result;
}
