/* SPDX-License-Identifier: Apache-2.0 */
/* The client's side of an exchange, whatever protocol it speaks: a constant table of functions for HTTP/1
 * (client/frontend_h1.c), one for HTTP/2 (client/frontend_h2.c) and one for HTTP/3 (quic/frontend_h3.c), shared by all
 * threads. An exchange calls its frontend; a frontend calls what exchange.h, timeouts.h and response.h declare.
 *
 * Functions that return int return 0 or a zl_err. ZL_EPROTO: the backend's response cannot be passed on, and none of it
 * was sent. Any other error: the client's connection or stream is unusable, and the caller must abort the exchange. */
#ifndef ZL_PROXY_FRONTEND_H
#define ZL_PROXY_FRONTEND_H

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "http/response.h"
#include "zl/counters.h"

struct zl_address;
struct zl_conn;
struct zl_exchange;
struct zl_thread;

/* Responses that the proxy writes itself (reply.c has their texts). */
enum zl_reply {
    ZL_REPLY_BAD_REQUEST,
    ZL_REPLY_NO_ROUTE,
    ZL_REPLY_BODY_TOO_LARGE,
    ZL_REPLY_URI_TOO_LONG,
    ZL_REPLY_HEAD_TOO_LARGE,
    ZL_REPLY_NOT_IMPLEMENTED,
    ZL_REPLY_BAD_GATEWAY,
    ZL_REPLY_NO_BACKEND,
    ZL_REPLY_OVER_CAPACITY,
    ZL_REPLY_TIMEOUT,
    ZL_REPLY_VERSION,
    ZL_REPLY_PLAIN_HTTP, /* plain HTTP on a TLS port */
    ZL_REPLY_MISDIRECTED,
    ZL_REPLY_CUSTOM, /* the thread's `custom_reply`: a redirect, or an answer to an ACME challenge */
    ZL_REPLY_CLIENT_TIMEOUT,
    ZL_REPLY_RATE_LIMITED,
    ZL_REPLY_CONNECTION_LIMIT, /* the endpoint's */
    ZL_REPLY_CIRCUIT,          /* each backend has its maximum of requests */
    ZL_REPLY_HOLD_FULL,        /* too many requests wait for a backend */
    ZL_REPLY_HOLD_TIMEOUT,
    ZL_REPLY_ASLEEP,  /* 200 for a monitoring probe, which does not wake a sleeping service */
    ZL_REPLY_HEALTHY, /* 200 for a load balancer that checks this node */
    ZL_REPLY_UNREADY, /* 503 for that load balancer */
    ZL_REPLY_FORBIDDEN,
    ZL_REPLY_UNAUTHORIZED,
    ZL_REPLY_AUTH_DOWN, /* the auth service that must let the request pass does not respond */
};

struct zl_frontend {
    uint8_t protocol; /* enum zl_protocol: HTTP11 (HTTP/1.0, too), HTTP2 or HTTP3 */

    /* --- the response --- */

    /* Send an interim head (1xx). */
    int (*send_interim)(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r);

    /* Send the final head with the first `rest_bytes` of the body. `rest` is in the thread's receive buffer, and bytes
     * around it may be overwritten (zl_body_convert). Chooses the framing for this client in x->response.body.
     * *taken < rest_bytes: the backend sent more than its response. */
    int (*send_head)(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r, uint8_t *rest,
                     size_t rest_bytes, size_t *taken);

    /* Send the head of an accepted upgrade with the tunnel's first bytes. */
    int (*accept_upgrade)(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r, uint8_t *rest,
                          size_t rest_bytes);

    /* Send more of the body, as zl_body_convert returned it, or of a tunnel. x->response.body.is_done: last part. */
    int (*send_body)(struct zl_thread *t, struct zl_exchange *x, const uint8_t *bytes, size_t count);

    /* End a body whose length was unknown, or the backend's half of a tunnel. Called when the backend has closed its
     * side, with x->response.body.is_done set. */
    int (*end_body)(struct zl_thread *t, struct zl_exchange *x);

    /* Send a reply instead of a backend's response. Changes nothing of the exchange but its client's side. */
    int (*send_reply)(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which);

    /* Return how many bytes of the response the frontend takes at once; 0: earlier ones still wait to be
     * sent. NULL: any number, as soon as the client's connection has nothing unsent (zl_exchange_response_room). */
    size_t (*response_room)(const struct zl_exchange *x);

    /* Return how many bytes of the response wait in the stream. NULL on HTTP/1. */
    size_t (*unsent_bytes)(const struct zl_exchange *x);

    /* Return whether those bytes have only waited for other streams since the last call. NULL on HTTP/1. */
    bool (*is_postponed)(const struct zl_exchange *x);

    /* Set the deadline for a client whose exchange has no backend: to take the rest of a response that was read to its
     * end, or to send more of a body that is collected. */
    void (*await_client)(struct zl_thread *t, struct zl_exchange *x);
    void (*clear_deadline)(struct zl_exchange *x);

    /* Return the client's connection if its bytes are those of a tunnel, unframed and unencrypted; else NULL. */
    struct zl_conn *(*plain_conn)(const struct zl_exchange *x);

    /* The exchange is about to run: forget that it waits for room. Frames of all streams are sent together at the end
     * of the turn. NULL: the exchange has a connection to itself, and its caller flushes that. */
    void (*flush)(const struct zl_exchange *x);

    /* --- the request --- */

    /* Read more of the request's body, framed for the backend, or of a tunnel: *out … + *out_bytes, in the thread's
     * receive buffer. Returns how many bytes were read (> 0); 0 if there are none now, or at the end (see
     * x->request.body.is_done); ZL_EPROTO for a malformed body; another zl_err if the client has left. */
    ssize_t (*read_body)(struct zl_thread *t, struct zl_exchange *x, uint8_t **out, size_t *out_bytes);

    /* As zl_exchange_unread_bytes. NULL: unknown, since they are in the kernel. */
    uint64_t (*unread_bytes)(const struct zl_exchange *x);

    /* --- the connection --- */

    /* Make the client open a new connection for its next requests. NULL on HTTP/1, which has `is_keep_alive`. */
    void (*ask_to_reconnect)(struct zl_thread *t, struct zl_exchange *x);

    /* Return the shortest round trip, and the address that the client has connected to. NULL: its socket knows them. */
    uint32_t (*min_rtt_us)(const struct zl_exchange *x);
    const struct zl_address *(*local_address)(const struct zl_exchange *x);

    /* --- the exchange --- */

    /* The head for the backend is written: call zl_exchange_launch, now or later in this turn. */
    void (*launch)(struct zl_thread *t, struct zl_exchange *x);
    /* Call zl_exchange_run again after the other connections had their turn. */
    void (*schedule)(struct zl_thread *t, struct zl_exchange *x);
    /* The exchange has ended, and its client has the whole response. */
    void (*finish)(struct zl_thread *t, struct zl_exchange *x);
    /* The exchange has ended early: close the connection or reset the stream. */
    void (*abort)(struct zl_thread *t, struct zl_exchange *x);
};

#endif
