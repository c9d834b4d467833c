/* SPDX-License-Identifier: Apache-2.0 */
/* Adds and removes waiting requests. resume.c launches them again. Every request in `held` is included in the
 * endpoint's quota of waiting requests, every one in `pending` in its backend's count of pending connections. */
#include "proxy/exchange/wait_queue.h"

#include "base/clock.h"
#include "proxy/exchange/state.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/records/events.h"

#define HELD_TICK_NS    (100 * ZL_NS_PER_MS) /* resolution of the time limit of a held request */
#define PENDING_TICK_NS (20 * ZL_NS_PER_MS)  /* how often to check what other threads have freed */

void zl_wait_queue_init(struct zl_wait_queue *queue) {
    zl_list_init(&queue->held);
    zl_list_init(&queue->pending);
    zl_list_init(&queue->rushed);
    zl_timer_init(&queue->timer);
    queue->freed = 0;
    queue->is_releasing = false;
}

void zl_wait_queue_fini(struct zl_wait_queue *queue) { zl_timer_fini(&queue->timer); }

void zl_wait_queue_arm_timer(struct zl_thread *t) {
    struct zl_wait_queue *queue = &t->exchanges->wait_queue;
    bool is_pending = !zl_list_is_empty(&queue->pending);
    if (!is_pending && zl_list_is_empty(&queue->held) && zl_list_is_empty(&queue->rushed)) {
        zl_timer_clear(&queue->timer);
        return;
    }
    uint64_t due_ns = t->loop.now_ns + (is_pending || queue->is_releasing ? PENDING_TICK_NS : HELD_TICK_NS);
    if (queue->due_ns <= t->loop.now_ns || due_ns < queue->due_ns)
        queue->due_ns = due_ns;
    zl_timer_set(&t->loop.wheel, &queue->timer, queue->due_ns);
}

static void add_to_queue(struct zl_thread *t, struct zl_exchange *x, enum zl_wait wait, uint64_t max_ms) {
    x->backend.wait = (uint8_t)wait;
    if (x->backend.wait_until_ns == 0)
        x->backend.wait_until_ns = max_ms == 0 ? UINT64_MAX : t->loop.now_ns + max_ms * ZL_NS_PER_MS;
    zl_list_push_back(wait == ZL_WAIT_BACKEND ? &t->exchanges->wait_queue.held : &t->exchanges->wait_queue.pending,
                      &x->backend.wait_node);
    zl_wait_queue_arm_timer(t);
}

bool zl_wait_quota_enter(struct zl_thread *t, const struct zl_snapshot_endpoint *endpoint,
                         struct zl_counters_endpoint *counters, bool is_new) {
    uint32_t before, limit = endpoint->hold_max != 0 ? endpoint->hold_max : UINT32_MAX;
    struct zl_event event = {.endpoint_key = endpoint->key};
    if (!zl_quota_acquire(&t->shared->quota.held[endpoint->slot], limit, &before)) {
        event.code = ZL_EVENT_HOLD_FULL;
        zl_thread_emit_event_limited(t, event, (struct zl_str){0});
        return false;
    }
    if (before == 0)
        zl_release_reset(&t->shared->quota.releases[endpoint->slot]);
    zl_count(&counters->held, is_new);
    zl_count(&counters->held_open, 1);
    zl_count(&t->counters->held_open, 1);
    if (before == 0 && (endpoint->flags & ZL_ENDPOINT_PAUSED) == 0) {
        event.code = ZL_EVENT_WAKE;
        event.a = 1;
        zl_thread_emit_event(t, event, (struct zl_str){0});
    }
    return true;
}

void zl_wait_quota_leave(struct zl_thread *t, uint32_t endpoint_slot, struct zl_counters_endpoint *counters) {
    zl_quota_release(&t->shared->quota.held[endpoint_slot]);
    zl_count(&counters->held_open, UINT64_MAX); /* minus one */
    zl_count(&t->counters->held_open, UINT64_MAX);
}

struct zl_verdict zl_wait_queue_add_for_backend(struct zl_thread *t, struct zl_exchange *x,
                                                const struct zl_snapshot_endpoint *endpoint) {
    if (!zl_wait_quota_enter(t, endpoint, x->route.counters, x->backend.wait_until_ns == 0))
        return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_HOLD_FULL);
    add_to_queue(t, x, ZL_WAIT_BACKEND, endpoint->hold_ms);
    return zl_verdict(ZL_NEXT_WAIT, 0);
}

void zl_wait_queue_add_for_connection(struct zl_thread *t, struct zl_exchange *x) {
    zl_backend_conn_count_pending(t, x->backend.slot, true);
    add_to_queue(t, x, ZL_WAIT_CONNECTION, x->route.connect_ms);
}

void zl_wait_queue_add_for_slot(struct zl_thread *t, struct zl_exchange *x) {
    x->backend.wait = ZL_WAIT_SLOT;
    x->backend.wait_until_ns = t->loop.now_ns + ZL_RUSH_WAIT_MS * ZL_NS_PER_MS;
    zl_list_push_back(&t->exchanges->wait_queue.rushed, &x->backend.wait_node);
    zl_wait_queue_arm_timer(t);
}

void zl_wait_queue_remove(struct zl_thread *t, struct zl_exchange *x) {
    if (x->backend.wait == ZL_WAIT_NONE)
        return;
    zl_list_remove(&x->backend.wait_node);
    if (x->backend.wait == ZL_WAIT_BACKEND) {
        zl_wait_quota_leave(t, x->route.endpoint_slot, x->route.counters);
    } else if (x->backend.wait == ZL_WAIT_SLOT) {
        x->backend.wait_until_ns = 0; /* a wait for a backend or a connection may follow, with its own limit */
    } else {
        zl_backend_conn_count_pending(t, x->backend.slot, false);
    }
    x->backend.wait = ZL_WAIT_NONE;
}
