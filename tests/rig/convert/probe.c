/* SPDX-License-Identifier: Apache-2.0 */
/* probe: every program of a compose project whose topology is tested. It is linked statically.
 *
 *   the container's process   answers on the TCP and UDP ports in $PROBE_PORTS with $PROBE_NAME; without ports, exits
 *   any other process         exits with 0, as a health check that passes
 *   probe --call HOST:PORT…   prints a fact for each place and protocol: who answered HTTP, other bytes, a datagram
 *
 * SIGUSR1 ends the container's process with an error. */
#include <netdb.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

enum { SOCKETS_MAX = 128, BUFFER_BYTES = 512, WAIT_S = 2 };

static int open_socket(int family, int type) {
    int fd = socket(family, type, 0);
    struct timeval wait = {.tv_sec = WAIT_S};
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &wait, sizeof wait);
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &wait, sizeof wait); /* also limits connect */
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    return fd;
}

/* Print the last line of the answer, or nothing if there is none. Only the first address is tried, as by most apps. */
static void call(const char *host, const char *port, const char *kind, int type, const char *message) {
    struct addrinfo *found;
    if (getaddrinfo(host, port, &(struct addrinfo){.ai_socktype = type}, &found) != 0)
        return;
    char in[BUFFER_BYTES] = "";
    int fd = open_socket(found->ai_family, type);
    if (connect(fd, found->ai_addr, found->ai_addrlen) == 0 && send(fd, message, strlen(message), MSG_NOSIGNAL) > 0 &&
        recv(fd, in, sizeof in - 1, MSG_WAITALL) > 0)
        printf("%s %s:%s=%s\n", kind, host, port, strrchr(in, '\n') ? strrchr(in, '\n') + 1 : in);
    close(fd);
    freeaddrinfo(found);
}

static void call_all(char **places) {
    for (; *places != NULL; places++) {
        const char *host = strtok(*places, ":"), *port = strtok(NULL, "");
        call(host, port, "http", SOCK_STREAM, "GET / HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n");
        call(host, port, "bytes", SOCK_STREAM, "\1\2\3");
        call(host, port, "udp", SOCK_DGRAM, "\1\2\3");
    }
}

static void answer(int listener, int is_stream, const char *text) {
    char in[BUFFER_BYTES];
    struct sockaddr_storage peer;
    socklen_t peer_bytes = sizeof peer;
    int fd = is_stream ? accept(listener, NULL, NULL) : listener;
    if (recvfrom(fd, in, sizeof in, 0, (struct sockaddr *)&peer, &peer_bytes) > 0)
        sendto(fd, text, strlen(text), MSG_NOSIGNAL, (struct sockaddr *)&peer, is_stream ? 0 : peer_bytes);
    if (is_stream)
        close(fd);
}

static void end(int number) {
    _exit(number == SIGUSR1);
}

static int serve(char *ports, const char *name) {
    struct pollfd sockets[SOCKETS_MAX]; /* TCP at even positions, UDP at odd ones */
    nfds_t count = 0;
    for (char *port = strtok(ports, " "); port != NULL && count < SOCKETS_MAX; port = strtok(NULL, " "))
        for (int is_udp = 0; is_udp < 2; is_udp++) {
            struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)atoi(port))};
            int fd = open_socket(AF_INET, is_udp ? SOCK_DGRAM : SOCK_STREAM);
            if (bind(fd, (struct sockaddr *)&address, sizeof address) == -1 || (!is_udp && listen(fd, 64) == -1)) {
                perror(port);
                return 1;
            }
            sockets[count++] = (struct pollfd){.fd = fd, .events = POLLIN};
        }
    char text[BUFFER_BYTES];
    snprintf(text, sizeof text, "HTTP/1.1 200 OK\r\nContent-Length: %zu\r\n\r\n%s", strlen(name), name);
    while (poll(sockets, count, -1) > 0)
        for (nfds_t i = 0; i < count; i++)
            if (sockets[i].revents != 0)
                answer(sockets[i].fd, i % 2 == 0, text);
    return 1;
}

int main(int argc, char **argv) {
    if (argc > 1 && strcmp(argv[1], "--call") == 0) {
        call_all(argv + 2);
        return 0;
    }
    char *ports = getenv("PROBE_PORTS");
    if ((getpid() != 1 && getppid() != 1) || ports == NULL)
        return 0;
    static const int SIGNALS[] = {SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGWINCH, SIGUSR1};
    for (size_t i = 0; i < sizeof SIGNALS / sizeof *SIGNALS; i++)
        signal(SIGNALS[i], end);
    prctl(PR_SET_NAME, "probe-main");
    return serve(strdup(ports), getenv("PROBE_NAME"));
}
