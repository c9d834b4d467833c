/* SPDX-License-Identifier: Apache-2.0 */
/* Applies the limit of routing/release.h to held requests while their service starts or grows. They stay in their
 * thread's queue `held` (wait_queue.h) until a backend has a free place, and new requests queue up behind them. A
 * released request has its place until the head of its response arrives, so streams take none.
 *
 * While an endpoint holds no request, its requests cost one load and one comparison here. */
#ifndef ZL_PROXY_RELEASE_QUEUE_H
#define ZL_PROXY_RELEASE_QUEUE_H

#include "proxy/exchange/state.h"

static inline bool zl_release_queue_has_held(const struct zl_thread *t, const struct zl_exchange *x) {
    return atomic_load_explicit(&t->shared->quota.held[x->route.endpoint_slot], memory_order_relaxed) != 0;
}

/* For a request that is not held by zl_exchange_is_held: return whether it may be sent now. If so, it may have got a
 * place at the backend in x->backend.slot. */
bool zl_release_queue_admit(struct zl_thread *t, struct zl_exchange *x);

/* For a request whose endpoint has backends and held requests: return whether it has to queue up behind these. */
bool zl_release_queue_must_wait(struct zl_thread *t, struct zl_exchange *x);

/* Return the index of the member of `set` at which the request has its place, or ZL_ROUTING_NONE. */
uint32_t zl_release_queue_find_backend(const struct zl_thread *t, const struct zl_exchange *x,
                                       const struct zl_snapshot_set *set);

#endif
