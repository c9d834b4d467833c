/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a near backend has room for a request, in a set that also has backends at other sites.
 *
 * The average latency shows a queue too late: by then, the queue is much longer. So the wait of the next request is
 * estimated from the requests that wait for the backend now. Streams whose response has started do not count. */
#ifndef ZL_PROXY_NEAR_H
#define ZL_PROXY_NEAR_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "zl/snapshot.h"

/* One backend's requests without a response head. All threads write it, with relaxed order; they may overwrite each
 * other's averages, and a lost sample does not matter. */
struct zl_near_load {
    _Atomic uint32_t waiting;
    _Atomic uint32_t usual;         /* moving average of `waiting` at each response, in 1/256 */
    _Atomic uint64_t progressed_ns; /* of the last response, or when `waiting` last rose from 0 */
    /* When the first and the last request since the last response were sent, also if their clients have left. The first
     * is 0 if there is none. */
    _Atomic uint64_t first_sent_ns, last_sent_ns;
};

/* Return the round trip to the backend's node in µs; 0: the node is at this site, or was not measured. */
double zl_near_round_trip_us(const struct zl_snapshot_backend *backend);

/* Count a request that is sent; its response head; its end without one. */
void zl_near_note_sent(struct zl_near_load *load, uint64_t now_ns);
void zl_near_note_answered(struct zl_near_load *load, uint64_t now_ns);
void zl_near_note_ended(struct zl_near_load *load);

/* Return how long the next request would wait for its response, in µs. `latency_us`: the average; 0: not known. */
double zl_near_expected_us(struct zl_near_load *load, double latency_us, uint64_t now_ns);

/* Return whether the backend seems to hang, and its next probe is not due. `latency_us`: as above. */
bool zl_near_is_silent(struct zl_near_load *load, double latency_us, uint64_t now_ns);

/* Return whether a request should stay near. `far_us`: the average latency of a far backend, 0: not known. `detour_us`:
 * how much longer the round trip to that backend is. */
bool zl_near_has_room(double expected_us, double far_us, double detour_us);

#endif
