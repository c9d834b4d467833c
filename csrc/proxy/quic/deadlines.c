/* SPDX-License-Identifier: Apache-2.0 */
/* Invariant: no deadline is earlier than its parent, at (place - 1) / 2. Only adding a deadline allocates. */
#include "proxy/quic/deadlines.h"

#include <stdlib.h>

static void put_at(struct zl_deadlines *all, struct zl_deadline *deadline, uint32_t place) {
    all->heap[place] = deadline;
    deadline->place = place;
}

void zl_deadlines_set(struct zl_deadlines *all, struct zl_deadline *deadline, uint64_t at_ns) {
    uint32_t place = deadline->place;
    deadline->at_ns = at_ns;
    for (; place > 0 && all->heap[(place - 1) / 2]->at_ns > at_ns; place = (place - 1) / 2)
        put_at(all, all->heap[(place - 1) / 2], place);
    for (uint32_t child; (child = 2 * place + 1) < all->count; place = child) {
        if (child + 1 < all->count && all->heap[child + 1]->at_ns < all->heap[child]->at_ns)
            child++;
        if (all->heap[child]->at_ns >= at_ns)
            break;
        put_at(all, all->heap[child], place);
    }
    put_at(all, deadline, place);
}

bool zl_deadlines_add(struct zl_deadlines *all, struct zl_deadline *deadline) {
    if (all->count == all->capacity) {
        uint32_t capacity = all->capacity == 0 ? 64 : 2 * all->capacity;
        struct zl_deadline **heap = realloc(all->heap, capacity * sizeof(struct zl_deadline *));
        if (heap == NULL)
            return false;
        all->heap = heap;
        all->capacity = capacity;
    }
    deadline->at_ns = UINT64_MAX;
    put_at(all, deadline, all->count++);
    return true;
}

void zl_deadlines_remove(struct zl_deadlines *all, struct zl_deadline *deadline) {
    struct zl_deadline *last = all->heap[--all->count];
    if (last == deadline)
        return;
    put_at(all, last, deadline->place);
    zl_deadlines_set(all, last, last->at_ns);
}

void zl_deadlines_fini(struct zl_deadlines *all) { free(all->heap); }
