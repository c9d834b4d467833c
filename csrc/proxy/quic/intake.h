/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the connection of each datagram, and decides about new clients. */
#ifndef ZL_PROXY_QUIC_INTAKE_H
#define ZL_PROXY_QUIC_INTAKE_H

#include "proxy/quic/output.h"

/* Process one datagram; it is borrowed for this call. `now_ns`: as for zl_quic_receive. */
void zl_quic_take_datagram(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                           struct zl_str datagram, uint64_t now_ns);

/* Process the oldest datagram of the thread's `waiting`, which must have one. */
void zl_quic_take_waiting(struct zl_thread *t);

/* Drop the waiting datagrams of this port. */
void zl_quic_drop_waiting(struct zl_thread *t, const struct zl_quic_port *port);

#endif
