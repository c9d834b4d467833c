/* SPDX-License-Identifier: Apache-2.0 */
/* Makes, encrypts and closes connections to backends. What follows for a request is returned as a verdict; exchange.c
 * carries it out. */
#include "proxy/exchange/backend_conn.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "proxy/exchange/failure.h"
#include "proxy/exchange/reuse.h"
#include "proxy/exchange/state.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "proxy/records/events.h"
#include "zl/err.h"

#define CONNECT_DEFAULT_MS 5000u /* of `timeouts.connect` */

void zl_backend_conn_count_pending(struct zl_thread *t, uint32_t slot, bool begins) {
    uint64_t change = begins ? 1 : UINT64_MAX; /* UINT64_MAX subtracts one, by wrapping around */
    zl_count(&zl_counters_upstream_at(t->shared->counters, t->block, slot)->pending, change);
    atomic_fetch_add_explicit(&zl_counters_backend_at(t->shared->counters, slot)->pending, change,
                              memory_order_relaxed);
}

/* The connection was made or has failed: it is no longer pending. */
static void end_pending(struct zl_thread *t, struct zl_backend_conn *bc) {
    if (bc->is_pending)
        zl_backend_conn_count_pending(t, bc->slot, false);
    bc->is_pending = false;
}

/* Names come from deployment files, so collisions are no attack. */
uint64_t zl_backend_conn_hash_tls(const struct zl_thread *t, const struct zl_snapshot_protocol *d) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    uint64_t hash = UINT64_C(0xcbf29ce484222325) ^ (d->flags & ZL_ENDPOINT_TLS_INSECURE);
    if (d->authority != ZL_SNAPSHOT_NONE)
        hash ^= s->authorities[d->authority].key;
    for (uint32_t i = 0; i < d->tls_name_bytes; i++)
        hash = (hash ^ s->strings[d->tls_name_offset + i]) * UINT64_C(0x100000001b3); /* FNV-1a */
    return hash | 1;
}

/* Prepare TLS on a new connection. Returns false if the certificate authority that the backend's revision asks for is
 * missing, or memory ran out. */
static bool add_tls(struct zl_thread *t, struct zl_backend_conn *bc, const struct zl_snapshot_protocol *d,
                    const struct zl_address *address) {
    const struct zl_certificates *certificates = &t->routing->certificates;
    const struct zl_tls_authority *authority =
        d->authority != ZL_SNAPSHOT_NONE ? certificates->authorities[d->authority] : NULL;
    bool is_verified = (d->flags & ZL_ENDPOINT_TLS_INSECURE) == 0;
    char text[ZL_ADDRESS_TEXT_BYTES];
    struct zl_str name = zl_snapshot_str(&t->routing->snapshot, d->tls_name_offset, d->tls_name_bytes);
    if (name.len == 0)
        name = zl_str_of(text, zl_address_text(address, text));
    if (is_verified && authority == NULL)
        return false;
    bc->conn.tls = zl_tls_client(&t->tls, name, is_verified ? authority : NULL);
    return bc->conn.tls != NULL;
}

/* Continue the TLS handshake. Returns ZL_NEXT_CONTINUE when it is complete. */
static struct zl_verdict continue_handshake(struct zl_thread *t, struct zl_backend_conn *bc) {
    int result = zl_conn_flush(&bc->conn, &t->blocks);
    if (result == ZL_OK)
        result = zl_conn_handshake(&bc->conn, &t->blocks);
    if (result == ZL_EAGAIN)
        return zl_verdict(ZL_NEXT_WAIT, 0);
    zl_count(result == ZL_OK ? &t->counters->upstream_tls_handshakes : &t->counters->upstream_tls_failures, 1);
    if (result != ZL_OK)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_TLS);
    zl_count(&t->counters->upstream_tls_resumptions, bc->conn.tls->is_resumed);
    zl_count(&bc->exchange->backend.counters->tls_handshakes, 1);
    zl_count(&bc->exchange->backend.counters->tls_resumptions, bc->conn.tls->is_resumed);
    return zl_verdict(ZL_NEXT_CONTINUE, 0);
}

/* Check whether the connection is up. A stream is woken when its HTTP/2 connection is up or has failed. */
static struct zl_verdict finish_connecting(struct zl_thread *t, struct zl_backend_conn *bc) {
    int error = 0;
    socklen_t error_bytes = sizeof error;
    if (bc->is_stream)
        return bc->conn.is_at_end ? zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CONNECT)
                                  : zl_verdict(ZL_NEXT_CONTINUE, 0);
    if (getsockopt(bc->conn.watch.fd, SOL_SOCKET, SO_ERROR, &error, &error_bytes) == -1 || error != 0)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CONNECT);
    if (bc->conn.tls != NULL)
        return continue_handshake(t, bc);
    return zl_verdict(bc->conn.is_writable ? ZL_NEXT_CONTINUE : ZL_NEXT_WAIT, 0);
}

/* Record how long connecting took. */
static void record_connected(struct zl_thread *t, struct zl_exchange *x) {
    x->record.connected_us = zl_exchange_elapsed_us(t, x);
    uint64_t us = x->record.connected_us - x->record.chosen_us;
    zl_count(&x->backend.counters->connects, 1);
    zl_count(&x->backend.counters->connect_sum_us, us);
    zl_count(&t->counters->connect_sum_us, us);
    zl_count(&t->counters->connect[zl_latency_bucket(us)], 1);
}

struct zl_verdict zl_backend_conn_advance(struct zl_thread *t, struct zl_backend_conn *bc) {
    struct zl_verdict verdict = finish_connecting(t, bc);
    if (verdict.next != ZL_NEXT_CONTINUE)
        return verdict;
    bc->state = ZL_BACKEND_CONN_ACTIVE;
    end_pending(t, bc);
    record_connected(t, bc->exchange);
    return verdict;
}

void zl_backend_conn_close_idle(struct zl_thread *t, struct zl_backend_conn *bc) {
    if (bc->owner == NULL || !bc->has_login) {
        zl_backend_conn_close(t, bc);
        return;
    }
    zl_list_remove(&bc->idle);
    zl_list_push_back(&t->exchanges->lost_logins, &bc->idle);
}

void zl_backend_conn_check_idle(struct zl_thread *t, struct zl_backend_conn *bc) {
    if (!bc->conn.is_readable || zl_conn_is_quiet(&bc->conn, &t->blocks))
        return;
    zl_count(&t->counters->stale_pooled, 1);
    zl_reuse_note_idle_end(t, bc, false);
    zl_backend_conn_close_idle(t, bc);
}

static void release_backend_conn(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->exchanges->backend_conn_slab, ZL_CONTAINER_OF(retired, struct zl_backend_conn, conn.retired));
}

void zl_backend_conn_close(struct zl_thread *t, struct zl_backend_conn *bc) {
    if (bc->state == ZL_BACKEND_CONN_CLOSED)
        return;
    if (bc->is_stream) {
        zl_backend_h2_close_stream(t, bc);
        return;
    }
    if (bc->state == ZL_BACKEND_CONN_IDLE)
        zl_pool_remove(&t->exchanges->pool, bc);
    bc->state = ZL_BACKEND_CONN_CLOSED;
    bc->exchange = NULL;
    zl_conn_fini(&bc->conn, &t->blocks);
    zl_count(&t->counters->upstream_open, UINT64_MAX); /* minus one */
    zl_thread_uncount_backend_connection(t, bc->slot);
    end_pending(t, bc);
    zl_reuse_set_unanswered(t, bc, false);
    t->exchanges->wait_queue.freed++;
    zl_loop_retire(&t->loop, &bc->conn.retired, release_backend_conn);
}

bool zl_backend_conn_evict_oldest(struct zl_thread *t) {
    struct zl_backend_conn *idle = zl_pool_oldest(&t->exchanges->pool);
    zl_count(&t->counters->fd_exhausted, 1);
    if (idle != NULL)
        zl_backend_conn_close(t, idle);
    return idle != NULL;
}

int zl_backend_conn_open_socket(struct zl_thread *t, const struct zl_address *address, struct zl_source source) {
    int fd = zl_socket_connect_from(address, source);
    while (fd == -1 && (errno == EMFILE || errno == ENFILE)) {
        if (!zl_backend_conn_evict_oldest(t)) {
            zl_thread_emit_shortage(t, ZL_EVENT_DESCRIPTORS);
            errno = EMFILE;
            break;
        }
        fd = zl_socket_connect_from(address, source);
    }
    return fd;
}

/* Return the verdict for a connect(2) that has failed at once with this errno. */
static struct zl_verdict verdict_of_errno(int error) {
    if (!zl_socket_is_resource_error(error))
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CONNECT);
    return zl_verdict(ZL_NEXT_SHED, error == ENOMEM ? ZL_REASON_MEMORY : ZL_REASON_DESCRIPTORS);
}

static struct zl_verdict join_h2_conn(struct zl_thread *t, struct zl_exchange *x,
                                      const struct zl_snapshot_backend *backend) {
    struct zl_backend_conn *bc = zl_backend_h2_open_stream(t, x, backend);
    if (bc == NULL)
        return verdict_of_errno(errno);
    bc->exchange = x;
    x->backend.conn = bc;
    return zl_verdict(bc->state == ZL_BACKEND_CONN_ACTIVE ? ZL_NEXT_CONTINUE : ZL_NEXT_WAIT, 0);
}

/* Return how long connecting may take. If another backend is available, only as long as the kernel needs for two
 * attempts, the second of which follows after 1 s (RFC 6298). */
static uint64_t connect_timeout_ns(struct zl_thread *t, const struct zl_exchange *x) {
    bool has_early_check =
        x->route.connect_ms > ZL_EARLY_CHECK_MS && zl_exchange_can_retry(x) && zl_exchange_has_other_backend(t, x);
    return (has_early_check ? ZL_EARLY_CHECK_MS : x->route.connect_ms) * ZL_NS_PER_MS;
}

/* A kernel drops SYNs while the app's listen queue is full. An app that answers other requests is only busy, so the
 * last attempt may take as long as a request. */
struct zl_verdict zl_backend_conn_judge_timeout(struct zl_thread *t, struct zl_backend_conn *bc) {
    const struct zl_exchange *x = bc->exchange;
    zl_counter *answered_ns = &zl_counters_backend_at(t->shared->counters, bc->slot)->ewma_at_ns;
    uint64_t timeout_ns = connect_timeout_ns(t, x);
    uint64_t next_ns = atomic_load_explicit(answered_ns, memory_order_relaxed) + timeout_ns;
    if (bc->is_stream || timeout_ns != CONNECT_DEFAULT_MS * ZL_NS_PER_MS || next_ns <= t->loop.now_ns ||
        next_ns > x->backend.sent_ns + x->route.request_ms * ZL_NS_PER_MS)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CONNECT_TIMEOUT);
    zl_timer_set(&t->loop.wheel, &bc->conn.timer, next_ns);
    return zl_verdict(ZL_NEXT_WAIT, 0);
}

struct zl_verdict zl_backend_conn_connect(struct zl_thread *t, struct zl_exchange *x,
                                          const struct zl_snapshot_backend *backend,
                                          const struct zl_snapshot_protocol *protocol) {
    x->backend.sent_ns = t->loop.now_ns;
    if (x->backend.is_h2c)
        return join_h2_conn(t, x, backend);
    struct zl_address address = zl_snapshot_backend_address(backend);
    int fd = zl_backend_conn_open_socket(t, &address, (struct zl_source){0});
    if (fd == -1)
        return verdict_of_errno(errno);
    struct zl_backend_conn *bc = zl_slab_alloc(&t->exchanges->backend_conn_slab);
    if (bc == NULL) {
        close(fd);
        return verdict_of_errno(ENOMEM);
    }
    uint16_t generation = bc->conn.watch.generation;
    *bc = (struct zl_backend_conn){.conn.watch.generation = generation, .key = backend->key, .slot = backend->slot};
    zl_conn_init(&bc->conn, ZL_ROLE_BACKEND);
    zl_list_init(&bc->idle);
    bc->state = ZL_BACKEND_CONN_CONNECTING;
    bc->tls_key = zl_backend_conn_tls_key(t, protocol);
    zl_count(&t->counters->upstream_connects, 1);
    zl_count(&t->counters->upstream_open, 1);
    zl_thread_count_backend_connection(t, bc->slot, bc->key);
    zl_backend_conn_count_pending(t, bc->slot, true);
    bc->is_pending = true;
    zl_reuse_set_unanswered(t, bc, true);
    if (zl_loop_add(&t->loop, &bc->conn.watch, fd, ZL_LOOP_EDGE, t->exchanges->on_event) != 0) {
        zl_backend_conn_close(t, bc);
        return verdict_of_errno(ENOMEM);
    }
    if (bc->tls_key != 0 && !add_tls(t, bc, protocol, &address)) {
        zl_backend_conn_close(t, bc);
        return verdict_of_errno(EPROTO);
    }
    zl_timer_set(&t->loop.wheel, &bc->conn.timer, t->loop.now_ns + connect_timeout_ns(t, x));
    bc->exchange = x;
    x->backend.conn = bc;
    return zl_verdict(ZL_NEXT_WAIT, 0);
}
