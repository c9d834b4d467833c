/* SPDX-License-Identifier: Apache-2.0 */
/* Connections that are passed on unchanged: to TCP endpoints, and TLS connections routed by their server name
 * (worker/preread.c reads that). Each client connection gets one connection to a backend; bytes pass both ways until
 * both sides have ended. */
#ifndef ZL_PROXY_TCP_H
#define ZL_PROXY_TCP_H

#include "loop/conn.h"
#include "loop/socket.h"
#include "proxy/conn/origin.h"
#include "proxy/conn/splice.h"
#include "proxy/records/session.h"

struct zl_counters_endpoint;
struct zl_counters_upstream;
struct zl_listener;
struct zl_snapshot_route;
struct zl_thread;

enum zl_tcp_state {
    ZL_TCP_HELD, /* the connection waits for a backend (tcp_wait_queue.c) */
    ZL_TCP_CONNECTING,
    ZL_TCP_OPEN,
    ZL_TCP_CLOSED,
};

/* A client's connection with the one to its backend. */
struct zl_tcp {
    struct zl_conn client, backend; /* nothing is read from `client` before `backend` is connected */
    struct zl_list node;            /* in thread->tcp->all */
    struct zl_list ready;           /* in thread->tcp->ready, if it has more to do than one turn allows, or in ->held */
    struct zl_listener *listener;
    struct zl_splice up, down; /* `up`: to the backend; `down`: to the client */
    struct zl_counters_endpoint *counters;
    struct zl_counters_upstream *backend_counters; /* counters of the current backend; NULL: not counted at any */
    struct zl_origin origin;
    struct zl_session session;
    uint64_t epoch; /* epoch of the snapshot in which `set` is an index */
    uint64_t connect_ns;
    uint64_t acknowledged; /* bytes that both sides had acknowledged at the last deadline */
    uint32_t set;
    uint32_t endpoint_slot;
    uint32_t slot; /* slot of the last backend tried; ZL_BALANCE_NONE: none yet */
    uint32_t connect_ms, idle_ms;
    uint8_t state; /* enum zl_tcp_state */
    uint8_t retries_left;
    uint8_t proxy_version;      /* version of the PROXY header for the backend; 0: none */
    uint8_t reason;             /* why the connection ended: enum zl_reason */
    bool is_client_counted : 1; /* included in the endpoint's number of clients */
    bool has_moved : 1;         /* a byte has passed in either direction: no other backend can be tried */
    bool is_kept_alive : 1;     /* the kernel probes both sides, and no deadline is set any more */
};

/* The layer-4 connections of one thread. */
struct zl_thread_tcp {
    struct zl_list all, ready, held;
    struct zl_slab slab;
};

void zl_thread_tcp_init(struct zl_thread *t);
void zl_thread_tcp_run_ready(struct zl_thread *t); /* continue with the connections in `ready` */

/* Take over an accepted connection; owns `fd`. `route` must be of the current snapshot. */
void zl_tcp_accept(struct zl_thread *t, struct zl_listener *listener, int fd, const struct zl_snapshot_route *route,
                   const struct zl_origin *origin);

/* Pass on whatever either side has. */
void zl_tcp_run(struct zl_thread *t, struct zl_tcp *l);

void zl_tcp_on_client_timeout(struct zl_thread *t, struct zl_tcp *l);
void zl_tcp_on_backend_timeout(struct zl_thread *t, struct zl_tcp *l);

/* Close the connection as idle, or as having waited too long for a backend. */
void zl_tcp_time_out(struct zl_thread *t, struct zl_tcp *l);

/* Choose a backend and connect to it. */
void zl_tcp_launch(struct zl_thread *t, struct zl_tcp *l);

/* Return the index of the endpoint's set of backends in the current snapshot, or ZL_ROUTING_NONE. */
uint32_t zl_tcp_find_set(const struct zl_thread *t, const struct zl_tcp *l);

/* Close both sides with a reset, so that neither takes what it got for complete. */
void zl_tcp_reset(struct zl_thread *t, struct zl_tcp *l, enum zl_reason reason);
void zl_tcp_close_all(struct zl_thread *t); /* closes each connection with a reset */

#endif
