/* SPDX-License-Identifier: Apache-2.0 */
/* Sends packets. Consecutive ones of equal length leave as one segmented datagram (UDP_SEGMENT), without which a large
 * response costs more than twice the CPU time. What the kernel refuses is lost, and QUIC repeats it. */
#ifndef ZL_PROXY_QUIC_OUTPUT_H
#define ZL_PROXY_QUIC_OUTPUT_H

#include "proxy/quic/state.h"

/* Both ends of a path, in the proxy's form and in ngtcp2's. `path` points into the struct, so do not copy it. */
struct zl_quic_route {
    struct zl_address local, remote;
    struct sockaddr_storage local_name, remote_name;
    ngtcp2_path path;
};

void zl_quic_route_init(struct zl_quic_route *route, const struct zl_address *local, const struct zl_address *remote);

/* Convert an address of ngtcp2. */
struct zl_address zl_quic_address_of(const ngtcp2_addr *address);

/* Return the buffer for a single packet of up to ZL_DATAGRAM_BYTES. */
static inline uint8_t *zl_quic_packet_buffer(struct zl_thread *t) { return t->quic->out.arena; }

/* Send the packet in that buffer. `bytes` is the result of the function that wrote it: 0 or less sends nothing. */
void zl_quic_send_packet(struct zl_thread *t, const struct zl_quic_port *port, const ngtcp2_path *path,
                         ngtcp2_ssize bytes);

/* Send what the connection's congestion control and pacing allow. */
void zl_quic_send_burst(struct zl_quic *q, uint64_t now_ns);

#endif
