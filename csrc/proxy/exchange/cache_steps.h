/* SPDX-License-Identifier: Apache-2.0 */
/* The cache's part in an exchange, in the order of its steps (cache_state.h). */
#ifndef ZL_PROXY_CACHE_STEPS_H
#define ZL_PROXY_CACHE_STEPS_H

#include "proxy/exchange/cache_state.h"
#include "proxy/exchange/verdict.h"

/* --- cache_lookup.c: before the request reaches a backend --- */

/* Decide whether the cache takes part in a request that all rules of its endpoint let pass, and if so set x->cache.
 * Call it before the head for the backend is written: it removes ignored parameters from `r`, whose query then borrows
 * the thread's scratch buffer. */
void zl_cache_begin(struct zl_thread *t, struct zl_exchange *x, struct zl_request *r,
                    const struct zl_snapshot_endpoint *endpoint);

/* Look up the request in x->request.buffer. Afterwards the exchange is in its next step, or x->cache is NULL. */
void zl_cache_look_up(struct zl_thread *t, struct zl_exchange *x);

/* End the wait of an exchange, so that it is looked up again. */
void zl_cache_stop_waiting(struct zl_thread *t, struct zl_exchange *x);

/* --- cache_store.c: decides about a backend's response, and stores it; sends and reads nothing --- */

enum zl_cache_decision {
    ZL_CACHE_RELAY,   /* the cache takes no further part; x->cache is NULL unless the exchange is in the background */
    ZL_CACHE_REPLACE, /* discard the response: an entry answers */
    ZL_CACHE_FILL,    /* pass the body to zl_cache_append; the entry has room for `rest_bytes` */
};

/* Decide about the final head of a backend. May overwrite the thread's scratch buffer. */
enum zl_cache_decision zl_cache_take_head(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                          size_t rest_bytes);

/* Return how many bytes of the body may be read now; 0: none before the client has taken the earlier ones. */
size_t zl_cache_make_room(struct zl_thread *t, struct zl_exchange *x);

/* Add bytes of the body. Returns false if they exceed its announced length. */
bool zl_cache_append(struct zl_cache_use *use, struct zl_str bytes);

/* The body is complete: store the entry. Returns false if the body is shorter than announced. */
bool zl_cache_finish_fill(struct zl_thread *t, struct zl_exchange *x);

/* Would zl_cache_cover_outage succeed? */
bool zl_cache_can_cover_outage(struct zl_thread *t, struct zl_exchange *x);

/* No backend answers. Returns true if an expired entry does. */
bool zl_cache_cover_outage(struct zl_thread *t, struct zl_exchange *x);

/* --- cache_send.c: sends an entry, while its body may still be arriving --- */

/* Pass a backend's final head through the cache. `rest` is what follows it in the receive buffer. Returns
 * ZL_NEXT_CONTINUE if the caller must relay the response itself. */
struct zl_verdict zl_cache_relay_head(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                      uint8_t *rest, size_t rest_bytes);

/* Read what the backend has for the entry, and send what the client takes. */
struct zl_verdict zl_cache_send(struct zl_thread *t, struct zl_exchange *x);

/* --- background.c: exchanges without a client, which only fill the cache --- */

/* Start a GET like the exchange's own, whose head for the backend is `head`, parsed as `r`. `expired`: the entry to
 * revalidate, or NULL. Does nothing if such a request is open already, or if too many are. */
void zl_background_refresh(struct zl_thread *t, const struct zl_exchange *x, struct zl_str head,
                           const struct zl_request *r, struct zl_cache_entry *expired);

/* Return whether the exchange may start a refresh. */
bool zl_background_is_possible(const struct zl_thread *t, const struct zl_exchange *x);

/* Return whether the exchange, which is about to be aborted, should continue without its client. */
bool zl_background_is_wanted(const struct zl_thread *t, const struct zl_exchange *x);

/* Continue an exchange whose frontend has let go of it. */
void zl_background_adopt(struct zl_thread *t, struct zl_exchange *x);

/* --- cache_turn.c: a data thread's work in each turn of its loop, once the worker has a cache --- */

/* Launch the requests whose wait is over, and run background exchanges. Thread 0 also collects compressed copies, and
 * writes the cache's sizes to the counters. */
void zl_cache_turn_run(struct zl_thread *t);

/* Return when zl_cache_turn_run has work without an event; ZL_TIMER_NEVER: it has none. */
uint64_t zl_cache_turn_due_ns(const struct zl_thread *t);

/* Abort the background exchanges. Call it after the clients were closed. */
void zl_cache_turn_abort_all(struct zl_thread *t);

#endif
