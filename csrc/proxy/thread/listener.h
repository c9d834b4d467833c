/* SPDX-License-Identifier: Apache-2.0 */
/* One thread's listening socket. It exists until the last client that it accepted is closed. All listeners of a thread:
 * worker/listeners.h. */
#ifndef ZL_PROXY_LISTENER_H
#define ZL_PROXY_LISTENER_H

#include "loop/epoll.h"

#define ZL_LISTENER_NONE UINT32_MAX

struct zl_dns_port;
struct zl_quic_port;
struct zl_udp_port;
struct zl_thread;

struct zl_listener {
    struct zl_watch watch; /* the process owns the descriptor */
    uint32_t id;           /* index in thread->listeners->all */
    uint32_t index;        /* index in the current snapshot, or ZL_LISTENER_NONE */
    uint32_t refs;
    uint8_t kind;              /* enum zl_listener_kind */
    struct zl_udp_port *udp;   /* state of a UDP listener; NULL: it is not served */
    struct zl_dns_port *dns;   /* state of a DNS listener over UDP */
    struct zl_quic_port *quic; /* state of a QUIC listener */
    bool has_http3 : 1;        /* a QUIC listener at this address and port is served, or this is one */
    bool needs_preread : 1;    /* result of zl_preread_is_needed */
    bool is_public : 1;        /* at the node's own addresses, not at a virtual one */
    bool switches_to_bbr : 1;  /* its connections start without BBR (client/congestion.h) */
    uint64_t flooded_until_ns; /* an HTTP/2 client has flooded shortly before */
};

/* Drop a reference; the last one frees the listener. */
void zl_listener_unref(struct zl_thread *t, struct zl_listener *listener);

#endif
