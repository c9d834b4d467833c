/* SPDX-License-Identifier: Apache-2.0 */
/* zlayer-answerer PORT: answers each HTTP/1 request without a body with status 200 and `ok`, and keeps the connection
 * open.
 *
 * It is the replica of `zlayer drill`, which must run without access to a registry: a static executable, the only file
 * of its image, and process 1 of its container. Only the proxy connects to it, so it looks for nothing but the empty
 * line that ends a head. It closes a connection that sends more than the largest possible head.
 *
 * The runtime's self-test runs it, too. So it listens only after it has sent a signal to a second process. */
#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#define MAX_CONNS      512         /* further connections wait in the kernel's queue */
#define MAX_HEAD_BYTES (64 * 1024) /* larger than any head that the proxy forwards */

static const char ANSWER[] = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 3\r\n\r\nok\n";
static const char END[] = "\r\n\r\n";

struct conn {
    size_t end_bytes;  /* how many bytes of END the input so far ends with */
    size_t head_bytes; /* bytes received since the last response */
};

static struct pollfd polled[MAX_CONNS + 1]; /* [0] is the listening socket; [i] belongs to conns[i - 1] */
static struct conn conns[MAX_CONNS];

static void exit_on_signal(int number) {
    (void)number;
    _exit(0);
}

/* Start a child and kill it. Returns false with errno if the confinement forbids that. The child then ends with the
 * container. */
static bool can_signal_child(void) {
    pid_t child = fork();
    if (child == 0) {
        pause();
        _exit(0);
    }
    return child != -1 && kill(child, SIGKILL) == 0 && waitpid(child, NULL, 0) == child;
}

/* Listen on every address, also on a host without IPv6. Returns the descriptor, or -1 with errno. */
static int listen_at(uint16_t port) {
    struct sockaddr_in6 all6 = {.sin6_family = AF_INET6, .sin6_port = htons(port), .sin6_addr = IN6ADDR_ANY_INIT};
    struct sockaddr_in all4 = {.sin_family = AF_INET, .sin_port = htons(port)};
    int on = 1, off = 0;
    int fd = socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    bool has_v6 = fd != -1 && setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof off) == 0 &&
                  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) == 0 &&
                  bind(fd, (struct sockaddr *)&all6, sizeof all6) == 0;
    if (!has_v6) {
        if (fd != -1)
            close(fd);
        fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        if (fd == -1 || setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) == -1 ||
            bind(fd, (struct sockaddr *)&all4, sizeof all4) == -1)
            return -1;
    }
    return listen(fd, SOMAXCONN) == 0 ? fd : -1;
}

/* Read what has arrived, and answer each complete head. Returns false when the connection must be closed. */
static bool answer_heads(int fd, struct conn *conn) {
    char in[4096];
    ssize_t len = recv(fd, in, sizeof in, MSG_DONTWAIT);
    if (len <= 0)
        return len == -1 && (errno == EAGAIN || errno == EINTR);
    for (ssize_t at = 0; at < len; at++) {
        conn->end_bytes = in[at] == END[conn->end_bytes] ? conn->end_bytes + 1 : in[at] == '\r';
        if (conn->end_bytes == sizeof END - 1) {
            if (send(fd, ANSWER, sizeof ANSWER - 1, MSG_DONTWAIT | MSG_NOSIGNAL) != sizeof ANSWER - 1)
                return false;
            *conn = (struct conn){0};
        } else if (++conn->head_bytes > MAX_HEAD_BYTES) {
            return false;
        }
    }
    return true;
}

int main(int argc, char **argv) {
    char *rest = NULL;
    long port = argc == 2 ? strtol(argv[1], &rest, 10) : 0;
    if (port < 1 || port > UINT16_MAX || *rest != '\0') {
        fprintf(stderr, "usage: zlayer-answerer PORT\n");
        return 2;
    }
    signal(SIGTERM, exit_on_signal); /* the kernel ignores signals to process 1 that have no handler */
    signal(SIGINT, exit_on_signal);
    if (!can_signal_child()) {
        fprintf(stderr, "zlayer-answerer: signal to a child: %s\n", strerror(errno));
        return 1;
    }
    polled[0] = (struct pollfd){.fd = listen_at((uint16_t)port), .events = POLLIN};
    if (polled[0].fd == -1) {
        fprintf(stderr, "zlayer-answerer: port %ld: %s\n", port, strerror(errno));
        return 1;
    }
    for (nfds_t count = 1;;) {
        polled[0].events = count <= MAX_CONNS ? POLLIN : 0;
        if (poll(polled, count, -1) == -1)
            continue;
        for (nfds_t at = count - 1; at > 0; at--) {
            if (polled[at].revents == 0 || answer_heads(polled[at].fd, &conns[at - 1]))
                continue;
            close(polled[at].fd);
            count--;
            polled[at] = polled[count];
            conns[at - 1] = conns[count - 1];
        }
        if ((polled[0].revents & POLLIN) == 0 || count > MAX_CONNS)
            continue;
        int fd = accept4(polled[0].fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
        if (fd != -1) {
            polled[count] = (struct pollfd){.fd = fd, .events = POLLIN};
            conns[count - 1] = (struct conn){0};
            count++;
        }
    }
}
