/* SPDX-License-Identifier: Apache-2.0 */
/* Creates and frees what the exchanges of a thread share, and closes connections that no exchange uses. */
#include "proxy/exchange/thread_exchanges.h"

#include <stdlib.h>

#include "proxy/exchange/event_streams.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/read_ahead.h"
#include "proxy/exchange/tunnel.h"
#include "proxy/routing/retry_budget.h"
#include "zl/err.h"

int zl_thread_exchanges_init(struct zl_thread *t) {
    struct zl_thread_exchanges *all = t->exchanges;
    const struct zl_counters_header *counters = t->shared->counters;
    all->on_event = zl_exchange_on_backend_event;
    all->wake = zl_exchange_wake;
    zl_wait_queue_init(&all->wait_queue);
    zl_rush_thread_init(t);
    zl_list_init(&all->lost_logins);
    zl_list_init(&all->event_streams);
    zl_list_init(&all->cache_waiting);
    zl_list_init(&all->background);
    zl_list_init(&all->background_ready);
    zl_slab_init(&all->slab, sizeof(struct zl_exchange));
    zl_slab_init(&all->backend_conn_slab, sizeof(struct zl_backend_conn));
    zl_slab_init(&all->tunnel_slab, sizeof(struct zl_tunnel));
    all->slab.memory = all->backend_conn_slab.memory = all->tunnel_slab.memory = &t->shared->memory_limit.memory;
    zl_slab_init(&all->read_ahead_slab, sizeof(struct zl_read_ahead));
    all->read_ahead_slab.memory = all->slab.memory;
    all->retries = calloc(ZL_COUNTERS_ENDPOINT_SLOTS, sizeof *all->retries);
    int error = zl_backend_h2s_init(t);
    if (error == ZL_OK)
        error = zl_pool_init(&all->pool, counters->backend_slots);
    return error == ZL_OK && all->retries == NULL ? ZL_ENOMEM : error;
}

void zl_thread_exchanges_close_idle(struct zl_thread *t) {
    if (t->exchanges->pool.tops == NULL)
        return;
    for (struct zl_backend_conn *bc; (bc = zl_pool_oldest(&t->exchanges->pool)) != NULL;)
        zl_backend_conn_close_idle(t, bc);
    zl_list_each (node, &t->exchanges->rush.abandoned)
        zl_rush_queue_close_abandoned(t, ZL_CONTAINER_OF(node, struct zl_backend_conn, idle));
}

void zl_thread_exchanges_close_unrouted(struct zl_thread *t) {
    zl_list_each (node, &t->exchanges->pool.idle) {
        struct zl_backend_conn *bc = ZL_CONTAINER_OF(node, struct zl_backend_conn, idle);
        if (!zl_routing_has_backend(t->routing, bc->slot, bc->key))
            zl_backend_conn_close_idle(t, bc);
    }
    zl_backend_h2s_drain_unrouted(t);
    zl_event_streams_on_snapshot(t);
}

void zl_thread_exchanges_fini(struct zl_thread *t) {
    struct zl_thread_exchanges *all = t->exchanges;
    zl_pool_fini(&all->pool);
    zl_wait_queue_fini(&all->wait_queue);
    free(all->retries);
    free(all->gzip);
    zl_backend_h2s_fini(t);
    zl_slab_fini(&all->slab);
    zl_slab_fini(&all->rush.tickets);
    zl_slab_fini(&all->backend_conn_slab);
    zl_slab_fini(&all->tunnel_slab);
    zl_slab_fini(&all->read_ahead_slab);
}
