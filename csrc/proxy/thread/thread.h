/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a data thread that every module needs: event loop, buffers, routing and counters. It is the first
 * parameter of almost every function. Threads share only struct zl_shared and the counters memory. State that a single
 * module needs belongs to that module, behind a pointer.
 *
 * A closed struct is retired: it stays readable until the end of the loop's turn. So a caller that still uses it sees
 * `is_over` or a descriptor of -1, not freed memory. */
#ifndef ZL_PROXY_THREAD_H
#define ZL_PROXY_THREAD_H

#include <stdatomic.h>

#include "http/request.h"
#include "loop/conn.h"
#include "proxy/formats/telemetry.h"
#include "proxy/routing/balance.h"
#include "proxy/routing/quota.h"
#include "proxy/routing/routing.h"
#include "proxy/thread/memory_limit.h"
#include "zl/counters.h"

/* time for a complete request head, from its first byte or from accept */
#define ZL_CLIENT_HEAD_NS (10 * UINT64_C(1000000000))
/* reads or requests of one connection before others get their turn */
#define ZL_STEPS_PER_TURN     16
#define ZL_SCRATCH_BYTES      ((size_t)80 << 10) /* the largest rewritten head */
#define ZL_THREAD_QUIET_CODES 32                 /* more than any enum zl_event_code */

struct nghttp2_option;
struct zl_cache;
struct zl_compressor;

/* The module that a connection belongs to (zl_conn_init). data_thread.c passes timer events to it. */
enum zl_role {
    ZL_ROLE_CLIENT,
    ZL_ROLE_BACKEND,
    ZL_ROLE_BACKEND_H2,
    ZL_ROLE_PREREAD,
    ZL_ROLE_TCP_CLIENT,
    ZL_ROLE_TCP_BACKEND,
    ZL_ROLE_DNS_TCP,
    ZL_ROLE_DNS_PENDING,
    ZL_ROLE_DNS_PROBE,
};

/* What an endpoint's app does with its connections (exchange/reuse.h). All threads write it; relaxed. */
struct zl_reuse {
    _Atomic uint64_t closing_key; /* the endpoint's key if the app closes each connection, else 0 */
    _Atomic uint64_t chunks_key;  /* the same if the app is known to read a body in chunks (exchange/upload.h) */
    _Atomic uint64_t distrusted_until_ns;
    _Atomic uint32_t proven; /* requests of the probation so far */
    _Atomic bool is_risked;  /* one of them is on a reused connection now */
};

/* A backend's new connections that have no answer yet (exchange/reuse.h). All threads write it; relaxed. */
struct zl_unanswered {
    _Atomic uint32_t count;
    _Atomic uint64_t since_ns; /* since then, none of them has ceased to wait */
};

/* Shared by all threads. The main thread publishes the routing here. */
struct zl_shared {
    void *counters;
    uint32_t first_block; /* in the counters memory: thread i uses block first_block + i */
    uint32_t threads;
    uint32_t lane;  /* of this worker, in the counters memory */
    bool has_http3; /* QUIC listeners are served */
    uint32_t max_connections;
    struct zl_http_limits limits;
    struct zl_quota quota;
    struct zl_memory_limit memory_limit;
    /* set by the main thread before the first snapshot; all threads write to the ring */
    struct zl_telemetry telemetry;
    struct zl_log *log;     /* set by the main thread before the first snapshot; NULL: no access log */
    struct zl_cache *cache; /* set by the main thread before it publishes the first snapshot with a cache */
    struct zl_compressor *compressor;
    struct zl_spool_store *spool_store;
    struct zl_rush_table *rushes;
    struct zl_reuse *reuse;           /* per endpoint slot; unused pages take no memory */
    struct zl_unanswered *unanswered; /* per backend slot */
    const struct zl_tls_library *tls;
    /* used if the snapshot has no keys: then TLS sessions cannot be resumed after a restart */
    struct zl_tls_ticket_key ticket_key;
    /* eventfd, written when a thread has switched to a new epoch or has drained */
    int progress_fd;
    /* The main thread stores routing, then epoch (release); threads load epoch (acquire), then routing. */
    _Atomic(struct zl_routing *) routing;
    _Atomic uint64_t epoch;
    _Atomic uint32_t open_connections; /* connections of all threads; relaxed, because it is only compared */
    _Atomic uint64_t h2_grown_bytes;   /* growth of all HTTP/2 windows (conn/h2_window.h); relaxed */
    _Atomic uint64_t quic_bytes; /* memory of all QUIC connections; each thread adds its change after a turn; relaxed */
    /* main thread (release), threads (acquire); the main thread then wakes them */
    _Atomic bool is_draining;
    /* main thread, before is_draining (release): how long an idle client may take for its next request, which is
     * answered with Connection: close */
    _Atomic uint32_t drain_idle_ms;
    _Atomic uint64_t drain_until_ns; /* written like drain_idle_ms: when the worker exits at the latest */
    _Atomic bool is_ending;          /* set by the main thread: leave the main loop, at the end of a drain or a test */
};

struct zl_thread {
    struct zl_loop loop;
    struct zl_shared *shared;
    uint32_t index; /* index of the thread */
    /* index in the counters memory: the `thread` argument of zl_counters_…_at and zl_counters_…_of */
    uint32_t block;
    const struct zl_routing *routing; /* changes only between turns of the loop */
    uint64_t epoch;
    struct zl_cache *cache; /* NULL: no endpoint has had one */
    struct zl_counters_thread *counters;
    struct zl_balance balance;
    struct zl_blocks blocks;
    struct zl_send_batch send_batch; /* short requests and responses, sent together at the end of the turn */
    struct zl_tls_thread tls;
    struct zl_slab listener_slab;
    struct zl_list h2_dirty; /* HTTP/2 sessions with unsent frames, which are sent at the end of the turn */
    struct nghttp2_option *h2_option;
    /* State of the modules. */
    struct zl_listeners *listeners;
    struct zl_prereads *prereads;
    struct zl_dns *dns;          /* owned; NULL until the first DNS listener */
    struct zl_udp *udp;          /* owned; NULL until the first UDP listener */
    struct zl_quic_thread *quic; /* owned; NULL until the first QUIC listener */
    struct zl_thread_tcp *tcp;
    struct zl_thread_clients *clients;
    struct zl_thread_exchanges *exchanges;
    struct zl_pipes *pipes;
    struct zl_spools *spools;

    uint32_t client_count; /* connected clients of all protocols */
    uint64_t trimmed_ns;   /* when this thread last returned the end of its heap to the kernel */
    uint64_t shed_ns;      /* when this thread last checked the memory pressure */
    /* since when new clients are refused because of memory pressure; 0: they are accepted */
    uint64_t refusing_since_ns;
    uint8_t pressure; /* enum zl_pressure */
    bool is_draining;
    uint32_t drain_idle_ms;
    struct zl_recorder_lane *recorder; /* NULL: no flight recorder */
    struct zl_log_queue *log;          /* NULL: no access log */
    uint64_t random;                   /* state of the generator for trace ids */
    uint32_t trace_turn, log_turn;     /* counts requests for sampling */
    /* by event code: end of the pause in zl_thread_emit_event_limited */
    uint64_t quiet_until_ns[ZL_THREAD_QUIET_CODES];
    /* the backend in the last wake event, and when another may be sent: zl_thread_emit_wake */
    uint64_t roused_key, roused_until_ns;
    uint64_t date_until_ns;
    char date[32];
    uint8_t date_bytes;
    uint8_t *receive; /* ZL_RECEIVE_BYTES, with reserved space before and after; valid within one call chain only */
    uint8_t *scratch; /* ZL_SCRATCH_BYTES */
    struct zl_request parsed_request;
    /* target of parsed_request, if it had to be rewritten */
    uint8_t target[ZL_TARGET_ROOM_BYTES(ZL_TARGET_MAX_BYTES)];
    struct zl_watch wake;
    _Atomic uint64_t epoch_seen;        /* written by this thread (release), read by the main thread (acquire) */
    _Atomic bool has_stopped_accepting; /* the thread drains and listens no more; ordered like epoch_seen */
    _Atomic bool is_drained;            /* the thread drains and has no clients; ordered like epoch_seen */
};

static inline struct zl_thread *zl_thread_of(struct zl_loop *loop) { return loop->owner; }

/* Format the current time into `date`. */
void zl_thread_write_date(struct zl_thread *t);

/* Return the current time as an HTTP date. */
static inline struct zl_str zl_thread_date(struct zl_thread *t) {
    if (t->loop.now_ns >= t->date_until_ns)
        zl_thread_write_date(t);
    return zl_str_of(t->date, t->date_bytes);
}

/* Return how many bytes to read from a connection at once: fewer under memory pressure, because the data may have to
 * wait for a slow reader. */
static inline size_t zl_thread_read_bytes(const struct zl_thread *t, const struct zl_conn *conn) {
    return t->pressure == ZL_PRESSURE_NONE || conn->read_bytes < ZL_READ_MIN_BYTES ? conn->read_bytes
                                                                                   : ZL_READ_MIN_BYTES;
}

/* Return whether memory and connections are far enough below their limits to tolerate slow clients. */
bool zl_thread_has_spare_capacity(const struct zl_thread *t);

/* Return this thread's counters of an endpoint or backend. They are reset if the slot has another key. */
static inline struct zl_counters_endpoint *zl_thread_endpoint_counters(struct zl_thread *t, uint32_t slot,
                                                                       uint64_t key) {
    struct zl_counters_endpoint *e = zl_counters_endpoint_at(t->shared->counters, t->block, slot);
    return atomic_load_explicit(&e->key, memory_order_relaxed) == key
               ? e
               : zl_counters_endpoint_of(t->shared->counters, t->block, slot, key);
}
static inline struct zl_counters_upstream *zl_thread_backend_counters(struct zl_thread *t, uint32_t slot,
                                                                      uint64_t key) {
    struct zl_counters_upstream *u = zl_counters_upstream_at(t->shared->counters, t->block, slot);
    return atomic_load_explicit(&u->key, memory_order_relaxed) == key
               ? u
               : zl_counters_upstream_of(t->shared->counters, t->block, slot, key);
}

/* Count a request, TCP connection or UDP session of this backend, and return how many were open before. The thread also
 * counts it for itself, so that the supervisor can correct the backend's `open` if the worker is killed. */
static inline uint64_t zl_thread_count_backend_request(struct zl_thread *t, uint32_t slot) {
    zl_count(&zl_counters_upstream_at(t->shared->counters, t->block, slot)->open, 1);
    return atomic_fetch_add_explicit(&zl_counters_backend_at(t->shared->counters, slot)->open, 1, memory_order_relaxed);
}
static inline void zl_thread_uncount_backend_request(struct zl_thread *t, uint32_t slot) {
    zl_count(&zl_counters_upstream_at(t->shared->counters, t->block, slot)->open, UINT64_MAX); /* minus 1 */
    atomic_fetch_sub_explicit(&zl_counters_backend_at(t->shared->counters, slot)->open, 1, memory_order_relaxed);
}

/* Count an established connection to a backend, whether a request uses it or not. */
static inline void zl_thread_count_backend_connection(struct zl_thread *t, uint32_t slot, uint64_t key) {
    zl_count(&zl_thread_backend_counters(t, slot, key)->connections, 1);
    atomic_fetch_add_explicit(&zl_counters_backend_at(t->shared->counters, slot)->connections, 1, memory_order_relaxed);
}
static inline void zl_thread_uncount_backend_connection(struct zl_thread *t, uint32_t slot) {
    zl_count(&zl_counters_upstream_at(t->shared->counters, t->block, slot)->connections, UINT64_MAX); /* minus 1 */
    atomic_fetch_sub_explicit(&zl_counters_backend_at(t->shared->counters, slot)->connections, 1, memory_order_relaxed);
}

#endif
