/* SPDX-License-Identifier: Apache-2.0 */
/* The life of one QUIC connection: its start, its packets and deadlines, and its end. */
#ifndef ZL_PROXY_QUIC_CONNECTION_H
#define ZL_PROXY_QUIC_CONNECTION_H

#include "proxy/quic/output.h"

/* Start a connection for a client's Initial packet; the thread owns it. `first_id`: from the token of a Retry; NULL:
 * the address is unproven. Returns NULL when out of memory. */
struct zl_quic *zl_quic_new(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                            const ngtcp2_pkt_hd *head, const ngtcp2_cid *first_id);

/* Process a datagram. `now_ns` must not be earlier than in the connection's last call. */
void zl_quic_receive(struct zl_quic *q, const struct zl_quic_route *route, struct zl_str datagram, uint64_t now_ns);

/* Handle the connection's deadlines, send its packets, and set the next deadline; or close it. */
void zl_quic_flush(struct zl_quic *q);

/* The worker drains: end the connection without losing a request. */
void zl_quic_begin_drain(struct zl_quic *q);

/* Tell the client, abort the exchanges and retire the connection. `h3_code` applies unless it has an error. Not for
 * callbacks of the libraries. A packet that arrives later gets a stateless reset, in place of a closing period. */
void zl_quic_close(struct zl_quic *q, uint64_t h3_code);

#endif
