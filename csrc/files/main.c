/* SPDX-License-Identifier: Apache-2.0 */
/* zlayer-files: serves a folder by HTTP/1.1. It is process 1 of the replicas of a service with `static`, and a static
 * executable, because their image may have no libraries.
 *
 * The proxy's cache answers most requests, so the rest is served by plain blocking calls: a connection has a thread
 * while it is busy, and waits in the main thread's epoll set while it is idle. A cold disk or a slow client delays
 * only its own connection. */
#include <errno.h>
#include <fcntl.h>
#include <getopt.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <unistd.h>

#include "files/site.h"

#define HEAD_MAX_BYTES (64u << 10) /* more than the proxy forwards */
#define IDLE_MS        500         /* a thread waits this long for the next request */
#define HEAD_MS        30000       /* for each further part of a head */
#define STALL_S        3600        /* a paused video stops reading; the proxy has the shorter limits */
#define LINGER_READS   256 /* of a body that is discarded, so that the client gets no reset in place of the response */
#define PAUSE_US       10000               /* without free descriptors or threads */
#define LISTENER       (UINT64_C(1) << 32) /* beside a descriptor in the data of an epoll event */

#ifdef ZL_SANITIZED
#define STACK_BYTES (4u << 20) /* ThreadSanitizer keeps its own state there */
#else
#define STACK_BYTES (512u << 10)
#endif

static const char USAGE[] = "usage: zlayer-files --port PORT... [--fallback FILE] [--immutable FOLDER]... "
                            "[--former FOLDER] [--version TEXT] [--changing] FOLDER\n";

/* Written only before the first thread starts, except for site.etags. */
static struct zl_site site;
static int epoll_fd;

/* --- a connection --- */

static bool send_answer(int fd, const struct zl_site_answer *answer) {
    int flags = answer->fd != -1 ? MSG_MORE : 0;
    ssize_t sent;
    for (size_t at = 0; at < answer->head_bytes; at += (size_t)sent)
        if ((sent = send(fd, answer->head + at, answer->head_bytes - at, flags)) == -1) {
            if (errno != EINTR) /* after the container was frozen */
                return false;
            sent = 0;
        }
    for (off_t at = (off_t)answer->start; (uint64_t)at < answer->end;) {
        sent = sendfile(fd, answer->fd, &at, answer->end - (uint64_t)at);
        if (sent == 0 || (sent == -1 && errno != EINTR)) /* 0: the file became shorter */
            return false;
    }
    return true;
}

static bool has_input(int fd, int timeout_ms) {
    struct pollfd polled = {.fd = fd, .events = POLLIN};
    int count;
    do
        count = poll(&polled, 1, timeout_ms);
    while (count == -1 && errno == EINTR);
    return count == 1;
}

static void discard_input(int fd, uint8_t *room) {
    shutdown(fd, SHUT_WR);
    for (int reads = 0; reads < LINGER_READS; reads++)
        if (!has_input(fd, IDLE_MS) || recv(fd, room, HEAD_MAX_BYTES, MSG_DONTWAIT) <= 0)
            return;
}

/* Answer requests. Returns true when the connection is idle, false when it must be closed. */
static bool answer_requests(int fd) {
    static const struct zl_http_limits LIMITS = {
        .head_max_bytes = HEAD_MAX_BYTES, .target_max_bytes = ZL_TARGET_MAX_BYTES, .header_max_count = ZL_HEADERS_ROOM};
    uint8_t in[HEAD_MAX_BYTES + 1];
    struct zl_request request;
    struct zl_site_answer answer;
    for (size_t len = 0;;) {
        int taken = len > 0 ? zl_request_parse(&request, in, len, &LIMITS) : 0;
        if (taken == 0) {
            if (!has_input(fd, len == 0 ? IDLE_MS : HEAD_MS))
                return len == 0;
            ssize_t got = recv(fd, in + len, sizeof in - len, MSG_DONTWAIT);
            if (got <= 0)
                return false;
            len += (size_t)got;
            continue;
        }
        if (taken < 0)
            zl_site_refuse(taken, &answer);
        else
            zl_site_answer(&site, &request, &answer);
        bool is_sent = send_answer(fd, &answer);
        if (answer.fd != -1)
            close(answer.fd);
        if (is_sent && answer.ends_connection)
            discard_input(fd, in);
        if (!is_sent || answer.ends_connection)
            return false;
        len -= (size_t)taken;
        memmove(in, in + taken, len);
    }
}

static bool watch_connection(int fd) {
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = (uint64_t)fd};
    return epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

static void *serve_connection(void *argument) {
    int fd = (int)(intptr_t)argument;
    if (!answer_requests(fd) || !watch_connection(fd))
        close(fd);
    return NULL;
}

/* --- the main thread --- */

static void accept_connection(int listener_fd) {
    int fd = accept4(listener_fd, NULL, NULL, SOCK_CLOEXEC);
    if (fd == -1 && errno != EAGAIN)
        usleep(PAUSE_US);
    if (fd != -1 && !watch_connection(fd))
        close(fd);
}

__attribute__((noreturn)) static void serve(void) {
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, STACK_BYTES);
    pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    for (;;) {
        struct epoll_event event;
        pthread_t thread;
        if (epoll_wait(epoll_fd, &event, 1, -1) != 1)
            continue;
        int fd = (int)(event.data.u64 & ~LISTENER);
        if ((event.data.u64 & LISTENER) != 0) {
            accept_connection(fd);
            continue;
        }
        epoll_ctl(epoll_fd, EPOLL_CTL_DEL, fd, NULL); /* the thread owns the connection until it adds it again */
        if (pthread_create(&thread, &attributes, serve_connection, (void *)(intptr_t)fd) != 0) {
            usleep(PAUSE_US); /* at the container's limit of threads: the connection waits for its turn */
            if (!watch_connection(fd))
                close(fd);
        }
    }
}

__attribute__((noreturn)) static void fail(const char *what, const char *name, const char *why) {
    fprintf(stderr, "%s %s: %s\n", what, name, why);
    exit(1);
}

/* Return a socket for every address, also on a host without IPv6; -1 with errno. */
static int bind_port(uint16_t port) {
    const struct sockaddr_in6 all6 = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
    const struct sockaddr_in all4 = {.sin_family = AF_INET, .sin_port = htons(port)};
    const int on = 1, off = 0, type = SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK;
    int fd = socket(AF_INET6, type, 0);
    bool is_v6 = fd != -1;
    if (is_v6)
        setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof off);
    else if ((fd = socket(AF_INET, type, 0)) == -1)
        return -1;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    const struct sockaddr *address = is_v6 ? (const struct sockaddr *)&all6 : (const struct sockaddr *)&all4;
    return bind(fd, address, is_v6 ? sizeof all6 : sizeof all4) == 0 ? fd : -1;
}

/* Connections inherit the options. Keep-alive probes end idle connections of nodes that are gone. */
static void listen_at(const char *text) {
    const struct timeval stall = {.tv_sec = STALL_S};
    const int on = 1;
    char *rest;
    long port = strtol(text, &rest, 10);
    if (port < 1 || port > UINT16_MAX || *rest != '\0')
        fail("cannot listen on port", text, "not a number from 1 to 65535");
    int fd = bind_port((uint16_t)port);
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = LISTENER | (uint64_t)fd};
    if (fd == -1 || setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == -1 ||
        setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on) == -1 ||
        setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &stall, sizeof stall) == -1 || listen(fd, SOMAXCONN) == -1 ||
        epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &event) == -1)
        fail("cannot listen on port", text, strerror(errno));
}

static int open_folder(const char *path) {
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd == -1)
        fail("cannot serve the folder", path, strerror(errno));
    return fd;
}

static void exit_on_signal(int number) {
    (void)number;
    _exit(0);
}

int main(int argc, char **argv) {
    static const struct option OPTIONS[] = {
        {"port", required_argument, NULL, 'p'},
        {"fallback", required_argument, NULL, 'f'},
        {"immutable", required_argument, NULL, 'i'},
        {"former", required_argument, NULL, 'o'},
        {"version", required_argument, NULL, 'v'},
        {"changing", no_argument, NULL, 'c'},
        {0},
    };
    signal(SIGTERM, exit_on_signal); /* the kernel ignores signals to process 1 that have no handler */
    signal(SIGINT, exit_on_signal);
    signal(SIGPIPE, SIG_IGN);
    site.former_fd = -1;
    site.etags.version = "";
    pthread_mutex_init(&site.etags.lock, NULL);
    if ((epoll_fd = epoll_create1(EPOLL_CLOEXEC)) == -1)
        fail("cannot create", "an epoll set", strerror(errno));
    bool has_port = false, is_valid = true;
    for (int option; (option = getopt_long(argc, argv, "", OPTIONS, NULL)) != -1;) {
        has_port = has_port || option == 'p';
        if (option == 'p')
            listen_at(optarg);
        else if (option == 'f')
            site.fallback = optarg + strspn(optarg, "/");
        else if (option == 'i' && site.immutable_count < ZL_SITE_IMMUTABLE_MAX)
            site.immutable[site.immutable_count++] = optarg;
        else if (option == 'o')
            site.former_fd = open_folder(optarg);
        else if (option == 'v')
            site.etags.version = optarg;
        else if (option == 'c')
            site.is_changing = true;
        else
            is_valid = false;
    }
    if (!is_valid || !has_port || optind != argc - 1) {
        fputs(USAGE, stderr);
        return 2;
    }
    site.root_fd = open_folder(argv[optind]);
    int error = zl_site_load_rules(&site);
    if (error != 0)
        fail("cannot read", ZL_RULES_FILE, strerror(error));
    if (site.fallback != NULL && !site.is_changing && !zl_site_has_file(&site, site.fallback))
        fail("cannot serve the fallback", site.fallback, "the site has no such file; correct `static.fallback`");
    serve();
}
