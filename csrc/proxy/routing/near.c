/* SPDX-License-Identifier: Apache-2.0 */
/* A request stays near only while that is clearly faster than the detour. If it stayed until both are equally slow, an
 * overloaded site would always have a queue as long as the detour, and all its visitors would wait in it. The constants
 * come from near_search_test.c. */
#include "proxy/routing/near.h"

#include "base/clock.h"

#define USUAL_ONE    256.0 /* `usual` of one request */
#define USUAL_WEIGHT 0.125 /* of a sample, as in the average latency */
#define FAST_SHARE   0.25  /* of the detour: so fast a near backend needs no comparison with a far one */
#define QUEUE_SHARE  0.25  /* of the detour: so much longer than a far backend's own work may a near one take */
/* With a latency of more than so many detours, distance matters less than load, and less than the averages vary. */
#define DETOURS_MAX 2.5
#define CHANCE_MORE 1.0 /* requests above the usual number that are no sign of a queue */

/* A backend seems to hang if it has answered none of the requests of so many average latencies, and at least so long.
 */
#define SILENT_LATENCIES 4.0
#define SILENT_MIN_NS    (100 * ZL_NS_PER_MS)
#define PROBE_MAX_NS     (5 * ZL_NS_PER_S) /* between two requests to such a backend */

double zl_near_round_trip_us(const struct zl_snapshot_backend *backend) {
    unsigned distance = (backend->flags & ZL_BACKEND_DISTANCE) >> ZL_BACKEND_DISTANCE_SHIFT;
    double us = ZL_BACKEND_DISTANCE_FIRST_US;
    for (unsigned step = 1; step < distance; step++)
        us *= ZL_BACKEND_DISTANCE_STEP_PERCENT / 100.0;
    return distance == 0 ? 0 : us;
}

void zl_near_note_sent(struct zl_near_load *load, uint64_t now_ns) {
    if (atomic_fetch_add_explicit(&load->waiting, 1, memory_order_relaxed) == 0)
        atomic_store_explicit(&load->progressed_ns, now_ns, memory_order_relaxed);
    if (atomic_load_explicit(&load->first_sent_ns, memory_order_relaxed) == 0)
        atomic_store_explicit(&load->first_sent_ns, now_ns, memory_order_relaxed);
    atomic_store_explicit(&load->last_sent_ns, now_ns, memory_order_relaxed);
}

void zl_near_note_answered(struct zl_near_load *load, uint64_t now_ns) {
    double waiting = atomic_fetch_sub_explicit(&load->waiting, 1, memory_order_relaxed) * USUAL_ONE;
    double usual = atomic_load_explicit(&load->usual, memory_order_relaxed);
    usual += (waiting - usual) * USUAL_WEIGHT;
    atomic_store_explicit(&load->usual, usual < UINT32_MAX ? (uint32_t)usual : UINT32_MAX, memory_order_relaxed);
    atomic_store_explicit(&load->progressed_ns, now_ns, memory_order_relaxed);
    atomic_store_explicit(&load->first_sent_ns, 0, memory_order_relaxed);
}

void zl_near_note_ended(struct zl_near_load *load) {
    atomic_fetch_sub_explicit(&load->waiting, 1, memory_order_relaxed);
}

/* When all workers of an app are busy, its latency grows with the waiting requests (Little's law). A backend that hangs
 * keeps its good average, but shows no progress. */
double zl_near_expected_us(struct zl_near_load *load, double latency_us, uint64_t now_ns) {
    uint32_t waiting = atomic_load_explicit(&load->waiting, memory_order_relaxed);
    double usual = atomic_load_explicit(&load->usual, memory_order_relaxed) / USUAL_ONE;
    double growth = (waiting + 1) / ((usual > 1 ? usual : 1) + CHANCE_MORE);
    double queue_us = growth > 1 ? latency_us * growth : latency_us;
    uint64_t progressed_ns = atomic_load_explicit(&load->progressed_ns, memory_order_relaxed);
    double silent_us = waiting > 0 && now_ns > progressed_ns ? (double)(now_ns - progressed_ns) / 1000 : 0;
    return queue_us > silent_us ? queue_us : silent_us;
}

/* Open requests do not show a hang, because their clients leave. One unanswered request is no evidence: it may be a
 * long poll. Each pause is as long as the silence before it, so the pauses double until the backend answers a request.
 */
bool zl_near_is_silent(struct zl_near_load *load, double latency_us, uint64_t now_ns) {
    uint64_t first_ns = atomic_load_explicit(&load->first_sent_ns, memory_order_relaxed);
    uint64_t last_ns = atomic_load_explicit(&load->last_sent_ns, memory_order_relaxed);
    uint64_t silent_ns = first_ns != 0 && last_ns > first_ns ? last_ns - first_ns : 0;
    if (silent_ns < SILENT_MIN_NS || (double)silent_ns / 1000 < SILENT_LATENCIES * latency_us)
        return false;
    return now_ns < last_ns + (silent_ns < PROBE_MAX_NS ? silent_ns : PROBE_MAX_NS);
}

bool zl_near_has_room(double expected_us, double far_us, double detour_us) {
    if (expected_us <= FAST_SHARE * detour_us)
        return true;
    return expected_us <= DETOURS_MAX * detour_us && expected_us <= far_us - (1 - QUEUE_SHARE) * detour_us;
}
