/* Forwards loopback TCP connections, and delays each byte in both directions. It needs no `netem` in the kernel.
 *
 * Usage: delay_relay LISTENING_DESCRIPTOR TARGET_PORT MICROSECONDS
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define CHUNKS 64

static struct { long long due_ns; ssize_t size; char bytes[64 << 10]; } queue[CHUNKS];

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Runs one direction in a child process, until either side closes. */
static void forward(int from, int to, long long delay_ns) {
    if (fork() != 0) return;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_TIMERSLACK, 1);
    setsockopt(to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    for (unsigned sent = 0, received = 0, is_open = 1; is_open || sent != received;) {
        typeof(&queue[0]) oldest = &queue[sent % CHUNKS], next = &queue[received % CHUNKS];
        long long wait_ns = sent == received ? 999999999 : oldest->due_ns - now_ns();
        struct pollfd input = {.fd = is_open && received - sent < CHUNKS ? from : -1, .events = POLLIN};
        if (wait_ns <= 0) {
            if (send(to, oldest->bytes, oldest->size, MSG_NOSIGNAL) != oldest->size) break;
            sent++;
        } else if (ppoll(&input, 1, &(struct timespec){wait_ns / 1000000000, wait_ns % 1000000000}, NULL) > 0) {
            next->size = read(from, next->bytes, sizeof next->bytes);
            next->due_ns = now_ns() + delay_ns;
            received += is_open = next->size > 0;
        }
    }
    shutdown(to, SHUT_RDWR);
    _exit(0);
}

int main(int argc, char **argv) {
    if (argc != 4) return 2;
    struct sockaddr_in target = {AF_INET, htons(atoi(argv[2])), {htonl(INADDR_LOOPBACK)}};
    signal(SIGCHLD, SIG_IGN);
    for (int client; (client = accept(atoi(argv[1]), NULL, NULL)) >= 0; close(client)) {
        int server = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(server, &target, sizeof target) == 0) {
            forward(client, server, atoll(argv[3]) * 1000);
            forward(server, client, atoll(argv[3]) * 1000);
        }
        close(server);
    }
    return 1;
}
