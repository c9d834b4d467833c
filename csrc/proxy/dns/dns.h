/* SPDX-License-Identifier: Apache-2.0 */
/* The DNS service for the containers of the node. Names of the cluster are answered from the snapshot. Other names are
 * forwarded to the machine's resolvers, and their answers are cached. */
#ifndef ZL_PROXY_DNS_H
#define ZL_PROXY_DNS_H

#include "base/list.h"
#include "dns/cache.h"
#include "dns/names.h"
#include "loop/datagram.h"
#include "loop/slab.h"
#include "proxy/dns/dns_probe.h"

struct zl_dns_tcp_client;
struct zl_listener;
struct zl_thread;

/* A UDP socket that receives queries. Answers are sent through a duplicate of its descriptor, which a draining worker
 * keeps after closing the listener. */
struct zl_dns_port {
    int fd;
    uint32_t refs; /* references: the listener and every pending query */
};

/* Where an answer is sent: either `port` or `tcp_client` is set. */
struct zl_dns_client {
    struct zl_address address;
    struct zl_dns_port *port;
    struct zl_dns_tcp_client *tcp_client;
};

/* The DNS state of one data thread. */
struct zl_dns {
    struct zl_datagrams batch;
    struct zl_dns_cache cache;
    struct zl_slab pending_slab, tcp_client_slab, port_slab;
    struct zl_list pending;
    struct zl_list tcp_clients;
    uint32_t pending_count, tcp_client_count;
    uint16_t shares[256]; /* pending queries by the last byte of the client's address */
    struct zl_dns_probe probes[ZL_NAMES_MAX_RESOLVERS];
    struct zl_names_resolver resolvers[ZL_NAMES_MAX_RESOLVERS]; /* the resolvers whose answers are in `cache` */
    uint32_t resolver_count;
    uint32_t turn;
    uint32_t rush_count; /* queries since rush_since_ns */
    uint64_t rush_since_ns;
};

/* Start serving queries at a listener; called again for each snapshot. `fd` is the UDP socket, or -1 for TCP. Return
 * ZL_OK or a zl_err; then nothing is served there. */
int zl_dns_open(struct zl_thread *t, struct zl_listener *listener, int fd);
/* Stop serving queries at a listener. Pending queries are still answered. */
void zl_dns_close(struct zl_thread *t, struct zl_listener *listener);
/* Read and answer the datagrams that wait at a listener. */
void zl_dns_read_datagrams(struct zl_thread *t, struct zl_listener *listener);
/* Switch to the thread's new routing. */
void zl_dns_apply_routing(struct zl_thread *t);
/* Start draining: TCP connections without a pending query are closed. */
void zl_dns_drain(struct zl_thread *t);
/* Return whether no query is pending. */
bool zl_dns_is_idle(const struct zl_thread *t);
/* Close all pending queries, probes and TCP clients. */
void zl_dns_close_clients(struct zl_thread *t);
/* Free everything; call after the loop has released the closed clients. */
void zl_dns_fini(struct zl_thread *t);

/* Answer the query in `message` in place. Return the answer's length, or 0 if there is no answer or it will be sent
 * later. `message` has room for ZL_DNS_MESSAGE_BYTES, and the two bytes before it may be overwritten. */
size_t zl_dns_handle_message(struct zl_thread *t, const struct zl_dns_client *client, uint8_t *message, size_t bytes);
/* Answer a parsed query like zl_dns_handle_message. `is_known`: answer now even if the snapshot does not know the
 * client. */
size_t zl_dns_answer_query(struct zl_thread *t, const struct zl_dns_client *client, const struct zl_dns_query *query,
                           uint8_t *message, bool is_known);
/* Return the largest answer that the client accepts. */
size_t zl_dns_max_answer_bytes(const struct zl_dns_client *client, const struct zl_dns_query *query);
/* Send an answer to a pending query. The two bytes before `message` may be overwritten. */
void zl_dns_send(struct zl_thread *t, const struct zl_dns_client *client, uint8_t *message, size_t bytes);
/* Drop a reference; the last one closes the socket. */
void zl_dns_port_unref(struct zl_thread *t, struct zl_dns_port *port);

#endif
