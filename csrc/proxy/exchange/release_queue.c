/* SPDX-License-Identifier: Apache-2.0 */
/* The balancer chooses the backend of a released request as of any other, so weights, hashes and sticky sessions hold.
 * The places of a backend are counted over all threads, and are exact: a request counts itself before it compares. */
#include "proxy/exchange/release_queue.h"

#include "proxy/exchange/thread_exchanges.h"

#define PICKS_MAX 8 /* for one request; after that many full backends, it waits for the next attempt */

static uint32_t count_held(const struct zl_thread *t, const struct zl_exchange *x) {
    return atomic_load_explicit(&t->shared->quota.held[x->route.endpoint_slot], memory_order_relaxed);
}

/* Return the endpoint's set if its held requests are released gradually, else NULL. After a pause or an update, they
 * are sent at once when all replicas serve: the service had enough replicas for them before. */
static const struct zl_snapshot_set *find_limited_set(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_snapshot_endpoint *endpoint = zl_exchange_find_endpoint(t, x);
    uint32_t set = zl_exchange_find_set(t, x);
    if (endpoint == NULL || (endpoint->flags & (ZL_ENDPOINT_HOLD | ZL_ENDPOINT_GROWING)) == 0 || set == ZL_ROUTING_NONE)
        return NULL;
    return t->routing->snapshot.sets[set].member_count > 0 ? &t->routing->snapshot.sets[set] : NULL;
}

static bool take_place(struct zl_thread *t, struct zl_exchange *x, const struct zl_snapshot_set *set) {
    struct zl_quota *quota = &t->shared->quota;
    bool is_growing = (zl_exchange_find_endpoint(t, x)->flags & ZL_ENDPOINT_GROWING) != 0;
    const struct zl_release_queue queue = {count_held(t, x), set->member_count, set->release_limit, is_growing};
    uint32_t limit = zl_release_limit(&quota->releases[x->route.endpoint_slot], queue, t->loop.now_ns), before;
    const struct zl_balance_request ask = {
        .set = zl_exchange_find_set(t, x), .hash = x->route.hash, .sticky_key = x->is_sticky ? x->route.hash : 0};
    t->balance.now_ns = t->loop.now_ns;
    for (uint32_t i = 0; i < (set->member_count > 1 ? PICKS_MAX : 1); i++) {
        uint32_t index = zl_balance_pick(&t->balance, &ask);
        if (index == ZL_BALANCE_FULL)
            return false;
        uint32_t slot = t->routing->snapshot.backends[index].slot;
        if (zl_quota_acquire(&quota->released[slot], limit, &before)) {
            x->backend.slot = slot;
            x->backend.has_place = true;
            return true;
        }
    }
    return false;
}

bool zl_release_queue_admit(struct zl_thread *t, struct zl_exchange *x) {
    const struct zl_snapshot_set *set = find_limited_set(t, x);
    return set == NULL || take_place(t, x, set);
}

/* Is this the first time that the request needs a backend, and is a client waiting for it? */
static bool is_new_request(const struct zl_exchange *x) {
    return x->backend.wait_until_ns == 0 && x->backend.counters == NULL && x->ticket == NULL && !x->is_asking &&
           !x->is_background;
}

bool zl_release_queue_must_wait(struct zl_thread *t, struct zl_exchange *x) {
    const struct zl_snapshot_set *set = find_limited_set(t, x);
    if (set == NULL || !is_new_request(x))
        return false;
    uint32_t hold_max = zl_exchange_find_endpoint(t, x)->hold_max;
    if (hold_max != 0 && count_held(t, x) + t->shared->threads > hold_max)
        return false; /* the queue may be full: the app may answer the request, which the proxy could only refuse */
    struct zl_wait_queue *queue = &t->exchanges->wait_queue;
    if (zl_list_is_empty(&queue->held) && take_place(t, x, set))
        return false;
    queue->is_releasing = true;
    return true;
}

uint32_t zl_release_queue_find_backend(const struct zl_thread *t, const struct zl_exchange *x,
                                       const struct zl_snapshot_set *set) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    for (uint32_t i = 0; i < set->member_count; i++) {
        uint32_t index = s->members[set->member_first + i].backend;
        if (s->backends[index].slot == x->backend.slot)
            return index;
    }
    return ZL_ROUTING_NONE;
}
