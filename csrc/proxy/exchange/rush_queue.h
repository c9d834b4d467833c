/* SPDX-License-Identifier: Apache-2.0 */
/* Applies the decisions of routing/rush.h to the requests of all threads. In a rush, a request without a slot waits in
 * its endpoint's queue (routing/rush_order.h).
 *
 * While an endpoint is calm, its requests cost one load and one comparison here. Otherwise each has a ticket. */
#ifndef ZL_PROXY_RUSH_QUEUE_H
#define ZL_PROXY_RUSH_QUEUE_H

#include <pthread.h>

#include "proxy/exchange/state.h"
#include "proxy/exchange/verdict.h"
#include "proxy/routing/rush_order.h"

struct zl_rush_endpoint {
    uint64_t key; /* 0: unused */
    struct zl_rush rush;
    struct zl_rush_order queue;
    uint32_t abandoned;
};

/* Shared by the threads of a worker. */
struct zl_rush_table {
    /* By endpoint slot: the endpoint is not calm. Written with the lock; relaxed, because readers then take the lock.
     */
    _Atomic bool is_watched[ZL_COUNTERS_ENDPOINT_SLOTS];
    pthread_mutex_t lock; /* guards the endpoints, the tickets' places and states, and each thread's `decided` */
    struct zl_rush_endpoint *endpoints; /* by slot; owned */
    uint64_t created_ns;
};

/* One thread's part. */
struct zl_rush_thread {
    struct zl_slab tickets;
    struct zl_list decided;   /* tickets that have left their queue, with a slot or without */
    struct zl_list abandoned; /* struct zl_backend_conn, whose clients have left */
    uint32_t abandoned_count;
};

/* Return a table that the caller owns, or NULL. */
struct zl_rush_table *zl_rush_table_new(uint64_t now_ns);
void zl_rush_table_free(struct zl_rush_table *table); /* accepts NULL */

void zl_rush_thread_init(struct zl_thread *t);

static inline bool zl_rush_queue_is_watching(const struct zl_thread *t, const struct zl_exchange *x) {
    return atomic_load_explicit(&t->shared->rushes->is_watched[x->route.endpoint_slot], memory_order_relaxed);
}

/* For a watched endpoint: return whether the request may be sent now. If not, the caller lets it wait. */
bool zl_rush_queue_admit(struct zl_thread *t, struct zl_exchange *x);

/* Return the next exchange of this thread that waits no longer, or NULL. *has_slot false: it must be refused. */
struct zl_exchange *zl_rush_queue_take_decided(struct zl_thread *t, bool *has_slot);

/* The exchange still waits: give away the slots of its endpoint that time has freed. */
void zl_rush_queue_tick(struct zl_thread *t, struct zl_exchange *x);

/* The final head has arrived. Call it if the exchange has a ticket, or has waited for ZL_RUSH_SLOW_NS. */
void zl_rush_queue_note_head(struct zl_thread *t, struct zl_exchange *x);

/* The client has stopped waiting for the backend's head, or the backend's time is over. Counts once. */
void zl_rush_queue_note_left(struct zl_thread *t, struct zl_exchange *x);

/* Free x->ticket, with its slot or its place in the queue. A request that got no slot counts as refused. */
void zl_rush_queue_release(struct zl_thread *t, struct zl_exchange *x);

/* The client has left. Most apps work on the request all the same, so only half close its connection, and keep its
 * slot until the head arrives. Returns false if the caller must close the connection. */
bool zl_rush_queue_abandon(struct zl_thread *t, struct zl_exchange *x, struct zl_backend_conn *bc);

/* Handle an event of an abandoned connection. */
void zl_rush_queue_read_abandoned(struct zl_thread *t, struct zl_backend_conn *bc);
void zl_rush_queue_close_abandoned(struct zl_thread *t, struct zl_backend_conn *bc);

#endif
