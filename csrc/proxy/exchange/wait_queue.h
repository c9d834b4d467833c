/* SPDX-License-Identifier: Apache-2.0 */
/* Requests that wait: for a backend, while their endpoint has none or is paused, for a connection, while each
 * backend has its maximum, or for a slot in a rush. A waiting request keeps its buffered head and first bytes; the rest
 * of its body stays with the client, which may leave at any time. Number (over all threads) and time are limited. */
#ifndef ZL_PROXY_WAIT_QUEUE_H
#define ZL_PROXY_WAIT_QUEUE_H

#include "base/list.h"
#include "loop/timer.h"
#include "proxy/exchange/verdict.h"
#include "zl/snapshot.h"

struct zl_counters_endpoint;
struct zl_exchange;
struct zl_thread;

enum zl_wait {
    ZL_WAIT_NONE = 0,
    ZL_WAIT_BACKEND,    /* in `held`, until a backend has a place for it (release_queue.h) */
    ZL_WAIT_CONNECTION, /* in `pending`, until a connection is returned or closed */
    ZL_WAIT_SLOT,       /* in `rushed`, until the request gets a slot (rush_queue.h) */
};

/* One thread's waiting exchanges. */
struct zl_wait_queue {
    struct zl_list held, pending, rushed; /* oldest first */
    struct zl_timer timer;
    uint64_t due_ns;   /* of the timer, which further requests must not postpone */
    uint32_t freed;    /* connections returned or closed since `pending` was last checked */
    bool is_releasing; /* `held` may have requests that only wait for a place at a backend */
};

void zl_wait_queue_init(struct zl_wait_queue *queue);
void zl_wait_queue_fini(struct zl_wait_queue *queue);

/* Count one more request or connection that waits for a backend of this endpoint. Returns false, and counts nothing, if
 * too many wait. `is_new`: it has not waited before. Each success needs one zl_wait_quota_leave. */
bool zl_wait_quota_enter(struct zl_thread *t, const struct zl_snapshot_endpoint *endpoint,
                         struct zl_counters_endpoint *counters, bool is_new);
void zl_wait_quota_leave(struct zl_thread *t, uint32_t endpoint_slot, struct zl_counters_endpoint *counters);

/* Let the exchange wait for a backend. Returns a reply instead if too many wait. */
struct zl_verdict zl_wait_queue_add_for_backend(struct zl_thread *t, struct zl_exchange *x,
                                                const struct zl_snapshot_endpoint *endpoint);

/* Let the exchange wait for a connection, at most as long as connecting may take. */
void zl_wait_queue_add_for_connection(struct zl_thread *t, struct zl_exchange *x);

/* Let the exchange wait for a slot. It must be in its endpoint's queue of a rush. */
void zl_wait_queue_add_for_slot(struct zl_thread *t, struct zl_exchange *x);

/* Take the exchange out of its queue, if it is in one. */
void zl_wait_queue_remove(struct zl_thread *t, struct zl_exchange *x);

/* Set the timer of the queues, or clear it when all are empty. */
void zl_wait_queue_arm_timer(struct zl_thread *t);

#endif
