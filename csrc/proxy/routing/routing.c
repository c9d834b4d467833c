/* SPDX-License-Identifier: Apache-2.0 */
/* Builds the lookup tables for a snapshot. One allocation holds the struct and all its tables. */
#include "proxy/routing/routing.h"

#include <stdlib.h>
#include <sys/mman.h>

#include "zl/err.h"

/* Start each thread at a different member, otherwise all would send their first request to the same backend. */
static void set_cursors(struct zl_routing *r) {
    uint32_t sets = zl_snapshot_count(&r->snapshot, ZL_SECTION_SETS);
    for (uint32_t thread = 0; thread < r->threads; thread++)
        for (uint32_t i = 0; i < sets; i++) {
            const struct zl_set_tables *set_tables = &r->balance_tables.sets[i];
            uint32_t turns = set_tables->turns != NULL ? set_tables->turn_count : r->snapshot.sets[i].member_count;
            r->cursors[(size_t)thread * sets + i] = (uint32_t)((uint64_t)turns * thread / r->threads);
        }
}

struct zl_routing *zl_routing_new(const void *block, size_t block_bytes, uint32_t threads, uint32_t width,
                                  void *counters, const struct zl_tls_library *library, const struct zl_routing *old) {
    struct zl_snapshot s;
    zl_snapshot_view(&s, block);
    uint32_t listeners = zl_snapshot_count(&s, ZL_SECTION_LISTENERS);
    uint32_t backend_slots = zl_snapshot_backend_slots(&s), endpoint_slots = zl_snapshot_endpoint_slots(&s);
    size_t cursors = (size_t)zl_snapshot_count(&s, ZL_SECTION_SETS) * threads;
    size_t words = (size_t)backend_slots + 2 * (size_t)endpoint_slots + listeners + (size_t)listeners * width;
    struct zl_routing *r = calloc(1, sizeof *r + (words + cursors) * sizeof(uint32_t));
    if (r == NULL) {
        munmap((void *)(uintptr_t)block, block_bytes);
        return NULL;
    }
    uint32_t *tables = (uint32_t *)(void *)(r + 1);
    for (size_t i = 0; i < words; i++)
        tables[i] = ZL_ROUTING_NONE; /* -1 in listener_fds */
    *r = (struct zl_routing){
        .snapshot = s,
        .block = block,
        .block_bytes = block_bytes,
        .threads = threads,
        .width = width,
        .backend_slots = backend_slots,
        .endpoint_slots = endpoint_slots,
        .backend_of_slot = tables,
        .route_of_endpoint = tables + backend_slots,
        .endpoint_of_slot = tables + backend_slots + endpoint_slots,
        .listener_ids = tables + backend_slots + 2 * (size_t)endpoint_slots,
        .listener_fds = (int *)(tables + backend_slots + 2 * (size_t)endpoint_slots + listeners),
        .cursors = tables + words,
    };
    if (zl_balance_tables_init(&r->balance_tables, &s, counters) != ZL_OK ||
        zl_names_init(&r->names, s.names) != ZL_OK) {
        zl_routing_free(r);
        return NULL;
    }
    for (uint32_t i = 0; i < zl_snapshot_count(&s, ZL_SECTION_BACKENDS); i++)
        r->backend_of_slot[s.backends[i].slot] = i;
    /* The first route of an endpoint counts: public listeners come first, and have only healthy backends. */
    for (uint32_t i = zl_snapshot_count(&s, ZL_SECTION_ROUTES); i-- > 0;)
        r->route_of_endpoint[s.endpoints[s.routes[i].endpoint].slot] = i;
    for (uint32_t i = 0; i < zl_snapshot_count(&s, ZL_SECTION_ENDPOINTS); i++)
        r->endpoint_of_slot[s.endpoints[i].slot] = i;
    set_cursors(r);
    if (zl_certificates_load(&r->certificates, library, &s, old == NULL ? NULL : &old->certificates,
                             old == NULL ? NULL : &old->snapshot) == 0)
        return r;
    zl_routing_free(r);
    return NULL;
}

void zl_routing_free(struct zl_routing *routing) {
    if (routing == NULL)
        return;
    zl_certificates_free(&routing->certificates);
    munmap((void *)(uintptr_t)routing->block, routing->block_bytes);
    zl_balance_tables_fini(&routing->balance_tables);
    zl_names_fini(&routing->names);
    free(routing);
}
