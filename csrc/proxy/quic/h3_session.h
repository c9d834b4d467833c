/* SPDX-License-Identifier: Apache-2.0 */
/* Connects ngtcp2's streams to nghttp3, and nghttp3's events to the proxy's streams. */
#ifndef ZL_PROXY_QUIC_H3_SESSION_H
#define ZL_PROXY_QUIC_H3_SESSION_H

#include "proxy/quic/state.h"

/* Set the callbacks that concern streams. Their user data is the struct zl_quic. */
void zl_h3_set_callbacks(ngtcp2_callbacks *callbacks);

/* Fill one packet with frames of as many streams as fit. Returns its length; 0: there is nothing to send now, or the
 * connection has an error. */
size_t zl_h3_write_packet(struct zl_quic *q, ngtcp2_path *path, uint8_t *out, size_t room, uint64_t now_ns);

#endif
