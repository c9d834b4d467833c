/* SPDX-License-Identifier: Apache-2.0 */
/* Ejection with exponential back-off. Several threads may record failures of the same backend at once: the thread that
 * changes ejected_until_ns has ejected it, the others have not. Two threads may overwrite each other's latency
 * averages; a lost sample does not matter. All atomics are relaxed, because they publish no other memory. */
#include "proxy/routing/ejection.h"

static uint64_t load_counter(zl_counter *c) { return atomic_load_explicit(c, memory_order_relaxed); }
static void store_counter(zl_counter *c, uint64_t value) { atomic_store_explicit(c, value, memory_order_relaxed); }

static uint64_t ejection_ns(uint64_t row) {
    return row > 16 || ZL_EJECTION_FIRST_NS << row > ZL_EJECTION_MAX_NS ? ZL_EJECTION_MAX_NS
                                                                        : ZL_EJECTION_FIRST_NS << row;
}

/* End an ejection early if the backend answered a request that was sent after the ejection. Ejected backends still get
 * requests when all are ejected or the set has only one. */
static bool end_early(struct zl_counters_backend *backend, uint64_t until, uint64_t sent_ns, uint64_t now_ns) {
    uint64_t row = load_counter(&backend->ejections_in_row);
    return row > 0 && sent_ns + ejection_ns(row - 1) > until &&
           atomic_compare_exchange_strong_explicit(&backend->ejected_until_ns, &until, now_ns & ~ZL_EJECTION_UNANSWERED,
                                                   memory_order_relaxed, memory_order_relaxed);
}

bool zl_ejection_try_end(struct zl_counters_backend *backend, uint64_t until, uint64_t sent_ns, uint64_t now_ns) {
    if (until > now_ns)
        return end_early(backend, until, sent_ns, now_ns);
    return atomic_compare_exchange_strong_explicit(&backend->ejected_until_ns, &until, until + ZL_EJECTION_UNANSWERED,
                                                   memory_order_relaxed, memory_order_relaxed);
}

void zl_ejection_extend_for_probe(struct zl_counters_backend *backend, uint64_t until, uint64_t now_ns) {
    uint64_t row = load_counter(&backend->ejections_in_row);
    /* - 2: end_early must count a request sent at now_ns as sent after the ejection */
    uint64_t next = (now_ns + ejection_ns(row) - 2) | ZL_EJECTION_UNANSWERED;
    if (atomic_compare_exchange_strong_explicit(&backend->ejected_until_ns, &until, next, memory_order_relaxed,
                                                memory_order_relaxed))
        store_counter(&backend->ejections_in_row, row + 1);
}

/* Return whether one more member may be ejected. At least one always stays. */
static bool may_eject_another(void *counters, const struct zl_snapshot *s, const struct zl_snapshot_set *set,
                              uint64_t now_ns) {
    uint64_t out = 0, most = (uint64_t)set->member_count * set->eject_percent / 100;
    most = most < 1 && set->eject_percent > 0 ? 1 : most;
    most = most < set->member_count ? most : set->member_count - 1u;
    for (uint32_t i = 0; i < set->member_count; i++) {
        uint32_t slot = s->backends[s->members[set->member_first + i].backend].slot;
        out += load_counter(&zl_counters_backend_at(counters, slot)->ejected_until_ns) > now_ns;
    }
    return out < most;
}

/* Return how often the backend was ejected in a row. The count restarts after ZL_EJECTION_MAX_NS without an
 * ejection. */
static uint64_t recent_ejections(struct zl_counters_backend *backend, uint64_t until, uint64_t now_ns) {
    return until != 0 && now_ns < until + ZL_EJECTION_MAX_NS ? load_counter(&backend->ejections_in_row) : 0;
}

bool zl_ejection_record_failure(void *counters, const struct zl_snapshot *s, uint32_t set_index, uint32_t slot,
                                enum zl_fault fault, enum zl_reason reason, uint64_t now_ns) {
    struct zl_counters_backend *backend = zl_counters_backend_at(counters, slot);
    store_counter(&backend->last_reason, reason);
    store_counter(&backend->last_failure_ns, now_ns);
    atomic_fetch_add_explicit(&backend->failures, 1, memory_order_relaxed);
    uint64_t in_row = atomic_fetch_add_explicit(&backend->failures_in_row, 1, memory_order_relaxed) + 1;
    if (set_index == UINT32_MAX)
        return false;
    const struct zl_snapshot_set *set = &s->sets[set_index];
    uint64_t until = load_counter(&backend->ejected_until_ns);
    if (set->failures_in_row == 0 || (fault != ZL_FAULT_UNREACHABLE && in_row < set->failures_in_row) ||
        until > now_ns || set->member_count == 0 || !may_eject_another(counters, s, set, now_ns))
        return false;
    uint64_t row = recent_ejections(backend, until, now_ns);
    if (!atomic_compare_exchange_strong_explicit(&backend->ejected_until_ns, &until,
                                                 (now_ns + ejection_ns(row) - 1) | ZL_EJECTION_UNANSWERED,
                                                 memory_order_relaxed, memory_order_relaxed))
        return false;
    store_counter(&backend->ejections_in_row, row + 1);
    store_counter(&backend->failures_in_row, 0);
    atomic_fetch_add_explicit(&backend->ejections, 1, memory_order_relaxed);
    return true;
}

void zl_ejection_expire_added(void *counters, const struct zl_snapshot *previous, const struct zl_snapshot *next,
                              uint64_t now_ns) {
    bool was_used[ZL_COUNTERS_BACKEND_SLOTS] = {false};
    for (uint32_t i = 0; i < zl_snapshot_count(previous, ZL_SECTION_BACKENDS); i++)
        was_used[previous->backends[i].slot] = true;
    for (uint32_t i = 0; i < zl_snapshot_count(next, ZL_SECTION_BACKENDS); i++) {
        uint32_t slot = next->backends[i].slot;
        zl_counter *until = &zl_counters_backend_at(counters, slot)->ejected_until_ns;
        if (!was_used[slot] && load_counter(until) > now_ns)
            store_counter(until, now_ns | ZL_EJECTION_UNANSWERED); /* its next request is a probe */
    }
}
