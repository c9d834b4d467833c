/* SPDX-License-Identifier: Apache-2.0 */
/* What all exchanges of one thread share: memory, connections to backends, wait queues. */
#ifndef ZL_PROXY_THREAD_EXCHANGES_H
#define ZL_PROXY_THREAD_EXCHANGES_H

#include "proxy/exchange/backend_h2.h"
#include "proxy/exchange/pool.h"
#include "proxy/exchange/reply.h"
#include "proxy/exchange/rush_queue.h"
#include "proxy/exchange/wait_queue.h"
#include "proxy/routing/sign_in.h"

#define ZL_OWN_FIELDS_BYTES ((size_t)48 << 10) /* the longest Location or cookies, and the headers of HTTP rules */

struct zl_thread_exchanges {
    /* Callbacks into exchange.c, for files that exchange.c itself calls. */
    zl_watch_call *on_event;
    void (*wake)(struct zl_thread *t, struct zl_backend_conn *bc);
    struct zl_pool pool;
    struct zl_list
        lost_logins; /* struct zl_backend_conn: client/driver.c closes them, with the clients logged in there */
    struct zl_list event_streams; /* struct zl_exchange (event_streams.h) */
    struct zl_wait_queue wait_queue;
    struct zl_rush_thread rush;
    /* struct zl_cache_use: exchanges that wait for another one's response, by deadline; those without a client */
    struct zl_list cache_waiting, background, background_ready;
    uint32_t background_count;
    struct zl_logins no_logins; /* of exchanges without a client; stays empty */
    uint64_t sizes_due_ns;      /* when the cache's sizes may be written to the counters again */
    struct zl_backend_h2s h2s;
    struct zl_retry_budget *retries; /* retry budgets, by endpoint slot */
    struct zl_custom_reply custom_reply;
    char own_fields[ZL_OWN_FIELDS_BYTES]; /* the lines that the proxy adds to the current head */
    struct zl_response parsed_response;
    struct zl_sign_in_keys sign_in_keys;
    struct zl_gzip *gzip; /* working area for compression; NULL until it is needed */
    struct zl_slab slab, backend_conn_slab, tunnel_slab, read_ahead_slab; /* `slab` holds struct zl_exchange */
};

/* Return 0 or ZL_ENOMEM; call zl_thread_exchanges_fini in either case. */
int zl_thread_exchanges_init(struct zl_thread *t);

/* Close the pooled and the abandoned connections to backends. */
void zl_thread_exchanges_close_idle(struct zl_thread *t);

/* Close the unused connections to backends that are not in the current snapshot, so that their containers can stop. */
void zl_thread_exchanges_close_unrouted(struct zl_thread *t);

/* Free everything. Call it when the loop has released all exchanges and connections. */
void zl_thread_exchanges_fini(struct zl_thread *t);

#endif
