/* SPDX-License-Identifier: Apache-2.0 */
/* UDP endpoints. Each client address and port has a session with its own socket, connected to one backend. Datagrams
 * that arrive on that socket go to the client, from the address that the client had sent to. */
#ifndef ZL_PROXY_UDP_H
#define ZL_PROXY_UDP_H

#include "loop/datagram.h"
#include "loop/epoll.h"
#include "proxy/layer4/udp_table.h"

struct zl_listener;
struct zl_thread;

/* A draining session ends after this silence. */
#define ZL_UDP_DRAINING_NS (2 * UINT64_C(1000000000))

/* One socket that clients send to. Belongs to its listener. */
struct zl_udp_port {
    struct zl_list node; /* in udp->ports */
    struct zl_udp_lru lru;
    struct zl_listener *listener;
    int fd; /* owned: a duplicate of the listener's, which a draining worker keeps to send responses */
    uint32_t id;
    uint32_t count; /* number of sessions */
    uint32_t idle_ms;
    bool is_wildcard; /* the listener is bound to all local addresses */
};

/* One thread's UDP state. */
struct zl_udp {
    struct zl_udp_table table;
    struct zl_datagrams batch;
    struct zl_slab session_slab, port_slab;
    struct zl_list ports;
    uint32_t next_port_id;
    uint64_t sweep_ns; /* when zl_udp_sweep is due; ZL_TIMER_NEVER: there are no sessions */
};

/* Serve a UDP listener, or apply its new settings. Returns 0 or a zl_err; then the listener is not served. */
int zl_udp_open_port(struct zl_thread *t, struct zl_listener *listener, int fd);

/* The listener was removed: end its sessions. */
void zl_udp_close_port(struct zl_thread *t, struct zl_listener *listener);

/* The worker drains and reads no more from clients: let the sessions receive outstanding responses. */
void zl_udp_drain_port(struct zl_thread *t, struct zl_listener *listener);

/* The worker drains and has no session left: close its sockets, or a port that the successor gives up would stay in
 * use until the last TCP client has left. */
void zl_udp_close_drained_ports(struct zl_thread *t);

/* Datagrams wait on the listener. */
void zl_udp_on_readable(struct zl_thread *t, struct zl_listener *listener);

/* After a new snapshot: end sessions with removed backends, and drain those whose backend left the endpoint. */
void zl_udp_on_snapshot(struct zl_thread *t);

/* End the sessions that have been idle too long. */
void zl_udp_sweep(struct zl_thread *t);
static inline uint64_t zl_udp_sweep_ns(const struct zl_udp *udp) { return udp == NULL ? UINT64_MAX : udp->sweep_ns; }

/* Descriptors or places in the table have run out: end the least useful session. Returns false if there is none. */
bool zl_udp_evict_session(struct zl_thread *t);

uint32_t zl_udp_count(const struct zl_thread *t); /* number of sessions */

/* Free everything. Call it when all ports are closed and the loop has released the sessions. */
void zl_udp_fini(struct zl_thread *t);

#endif
