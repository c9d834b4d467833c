/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which pooled connection a request may use. A backend may close an idle connection at any moment, and a
 * request that was just sent on it is lost unless it can be repeated. uWSGI closes each one without announcing that.
 *
 * So such a request reuses a connection only if the backend was seen to keep one: it has answered twice on it, or has
 * left it open for a second. If one is lost all the same, its endpoint reuses none for such requests for ten minutes.
 *
 * A server that recycles a worker closes all of its connections at once. So during a probation, which is longer than
 * usual workers live, only one such request at a time is on a reused connection. A probation lasts for the first 5,000
 * such requests, and starts again after a loss. None reuses a connection that has been idle for a second.
 *
 * In Apache's prefork and in Puma, an idle connection occupies a worker, while new connections wait to be accepted. So
 * idle connections are closed early while the new connections to the same backend get no answer. */
#ifndef ZL_PROXY_REUSE_H
#define ZL_PROXY_REUSE_H

#include "proxy/exchange/state.h"
#include "proxy/exchange/thread_exchanges.h"

#define ZL_REUSE_CHECK_NS UINT64_C(20000000) /* a busy thread uses a connection again before its first check */

/* Take a pooled connection to the backend with this key, or return NULL. */
struct zl_backend_conn *zl_reuse_take_conn(struct zl_thread *t, struct zl_exchange *x, uint64_t key,
                                           const struct zl_snapshot_protocol *protocol);

/* Record whether an app closes its connection after each response, as servers with a process for each request do. */
static inline void zl_reuse_note_closing(struct zl_thread *t, uint32_t endpoint_slot, bool is_closing) {
    _Atomic uint64_t *known = &t->shared->reuse[endpoint_slot].closing_key;
    const struct zl_snapshot_endpoint *endpoint =
        is_closing ? zl_routing_find_endpoint(t->routing, endpoint_slot) : NULL;
    uint64_t key = endpoint != NULL ? endpoint->key : 0;
    if (atomic_load_explicit(known, memory_order_relaxed) != key)
        atomic_store_explicit(known, key, memory_order_relaxed);
}

static inline bool zl_reuse_is_app_closing(const struct zl_thread *t, const struct zl_exchange *x) {
    uint64_t key = atomic_load_explicit(&t->shared->reuse[x->route.endpoint_slot].closing_key, memory_order_relaxed);
    return key != 0 && key == x->record.endpoint_key;
}

/* A response on this connection is complete. */
static inline void zl_reuse_note_response(struct zl_thread *t, const struct zl_exchange *x,
                                          struct zl_backend_conn *bc) {
    bc->endpoint_slot = (uint16_t)x->route.endpoint_slot;
    if (bc->was_pooled)
        t->exchanges->pool.keepers[bc->slot] = bc->key;
    bool is_keeper = t->exchanges->pool.keepers[bc->slot] == bc->key;
    if (is_keeper || ((!x->response.is_keep_alive || bc->conn.is_half_closed) && x->response.status < 400))
        zl_reuse_note_closing(t, x->route.endpoint_slot, !is_keeper);
}

/* Record that a new connection starts or ceases to wait for its first answer. */
static inline void zl_reuse_set_unanswered(struct zl_thread *t, struct zl_backend_conn *bc, bool is_unanswered) {
    if (bc->is_unanswered == is_unanswered)
        return;
    struct zl_unanswered *all = &t->shared->unanswered[bc->slot];
    uint32_t before = atomic_fetch_add_explicit(&all->count, is_unanswered ? 1 : UINT32_MAX, memory_order_relaxed);
    if (before == 0 || !is_unanswered)
        atomic_store_explicit(&all->since_ns, t->loop.now_ns, memory_order_relaxed);
    bc->is_unanswered = is_unanswered;
}

/* The timer of an idle connection has expired: close the connection, or set the next check. */
void zl_reuse_check_idle(struct zl_thread *t, struct zl_backend_conn *bc);

/* The time of an idle connection is over, or its backend has closed it. */
void zl_reuse_note_idle_end(struct zl_thread *t, const struct zl_backend_conn *bc, bool is_open);

/* The exchange ends. */
static inline void zl_reuse_end_risk(struct zl_thread *t, const struct zl_exchange *x) {
    if (x->is_risked)
        atomic_store_explicit(&t->shared->reuse[x->route.endpoint_slot].is_risked, false, memory_order_relaxed);
}

/* The request was lost, because the backend closed its reused connection. */
void zl_reuse_note_lost(struct zl_thread *t, const struct zl_exchange *x);

#endif
