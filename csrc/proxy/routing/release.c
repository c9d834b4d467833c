/* SPDX-License-Identifier: Apache-2.0 */
/* The limit only grows during a release, and a queue that does not shrink doubles it every second. So every queue of a
 * bounded length is released in a bounded time. */
#include "proxy/routing/release.h"

#include "base/clock.h"

#define DOUBLINGS_MAX 31u

static uint32_t load(_Atomic uint32_t *field) { return atomic_load_explicit(field, memory_order_relaxed); }

static void store(_Atomic uint32_t *field, uint32_t value) {
    atomic_store_explicit(field, value, memory_order_relaxed);
}

void zl_release_reset(struct zl_release *release) {
    store(&release->backends, 0);
    store(&release->doublings, 0);
}

static bool shrinks_fast_enough(uint32_t before, uint32_t held, uint64_t passed_ms) {
    return held < before && (uint64_t)(before - held) * ZL_RELEASE_EMPTY_MS / passed_ms >= before;
}

static uint64_t present_limit(struct zl_release *release, struct zl_release_queue queue) {
    uint64_t limit = (uint64_t)(queue.limit != 0 ? queue.limit : ZL_RELEASE_DEFAULT_LIMIT) << load(&release->doublings);
    return limit < UINT32_MAX ? limit : UINT32_MAX;
}

static void check_queue(struct zl_release *release, struct zl_release_queue queue, uint64_t now_ns) {
    uint64_t checked_ns = atomic_load_explicit(&release->checked_ns, memory_order_relaxed);
    uint64_t passed_ms = now_ns > checked_ns ? (now_ns - checked_ns) / ZL_NS_PER_MS : 0;
    uint32_t doublings = load(&release->doublings), backends = load(&release->backends);
    uint32_t first_ms = queue.is_growing ? ZL_RELEASE_GROWING_MS : ZL_RELEASE_FIRST_MS;
    if (queue.backends <= backends && passed_ms < (doublings == 0 ? first_ms : ZL_RELEASE_NEXT_MS))
        return;
    if (!atomic_compare_exchange_strong_explicit(&release->checked_ns, &checked_ns, now_ns, memory_order_relaxed,
                                                 memory_order_relaxed))
        return;
    uint64_t new_places = 0;
    if (queue.backends > backends) {
        new_places = present_limit(release, queue) * (queue.backends - backends);
        store(&release->backends, queue.backends);
    } else if (!shrinks_fast_enough(load(&release->held), queue.held, passed_ms) && doublings < DOUBLINGS_MAX) {
        new_places = present_limit(release, queue) * queue.backends;
        store(&release->doublings, doublings + 1);
    }
    /* Requests that only fill new places do not show that the app answers any. */
    store(&release->held, new_places < queue.held ? queue.held - (uint32_t)new_places : 0);
}

uint32_t zl_release_limit(struct zl_release *release, struct zl_release_queue queue, uint64_t now_ns) {
    check_queue(release, queue, now_ns);
    return (uint32_t)present_limit(release, queue);
}
