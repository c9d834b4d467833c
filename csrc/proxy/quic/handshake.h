/* SPDX-License-Identifier: Apache-2.0 */
/* Connects ngtcp2 to the proxy's ordinary TLS handshake (RFC 9001 §4). */
#ifndef ZL_PROXY_QUIC_HANDSHAKE_H
#define ZL_PROXY_QUIC_HANDSHAKE_H

#include "proxy/quic/state.h"

/* For zl_tls_thread.quic. */
extern const struct zl_tls_quic zl_quic_tls;

/* Set the callbacks that concern TLS and keys. Their user data is the struct zl_quic. */
void zl_quic_set_handshake_callbacks(ngtcp2_callbacks *callbacks);

/* Enter the thread's list of incomplete handshakes; leave it, if the connection is there. */
void zl_quic_begin_handshake(struct zl_quic *q);
void zl_quic_end_handshake(struct zl_quic *q);

#endif
