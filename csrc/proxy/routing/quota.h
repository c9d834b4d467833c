/* SPDX-License-Identifier: Apache-2.0 */
/* Limits for the clients of an endpoint, counted over all threads of the worker: concurrent requests, waiting requests,
 * and requests per client and time. */
#ifndef ZL_PROXY_QUOTA_H
#define ZL_PROXY_QUOTA_H

#include <stdbool.h>

#include "proxy/formats/snapshot.h"
#include "proxy/routing/near.h"
#include "proxy/routing/rate_limiter.h"
#include "proxy/routing/release.h"

struct zl_quota {
    struct zl_rate_limiter rates;
    /* by endpoint slot: clients with an open request, if the endpoint limits them; owned */
    _Atomic uint32_t *clients;
    _Atomic uint32_t *held;          /* by endpoint slot: requests that wait for a backend; owned */
    struct zl_release *releases;     /* by endpoint slot; owned */
    _Atomic uint32_t *released;      /* by backend slot: released requests that wait for its answer; owned */
    struct zl_near_load *near_loads; /* by backend slot; owned */
};

/* Return ZL_OK or ZL_ENOMEM; call zl_quota_fini in both cases. */
int zl_quota_init(struct zl_quota *quota);
void zl_quota_fini(struct zl_quota *quota);

/* Count one more if fewer than `most` are counted. *before is set to the previous count. Return false at the limit. */
static inline bool zl_quota_acquire(_Atomic uint32_t *count, uint32_t most, uint32_t *before) {
    *before = atomic_fetch_add_explicit(count, 1, memory_order_relaxed);
    if (*before < most)
        return true;
    atomic_fetch_sub_explicit(count, 1, memory_order_relaxed);
    return false;
}

/* Undo one zl_quota_acquire. */
static inline void zl_quota_release(_Atomic uint32_t *count) {
    atomic_fetch_sub_explicit(count, 1, memory_order_relaxed);
}

/* Count one more client of a TCP or UDP endpoint. Return false if the endpoint has reached its limit. If *is_counted is
 * set, the caller releases the place by zl_quota_release. */
static inline bool zl_quota_admit_client(struct zl_quota *quota, const struct zl_snapshot_endpoint *endpoint,
                                         bool *is_counted) {
    uint32_t before;
    *is_counted = endpoint->max_connections != 0 &&
                  zl_quota_acquire(&quota->clients[endpoint->slot], endpoint->max_connections, &before);
    return *is_counted || endpoint->max_connections == 0;
}

/* Count a connection or datagram of `client` (its affinity hash) against the endpoint's rate limit. Return false if it
 * exceeds the limit. */
static inline bool zl_quota_take_rate(struct zl_quota *quota, const struct zl_snapshot_endpoint *endpoint,
                                      uint64_t client, uint64_t now_ns) {
    uint64_t key = client ^ endpoint->key; /* both are hashes */
    return endpoint->rate_milli == 0 ||
           zl_rate_limiter_take(&quota->rates, key, endpoint->rate_milli, endpoint->rate_burst, now_ns) == 0;
}

#endif
