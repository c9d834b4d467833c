/* SPDX-License-Identifier: Apache-2.0 */
/* Waiting requests are launched as if their head had just arrived: each goes to the backend that is best now, or waits
 * again with its old deadline, ahead of later requests. */
#include "proxy/exchange/resume.h"

#include "proxy/exchange/cache_steps.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/forward.h"
#include "proxy/exchange/release_queue.h"
#include "proxy/exchange/thread_exchanges.h"

#define LOOK_AHEAD 16 /* additional requests to launch, since the first ones may wait for a backend that stays busy */
#define RUSH_RETRY_AFTER_S 5u

static struct zl_exchange *exchange_of(struct zl_list *node) {
    return ZL_CONTAINER_OF(node, struct zl_exchange, backend.wait_node);
}

static void relaunch_exchange(struct zl_thread *t, struct zl_exchange *x) {
    zl_wait_queue_remove(t, x);
    zl_exchange_leave_backend(t, x);
    zl_exchange_launch(t, x);
}

static void move_all(struct zl_list *from, struct zl_list *to) {
    zl_list_init(to);
    for (struct zl_list *node; (node = zl_list_pop_front(from)) != NULL;)
        zl_list_push_back(to, node);
}

/* Launch the held requests whose endpoint has a backend with a place for them, oldest first. A request whose time is
 * over needs no place: the app may still answer it. */
void zl_resume_held(struct zl_thread *t) {
    struct zl_wait_queue *queue = &t->exchanges->wait_queue;
    uint32_t full_slot = UINT32_MAX; /* the last endpoint without a free place */
    struct zl_list now;
    zl_list_take_all(&queue->held, &now);
    queue->is_releasing = false;
    for (struct zl_list *node; (node = zl_list_first(&now)) != NULL;) {
        struct zl_exchange *x = exchange_of(node);
        if (!zl_exchange_is_held(t, x)) {
            bool is_late = t->loop.now_ns >= x->backend.wait_until_ns;
            if (is_late || (x->route.endpoint_slot != full_slot && zl_release_queue_admit(t, x))) {
                zl_wait_queue_remove(t, x);
                zl_exchange_launch(t, x);
                continue;
            }
            full_slot = x->route.endpoint_slot;
            queue->is_releasing = true;
        }
        zl_list_remove(node);
        zl_list_push_back(&queue->held, node);
    }
    if (queue->is_releasing)
        zl_wait_queue_arm_timer(t);
}

/* Launch at most `count` requests that wait for a connection, oldest first. */
static void relaunch_pending(struct zl_thread *t, uint32_t count) {
    struct zl_list now, *node;
    zl_list_init(&now);
    while (count-- > 0 && (node = zl_list_pop_front(&t->exchanges->wait_queue.pending)) != NULL)
        zl_list_push_back(&now, node);
    struct zl_list later; /* requests that are not launched now must stay behind those that wait again */
    move_all(&t->exchanges->wait_queue.pending, &later);
    while ((node = zl_list_first(&now)) != NULL)
        relaunch_exchange(t, exchange_of(node));
    while ((node = zl_list_pop_front(&later)) != NULL)
        zl_list_push_back(&t->exchanges->wait_queue.pending, node);
}

void zl_resume_on_free_connection(struct zl_thread *t) {
    uint32_t count = t->exchanges->wait_queue.freed;
    t->exchanges->wait_queue.freed = 0;
    if (count > 0 && !zl_list_is_empty(&t->exchanges->wait_queue.pending))
        relaunch_pending(t, count + LOOK_AHEAD);
}

static void refuse_in_rush(struct zl_thread *t, struct zl_exchange *x) {
    zl_wait_queue_remove(t, x);
    x->response.retry_after_s = RUSH_RETRY_AFTER_S;
    zl_exchange_reply(t, x, ZL_REPLY_CIRCUIT);
}

void zl_resume_on_free_slot(struct zl_thread *t) {
    bool has_slot;
    for (struct zl_exchange *x; (x = zl_rush_queue_take_decided(t, &has_slot)) != NULL;) {
        if (has_slot)
            relaunch_exchange(t, x);
        else
            refuse_in_rush(t, x);
    }
}

static void expire_rushed(struct zl_thread *t) {
    struct zl_list *rushed = &t->exchanges->wait_queue.rushed, *node;
    uint32_t ticked = UINT32_MAX;
    zl_list_each (each, rushed) {
        struct zl_exchange *x = exchange_of(each);
        if (x->route.endpoint_slot != ticked)
            zl_rush_queue_tick(t, x);
        ticked = x->route.endpoint_slot;
    }
    if (!zl_list_is_empty(rushed))
        zl_resume_on_free_slot(t);
    struct zl_list stale; /* these requests get an expired response from the cache */
    zl_list_init(&stale);
    zl_list_each (each, rushed) {
        struct zl_exchange *x = exchange_of(each);
        if (x->cache != NULL && t->loop.now_ns >= x->backend.wait_until_ns && zl_cache_can_cover_outage(t, x)) {
            zl_list_remove(each);
            zl_list_push_back(&stale, each);
        }
    }
    while ((node = zl_list_first(&stale)) != NULL)
        refuse_in_rush(t, exchange_of(node));
}

static void reply_to_expired(struct zl_thread *t, struct zl_list *queue) {
    struct zl_list over, *node;
    zl_list_init(&over);
    zl_list_each (each, queue)
        if (t->loop.now_ns >= exchange_of(each)->backend.wait_until_ns) {
            zl_list_remove(each);
            zl_list_push_back(&over, each);
        }
    while ((node = zl_list_first(&over)) != NULL) { /* each reply may end other exchanges of the list */
        struct zl_exchange *x = exchange_of(node);
        bool is_held = x->backend.wait == ZL_WAIT_BACKEND;
        zl_wait_queue_remove(t, x);
        zl_exchange_reply(t, x, is_held ? ZL_REPLY_HOLD_TIMEOUT : ZL_REPLY_CIRCUIT);
    }
}

void zl_resume_on_timeout(struct zl_thread *t) {
    if (t->exchanges->wait_queue.is_releasing)
        zl_resume_held(t);
    reply_to_expired(t, &t->exchanges->wait_queue.held);
    reply_to_expired(t, &t->exchanges->wait_queue.pending);
    expire_rushed(t);
    t->exchanges->wait_queue.freed = 0;
    relaunch_pending(t, UINT32_MAX);
    zl_wait_queue_arm_timer(t);
}
