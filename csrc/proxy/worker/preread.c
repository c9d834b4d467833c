/* SPDX-License-Identifier: Apache-2.0 */
/* The first bytes are inspected before the connection is added to epoll, because they have usually arrived by then; in
 * that case nothing has to be allocated. A connection that sends nothing in time, or something invalid, is closed. */
#include "proxy/worker/preread.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "http/client_hello.h"
#include "http/proxy_protocol.h"
#include "proxy/client/driver.h"
#include "proxy/records/events.h"
#include "proxy/routing/route.h"
#include "proxy/routing/trusted_proxy.h"
#include "proxy/thread/listener.h"
#include "proxy/thread/thread.h"
#include "zl/err.h"

#define PEEK_BYTES                                                                                                     \
    (ZL_CLIENT_HELLO_MAX > ZL_PROXY_PROTOCOL_MAX ? (size_t)ZL_CLIENT_HELLO_MAX : (size_t)ZL_PROXY_PROTOCOL_MAX)
static_assert(2 * PEEK_BYTES <= ZL_SCRATCH_BYTES, "peeked bytes, and a ClientHello joined from its records");

void zl_prereads_init(struct zl_thread *t) {
    zl_list_init(&t->prereads->all);
    zl_slab_init(&t->prereads->slab, sizeof(struct zl_preread));
    t->prereads->slab.memory = &t->shared->memory_limit.memory;
}

/* What to do after inspecting the first bytes. */
enum next_action {
    WAIT,  /* more bytes must arrive */
    AGAIN, /* inspect the bytes that follow */
    TO_CLIENT,
    TO_TCP,
    REFUSE,
};

struct verdict {
    enum next_action action;
    const struct zl_snapshot_route *route; /* TO_TCP */
    enum zl_reason reason;                 /* REFUSE */
    uint8_t alert;                         /* REFUSE: TLS alert for the client (RFC 8446 §6); 0: none */
};

static struct verdict refuse_connection(enum zl_reason reason, uint8_t alert) {
    return (struct verdict){.action = REFUSE, .reason = reason, .alert = alert};
}

static const struct zl_snapshot_listener *listener_of(const struct zl_thread *t, const struct zl_listener *listener) {
    if (t->routing == NULL || listener->index == ZL_LISTENER_NONE)
        return NULL; /* the listener was removed while the connection waited */
    return &t->routing->snapshot.listeners[listener->index];
}

static bool is_hello_needed(const struct zl_snapshot *s, const struct zl_snapshot_listener *l) {
    uint32_t hosts = l->host_exact_count + l->host_wildcard_count + l->host_any_count;
    if ((l->flags & ZL_LISTENER_TLS) == 0)
        return false;
    for (uint32_t i = 0; i < hosts; i++)
        if ((s->hosts[l->host_first + i].flags & ZL_HOST_PASSTHROUGH) != 0)
            return true;
    return false;
}

bool zl_preread_is_needed(const struct zl_snapshot *s, uint32_t listener) {
    const struct zl_snapshot_listener *l = &s->listeners[listener];
    return (l->flags & ZL_LISTENER_PROXY_IN) != 0 || is_hello_needed(s, l);
}

static struct zl_address address_of(const struct zl_proxy_peer *peer, uint8_t family) {
    struct zl_address address = {.port = peer->port, .family = family};
    memcpy(address.ip, peer->ip, sizeof address.ip);
    /* an IPv4-mapped address, converted as for the kernel's addresses */
    if (family == 6 && memcmp(peer->ip, "\0\0\0\0\0\0\0\0\0\0\xff\xff", 12) == 0) {
        address = (struct zl_address){.port = peer->port, .family = 4};
        memcpy(address.ip, peer->ip + 12, 4);
    }
    return address;
}

static struct verdict read_header(struct zl_thread *t, struct zl_preread *in, int fd, size_t there) {
    struct zl_proxy_protocol p;
    int bytes = zl_proxy_protocol_parse(&p, t->scratch, there);
    if (bytes == 0)
        return (struct verdict){.action = WAIT};
    /* the whole header is in the kernel's buffer, so recv returns as much as requested */
    if (bytes < 0 || p.is_datagram || recv(fd, t->scratch, (size_t)bytes, MSG_DONTWAIT) != bytes) {
        zl_count(&t->counters->proxy_errors, 1);
        return refuse_connection(ZL_REASON_BAD_REQUEST, 0);
    }
    zl_count(&t->counters->proxy_headers, 1);
    if (p.family != 0)
        in->origin = (struct zl_origin){address_of(&p.source, p.family), address_of(&p.destination, p.family)};
    in->has_header = true;
    return (struct verdict){.action = AGAIN};
}

static struct verdict read_hello(struct zl_thread *t, const struct zl_preread *in, size_t there) {
    enum { DECODE_ERROR = 50 };
    const struct zl_snapshot *s = &t->routing->snapshot;
    struct zl_client_hello hello;
    int bytes = zl_client_hello_parse(&hello, t->scratch, there, t->scratch + PEEK_BYTES);
    if (bytes == 0)
        return (struct verdict){.action = WAIT};
    if (bytes < 0) {
        zl_count(&t->counters->tls_failures, 1);
        return refuse_connection(ZL_REASON_CLIENT_TLS, DECODE_ERROR);
    }
    const struct zl_snapshot_host *host = zl_route_find_host(s, in->listener->index, hello.name);
    if (host == NULL || (host->flags & ZL_HOST_PASSTHROUGH) == 0)
        return (struct verdict){.action = TO_CLIENT}; /* TLS is terminated here; an unknown name is refused there */
    zl_count(&t->counters->tls_passed_through, 1);
    return (struct verdict){.action = TO_TCP, .route = &s->routes[host->route_first]};
}

/* Inspect the bytes that have arrived so far. */
static struct verdict inspect_once(struct zl_thread *t, struct zl_preread *in, int fd) {
    const struct zl_snapshot_listener *l = listener_of(t, in->listener);
    if (l == NULL)
        return refuse_connection(ZL_REASON_DRAINING, 0);
    const struct zl_snapshot *s = &t->routing->snapshot;
    if (in->has_header && !is_hello_needed(s, l))
        return l->kind == ZL_LISTENER_TCP ? (struct verdict){.action = TO_TCP, .route = &s->routes[l->route]}
                                          : (struct verdict){.action = TO_CLIENT};
    ssize_t there = recv(fd, t->scratch, PEEK_BYTES, MSG_PEEK | MSG_DONTWAIT);
    if (there == -1 && (errno == EAGAIN || errno == EINTR))
        return (struct verdict){.action = WAIT};
    if (there <= 0)
        return refuse_connection(ZL_REASON_CLIENT_GONE, 0);
    return in->has_header ? read_hello(t, in, (size_t)there) : read_header(t, in, fd, (size_t)there);
}

static struct verdict inspect_connection(struct zl_thread *t, struct zl_preread *in, int fd) {
    struct verdict verdict;
    do
        verdict = inspect_once(t, in, fd);
    while (verdict.action == AGAIN);
    return verdict;
}

/* Pass the connection on, or close it. `fd` is taken over, and must not be in epoll. */
static void dispatch_connection(struct zl_thread *t, const struct zl_preread *in, int fd, struct verdict verdict) {
    if (verdict.action == TO_CLIENT) {
        struct sockaddr_storage peer;
        zl_address_to_kernel(&in->origin.client, &peer);
        zl_client_accept(t, in->listener, fd, &peer);
    } else if (verdict.action == TO_TCP) {
        if (in->listener->switches_to_bbr) /* only clients of HTTP are checked for a loss */
            zl_socket_switch_to_bbr(fd);
        zl_tcp_accept(t, in->listener, fd, verdict.route, &in->origin);
    } else {
        const uint8_t record[7] = {21, 3, 1, 0, 2, 2, verdict.alert};
        if (verdict.alert != 0)
            send(fd, record, sizeof record, MSG_NOSIGNAL | MSG_DONTWAIT); /* best effort */
        zl_count(&t->counters->accepts, 1);
        zl_count(&t->counters->refused[verdict.reason], 1);
        close(fd);
    }
}

static void release_preread(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->prereads->slab, ZL_CONTAINER_OF(retired, struct zl_preread, conn.retired));
}

/* Remove the connection from epoll and from this module. Return its descriptor; the reference to the listener stays. */
static int detach_connection(struct zl_thread *t, struct zl_preread *in) {
    int fd = in->conn.watch.fd;
    zl_loop_unwatch(&t->loop, &in->conn.watch);
    in->is_closed = true;
    zl_conn_fini(&in->conn, &t->blocks);
    zl_list_remove(&in->node);
    t->client_count--;
    zl_count(&t->counters->open_connections, UINT64_MAX); /* minus 1 */
    atomic_fetch_sub_explicit(&t->shared->open_connections, 1, memory_order_relaxed);
    zl_loop_retire(&t->loop, &in->conn.retired, release_preread);
    return fd;
}

static void detach_and_dispatch(struct zl_thread *t, struct zl_preread *in, struct verdict verdict) {
    int fd = detach_connection(t, in);
    dispatch_connection(t, in, fd, verdict);
    zl_listener_unref(t, in->listener);
}

static void on_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct zl_thread *t = zl_thread_of(loop);
    struct zl_preread *in = ZL_CONTAINER_OF(watch, struct zl_preread, conn.watch);
    struct verdict verdict = inspect_connection(t, in, watch->fd);
    if (verdict.action != WAIT)
        detach_and_dispatch(t, in, verdict);
    else if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0)
        detach_and_dispatch(t, in,
                            refuse_connection(ZL_REASON_CLIENT_GONE, 0)); /* the missing bytes will never arrive */
}

/* The bytes are incomplete: wait for more in epoll. */
static void wait_for_more(struct zl_thread *t, const struct zl_preread *first, int fd) {
    uint32_t before = atomic_fetch_add_explicit(&t->shared->open_connections, 1, memory_order_relaxed);
    bool is_surplus = before >= t->shared->max_connections;
    struct zl_preread *in = is_surplus ? NULL : zl_slab_alloc(&t->prereads->slab);
    if (in == NULL) {
        zl_count(&t->counters->over_capacity, is_surplus);
        if (is_surplus)
            zl_thread_emit_shortage(t, ZL_EVENT_CONNECTION_LIMIT);
        atomic_fetch_sub_explicit(&t->shared->open_connections, 1, memory_order_relaxed);
        dispatch_connection(t, first, fd,
                            refuse_connection(is_surplus ? ZL_REASON_CONNECTION_LIMIT : ZL_REASON_INTERNAL, 0));
        return;
    }
    uint16_t generation = in->conn.watch.generation;
    *in = *first;
    in->conn.watch.generation = generation;
    zl_conn_init(&in->conn, ZL_ROLE_PREREAD);
    zl_list_push_back(&t->prereads->all, &in->node);
    in->listener->refs++;
    t->client_count++;
    zl_count(&t->counters->open_connections, 1);
    zl_timer_set(&t->loop.wheel, &in->conn.timer, t->loop.now_ns + ZL_CLIENT_HEAD_NS);
    if (zl_loop_watch(&t->loop, &in->conn.watch, fd, ZL_LOOP_EDGE, on_event) == ZL_OK)
        return;
    in->conn.watch.fd = fd;
    detach_and_dispatch(t, in, refuse_connection(ZL_REASON_INTERNAL, 0));
}

void zl_preread_accept(struct zl_thread *t, struct zl_listener *listener, int fd, const struct zl_origin *origin) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    bool is_header_expected = (s->listeners[listener->index].flags & ZL_LISTENER_PROXY_IN) != 0;
    struct zl_preread in = {.listener = listener, .origin = *origin, .has_header = !is_header_expected};
    if (is_header_expected && !zl_trusted_proxy_matches(s, listener->index, &origin->client)) {
        zl_count(&t->counters->proxy_errors, 1);
        dispatch_connection(t, &in, fd, refuse_connection(ZL_REASON_FORBIDDEN, 0));
        return;
    }
    struct verdict verdict = inspect_connection(t, &in, fd);
    if (verdict.action == WAIT)
        wait_for_more(t, &in, fd);
    else
        dispatch_connection(t, &in, fd, verdict);
}

void zl_preread_timer(struct zl_thread *t, struct zl_preread *in) {
    zl_count(&t->counters->client_timeouts, 1);
    detach_and_dispatch(t, in, refuse_connection(ZL_REASON_CLIENT_TIMEOUT, 0));
}

void zl_preread_close_all(struct zl_thread *t) {
    zl_list_each (node, &t->prereads->all)
        detach_and_dispatch(t, ZL_CONTAINER_OF(node, struct zl_preread, node),
                            refuse_connection(ZL_REASON_DRAINING, 0));
}
