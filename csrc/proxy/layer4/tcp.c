/* SPDX-License-Identifier: Apache-2.0 */
/* Passes connections on unchanged. Another backend is tried while no byte has passed: if connecting fails or takes too
 * long, and if the backend resets the connection at once. Half-closed connections work in both directions. If one side
 * breaks, the other gets a reset instead of a regular end, so that nobody takes half of a file for a complete one. One
 * deadline covers both directions: no byte passed. Without an idle limit, keepalive probes find dead peers. */
#include "proxy/layer4/tcp.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "http/proxy_protocol.h"
#include "proxy/exchange/backend_conn.h"
#include "proxy/layer4/source.h"
#include "proxy/layer4/tcp_wait_queue.h"
#include "proxy/records/events.h"
#include "proxy/routing/affinity.h"
#include "proxy/routing/ejection.h"
#include "proxy/thread/listener.h"
#include "proxy/thread/thread.h"
#include "zl/err.h"

/* Keepalive is switched on after the first silence of this length, so that short connections cost no system calls. */
#define QUIET_MS 30000u

void zl_thread_tcp_init(struct zl_thread *t) {
    struct zl_thread_tcp *all = t->tcp;
    zl_list_init(&all->all);
    zl_list_init(&all->ready);
    zl_list_init(&all->held);
    zl_slab_init(&all->slab, sizeof(struct zl_tcp));
    all->slab.memory = &t->shared->memory_limit.memory;
}

void zl_thread_tcp_run_ready(struct zl_thread *t) {
    struct zl_list now;
    zl_list_take_all(&t->tcp->ready, &now);
    for (struct zl_list *node; (node = zl_list_pop_front(&now)) != NULL;)
        zl_tcp_run(t, ZL_CONTAINER_OF(node, struct zl_tcp, ready));
}

static struct zl_counters_backend *backend_of(struct zl_thread *t, const struct zl_tcp *l) {
    return zl_counters_backend_at(t->shared->counters, l->slot);
}

static void release_tcp(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->tcp->slab, ZL_CONTAINER_OF(retired, struct zl_tcp, client.retired));
}

static void enter_tcp_backend(struct zl_thread *t, struct zl_tcp *l, const struct zl_snapshot_backend *backend) {
    l->slot = backend->slot;
    l->backend_counters = zl_counters_upstream_of(t->shared->counters, t->block, backend->slot, backend->key);
    zl_thread_wake_backend(t, l->session.endpoint_key, backend, zl_thread_count_backend_request(t, l->slot));
    atomic_fetch_add_explicit(&backend_of(t, l)->requests, 1, memory_order_relaxed);
    zl_count(&l->backend_counters->requests, 1);
}

static void leave_tcp_backend(struct zl_thread *t, struct zl_tcp *l) {
    if (l->backend_counters == NULL)
        return;
    zl_thread_uncount_backend_request(t, l->slot);
    l->backend_counters = NULL;
}

static void close_tcp_backend(struct zl_thread *t, struct zl_tcp *l) {
    if (l->backend.watch.fd == -1)
        return;
    zl_conn_fini(&l->backend, &t->blocks);
    zl_count(&t->counters->upstream_open, UINT64_MAX);
    zl_thread_uncount_backend_connection(t, l->slot);
}

static void close_tcp(struct zl_thread *t, struct zl_tcp *l) {
    if (l->state == ZL_TCP_CLOSED)
        return;
    if (l->state == ZL_TCP_HELD)
        zl_tcp_dequeue(t, l);
    l->state = ZL_TCP_CLOSED;
    zl_session_end(t, &l->session, &l->origin.client, (enum zl_reason)l->reason);
    close_tcp_backend(t, l);
    leave_tcp_backend(t, l);
    zl_splice_fini(&l->up, t->pipes);
    zl_splice_fini(&l->down, t->pipes);
    zl_conn_fini(&l->client, &t->blocks);
    zl_list_remove(&l->node);
    zl_list_remove(&l->ready);
    zl_listener_unref(t, l->listener);
    if (l->is_client_counted)
        zl_quota_release(&t->shared->quota.clients[l->endpoint_slot]);
    t->client_count--;
    zl_count(&l->counters->open, UINT64_MAX);
    zl_count(&l->counters->protocols[ZL_PROTOCOL_TCP], 1);
    zl_count(&t->counters->tcp_open, UINT64_MAX);
    zl_count(&t->counters->open_connections, UINT64_MAX);
    atomic_fetch_sub_explicit(&t->shared->open_connections, 1, memory_order_relaxed);
    zl_loop_retire(&t->loop, &l->client.retired, release_tcp);
}

void zl_tcp_reset(struct zl_thread *t, struct zl_tcp *l, enum zl_reason reason) {
    if (l->state == ZL_TCP_CLOSED)
        return;
    zl_count(&l->counters->failures[reason], 1);
    l->reason = (uint8_t)reason;
    zl_socket_reset_on_close(l->client.watch.fd);
    if (l->backend.watch.fd != -1)
        zl_socket_reset_on_close(l->backend.watch.fd);
    close_tcp(t, l);
}

uint32_t zl_tcp_find_set(const struct zl_thread *t, const struct zl_tcp *l) {
    return l->epoch == t->epoch ? l->set : zl_routing_find_set(t->routing, l->endpoint_slot);
}

/* The current backend has failed: try another one, or give up. */
static void retry_or_reset(struct zl_thread *t, struct zl_tcp *l, enum zl_reason reason) {
    close_tcp_backend(t, l);
    if (zl_ejection_record_failure(t->shared->counters, &t->routing->snapshot, zl_tcp_find_set(t, l), l->slot,
                                   ZL_FAULT_UNREACHABLE, reason, t->loop.now_ns)) {
        zl_count(&l->backend_counters->ejections, 1);
        zl_count(&l->counters->ejections, 1);
        zl_thread_emit_ejected(t, l->session.endpoint_key, l->session.backend_key, l->slot, reason);
    }
    zl_count(&l->backend_counters->failures[reason], 1);
    leave_tcp_backend(t, l);
    zl_count(&l->counters->connect_errors, reason != ZL_REASON_BACKEND_CLOSED);
    zl_count(&l->counters->timeouts, reason == ZL_REASON_CONNECT_TIMEOUT);
    uint32_t set = zl_tcp_find_set(t, l);
    if (l->retries_left == 0 || set == ZL_ROUTING_NONE || t->routing->snapshot.sets[set].member_count < 2) {
        zl_tcp_reset(t, l, reason);
        return;
    }
    l->retries_left--;
    zl_count(&l->counters->retries, 1);
    zl_tcp_launch(t, l);
}

static void renew_tcp_deadline(struct zl_thread *t, struct zl_tcp *l) {
    uint32_t idle_ms = l->idle_ms == ZL_IDLE_UNLIMITED_MS ? QUIET_MS : l->idle_ms;
    if (!l->is_kept_alive)
        zl_timer_set(&t->loop.wheel, &l->client.timer, t->loop.now_ns + idle_ms * ZL_NS_PER_MS);
}

/* A dead backend is found after 2 minutes. A client gets 10: it may be a phone or a laptop that changes networks. */
static void start_keepalive(struct zl_tcp *l) {
    zl_socket_keep_alive(l->backend.watch.fd, 60, 10, 6);
    zl_socket_keep_alive(l->client.watch.fd, 300, 30, 10);
    l->is_kept_alive = true;
}

/* Send what is pending. Returns false if the connection is broken. */
static bool flush_tcp_conn(struct zl_thread *t, struct zl_tcp *l, struct zl_conn *conn) {
    uint32_t before = conn->out.len;
    if (before == 0)
        return true;
    if (zl_conn_flush(conn, &t->blocks) != ZL_OK)
        return false;
    if (conn->out.len < before)
        renew_tcp_deadline(t, l);
    return true;
}

void zl_tcp_run(struct zl_thread *t, struct zl_tcp *l) {
    if (l->state != ZL_TCP_OPEN)
        return;
    if (!flush_tcp_conn(t, l, &l->client) || !flush_tcp_conn(t, l, &l->backend)) {
        zl_tcp_reset(t, l, ZL_REASON_CLIENT_GONE);
        return;
    }
    uint64_t up = 0, down = 0;
    enum zl_splice_state sent = zl_splice_run(t, &l->up, &l->client, &l->backend, &up);
    enum zl_splice_state received = zl_splice_run(t, &l->down, &l->backend, &l->client, &down);
    zl_count(&l->counters->bytes_in, up);
    zl_count(&l->counters->bytes_out, down);
    zl_count(&l->backend_counters->bytes_in, up);
    zl_count(&l->backend_counters->bytes_out, down);
    zl_session_add_bytes(t, &l->session, up, down);
    if (up + down > 0) {
        l->has_moved = true;
        renew_tcp_deadline(t, l);
    }
    if (sent == ZL_SPLICE_BROKEN || received == ZL_SPLICE_BROKEN)
        zl_tcp_reset(t, l, received == ZL_SPLICE_BROKEN ? ZL_REASON_BACKEND_CLOSED : ZL_REASON_CLIENT_GONE);
    else if (sent == ZL_SPLICE_DONE && received == ZL_SPLICE_DONE)
        close_tcp(t, l);
    else if ((sent == ZL_SPLICE_MORE || received == ZL_SPLICE_MORE) && zl_list_is_empty(&l->ready))
        zl_list_push_back(&t->tcp->ready, &l->ready);
}

static void on_tcp_connected(struct zl_thread *t, struct zl_tcp *l) {
    int error = 0;
    socklen_t error_bytes = sizeof error;
    if (getsockopt(l->backend.watch.fd, SOL_SOCKET, SO_ERROR, &error, &error_bytes) == -1 || error != 0) {
        retry_or_reset(t, l, ZL_REASON_CONNECT_FAILED);
        return;
    }
    if (!l->backend.is_writable)
        return;
    uint64_t took_us = (t->loop.now_ns - l->connect_ns) / 1000;
    zl_timer_clear(&l->backend.timer);
    if (zl_ejection_record_success(backend_of(t, l), took_us, t->loop.now_ns))
        zl_thread_emit_returned(t, l->session.endpoint_key, l->session.backend_key);
    zl_session_note_connected(t, &l->session);
    zl_count(&t->counters->connect_sum_us, took_us);
    zl_count(&t->counters->connect[zl_latency_bucket(took_us)], 1);
    zl_count(&l->backend_counters->connects, 1);
    zl_count(&l->backend_counters->connect_sum_us, took_us);
    l->state = ZL_TCP_OPEN;
    renew_tcp_deadline(t, l);
    if (l->proxy_version != 0) {
        uint8_t header[ZL_PROXY_PROTOCOL_OUT];
        size_t bytes = zl_origin_write_header(&l->origin, l->client.watch.fd, l->proxy_version, header);
        if (zl_conn_send(&l->backend, &t->blocks, header, bytes, NULL) != ZL_OK) {
            retry_or_reset(t, l, ZL_REASON_BACKEND_CLOSED);
            return;
        }
    }
    zl_tcp_run(t, l);
}

static void on_tcp_backend_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct zl_thread *t = zl_thread_of(loop);
    struct zl_tcp *l = ZL_CONTAINER_OF(watch, struct zl_tcp, backend.watch);
    zl_conn_note_events(&l->backend, events);
    if (l->state == ZL_TCP_CONNECTING) {
        on_tcp_connected(t, l);
    } else if ((events & EPOLLERR) != 0 && !l->has_moved && !l->is_kept_alive && l->state == ZL_TCP_OPEN) {
        l->state = ZL_TCP_CONNECTING;
        retry_or_reset(t, l, ZL_REASON_BACKEND_CLOSED);
    } else {
        zl_tcp_run(t, l);
    }
}

static void on_tcp_client_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct zl_thread *t = zl_thread_of(loop);
    struct zl_tcp *l = ZL_CONTAINER_OF(watch, struct zl_tcp, client.watch);
    zl_conn_note_events(&l->client, events);
    if (l->state == ZL_TCP_OPEN)
        zl_tcp_run(t, l);
    /* A reset after the client's regular end: no read would report it. */
    if ((events & EPOLLERR) != 0 || ((events & EPOLLHUP) != 0 && l->state != ZL_TCP_OPEN))
        zl_tcp_reset(t, l, ZL_REASON_CLIENT_GONE);
}

void zl_tcp_launch(struct zl_thread *t, struct zl_tcp *l) {
    uint32_t set = zl_tcp_find_set(t, l);
    t->balance.now_ns = t->loop.now_ns;
    struct zl_balance_request request = {.set = set,
                                         .hash = zl_affinity_of_address(&l->origin.client),
                                         .tried = &l->slot,
                                         .tried_count = l->slot != ZL_BALANCE_NONE};
    uint32_t index =
        set == ZL_ROUTING_NONE || zl_tcp_is_held(t, l) ? ZL_BALANCE_NONE : zl_balance_pick(&t->balance, &request);
    if (index == ZL_BALANCE_NONE || index == ZL_BALANCE_FULL) {
        enum zl_reason why = index == ZL_BALANCE_NONE ? zl_tcp_enqueue(t, l) : ZL_REASON_CIRCUIT;
        if (why != ZL_REASON_NONE)
            zl_tcp_reset(t, l, why);
        return;
    }
    const struct zl_snapshot_backend *backend = &t->routing->snapshot.backends[index];
    const struct zl_snapshot_endpoint *endpoint = zl_routing_find_endpoint(t->routing, l->endpoint_slot);
    l->proxy_version = zl_snapshot_protocol_of(&t->routing->snapshot, endpoint, backend).proxy_out;
    enter_tcp_backend(t, l, backend);
    zl_session_note_backend(t, &l->session, backend);
    struct zl_address address = zl_snapshot_backend_address(backend);
    struct zl_source source = {0};
    if (l->listener->is_public && l->proxy_version == 0) /* else the header names the client, and the node is trusted */
        source = zl_source_of_public_client(&t->routing->names, backend, &l->origin.client);
    int fd = zl_backend_conn_open_socket(t, &address, source);
    if (fd == -1) {
        if (zl_socket_is_resource_error(errno)) /* a shortage of this node, not a failure of the backend */
            zl_tcp_reset(t, l, ZL_REASON_DESCRIPTORS);
        else
            retry_or_reset(t, l, ZL_REASON_CONNECT_FAILED);
        return;
    }
    zl_conn_init(&l->backend, ZL_ROLE_TCP_BACKEND);
    zl_count(&t->counters->upstream_connects, 1);
    if (zl_loop_add(&t->loop, &l->backend.watch, fd, ZL_LOOP_EDGE, on_tcp_backend_event) != ZL_OK) {
        zl_tcp_reset(t, l, ZL_REASON_INTERNAL);
        return;
    }
    zl_count(&t->counters->upstream_open, 1);
    zl_thread_count_backend_connection(t, l->slot, backend->key);
    l->state = ZL_TCP_CONNECTING;
    l->connect_ns = t->loop.now_ns;
    zl_timer_set(&t->loop.wheel, &l->backend.timer, t->loop.now_ns + l->connect_ms * ZL_NS_PER_MS);
}

/* Check what the endpoint allows its clients. Returns ZL_REASON_NONE, or why this client may not connect. */
static enum zl_reason check_client_limits(struct zl_thread *t, const struct zl_snapshot_endpoint *endpoint,
                                          const struct zl_address *client, bool *is_counted) {
    struct zl_quota *quota = &t->shared->quota;
    *is_counted = false;
    if (endpoint->rate_milli != 0 &&
        !zl_quota_take_rate(quota, endpoint, zl_affinity_of_address(client), t->loop.now_ns))
        return ZL_REASON_RATE_LIMITED;
    return zl_quota_admit_client(quota, endpoint, is_counted) ? ZL_REASON_NONE : ZL_REASON_CONNECTION_LIMIT;
}

/* Reject a client that is over its limits, without allocating anything. */
static void reject_client(struct zl_thread *t, const struct zl_snapshot_endpoint *endpoint,
                          const struct zl_address *client, int fd, enum zl_reason reason) {
    struct zl_session session;
    struct zl_counters_endpoint *counters =
        zl_counters_endpoint_of(t->shared->counters, t->block, endpoint->slot, endpoint->key);
    zl_count(&counters->failures[reason], 1);
    zl_session_begin(t, &session, endpoint, ZL_PROTOCOL_TCP);
    zl_session_end(t, &session, client, reason);
    zl_socket_reset_on_close(fd);
    close(fd);
}

static void apply_tcp_route(struct zl_thread *t, struct zl_tcp *l, const struct zl_snapshot_route *route) {
    const struct zl_snapshot_endpoint *endpoint = &t->routing->snapshot.endpoints[route->endpoint];
    l->set = route->set;
    l->epoch = t->epoch;
    l->endpoint_slot = endpoint->slot;
    l->counters = zl_counters_endpoint_of(t->shared->counters, t->block, endpoint->slot, endpoint->key);
    l->connect_ms = route->connect_ms;
    l->idle_ms = route->idle_ms;
    l->retries_left = (uint8_t)route->retries;
    zl_count(&l->counters->open, 1);
    zl_session_begin(t, &l->session, endpoint, ZL_PROTOCOL_TCP);
}

void zl_tcp_accept(struct zl_thread *t, struct zl_listener *listener, int fd, const struct zl_snapshot_route *route,
                   const struct zl_origin *origin) {
    const struct zl_snapshot_endpoint *endpoint = &t->routing->snapshot.endpoints[route->endpoint];
    bool is_counted;
    zl_count(&t->counters->accepts, 1);
    enum zl_reason over = check_client_limits(t, endpoint, &origin->client, &is_counted);
    if (over != ZL_REASON_NONE) {
        reject_client(t, endpoint, &origin->client, fd, over);
        return;
    }
    uint32_t before = atomic_fetch_add_explicit(&t->shared->open_connections, 1, memory_order_relaxed);
    bool is_surplus = before >= t->shared->max_connections;
    zl_count(&t->counters->over_capacity, is_surplus);
    zl_count(&t->counters->refused[ZL_REASON_CONNECTION_LIMIT], is_surplus);
    if (is_surplus)
        zl_thread_emit_shortage(t, ZL_EVENT_CONNECTION_LIMIT);
    struct zl_tcp *l = is_surplus ? NULL : zl_slab_alloc(&t->tcp->slab);
    if (l == NULL) {
        atomic_fetch_sub_explicit(&t->shared->open_connections, 1, memory_order_relaxed);
        if (is_counted)
            zl_quota_release(&t->shared->quota.clients[endpoint->slot]);
        close(fd);
        return;
    }
    uint16_t client_generation = l->client.watch.generation, backend_generation = l->backend.watch.generation;
    *l = (struct zl_tcp){.listener = listener,
                         .state = ZL_TCP_CONNECTING,
                         .slot = ZL_BALANCE_NONE,
                         .origin = *origin,
                         .is_client_counted = is_counted};
    l->client.watch.generation = client_generation;
    l->backend.watch.generation = backend_generation;
    zl_conn_init(&l->client, ZL_ROLE_TCP_CLIENT);
    zl_conn_init(&l->backend, ZL_ROLE_TCP_BACKEND);
    zl_list_init(&l->ready);
    zl_list_push_back(&t->tcp->all, &l->node);
    listener->refs++;
    t->client_count++;
    zl_count(&t->counters->open_connections, 1);
    zl_count(&t->counters->tcp_connections, 1);
    zl_count(&t->counters->tcp_open, 1);
    apply_tcp_route(t, l, route);
    if (zl_loop_add(&t->loop, &l->client.watch, fd, ZL_LOOP_EDGE, on_tcp_client_event) != ZL_OK) {
        zl_count(&l->counters->failures[ZL_REASON_INTERNAL], 1);
        l->reason = ZL_REASON_INTERNAL;
        close_tcp(t, l);
        return;
    }
    l->client.is_writable = true;
    zl_tcp_launch(t, l);
}

void zl_tcp_time_out(struct zl_thread *t, struct zl_tcp *l) {
    if (l->state == ZL_TCP_HELD) {
        zl_tcp_reset(t, l, ZL_REASON_HOLD_TIMEOUT);
        return;
    }
    bool is_client = zl_conn_has_unsent(&l->client) || l->down.bytes > 0;
    zl_count(&l->counters->timeouts, 1);
    zl_tcp_reset(t, l, is_client ? ZL_REASON_CLIENT_TIMEOUT : ZL_REASON_BACKEND_IDLE);
}

void zl_tcp_on_client_timeout(struct zl_thread *t, struct zl_tcp *l) {
    if (l->state == ZL_TCP_OPEN && l->idle_ms == ZL_IDLE_UNLIMITED_MS)
        start_keepalive(l);
    else if (l->state == ZL_TCP_OPEN &&
             zl_socket_has_either_acked_more(l->client.watch.fd, l->backend.watch.fd, &l->acknowledged))
        renew_tcp_deadline(t, l);
    else
        zl_tcp_time_out(t, l);
}

void zl_tcp_on_backend_timeout(struct zl_thread *t, struct zl_tcp *l) {
    if (l->state == ZL_TCP_CONNECTING)
        retry_or_reset(t, l, ZL_REASON_CONNECT_TIMEOUT);
}

void zl_tcp_close_all(struct zl_thread *t) {
    zl_list_each (node, &t->tcp->all)
        zl_tcp_reset(t, ZL_CONTAINER_OF(node, struct zl_tcp, node), ZL_REASON_DRAINING);
}
