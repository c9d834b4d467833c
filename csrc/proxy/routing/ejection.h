/* SPDX-License-Identifier: Apache-2.0 */
/* Passive health checks: failed requests eject a backend for a while, so that it gets no more requests. This covers the
 * seconds until the agent's active checks notice, and failures that those checks do not see. */
#ifndef ZL_PROXY_EJECTION_H
#define ZL_PROXY_EJECTION_H

#include "proxy/formats/snapshot.h"
#include "zl/counters.h"

/* doubles with each ejection that soon follows the last */
#define ZL_EJECTION_FIRST_NS (1000 * UINT64_C(1000000))
#define ZL_EJECTION_MAX_NS   (30000 * UINT64_C(1000000))

/* When a client disconnects after waiting this long for a connection to its backend, the backend gets the blame. The
 * time suffices for a TLS connection to the other side of the world; five such failures in a row are no coincidence. */
#define ZL_EJECTION_ABANDONED_NS (250 * UINT64_C(1000000))

/* requests until an average is meaningful: the first ones wait for caches and compilers */
#define ZL_LATENCY_WARMUP_REQUESTS 8u

enum zl_fault {
    ZL_FAULT_UNREACHABLE, /* no connection, so the request was not processed: ejects at once */
    ZL_FAULT_BROKEN,      /* reset, invalid response or timeout: counts towards failures_in_row */
    ZL_FAULT_STATUS,      /* a response with status 5xx: counts towards failures_in_row */
};

/* Return whether a response with this status is the backend's failure. 501 and 505 are the client's. */
static inline bool zl_ejection_is_fault_status(unsigned status) {
    return status == 500 || status == 502 || status == 503 || status == 504;
}

/* Lowest bit of ejected_until_ns, which is set until the backend answers after an ejection. A nanosecond more does not
 * matter. */
#define ZL_EJECTION_UNANSWERED UINT64_C(1)

#define ZL_LATENCY_SAMPLE_WEIGHT 0.125
/* A sample counts as at most this multiple of the average. Otherwise one response that takes 100 times as long as usual
 * keeps nearly all requests away from its backend for a second. A backend that stays slow is still detected within a
 * few responses, and by its open requests before it responds. */
#define ZL_LATENCY_SAMPLE_MAX   8u
#define ZL_LATENCY_HALF_LIFE_NS (500 * UINT64_C(1000000)) /* an average of this age counts half */

/* Return by which factor an average of this age counts less: 2 to the power of its half-lives, interpolated linearly
 * between powers. */
static inline double zl_latency_decay_factor(uint64_t age_ns) {
    uint64_t whole = age_ns / ZL_LATENCY_HALF_LIFE_NS;
    double part = (double)(age_ns % ZL_LATENCY_HALF_LIFE_NS) / (double)ZL_LATENCY_HALF_LIFE_NS;
    return whole > 50 ? 0x1p50 : (double)(UINT64_C(1) << whole) * (1 + part);
}

/* Return the new average latency. A sample counts for an eighth, or for more when the average is old: one slow response
 * of a rarely used backend must not count for long. During warm-up only the lowest latency counts. */
static inline uint64_t zl_latency_average_us(struct zl_counters_backend *backend, uint64_t sample_us, uint64_t now_ns) {
    uint64_t old_us = atomic_load_explicit(&backend->ewma_us, memory_order_relaxed);
    uint64_t at_ns = atomic_load_explicit(&backend->ewma_at_ns, memory_order_relaxed);
    if (old_us == 0 || atomic_load_explicit(&backend->requests, memory_order_relaxed) <= ZL_LATENCY_WARMUP_REQUESTS)
        return old_us == 0 || sample_us < old_us ? sample_us : old_us;
    uint64_t most_us = (old_us + 1) * ZL_LATENCY_SAMPLE_MAX; /* + 1: an average of 1 us can grow */
    sample_us = sample_us < most_us ? sample_us : most_us;
    uint64_t age_ns = now_ns > at_ns ? now_ns - at_ns : 0;
    double part = 1 - 1 / zl_latency_decay_factor(age_ns);
    part = part < ZL_LATENCY_SAMPLE_WEIGHT ? ZL_LATENCY_SAMPLE_WEIGHT : part;
    return (uint64_t)((double)old_us + ((double)sample_us - (double)old_us) * part);
}

static inline void zl_latency_record(struct zl_counters_backend *backend, uint64_t latency_us, uint64_t now_ns) {
    uint64_t next = zl_latency_average_us(backend, latency_us > 0 ? latency_us : 1, now_ns);
    atomic_store_explicit(&backend->ewma_us, next > 0 ? next : 1, memory_order_relaxed);
    atomic_store_explicit(&backend->ewma_at_ns, now_ns, memory_order_relaxed);
}

/* The slow paths of the two functions below. `until` is the value of ejected_until_ns that the caller has read.
 *
 * zl_ejection_try_end: the backend answered a request that was sent at sent_ns. Return true if this ended its ejection.
 * zl_ejection_extend_for_probe: extend the ejection while one request probes the backend. */
bool zl_ejection_try_end(struct zl_counters_backend *backend, uint64_t until, uint64_t sent_ns, uint64_t now_ns);
void zl_ejection_extend_for_probe(struct zl_counters_backend *backend, uint64_t until, uint64_t now_ns);

/* Record a response that is no failure, whose head arrived `latency_us` after the request was sent. Return true if this
 * ended an ejection. */
static inline bool zl_ejection_record_success(struct zl_counters_backend *backend, uint64_t latency_us,
                                              uint64_t now_ns) {
    zl_latency_record(backend, latency_us, now_ns);
    if (atomic_load_explicit(&backend->failures_in_row, memory_order_relaxed) != 0)
        atomic_store_explicit(&backend->failures_in_row, 0, memory_order_relaxed);
    uint64_t until = atomic_load_explicit(&backend->ejected_until_ns, memory_order_relaxed);
    return (until & ZL_EJECTION_UNANSWERED) != 0 &&
           zl_ejection_try_end(backend, until, now_ns - latency_us * 1000, now_ns);
}

/* Call before a request is sent to the backend. If its ejection is over and it has not answered since, this request
 * becomes the probe: others avoid the backend until it answers, or for twice as long as before. */
static inline void zl_ejection_claim_probe(struct zl_counters_backend *backend, uint64_t now_ns) {
    uint64_t until = atomic_load_explicit(&backend->ejected_until_ns, memory_order_relaxed);
    /* skipped if the backend is not ejected, or is still ejected and only used as a last resort */
    if ((until & ZL_EJECTION_UNANSWERED) != 0 && until <= now_ns)
        zl_ejection_extend_for_probe(backend, until, now_ns);
}

/* Record a failed request of the backend in `slot`. `set` is the index of its set, which limits the failures in a row
 * and the members ejected at the same time, or UINT32_MAX if it is in no set any more. Return true if this ejected the
 * backend. */
bool zl_ejection_record_failure(void *counters, const struct zl_snapshot *snapshot, uint32_t set, uint32_t slot,
                                enum zl_fault fault, enum zl_reason reason, uint64_t now_ns);

/* Let the ejections of backends expire that `next` has and `previous` lacks: they have passed a health check since. A
 * restarted replica keeps its key, and would otherwise get no requests because of the process before it. */
void zl_ejection_expire_added(void *counters, const struct zl_snapshot *previous, const struct zl_snapshot *next,
                              uint64_t now_ns);

#endif
