/* SPDX-License-Identifier: Apache-2.0 */
/* HTTP/3 for the rest of the worker. quic.c implements this header, and absent.c in a build without the libraries.
 *
 * A turn of the loop reads packets, then runs the streams that are ready and some handshakes, and sends packets at its
 * end. No exchange runs inside a callback of ngtcp2 or nghttp3. */
#ifndef ZL_PROXY_QUIC_QUIC_H
#define ZL_PROXY_QUIC_QUIC_H

#include <stdbool.h>
#include <stdint.h>

struct zl_listener;
struct zl_thread;

/* Return whether this build has HTTP/3, and protects packets as the examples of RFC 9001 do. */
bool zl_quic_selftest(void);

/* Prepare a QUIC listener for its socket, unless that is done. Returns 0 or ZL_ENOMEM. */
int zl_quic_open_port(struct zl_thread *t, struct zl_listener *listener, int fd);

/* Close the listener's connections, so that their clients use TCP at once. Accepts any listener. */
void zl_quic_close_port(struct zl_thread *t, struct zl_listener *listener);

/* The worker begins to drain. */
void zl_quic_drain(struct zl_thread *t);

/* Close all connections. Call zl_quic_fini after the listeners and the loop have ended. */
void zl_quic_close_all(struct zl_thread *t);
void zl_quic_fini(struct zl_thread *t);

/* The following functions need t->quic. The first four are the steps of a turn. */
void zl_quic_on_readable(struct zl_thread *t, struct zl_listener *listener);
void zl_quic_run_ready(struct zl_thread *t);
void zl_quic_run_handshakes(struct zl_thread *t);
void zl_quic_flush_all(struct zl_thread *t);

/* Return when the next turn is due; 0: at once. */
uint64_t zl_quic_due_ns(const struct zl_thread *t);

/* The worker is short of memory: close connections as t->pressure says. */
void zl_quic_shed(struct zl_thread *t);

#endif
