/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/exchange/reuse.h"

#include "base/clock.h"

/* A server that keeps connections closes none that was idle for less: gunicorn waits 2 s, uvicorn and Node.js 5 s. */
#define SURELY_OPEN_NS ZL_NS_PER_S
#define TRIAL_MS       (SURELY_OPEN_NS / ZL_NS_PER_MS)
#define STARVED_NS     (100 * ZL_NS_PER_MS)
#define DISTRUST_NS    (600 * ZL_NS_PER_S)
#define PROBATION      5000u               /* requests */
#define REPLACE_NS     (50 * ZL_NS_PER_MS) /* on average, between two connections that are replaced without a reset */
#define YIELD_NS       (5 * ZL_NS_PER_MS)  /* the same for those of all threads that make room; see replace_conn */

static_assert(ZL_COUNTERS_ENDPOINT_SLOTS <= UINT16_MAX, "a connection stores the slot");

void zl_reuse_note_idle_end(struct zl_thread *t, const struct zl_backend_conn *bc, bool is_open) {
    if (t->loop.now_ns - bc->idle_ns >= SURELY_OPEN_NS) {
        if (is_open)
            t->exchanges->pool.keepers[bc->slot] = bc->key;
    } else if (!is_open && t->exchanges->pool.keepers[bc->slot] != bc->key) {
        zl_reuse_note_closing(t, bc->endpoint_slot, true);
    }
}

/* Return whether the connection must make room. The one on trial stays for its second. */
static bool try_yielding(struct zl_thread *t, const struct zl_backend_conn *bc) {
    uint64_t *yielded_ns = &t->exchanges->pool.yielded_ns, now_ns = t->loop.now_ns;
    struct zl_unanswered *waiting = &t->shared->unanswered[bc->slot];
    if (bc->owner != NULL || bc->idle_limit_ms == TRIAL_MS || *yielded_ns > now_ns + 10 * ZL_NS_PER_S ||
        atomic_load_explicit(&waiting->count, memory_order_relaxed) == 0 ||
        now_ns < atomic_load_explicit(&waiting->since_ns, memory_order_relaxed) + STARVED_NS)
        return false;
    *yielded_ns = (*yielded_ns > now_ns ? *yielded_ns : now_ns) + YIELD_NS * t->shared->threads;
    return true;
}

void zl_reuse_check_idle(struct zl_thread *t, struct zl_backend_conn *bc) {
    uint64_t end_ns = bc->idle_ns + bc->idle_limit_ms * ZL_NS_PER_MS, now_ns = t->loop.now_ns;
    if (now_ns < end_ns && !try_yielding(t, bc)) {
        uint64_t next_ns = now_ns + ZL_REUSE_CHECK_NS + (now_ns - bc->idle_ns) / 8;
        zl_timer_set(&t->loop.wheel, &bc->conn.timer, next_ns < end_ns ? next_ns : end_ns);
        return;
    }
    zl_reuse_note_idle_end(t, bc, true);
    zl_backend_conn_close_idle(t, bc);
}

void zl_reuse_note_lost(struct zl_thread *t, const struct zl_exchange *x) {
    struct zl_reuse *reuse = &t->shared->reuse[x->route.endpoint_slot];
    atomic_store_explicit(&reuse->distrusted_until_ns, t->loop.now_ns + DISTRUST_NS, memory_order_relaxed);
    atomic_store_explicit(&reuse->proven, 0, memory_order_relaxed);
}

/* Return whether the endpoint lets this request, which cannot be repeated, use a connection again. */
static bool take_risk(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_reuse *reuse = &t->shared->reuse[x->route.endpoint_slot];
    if (t->loop.now_ns < atomic_load_explicit(&reuse->distrusted_until_ns, memory_order_relaxed))
        return false;
    /* A question has the endpoint of the auth service only for a while. */
    if (atomic_load_explicit(&reuse->proven, memory_order_relaxed) >= PROBATION || x->is_risked || x->is_asking)
        return true;
    atomic_fetch_add_explicit(&reuse->proven, 1, memory_order_relaxed);
    x->is_risked = !atomic_exchange_explicit(&reuse->is_risked, true, memory_order_relaxed);
    return x->is_risked;
}

/* Close a connection to make room for a new one. A regular close keeps our port in TIME_WAIT for a minute, so 500 a
 * second would use up all ports. A reset does not, but some servers log it. */
static void replace_conn(struct zl_thread *t, struct zl_backend_conn *bc) {
    uint64_t *replaced_ns = &t->exchanges->pool.replaced_ns;
    if (*replaced_ns > t->loop.now_ns + 10 * ZL_NS_PER_S)
        zl_socket_reset_on_close(bc->conn.watch.fd);
    else
        *replaced_ns = (*replaced_ns > t->loop.now_ns ? *replaced_ns : t->loop.now_ns) + REPLACE_NS;
    zl_backend_conn_close(t, bc);
}

/* Let the backend's last idle connection show whether it stays open. It is closed after that second, since a server may
 * serve only one connection at a time. Returns false if the caller must close it. */
static bool keep_for_trial(struct zl_thread *t, const struct zl_exchange *x, struct zl_backend_conn *bc) {
    struct zl_pool *pool = &t->exchanges->pool;
    bool is_only_conn = t->routing->snapshot.sets[zl_exchange_find_set(t, x)].max_connections == 1;
    if (pool->tops[bc->slot] != NULL || is_only_conn || !zl_pool_put(pool, bc))
        return false;
    bc->state = ZL_BACKEND_CONN_IDLE;
    if (bc->idle_limit_ms > TRIAL_MS)
        bc->idle_limit_ms = TRIAL_MS;
    return true;
}

struct zl_backend_conn *zl_reuse_take_conn(struct zl_thread *t, struct zl_exchange *x, uint64_t key,
                                           const struct zl_snapshot_protocol *protocol) {
    if (x->backend.is_h2c || x->backend.proxy_version != 0)
        return NULL; /* such connections are not pooled */
    struct zl_pool *pool = &t->exchanges->pool;
    uint64_t tls_key = zl_backend_conn_tls_key(t, protocol);
    bool can_retry = x->request.is_idempotent && x->request.is_fully_buffered && x->backend.retries_left > 0;
    for (struct zl_backend_conn *bc; (bc = zl_pool_take(pool, x->client.logins, x->backend.slot)) != NULL;) {
        bc->state = ZL_BACKEND_CONN_ACTIVE; /* the connection left the pool, so closing must not remove it again */
        if (bc->key != key || bc->tls_key != tls_key || bc->conn.is_half_closed ||
            ((!can_retry || bc->has_login) && !zl_conn_is_quiet(&bc->conn, &t->blocks))) {
            zl_count(&t->counters->stale_pooled, bc->key == key);
            zl_backend_conn_close(t, bc);
            continue;
        }
        bool is_recent = t->loop.now_ns - bc->idle_ns <= SURELY_OPEN_NS;
        if (can_retry || bc->has_login || (is_recent && x->request.is_login))
            return bc;
        zl_reuse_note_idle_end(t, bc, true);
        bool is_keeper = pool->keepers[bc->slot] == key;
        if (is_keeper && is_recent && take_risk(t, x))
            return bc;
        if (!is_keeper && keep_for_trial(t, x, bc))
            return NULL;
        replace_conn(t, bc);
        if (is_keeper)
            return NULL; /* the older connections still serve other requests */
    }
    return NULL;
}
