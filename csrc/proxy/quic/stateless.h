/* SPDX-License-Identifier: Apache-2.0 */
/* Answers to packets without a connection. Each is shorter than the datagram that it answers, so a forged sender
 * amplifies nothing, and all except Retry have a rate limit. */
#ifndef ZL_PROXY_QUIC_STATELESS_H
#define ZL_PROXY_QUIC_STATELESS_H

#include "proxy/quic/output.h"

/* Ask the sender of an Initial packet to prove its address (RFC 9000 §8.1.2). */
void zl_quic_send_retry(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                        const ngtcp2_pkt_hd *head);

/* Return whether the Initial packet has a fresh token of our Retry for this address. If so, *first_id is the
 * destination of the client's first packet. */
bool zl_quic_read_token(struct zl_thread *t, const struct zl_quic_route *route, const ngtcp2_pkt_hd *head,
                        ngtcp2_cid *first_id);

/* Refuse the connection of an Initial packet with this error code of QUIC. */
void zl_quic_send_refusal(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                          const ngtcp2_pkt_hd *head, uint64_t code);

/* Tell a client of another version that we only have version 1 (§6.1). */
void zl_quic_send_versions(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                           const ngtcp2_version_cid *ids);

/* Tell the sender of a packet with this ID that its connection no longer exists (§10.3). */
void zl_quic_send_reset(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                        struct zl_str id, size_t packet_bytes);

/* Write the token by which the client recognises that reset. Returns false when out of memory. */
bool zl_quic_write_reset_token(struct zl_thread *t, const struct zl_quic_port *port, struct zl_str id,
                               uint8_t out[NGTCP2_STATELESS_RESET_TOKENLEN]);

#endif
