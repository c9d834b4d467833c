/* SPDX-License-Identifier: Apache-2.0
 * A load generator for HTTP/3, which Debian's h2load lacks. curl needs more CPU time than the proxies, which then
 * mostly wait. Each command prints one JSON line. h3_clients requests HOST PORT PATH CONNECTIONS STREAMS SECONDS: keeps
 * STREAMS requests open on each connection. h3_clients handshakes HOST PORT PATH CONNECTIONS SECONDS, and h3_clients
 * hold HOST PORT PATH COUNT: as tls_clients. */
#include <sys/epoll.h>

#include "h3_client.h"
#include "net.h"

enum { EVENTS = 64, WAIT_MAX_MS = 100, LAST_ANSWERS_S = 10 };

struct load {
    struct sockaddr_in to;
    const char *path;
    struct h3_client *clients;
    int count;
    uint64_t streams;  /* open requests of a connection */
    uint64_t requests; /* of a connection in its life */
    int epoll;
};

static void open_client(struct load *load, struct h3_client *c) {
    h3_client_open(c, &load->to);
    if (epoll_ctl(load->epoll, EPOLL_CTL_ADD, c->fd, &(struct epoll_event){.events = EPOLLIN, .data.ptr = c}) == -1)
        die("epoll_ctl");
    h3_client_send(c);
}

static void ask_and_send(const struct load *load, struct h3_client *c) {
    while (c->asked < load->requests && c->asked - c->answered < load->streams && h3_client_ask(c, load->path))
        ;
    h3_client_send(c);
}

/* Wait for packets or for the first deadline, and serve the clients that are concerned. */
static void take_turn(const struct load *load) {
    uint64_t now = now_ns(), due_ns = now + WAIT_MAX_MS * NGTCP2_MILLISECONDS;
    for (struct h3_client *c = load->clients; c < load->clients + load->count; c++) {
        if (c->due_ns <= now)
            ask_and_send(load, c);
        due_ns = c->due_ns < due_ns ? c->due_ns : due_ns;
    }
    struct epoll_event events[EVENTS];
    struct timespec wait = {.tv_nsec = due_ns > now ? (long)(due_ns - now) : 0};
    int ready = epoll_pwait2(load->epoll, events, EVENTS, &wait, NULL);
    for (int i = 0; i < ready; i++) {
        h3_client_receive(events[i].data.ptr);
        ask_and_send(load, events[i].data.ptr);
    }
}

static void await_answers(const struct load *load, const struct h3_client *c) {
    uint64_t end_ns = now_ns() + LAST_ANSWERS_S * NGTCP2_SECONDS;
    while (c->answered == 0 || c->answered < c->asked) {
        if (now_ns() > end_ns) {
            errno = ETIMEDOUT;
            die("no answer");
        }
        take_turn(load);
    }
}

static uint64_t open_all(struct load *load, int count) {
    uint64_t begun_ns = now_ns();
    for (load->count = 0; load->count < count; load->count++)
        open_client(load, &load->clients[load->count]);
    return begun_ns;
}

static void close_all(struct load *load) {
    for (int i = 0; i < load->count; i++)
        h3_client_close(&load->clients[i]);
}

static void run_requests(struct load *load, int connections, double seconds) {
    uint64_t begun_ns = open_all(load, connections), answered = 0, body_bytes = 0;
    while (now_ns() < begun_ns + (uint64_t)(seconds * 1e9))
        take_turn(load);
    load->requests = 1;
    for (struct h3_client *c = load->clients; c < load->clients + load->count; c++) {
        await_answers(load, c);
        answered += c->answered;
        body_bytes += c->body_bytes;
    }
    printf("{\"requests\": %lu, \"body_bytes\": %lu, \"seconds\": %.6f}\n", answered, body_bytes,
           (double)(now_ns() - begun_ns) / 1e9);
}

static void run_handshakes(struct load *load, int connections, double seconds) {
    uint64_t begun_ns = open_all(load, connections), count = (uint64_t)connections;
    while (now_ns() < begun_ns + (uint64_t)(seconds * 1e9)) {
        take_turn(load);
        for (struct h3_client *c = load->clients; c < load->clients + load->count; c++)
            if (c->answered > 0) {
                h3_client_close(c);
                open_client(load, c);
                count++;
            }
    }
    for (int i = 0; i < load->count; i++)
        await_answers(load, &load->clients[i]);
    printf("{\"handshakes\": %lu, \"seconds\": %.6f}\n", count, (double)(now_ns() - begun_ns) / 1e9);
}

/* Connects sequentially, which every proxy can handle. The clients keep acknowledging until their input ends. */
static void run_hold(struct load *load, int count) {
    while (load->count < count) {
        struct h3_client *c = &load->clients[load->count++];
        open_client(load, c);
        await_answers(load, c);
    }
    printf("{\"open\": %d}\n", count);
    fflush(stdout);
    set_nonblocking(STDIN_FILENO);
    for (char byte; read(STDIN_FILENO, &byte, 1) != 0;)
        take_turn(load);
}

int main(int argc, char **argv) {
    bool is_requests = argc == 8 && strcmp(argv[1], "requests") == 0;
    bool is_handshakes = argc == 7 && strcmp(argv[1], "handshakes") == 0;
    if (!is_requests && !is_handshakes && (argc != 6 || strcmp(argv[1], "hold") != 0)) {
        fprintf(stderr, "usage: h3_clients requests HOST PORT PATH CONNECTIONS STREAMS SECONDS\n"
                        "       h3_clients handshakes HOST PORT PATH CONNECTIONS SECONDS\n"
                        "       h3_clients hold HOST PORT PATH COUNT\n");
        return 2;
    }
    int connections = atoi(argv[5]);
    struct load load = {.to = address_of(argv[2], argv[3]),
                        .path = argv[4],
                        .clients = calloc((size_t)connections, sizeof *load.clients),
                        .streams = is_requests ? strtoul(argv[6], NULL, 10) : 1,
                        .requests = is_requests ? UINT64_MAX : 1,
                        .epoll = epoll_create1(EPOLL_CLOEXEC)};
    if (load.clients == NULL || load.epoll == -1)
        die("set-up");
    if (is_requests)
        run_requests(&load, connections, strtod(argv[7], NULL));
    else if (is_handshakes)
        run_handshakes(&load, connections, strtod(argv[6], NULL));
    else
        run_hold(&load, connections);
    close_all(&load);
    free(load.clients);
    return 0;
}
