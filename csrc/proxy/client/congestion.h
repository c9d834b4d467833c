/* SPDX-License-Identifier: Apache-2.0 */
/* Switches a client's connection from the machine's congestion control to BBR.
 *
 * BBR paces a new connection, which costs a page up to two round trips. Cubic starts faster, but slows down with each
 * lost packet. So a connection keeps cubic until its first retransmission. The kernel reports no event for that, so
 * the client's own events poll for it, a limited number of times. */
#ifndef ZL_PROXY_CONGESTION_H
#define ZL_PROXY_CONGESTION_H

#include "proxy/client/client.h"

/* After so many checks, at most one in each tick of the timers, a connection switches without a loss. They take at
 * least two seconds, so its slow start is over. */
#define ZL_CONGESTION_CHECKS 128u

/* The low bits of the timers' tick, as many as zl_client.congestion_tick has. */
#define ZL_CONGESTION_TICK(t) ((uint8_t)((t)->loop.now_ns >> ZL_TIMER_TICK_SHIFT) & 31u)

/* Begin the checks of a client that was just accepted, if its listener wants BBR. */
void zl_congestion_begin(const struct zl_thread *t, struct zl_client *c);

/* Switch to BBR if a packet was lost, or if this is the last check. */
void zl_congestion_check(const struct zl_thread *t, struct zl_client *c);

/* Call this for each event of the client's socket. */
static inline void zl_congestion_on_event(const struct zl_thread *t, struct zl_client *c) {
    if (c->congestion_checks_left > 0 && c->congestion_tick != ZL_CONGESTION_TICK(t))
        zl_congestion_check(t, c);
}

#endif
