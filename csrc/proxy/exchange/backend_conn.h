/* SPDX-License-Identifier: Apache-2.0 */
/* A connection to a backend, or one stream of an HTTP/2 connection that many requests share (backend_h2.h). It belongs
 * to an exchange, or is idle in the pool. */
#ifndef ZL_PROXY_BACKEND_CONN_H
#define ZL_PROXY_BACKEND_CONN_H

#include "loop/conn.h"
#include "proxy/exchange/verdict.h"
#include "proxy/formats/snapshot.h"

struct zl_exchange;
struct zl_thread;

enum zl_backend_conn_state {
    ZL_BACKEND_CONN_CONNECTING,
    ZL_BACKEND_CONN_ACTIVE,    /* in use by an exchange */
    ZL_BACKEND_CONN_IDLE,      /* idle in the pool */
    ZL_BACKEND_CONN_ABANDONED, /* waits for the head of a response whose client has left (rush_queue.h) */
    ZL_BACKEND_CONN_CLOSED,
};

/* The idle connections that are reserved for one client, because it has logged in on them. Embedded in the client. */
struct zl_logins {
    struct zl_backend_conn *idle;
};

struct zl_backend_conn {
    struct zl_conn conn;
    struct zl_list idle;                 /* in pool->idle, newest first, or among the lost logins or abandoned ones */
    struct zl_backend_conn *next, *prev; /* neighbours in the pool's stack of the backend, or in the owner's */
    struct zl_logins *owner;       /* in the pool: the client for which the connection is reserved; NULL: any client */
    struct zl_exchange *exchange;  /* NULL while idle */
    struct zl_rush_ticket *ticket; /* owned while abandoned */
    uint64_t key;                  /* the backend's */
    uint64_t tls_key;              /* zl_backend_conn_tls_key; 0: not encrypted */
    uint64_t idle_ns;              /* when it was put into the pool */
    uint32_t idle_limit_ms;        /* how long it may stay there */
    uint32_t slot;                 /* the backend's */
    uint16_t endpoint_slot;        /* of the last response */
    uint8_t state;                 /* enum zl_backend_conn_state */
    bool was_pooled : 1;           /* the connection has served an earlier request */
    bool has_login : 1;            /* a client has authenticated the connection itself (http/connection_login.h) */
    bool is_pending : 1;           /* included in the backend's count of pending connections */
    bool is_unanswered : 1;        /* new: the app may not have accepted it yet (reuse.h) */
    bool is_stream : 1;            /* part of a struct zl_backend_stream (backend_h2.h) */
    bool is_reset : 1;             /* a stream: closed before the response was complete */
    bool is_refused : 1;           /* a stream: the backend did not process the request */
    bool was_spliced : 1;          /* the last response was large: the next one may be, too */
};

/* Return what identifies the protection of a connection: only connections with equal keys can replace each other. 0:
 * not encrypted. */
uint64_t zl_backend_conn_hash_tls(const struct zl_thread *t, const struct zl_snapshot_protocol *protocol);
static inline uint64_t zl_backend_conn_tls_key(const struct zl_thread *t, const struct zl_snapshot_protocol *protocol) {
    return protocol->upstream == ZL_UPSTREAM_TLS ? zl_backend_conn_hash_tls(t, protocol) : 0;
}

/* Give the exchange a new connection to this backend, or a stream on HTTP/2. Returns ZL_NEXT_CONTINUE if the request
 * can be sent at once, ZL_NEXT_WAIT while connecting. */
struct zl_verdict zl_backend_conn_connect(struct zl_thread *t, struct zl_exchange *x,
                                          const struct zl_snapshot_backend *backend,
                                          const struct zl_snapshot_protocol *protocol);

/* Continue connecting after an event. Verdicts as above. */
struct zl_verdict zl_backend_conn_advance(struct zl_thread *t, struct zl_backend_conn *bc);

/* The time for connecting is over. Returns ZL_NEXT_WAIT if the connection gets more. */
struct zl_verdict zl_backend_conn_judge_timeout(struct zl_thread *t, struct zl_backend_conn *bc);

/* After an event on an idle connection: close it if it became readable, because then it can serve no request. */
void zl_backend_conn_check_idle(struct zl_thread *t, struct zl_backend_conn *bc);

/* Close a connection, or give up a stream. Its exchange must not use it any more. */
void zl_backend_conn_close(struct zl_thread *t, struct zl_backend_conn *bc);

/* Close an idle connection. One that a client has logged in on is closed later, by client/driver.c with that client. */
void zl_backend_conn_close_idle(struct zl_thread *t, struct zl_backend_conn *bc);

/* Descriptors have run out: close the connection that has been idle longest. Returns false if there is none. */
bool zl_backend_conn_evict_oldest(struct zl_thread *t);

/* Return a non-blocking socket that connects, or -1 with errno. Closes idle connections if descriptors have run out. */
int zl_backend_conn_open_socket(struct zl_thread *t, const struct zl_address *address, struct zl_source source);

/* Correct the backend's count of pending connections and of requests that wait for one, by +1 or -1. */
void zl_backend_conn_count_pending(struct zl_thread *t, uint32_t slot, bool begins);

#endif
