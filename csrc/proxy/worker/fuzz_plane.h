/* SPDX-License-Identifier: Apache-2.0 */
/* For fuzz targets and tests: a data thread between a client and a backend. The caller runs its turns, and the input
 * determines what both sides send. An input is a list of records: kind, count, and `count` bytes. kind % 8 is:
 *
 *   0  send the bytes to the side under test
 *   1  send them to that side as an HTTP/2 frame: type, flags, stream, payload
 *   2  send the bytes to the other side
 *   3  send them to the other side as an HTTP/2 frame
 *   4  the other side closes its connection for writing
 *   5  send all but the first byte repeatedly to the side under test: as often as the square of the first byte
 *   6  the same to the other side
 *   7  the first byte says which sides stop reading, whether memory is short, and more (enum fuzz_deaf)
 *
 * After each record a turn runs, unless kind has the bit 8: then the thread reads the bytes of several records at once.
 * Invariant, checked at the end of each input: closing the connections frees everything that belonged to them. */
#ifndef ZL_PROXY_FUZZ_PLANE_H
#define ZL_PROXY_FUZZ_PLANE_H

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/fuzz.h"
#include "proxy/client/driver.h"
#include "proxy/client/h2_stream.h"
#include "proxy/exchange/read_ahead.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/formats/counters.h"
#include "proxy/formats/snapshot_builder.h"
#include "proxy/thread/listener.h"
#include "proxy/worker/data_thread.h"
#include "zl/err.h"

#define FUZZ_TURNS              3 /* after each record: towards the backend, back, and connections that became ready */
#define FUZZ_BACKENDS           8 /* open connections; further ones are closed immediately */
#define FUZZ_FRAME_MAX          300
#define FUZZ_MANY_BYTES         200000 /* accepted by a client's socket at once */
#define FUZZ_SPOOL_MEMORY_BYTES (UINT64_C(64) << 10)
#define FUZZ_SPOOL_DISK_BYTES   (UINT64_C(2) << 20)

enum fuzz_deaf {
    FUZZ_DEAF_CLIENT = 1,
    FUZZ_DEAF_BACKEND = 2,
    FUZZ_SHORT_OF_MEMORY = 4,
    FUZZ_FAR_CLIENT = 8, /* responses are read ahead without a delay */
    FUZZ_SLOW_DISK = 16, /* the jobs of spools wait */
    FUZZ_RUSH = 32,      /* each endpoint has two slots */
};

struct fuzz_plane {
    struct zl_shared shared;
    struct zl_reuse reuse[ZL_COUNTERS_ENDPOINT_SLOTS];
    struct zl_unanswered unanswered[ZL_COUNTERS_BACKEND_SLOTS];
    struct zl_tls_library tls;
    struct zl_thread thread;
    struct zl_listener listener;
    int listening_fd; /* of the backend */
    int backend_fds[FUZZ_BACKENDS];
    int backend_count;
    int client_fd;
    uint8_t deaf; /* enum fuzz_deaf */
};

static inline int fuzz_listen(struct zl_address *address) {
    struct sockaddr_storage name;
    socklen_t bytes = sizeof name;
    *address = (struct zl_address){.ip = {127, 0, 0, 1}, .family = 4};
    int fd = zl_socket_listen(address, false, false, 64);
    ZL_FUZZ_REQUIRE(fd != -1 && getsockname(fd, (struct sockaddr *)&name, &bytes) == 0);
    ZL_FUZZ_REQUIRE(zl_address_from_kernel(&name, address));
    return fd;
}

/* Return a routing with one backend, and three endpoints: the host "r" has one with HTTP rules, and for the host "a"
 * the backend is also the auth service. No listener is bound: fuzz_client passes clients to the thread. */
static inline struct zl_routing *fuzz_routing(struct fuzz_plane *p, uint16_t port, uint8_t upstream) {
    struct zl_snapshot_builder b = {.revision = 1};
    size_t bytes;
    zl_builder_backend(&b, port, 1, 0);
    uint32_t set = zl_builder_set(&b, ZL_LB_ROUND_ROBIN, 0, 1), plain = zl_builder_route(&b, "/", set);
    uint32_t guarded = zl_builder_route(&b, "/", set);
    zl_builder_host(&b, "a", guarded, 1);
    zl_builder_host(&b, "r", zl_builder_route(&b, "/", set), 1);
    zl_builder_host(&b, "", plain, 1);
    b.endpoints[guarded + 1].flags = zl_builder_rule(&b, ZL_RULE_RESPONSE_FIELD, 0, 0, "server", "Server: s\r\n");
    zl_builder_rule(&b, ZL_RULE_RESPONSE_DEFAULT, 0, 0, "x-a", "X-A: 1\r\n");
    zl_builder_rule(&b, ZL_RULE_REQUEST_FIELD, 0, 0, "x-user", "X-User: u\r\n");
    zl_builder_rule(&b, ZL_RULE_COMPRESS, 0, 0, "", "");
    zl_builder_rule(&b, ZL_RULE_REFUSE_AGENTS, 0, 403, "", "bot\n");
    zl_builder_rule(&b, ZL_RULE_REDIRECT, ZL_RULE_PREFIX, 308, "/go", "/to/*");
    zl_builder_rule(&b, ZL_RULE_RESPOND, 0, 200, "/text", "text");
    zl_builder_rule(&b, ZL_RULE_OPEN_PATH, 0, 0, "/o", "");
    zl_builder_rule(&b, ZL_RULE_LOGIN, 0, 401, "", "0123456789abcdef0123456789abcdef");
    zl_builder_rule(&b, ZL_RULE_END, 0, 0, "", "");
    b.endpoints[guarded].flags = zl_builder_rule(&b, ZL_RULE_REQUEST_FIELD, 0, 0, "x-user", "");
    zl_builder_rule(&b, ZL_RULE_CORS, ZL_RULE_CREDENTIALS, 0, "", "https://a\nhttps://b\nhttps://*.c\n");
    zl_builder_rule(&b, ZL_RULE_ERROR_PAGE, 0, 502, "", "<p>502");
    zl_builder_rule(&b, ZL_RULE_ERROR_PAGE, 0, 4, "", "<p>4xx");
    zl_builder_rule(&b, ZL_RULE_HIDE_COOKIES, 0, 0, "s", "");
    zl_builder_rule(&b, ZL_RULE_SIGNED_IN, 0, 0, "/.gate/",
                    "s\n0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef");
    zl_builder_rule(&b, ZL_RULE_PREFLIGHT, ZL_RULE_ANY_FIELD, 200, "", "Access-Control-Allow-Methods: GET\r\n");
    zl_builder_auth_rule(&b, plain, "/check", ">/in?rd=*\nX-User\nX-Mail\n");
    zl_builder_rule(&b, ZL_RULE_END, 0, 0, "", "");
    for (uint32_t i = plain; i <= guarded + 1; i++)
        b.endpoints[i].upstream = upstream;
    zl_builder_listener(&b, 80, 0, 2, 0, 1);
    uint8_t *block = zl_builder_finish(&b, &bytes);
    ZL_FUZZ_REQUIRE(zl_snapshot_check(block, bytes) == ZL_SNAPSHOT_GOOD);
    uint8_t *map = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    ZL_FUZZ_REQUIRE(map != MAP_FAILED);
    memcpy(map, block, bytes);
    free(block);
    return zl_routing_new(map, bytes, 1, 1, p->shared.counters, &p->tls, NULL);
}

static inline struct fuzz_plane *fuzz_plane_of(uint8_t upstream) {
    static const struct zl_http_limits LIMITS = ZL_HTTP_LIMITS_DEFAULT;
    static struct fuzz_plane *p;
    struct zl_address address;
    size_t bytes;
    if (p != NULL)
        return p;
    signal(SIGPIPE, SIG_IGN); /* as in worker.c: splice(2) has no MSG_NOSIGNAL */
    p = calloc(1, sizeof *p);
    int counters_fd = zl_counters_create(1);
    p->shared.counters = zl_counters_map(counters_fd, &bytes);
    close(counters_fd);
    p->shared.threads = 1;
    p->shared.max_connections = 1000;
    p->shared.limits = LIMITS;
    p->shared.progress_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    ZL_FUZZ_REQUIRE(zl_quota_init(&p->shared.quota) == ZL_OK && zl_tls_library_init(&p->tls) == ZL_OK);
    p->shared.tls = &p->tls;
    p->shared.reuse = p->reuse;
    p->shared.unanswered = p->unanswered;
    p->shared.rushes = zl_rush_table_new(0);
    p->shared.spool_store = zl_spool_store_new(FUZZ_SPOOL_MEMORY_BYTES, p->shared.counters, 0);
    zl_spool_store_set_file(p->shared.spool_store, memfd_create("spools", MFD_CLOEXEC), FUZZ_SPOOL_DISK_BYTES, 0);
    ZL_FUZZ_REQUIRE(zl_thread_init(&p->thread, &p->shared, 0) == ZL_OK);
    p->listening_fd = fuzz_listen(&address);
    p->thread.routing = fuzz_routing(p, address.port, upstream);
    p->thread.balance.snapshot = &p->thread.routing->snapshot;
    p->thread.balance.balance_tables = p->thread.routing->balance_tables.sets;
    p->thread.balance.cursors = p->thread.routing->cursors;
    p->listener = (struct zl_listener){.index = 0, .refs = 1, .kind = ZL_LISTENER_HTTP};
    return p;
}

static inline int fuzz_client(struct fuzz_plane *p) {
    struct sockaddr_storage peer = {.ss_family = AF_UNSPEC};
    int pair[2];
    ZL_FUZZ_REQUIRE(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) == 0);
    zl_client_accept(&p->thread, &p->listener, pair[0], &peer);
    return pair[1];
}

static inline void fuzz_close(int fd) { /* closes with a reset, which leaves no port in TIME_WAIT */
    const struct linger reset = {.l_onoff = 1};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
    close(fd);
}

static inline void fuzz_drain(int fd) {
    static char ignored[1 << 16];
    while (fd != -1 && read(fd, ignored, sizeof ignored) > 0)
        ;
}

static inline void fuzz_end_delay(struct zl_thread *t, struct zl_exchange *x) {
    if (x == NULL || x->response.ahead_at_ms == 0)
        return;
    x->response.ahead_at_ms = zl_read_ahead_now_ms(t);
    x->frontend->schedule(t, x);
}

static inline void fuzz_end_delays(struct zl_thread *t) {
    zl_list_each (node, &t->clients->all) {
        struct zl_client *c = ZL_CONTAINER_OF(node, struct zl_client, conn.retired.node);
        fuzz_end_delay(t, c->exchange);
        if (c->h2 != NULL)
            zl_list_each (each, &c->h2->streams)
                fuzz_end_delay(t, ZL_CONTAINER_OF(each, struct zl_h2_stream, node)->exchange);
    }
}

static inline void fuzz_set_rush(struct fuzz_plane *p, bool is_rush) {
    const struct zl_snapshot *s = &p->thread.routing->snapshot;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ENDPOINTS); i++) {
        struct zl_rush_endpoint *e = &p->shared.rushes->endpoints[s->endpoints[i].slot];
        e->key = s->endpoints[i].key;
        e->rush.stage = ZL_RUSH_CALM;
        if (is_rush)
            zl_rush_resume(&e->rush, (struct zl_rush_terms){2, 1, 5, 0}, p->thread.loop.now_ns);
        p->shared.rushes->is_watched[s->endpoints[i].slot] = is_rush;
    }
}

static inline void fuzz_turn(struct fuzz_plane *p) {
    for (int i = 0; i < FUZZ_TURNS; i++) {
        for (int fd; (fd = accept4(p->listening_fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC)) != -1;) {
            if (p->backend_count == FUZZ_BACKENDS)
                fuzz_close(fd);
            else
                p->backend_fds[p->backend_count++] = fd;
        }
        if ((p->deaf & FUZZ_SHORT_OF_MEMORY) != 0)
            p->thread.pressure = ZL_PRESSURE_SHRINK;
        if ((p->deaf & FUZZ_FAR_CLIENT) != 0)
            fuzz_end_delays(&p->thread);
        while ((p->deaf & FUZZ_SLOW_DISK) == 0 && zl_spool_store_work(p->shared.spool_store))
            ;
        zl_thread_turn(&p->thread, 0);
        if ((p->deaf & FUZZ_DEAF_CLIENT) == 0)
            fuzz_drain(p->client_fd);
        for (int b = 0; b < p->backend_count && (p->deaf & FUZZ_DEAF_BACKEND) == 0; b++)
            fuzz_drain(p->backend_fds[b]);
    }
}

static inline void fuzz_send(int fd, const uint8_t *bytes, size_t count) {
    /* fails if the other side has closed the connection */
    ssize_t sent = fd == -1 || count == 0 ? 0 : send(fd, bytes, count, MSG_NOSIGNAL);
    (void)sent;
}

/* Send all bytes while the other side reads. */
static inline void fuzz_send_whole(struct fuzz_plane *p, int fd, const uint8_t *bytes, size_t count) {
    for (size_t at = 0; at < count; fuzz_turn(p)) {
        ssize_t sent = send(fd, bytes + at, count - at, MSG_NOSIGNAL);
        ZL_FUZZ_REQUIRE(sent > 0 || errno == EAGAIN);
        at += sent > 0 ? (size_t)sent : 0;
    }
}

/* For nghttp2_data_provider: provide the rest of the body, whose length is the uint64_t at source->ptr. */
static inline ssize_t fuzz_read_body(nghttp2_session *session, int32_t id, uint8_t *buf, size_t length, uint32_t *flags,
                                     nghttp2_data_source *source, void *arg) {
    (void)session, (void)id, (void)arg;
    uint64_t *left = source->ptr;
    size_t count = length < *left ? length : (size_t)*left;
    memset(buf, 'x', count);
    *left -= count;
    *flags |= *left == 0 ? NGHTTP2_DATA_FLAG_EOF : 0;
    return (ssize_t)count;
}

/* Send an HTTP/2 frame. `in` has its type, flags, stream and payload. */
static inline void fuzz_send_frame(int fd, const uint8_t *in, size_t count) {
    uint8_t frame[9 + FUZZ_FRAME_MAX] = {0};
    if (count < 3)
        return;
    size_t length = count - 3 < FUZZ_FRAME_MAX ? count - 3 : FUZZ_FRAME_MAX;
    frame[1] = (uint8_t)(length >> 8);
    frame[2] = (uint8_t)length;
    frame[3] = in[0] % 12;
    frame[4] = in[1];
    frame[8] = in[2];
    memcpy(frame + 9, in + 3, length);
    fuzz_send(fd, frame, 9 + length);
}

/* Send a part of `in` repeatedly, as far as the socket accepts it. The first byte gives the number of repetitions. */
static inline void fuzz_send_often(int fd, const uint8_t *in, size_t count) {
    static uint8_t many[FUZZ_MANY_BYTES];
    size_t part = count < 2 ? 0 : count - 1, bytes = 0;
    for (size_t times = part == 0 ? 0 : (size_t)in[0] * in[0]; times > 0 && bytes + part <= sizeof many; times--) {
        memcpy(many + bytes, in + 1, part);
        bytes += part;
    }
    fuzz_send(fd, many, bytes);
}

static inline int fuzz_backend(const struct fuzz_plane *p) {
    return p->backend_count == 0 ? -1 : p->backend_fds[p->backend_count - 1];
}

static inline void fuzz_play(struct fuzz_plane *p, const uint8_t *in, size_t in_len, bool tests_backend) {
    while (in_len >= 2) {
        uint8_t kind = in[0] % 8;
        size_t count = in[1] < in_len - 2 ? in[1] : in_len - 2;
        bool is_backend = (kind < 2 || kind == 5) == tests_backend;
        int fd = is_backend ? fuzz_backend(p) : p->client_fd;
        if (kind == 0 || kind == 2)
            fuzz_send(fd, in + 2, count);
        else if (kind == 1 || kind == 3)
            fuzz_send_frame(fd, in + 2, count);
        else if (kind == 4 && fd != -1)
            shutdown(fd, SHUT_WR);
        else if (kind == 5 || kind == 6)
            fuzz_send_often(fd, in + 2, count);
        else if (kind == 7 && count > 0)
            p->deaf = in[2];
        if (kind == 7)
            fuzz_set_rush(p, (p->deaf & FUZZ_RUSH) != 0);
        if ((in[0] & 8) == 0)
            fuzz_turn(p);
        in += 2 + count;
        in_len -= 2 + count;
    }
}

/* Close all connections, and check that nothing is left of them. */
static inline void fuzz_end(struct fuzz_plane *p, const int *clients, int client_count) {
    struct zl_thread *t = &p->thread;
    p->deaf = 0;
    t->pressure = ZL_PRESSURE_NONE;
    for (int b = 0; b < p->backend_count; b++)
        fuzz_close(p->backend_fds[b]);
    p->backend_count = 0;
    p->client_fd = -1;
    for (int c = 0; c < client_count; c++)
        close(clients[c]);
    fuzz_turn(p);
    zl_thread_clients_close_all(t);
    zl_backend_h2s_close_all(t);
    zl_thread_exchanges_close_idle(t);
    fuzz_turn(p);
    for (int b = 0; b < p->backend_count; b++)
        fuzz_close(p->backend_fds[b]);
    p->backend_count = 0;
    ZL_FUZZ_REQUIRE(t->clients->slab.in_use == 0 && t->exchanges->slab.in_use == 0 &&
                    t->exchanges->backend_conn_slab.in_use == 0);
    ZL_FUZZ_REQUIRE(t->clients->h2_slab.in_use == 0 && t->clients->h2_stream_slab.in_use == 0);
    ZL_FUZZ_REQUIRE(t->exchanges->h2s.conn_slab.in_use == 0 && t->exchanges->h2s.stream_slab.in_use == 0);
    fuzz_set_rush(p, false);
    for (uint32_t i = 0; i < zl_snapshot_count(&t->routing->snapshot, ZL_SECTION_ENDPOINTS); i++) {
        uint32_t slot = t->routing->snapshot.endpoints[i].slot;
        ZL_FUZZ_REQUIRE(!p->shared.reuse[slot].is_risked);
        p->shared.reuse[slot] = (struct zl_reuse){0};
    }
    ZL_FUZZ_REQUIRE(t->exchanges->rush.tickets.in_use == 0 && t->exchanges->read_ahead_slab.in_use == 0);
    ZL_FUZZ_REQUIRE(t->spools->slab.in_use == 0 && atomic_load(&p->shared.spool_store->memory_bytes) == 0);
    ZL_FUZZ_REQUIRE(atomic_load(&t->counters->buffer_bytes) == 0 && atomic_load(&t->counters->buffer_disk_bytes) == 0);
    struct zl_counters_backend *backend = zl_counters_backend_at(p->shared.counters, 0);
    ZL_FUZZ_REQUIRE(atomic_load(&backend->open) == 0 && atomic_load(&backend->connections) == 0);
    ZL_FUZZ_REQUIRE(atomic_load(&p->shared.open_connections) == 0 && atomic_load(&p->shared.h2_grown_bytes) == 0);
}

#endif
