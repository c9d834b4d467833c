/* SPDX-License-Identifier: Apache-2.0 */
/* A binary heap of deadlines. QUIC paces its packets, for which the tick of the timer wheel (17 ms) is too long. */
#ifndef ZL_PROXY_QUIC_DEADLINES_H
#define ZL_PROXY_QUIC_DEADLINES_H

#include <stdbool.h>
#include <stdint.h>

struct zl_deadline {
    uint64_t at_ns;
    uint32_t place; /* index in the heap */
};

/* All zero: empty. */
struct zl_deadlines {
    struct zl_deadline **heap; /* owned; the deadlines are borrowed */
    uint32_t count, capacity;
};

/* Add a deadline that is never due. Returns false when out of memory. */
bool zl_deadlines_add(struct zl_deadlines *all, struct zl_deadline *deadline);
void zl_deadlines_set(struct zl_deadlines *all, struct zl_deadline *deadline, uint64_t at_ns);
void zl_deadlines_remove(struct zl_deadlines *all, struct zl_deadline *deadline);
void zl_deadlines_fini(struct zl_deadlines *all);

/* Return the time of heap[0]; UINT64_MAX: the heap is empty. */
static inline uint64_t zl_deadlines_first_ns(const struct zl_deadlines *all) {
    return all->count == 0 ? UINT64_MAX : all->heap[0]->at_ns;
}

#endif
