/* SPDX-License-Identifier: Apache-2.0 */
/* What an exchange needs for the cache. Only requests to an endpoint with a cache have this state, and only as long as
 * the cache takes part:
 *
 *     NEW ──► WAITING ──► NEW      cache_lookup.c
 *      ├────► FORWARDED            cache_store.c decides at the response's head
 *      │         ▼
 *      └────► SENDING              cache_send.c; the body may still be arriving from the backend */
#ifndef ZL_PROXY_CACHE_STATE_H
#define ZL_PROXY_CACHE_STATE_H

#include "proxy/cache/head.h"
#include "proxy/cache/table.h"
#include "proxy/exchange/state.h"

enum zl_cache_step {
    ZL_CACHE_STEP_NEW,       /* the lookup is due, as soon as an auth service has admitted the request */
    ZL_CACHE_STEP_WAITING,   /* for `fetch` */
    ZL_CACHE_STEP_FORWARDED, /* the response may be stored; `entry` is the expired one, or NULL */
    ZL_CACHE_STEP_SENDING,   /* `entry` answers */
    ZL_CACHE_STEP_CHANGING,  /* the request has an unsafe method: its success invalidates the URL */
};

/* One of the thread's blocks. */
struct zl_cache_use {
    struct zl_exchange *exchange;
    struct zl_list node; /* in one of the thread's lists of waiting or background exchanges, or in none */
    size_t capacity;     /* of the block */
    struct zl_cache_key key;
    struct zl_cache_defaults defaults;
    struct zl_cache_traits traits;
    uint64_t last_purge;              /* when the request was forwarded */
    uint64_t until_ns;                /* end of waiting; in the background: of the fill */
    struct zl_cache_entry *entry;     /* a reference, or NULL */
    struct zl_cache_entry *fetch;     /* a reference, or NULL; the exchange's own unless it is WAITING */
    const struct zl_cache_body *copy; /* SENDING: a compressed copy in place of the entry's body, or NULL */
    struct zl_str request;            /* the head for the backend, with the client's conditions; kept after a miss */
    struct zl_pending long_request;   /* has the bytes of `request` if they do not fit into `text` */
    struct zl_cache_answer answer;    /* SENDING; `start` is the next byte to send */
    struct zl_body source;            /* while filling: the body as the backend frames it */
    uint8_t step;                     /* enum zl_cache_step */
    uint8_t wait_count;
    bool is_passing;    /* the last response for the key could not be stored */
    bool is_filling;    /* the body of `entry` is incomplete */
    bool has_length;    /* while filling: the body's length is answer.end */
    bool is_overflowed; /* the body is not stored: its buffer only carries bytes to this client */
    bool is_launch_due; /* in the background */
    uint8_t text[];     /* of the key, then of `request` */
};

static inline bool zl_cache_is_sending(const struct zl_exchange *x) {
    return x->cache != NULL && x->cache->step == ZL_CACHE_STEP_SENDING;
}

/* Parse a head that the proxy has written. Returns false if the parser refuses it. */
static inline bool zl_cache_parse_request(struct zl_str head, struct zl_request *r) {
    return head.len > 0 && zl_request_parse(r, head.ptr, head.len, &zl_cache_head_limits) > 0;
}
static inline bool zl_cache_parse_entry(const struct zl_cache_entry *e, struct zl_response *r) {
    return zl_response_parse(r, e->head.ptr, e->head.len, ZL_METHOD_HEAD, &zl_cache_head_limits) > 0;
}

/* Read the cache rule of the exchange's endpoint. Returns false if the endpoint, its cache or the settings with which
 * the request started are gone. */
static inline bool zl_cache_find_rule(const struct zl_thread *t, const struct zl_exchange *x,
                                      struct zl_cache_rule *rule) {
    const struct zl_snapshot_endpoint *endpoint = zl_exchange_find_endpoint(t, x);
    return zl_cache_rule_read(&t->routing->snapshot, endpoint, rule) && endpoint->key == x->cache->key.endpoint &&
           rule->settings.generation == x->cache->key.generation;
}

/* Return whether the response may answer, apart from its age. */
static inline bool zl_cache_is_usable(const struct zl_thread *t, struct zl_cache_entry *e,
                                      const struct zl_cache_rule *rule) {
    return zl_cache_entry_is_valid(e, rule) && !zl_cache_has_purged_tag(t->cache, e, t->loop.now_ns);
}

/* Return the state for an exchange, with `text_bytes` for its key; NULL without memory. */
struct zl_cache_use *zl_cache_use_new(struct zl_thread *t, struct zl_exchange *x, size_t text_bytes);

/* Copy the head to use->request, once the key is complete. Returns false without memory. */
bool zl_cache_use_keep_request(struct zl_thread *t, struct zl_cache_use *use, struct zl_str head);

/* Release everything, also the requests that wait for this one. x->cache is NULL afterwards. */
void zl_cache_use_end(struct zl_thread *t, struct zl_exchange *x);

/* End the exchange's own fetch, if it has one. */
void zl_cache_use_end_fetch(struct zl_thread *t, struct zl_cache_use *use, enum zl_fetch_state state);

/* Let later requests for the key pass without waiting for each other. */
void zl_cache_use_add_pass(struct zl_thread *t, const struct zl_exchange *x);

/* Answer with the complete entry. `request`: the parsed head for the backend; NULL: it is in use->request. */
void zl_cache_use_answer(struct zl_exchange *x, enum zl_cache_result result, const struct zl_request *request);

#endif
