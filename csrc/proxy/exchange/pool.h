/* SPDX-License-Identifier: Apache-2.0 */
/* One thread's idle connections to backends. Last in, first out: recently used connections are reused, and surplus ones
 * reach their idle time-out. An idle connection that becomes readable was closed by its backend, or the backend sent
 * bytes without a request: it is closed (backend_conn.c).
 *
 * A connection on which a client has logged in is reserved for that client, in a stack of its own. */
#ifndef ZL_PROXY_POOL_H
#define ZL_PROXY_POOL_H

#include "proxy/exchange/backend_conn.h"

/* Idle connections of one thread to one backend: as many as clients may use it at a time. Some are idle at any moment;
 * with a limit of 512, 4,000 busy clients spent a third of the CPU time on making new connections. */
#define ZL_POOL_PER_SLOT_MAX 4096

/* Reserved connections of one client: one for each service that it has logged in to. */
#define ZL_POOL_PER_CLIENT_MAX 16

struct zl_pool {
    struct zl_backend_conn **tops; /* one stack per backend slot; the top was used last */
    uint16_t *counts;              /* idle connections per backend slot, without reserved ones */
    uint64_t *keepers;             /* per backend slot: the key of a backend that keeps connections (reuse.h) */
    uint64_t replaced_ns;          /* advances with each connection that is replaced without a reset (reuse.c) */
    uint64_t yielded_ns;           /* the same for those that make room for an unanswered one */
    uint32_t slots;
    struct zl_list idle; /* all idle connections, newest first */
};

int zl_pool_init(struct zl_pool *pool, uint32_t slots); /* 0 or ZL_ENOMEM; call zl_pool_fini in either case */
void zl_pool_fini(struct zl_pool *pool);

static inline void zl_pool_remove(struct zl_pool *pool, struct zl_backend_conn *bc) {
    struct zl_backend_conn **top = bc->owner != NULL ? &bc->owner->idle : &pool->tops[bc->slot];
    if (bc->next != NULL)
        bc->next->prev = bc->prev;
    if (bc->prev != NULL)
        bc->prev->next = bc->next;
    else
        *top = bc->next;
    bc->next = bc->prev = NULL;
    if (bc->owner == NULL)
        pool->counts[bc->slot]--;
    bc->owner = NULL;
    zl_list_remove(&bc->idle);
}

/* Take an idle connection to this backend, preferably one that is reserved for this client. NULL: there is none. */
static inline struct zl_backend_conn *zl_pool_take(struct zl_pool *pool, const struct zl_logins *logins,
                                                   uint32_t slot) {
    struct zl_backend_conn *bc = logins->idle;
    while (bc != NULL && bc->slot != slot)
        bc = bc->next;
    if (bc == NULL)
        bc = pool->tops[slot];
    if (bc != NULL)
        zl_pool_remove(pool, bc);
    return bc;
}

/* Put a connection into the pool, reserved for `bc->owner` if that is set. Returns false if the limit is reached. */
static inline bool zl_pool_put(struct zl_pool *pool, struct zl_backend_conn *bc) {
    struct zl_backend_conn **top = bc->owner != NULL ? &bc->owner->idle : &pool->tops[bc->slot];
    int logins = 0;
    for (const struct zl_backend_conn *reserved = bc->owner != NULL ? *top : NULL; reserved != NULL;
         reserved = reserved->next)
        logins++;
    if (bc->owner != NULL ? logins >= ZL_POOL_PER_CLIENT_MAX : pool->counts[bc->slot] >= ZL_POOL_PER_SLOT_MAX)
        return false;
    bc->prev = NULL;
    bc->next = *top;
    if (bc->next != NULL)
        bc->next->prev = bc;
    *top = bc;
    if (bc->owner == NULL)
        pool->counts[bc->slot]++;
    zl_list_push_front(&pool->idle, &bc->idle);
    return true;
}

/* Return the connection that has been idle longest; it stays in the pool. NULL: the pool is empty. */
static inline struct zl_backend_conn *zl_pool_oldest(const struct zl_pool *pool) {
    struct zl_list *node = zl_list_last(&pool->idle);
    return node == NULL ? NULL : ZL_CONTAINER_OF(node, struct zl_backend_conn, idle);
}

#endif
