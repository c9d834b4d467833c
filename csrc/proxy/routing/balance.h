/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the backend of a set that takes a request. What is known about backends (open requests, latency, ejection) is
 * in the backend table of zl/counters.h: all threads share it, and it outlives a snapshot. Each thread has its own
 * round robin position and random state. */
#ifndef ZL_PROXY_BALANCE_H
#define ZL_PROXY_BALANCE_H

#include "proxy/routing/balance_tables.h"
#include "proxy/routing/near.h"
#include "zl/counters.h"

#define ZL_BALANCE_NONE UINT32_MAX       /* the set is empty; as a slot: no backend */
#define ZL_BALANCE_FULL (UINT32_MAX - 1) /* every member has reached its request limit */

struct zl_balance {
    const struct zl_snapshot *snapshot;         /* borrowed */
    const struct zl_set_tables *balance_tables; /* one for each set of the snapshot; borrowed */
    void *counters;                             /* base address of the counters memory */
    struct zl_near_load *near_loads;            /* by backend slot, for requests with `prefers_near`; borrowed */
    /* round robin positions, one for each set of the snapshot; borrowed */
    uint32_t *cursors;
    uint64_t random; /* xorshift64 state, never 0 */
    uint64_t now_ns;
};

struct zl_balance_request {
    uint32_t set;
    uint64_t hash;       /* affinity hash of the request (affinity.h); for ZL_LB_HASH */
    uint64_t sticky_key; /* key of the backend to choose if it is a healthy member; 0: none */
    /* slots of backends that already failed this request: chosen only when no other is left */
    const uint32_t *tried;
    uint32_t tried_count;
    bool prefers_near; /* the caller counts the request in `near_loads` if the set has a `near_count` */
};

/* Return the next number of a xorshift64 generator. */
static inline uint64_t zl_balance_random(uint64_t *state) {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    return *state;
}

/* Return the index of a backend in the snapshot, ZL_BALANCE_NONE or ZL_BALANCE_FULL. Ejected backends are chosen when
 * no other is left, or when so many are ejected that the others would be overloaded (panic_percent). Backends of last
 * resort are chosen before ejected ones. */
uint32_t zl_balance_pick(struct zl_balance *b, const struct zl_balance_request *request);

#endif
