/* SPDX-License-Identifier: Apache-2.0 */
/* struct zl_exchange: one request and its response, between a client and a backend:
 *
 *     client ── exchange ── backend connection
 *
 * Its fields are grouped by what they describe, so that `x->client.…` or `x->route.…` shows which part of an exchange a
 * function uses. Every open request has one, and every request uses most of it: keep it small. */
#ifndef ZL_PROXY_EXCHANGE_STATE_H
#define ZL_PROXY_EXCHANGE_STATE_H

#include "loop/pending.h"
#include "proxy/exchange/body.h"
#include "proxy/exchange/frontend.h"
#include "proxy/exchange/phase.h"
#include "proxy/routing/pace.h"
#include "proxy/thread/thread.h"
#include "zl/recorder.h"

/* longest host in a record's text; the client's address and the target share the rest */
#define ZL_EXCHANGE_HOST_BYTES 40u

struct zl_cache_use;
struct zl_client;
struct zl_h2_stream;
struct zl_h3_stream;
struct zl_logins;
struct zl_read_ahead;
struct zl_rush_ticket;
struct zl_spool;
struct zl_tunnel;
struct zl_backend_conn;

/* The client that sent the request. All pointers are borrowed. */
struct zl_exchange_client {
    struct zl_client *owner; /* the client's connection; opaque outside client/ */
    union {                  /* NULL on HTTP/1; only the frontend knows which one is set */
        struct zl_h2_stream *stream;
        struct zl_h3_stream *h3_stream;
    };
    struct zl_conn *conn; /* the owner's */
    const struct zl_address *address;
    struct zl_logins *logins; /* backend connections that are reserved for this client */
    struct zl_pace pace;      /* how fast the client sends or takes bytes */
};

/* The backend of the current or the last attempt, and what limits further attempts. */
struct zl_exchange_backend {
    struct zl_backend_conn *conn; /* owned; NULL before the first attempt and after the connection was given back */
    struct zl_counters_upstream *counters;   /* counters of the backend; NULL before the first attempt */
    uint64_t sent_ns;                        /* when the head was sent; until then, when connecting started */
    struct zl_list wait_node;                /* entry in one of the thread's wait queues */
    uint64_t wait_until_ns;                  /* set by the first wait, and kept by later ones; 0: has not waited yet */
    uint32_t slot;                           /* slot of the backend; ZL_BALANCE_NONE before the first attempt */
    uint32_t tried[ZL_SNAPSHOT_MAX_RETRIES]; /* slots of the backends that failed this request */
    uint8_t tried_count;
    uint8_t retries_left;
    uint8_t wait;                 /* enum zl_wait */
    uint8_t proxy_version;        /* version of the PROXY header; 0: none. Connections that carry one are not pooled */
    bool is_h2c : 1;              /* the backend speaks HTTP/2 without TLS */
    bool is_counted : 1;          /* this request is in the backend's `open` counter */
    bool has_used_free_retry : 1; /* the first pooled connection that turns out to be closed costs no retry */
    bool is_draining : 1;         /* of an event stream: the backend gets no new requests */
    bool is_stopping : 1;         /* of an event stream: the timer closes it (event_streams.h) */
    bool has_place : 1;           /* a released request, counted at the backend in `slot` (release_queue.h) */
    bool is_awaited : 1;          /* counted in the load of the backend in `slot` (routing/near.h) */
    bool lacks_file : 1; /* the backend in `slot` does not have the file: the next must be of another version */
};

struct zl_exchange_request {
    struct zl_body body;
    struct zl_pending buffer; /* the rewritten head and the first bytes of the body, while they may be sent (again) */
    uint32_t start_bytes;     /* length of the head's start, if another version of it lies before (forward.c); else 0 */
    uint32_t body_ms;         /* from the head to the latest bytes of the body */
    uint8_t method;           /* enum zl_method */
    uint8_t minor;            /* HTTP/1.minor */
    bool is_idempotent : 1;   /* the method is idempotent */
    bool is_keep_alive : 1;   /* the client wants to keep its connection */
    bool is_upgrade : 1;      /* the client asks for a permitted upgrade */
    bool needs_upgrade : 1;   /* extended CONNECT: without an upgrade the request is meaningless */
    bool takes_trailers : 1;  /* TE: trailers */
    bool expects_continue : 1; /* Expect: 100-continue, and the client got no 100 yet */
    bool is_grpc : 1;          /* a gRPC request; not set on HTTP/1 */
    bool is_login
        : 1; /* authenticates the connection to the backend, not just this request (http/connection_login.h) */
    bool is_monitor : 1;         /* a monitoring probe, which does not wake a sleeping service (routing/monitor.c) */
    bool is_fully_buffered : 1;  /* `buffer` has the whole body */
    bool is_prefix_stripped : 1; /* the path in `buffer` is without the route's prefix */
    bool takes_gzip : 1;         /* the client accepts a compressed response to this request */
    bool has_gzip_etag : 1;      /* the client has named the ETag of a compressed response (gzip.h) */
    bool is_unprocessed : 1;     /* the backend refused the request unread: the client may repeat it, whatever it is */
    bool may_ask_other : 1;      /* if the backend lacks this file, another version is asked (routing/versions.h) */
    bool is_page : 1;            /* a browser asks for a page while the set has two versions */
    bool may_collect : 1;        /* a slow body is collected before the request is forwarded (upload.h) */
    bool has_own_continue : 1;   /* the proxy has sent a 100, to collect the body */
    bool is_unchunked : 1;       /* a body of unknown length was collected without its chunks */
    bool closes_conn : 1;        /* a rule of the endpoint sends Connection: close to the backend */
};

struct zl_exchange_response {
    struct zl_body body;
    struct zl_pending trailers; /* trailers of a chunked body: the lines as received, with the empty line at the end */
    struct zl_pending saved_fields; /* lines for the final head: cookies of the auth service, the allowed origin */
    uint32_t hsts_max_age_s;        /* value for Strict-Transport-Security; 0: do not add the field */
    uint32_t retry_after_s;         /* value for the Retry-After of a reply; 0: the default of that reply */
    uint32_t gzip_crc;              /* of the body so far, which is compressed (gzip.h) */
    uint32_t gzip_bytes;            /* its length */
    uint32_t ahead_at_ms;           /* when reading ahead starts if the client is still slow; 0: no such time */
    uint16_t status;                /* status of the final head that the client got; 0: none yet */
    uint16_t interim_count;         /* 1xx responses so far */
    uint16_t cors_origin;           /* place of the origin that may read the response in its rule; 0: none */
    uint16_t alt_svc_port;          /* the port at which the response announces HTTP/3; 0: it does not */
    bool is_keep_alive : 1;         /* the backend keeps its connection open */
    bool is_login_challenge : 1;    /* the response asks the client to authenticate the connection */
    bool is_no_store : 1;           /* the client gets an auth service's refusal or cookie: no cache may keep it */
    bool has_hsts_subdomains : 1;   /* includeSubDomains */
    bool has_rules : 1;             /* HTTP rules of the endpoint may change the header fields */
    bool may_gzip : 1;              /* the endpoint compresses responses */
    bool is_gzip : 1;               /* this response is compressed */
    bool is_gzip_begun : 1;         /* gzip's head was written */
    bool is_precompressed : 1;      /* the body is the cache's compressed copy, which is sent as it is */
    bool is_from_new_backend : 1;   /* a sticky request's cookie names another backend than the one that responds */
    bool is_brotli : 1;             /* the coding of that copy; otherwise gzip */
    bool may_brotli : 1;            /* the client accepts brotli, which only such copies have */
    bool has_brotli_etag : 1;       /* the client has named the ETag of a copy with brotli */
    bool may_read_ahead : 1;        /* a slow client gets the body through a spool (read_ahead.h) */
    bool is_event_stream : 1;       /* the exchange is in the thread's `event_streams` */
    bool is_timer_for_ahead : 1;    /* the backend's timer expires at `ahead_at_ms`, before any deadline */
};

/* What the request's route and endpoint say. */
struct zl_exchange_route {
    struct zl_counters_endpoint *counters; /* counters of the endpoint; NULL: no route was found */
    uint64_t epoch;                        /* epoch of the snapshot in which `set` is an index */
    uint64_t max_body_bytes;
    uint64_t hash; /* equal for requests that belong to the same backend; 0 unless hashed or sticky */
    uint32_t set;
    uint32_t endpoint_slot;
    uint32_t connect_ms, request_ms, idle_ms;
    uint32_t min_rate_bytes; /* minimum speed of a client in bytes per second */
};

struct zl_exchange {
    const struct zl_frontend *frontend; /* functions for the client's protocol */
    struct zl_tunnel *tunnel;           /* owned; NULL: no bytes are spliced */
    struct zl_cache_use *cache;         /* owned; NULL: the cache takes no part (cache_state.h) */
    struct zl_read_ahead *ahead;        /* owned; NULL: the backend is read only when the client has room */
    struct zl_spool *upload;            /* owned: bytes of the request's body that the backend gets next; or NULL */
    struct zl_rush_ticket *ticket;      /* owned; NULL: the request takes no part in a rush (rush_queue.h) */
    uint32_t attributes_capacity;
    struct zl_phase phase; /* changed by zl_exchange_advance only */
    bool is_over : 1;
    bool is_asking : 1;         /* `request` and `route` are those of a question to an auth service (auth.h) */
    bool is_background : 1;     /* there is no client (background.h) */
    bool is_client_counted : 1; /* the request is in the endpoint's count of clients */
    bool is_collecting : 1;     /* the request's body goes to `upload`, and no backend is chosen yet */
    bool has_left : 1;          /* the client was counted as having given up (rush_queue.h) */
    bool is_risked : 1;         /* the request has set its endpoint's `is_risked` (reuse.h) */
    bool is_sticky : 1;         /* route.hash is the key of the backend that the client's cookie names, or 0 */
    struct zl_exchange_client client;
    struct zl_exchange_backend backend;
    struct zl_exchange_request request;
    struct zl_exchange_response response;
    struct zl_exchange_route route;
    struct zl_retired retired;
    struct zl_attributes *attributes; /* owned, a block: strings for access log and trace; NULL: neither is written */
    uint64_t start_ns;                /* when the request's head was complete */
    struct zl_record record;          /* logged at the end */
};
_Static_assert(sizeof(struct zl_exchange) <= 824, "an open request costs this");

/* Record a step of the request or the response. */
static inline void zl_exchange_advance(struct zl_exchange *x, enum zl_step step) {
    x->phase = zl_phase_next(x->phase, step);
}
static inline bool zl_exchange_is_tunnel(const struct zl_exchange *x) {
    return x->phase.response == ZL_RESPONSE_TUNNEL;
}

/* May the client still send a part of its body? A question to an auth service has none, but the request behind it may.
 */
static inline bool zl_exchange_expects_body(const struct zl_exchange *x) {
    return x->is_asking || !x->request.body.is_done;
}

/* Return how many bytes of the request's body have arrived and were not read yet; UINT64_MAX: all that will. */
static inline uint64_t zl_exchange_unread_bytes(const struct zl_exchange *x) {
    return x->frontend->unread_bytes != NULL ? x->frontend->unread_bytes(x) : 0;
}

/* Return how many bytes of the response the frontend takes at once; 0: earlier ones still wait to be sent. */
static inline size_t zl_exchange_response_room(const struct zl_exchange *x) {
    return x->frontend->response_room != NULL   ? x->frontend->response_room(x)
           : zl_conn_has_unsent(x->client.conn) ? 0
                                                : ZL_RECEIVE_BYTES;
}

/* Return the µs since the exchange started, as its record stores them. */
static inline uint32_t zl_exchange_elapsed_us(const struct zl_thread *t, const struct zl_exchange *x) {
    uint64_t us = (t->loop.now_ns - x->start_ns) / 1000;
    return us < ZL_RECORD_NEVER ? (uint32_t)us : ZL_RECORD_NEVER;
}

/* Has the client waited so long for its response, since the last byte of its request? */
static inline bool zl_exchange_has_waited(const struct zl_thread *t, const struct zl_exchange *x, uint64_t ns) {
    return t->loop.now_ns >= x->start_ns + x->request.body_ms * UINT64_C(1000000) + ns;
}

/* Record why the exchange did not succeed. The first reason is kept. */
static inline void zl_exchange_set_reason(struct zl_exchange *x, enum zl_reason reason) {
    if (x->record.reason == ZL_REASON_NONE)
        x->record.reason = (uint8_t)reason;
}

/* Count a failure of the current backend. */
static inline void zl_exchange_count_failure(struct zl_exchange *x, enum zl_reason reason) {
    zl_count(&x->backend.counters->failures[reason], 1);
    zl_count(&x->backend.counters->status[0], x->phase.response == ZL_RESPONSE_NONE);
}

/* Free the place of a released request, if it has one. */
static inline void zl_exchange_free_place(struct zl_thread *t, struct zl_exchange *x) {
    if (!x->backend.has_place)
        return;
    zl_quota_release(&t->shared->quota.released[x->backend.slot]);
    x->backend.has_place = false;
}

/* The final head of the backend's response has arrived. */
static inline void zl_exchange_note_head(struct zl_thread *t, struct zl_exchange *x) {
    zl_exchange_free_place(t, x);
    if (x->backend.is_awaited)
        zl_near_note_answered(&t->shared->quota.near_loads[x->backend.slot], t->loop.now_ns);
    x->backend.is_awaited = false;
}

/* The backend works on this request no longer: correct its count of open requests. */
static inline void zl_exchange_leave_backend(struct zl_thread *t, struct zl_exchange *x) {
    zl_exchange_free_place(t, x);
    if (x->backend.is_awaited) {
        zl_near_note_ended(&t->shared->quota.near_loads[x->backend.slot]);
        x->backend.is_awaited = false;
    }
    if (x->backend.is_counted && x->response.is_event_stream)
        zl_count(&x->backend.counters->event_streams, UINT64_MAX); /* minus 1 */
    if (x->backend.is_counted)
        zl_thread_uncount_backend_request(t, x->backend.slot);
    x->backend.is_counted = false;
}

/* Free the buffered request: it will not be sent again. A question has the client's request in the same buffer. */
static inline void zl_exchange_drop_request(struct zl_thread *t, struct zl_exchange *x) {
    if (x->is_asking)
        return;
    zl_block_free(&t->blocks, x->request.buffer.base, x->request.buffer.capacity);
    x->request.buffer = (struct zl_pending){0};
}

/* Return the request's endpoint in the current snapshot, or NULL if it was removed. */
static inline const struct zl_snapshot_endpoint *zl_exchange_find_endpoint(const struct zl_thread *t,
                                                                           const struct zl_exchange *x) {
    return zl_routing_find_endpoint(t->routing, x->route.endpoint_slot);
}

/* Return the index of the endpoint's set of backends in the current snapshot, or ZL_ROUTING_NONE. The stored index is
 * valid for one snapshot only; after that, the endpoint's slot leads to the set. */
static inline uint32_t zl_exchange_find_set(const struct zl_thread *t, const struct zl_exchange *x) {
    return x->route.epoch == t->epoch ? x->route.set : zl_routing_find_set(t->routing, x->route.endpoint_slot);
}

static inline bool zl_exchange_has_other_backend(const struct zl_thread *t, const struct zl_exchange *x) {
    uint32_t set = zl_exchange_find_set(t, x);
    return set != ZL_ROUTING_NONE && t->routing->snapshot.sets[set].member_count > 1;
}

/* May the request be sent again without any effect that the client or the service could notice? */
static inline bool zl_exchange_can_retry(const struct zl_exchange *x) {
    return x->backend.retries_left > 0 && x->backend.tried_count < ZL_SNAPSHOT_MAX_RETRIES &&
           x->request.buffer.len > 0 &&
           zl_phase_can_retry(x->phase, x->request.is_idempotent && x->request.is_fully_buffered);
}

#endif
