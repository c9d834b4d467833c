/* SPDX-License-Identifier: Apache-2.0 */
/* A failed switch is not repeated: the kernel has no BBR, or a route has locked its own algorithm. */
#include "proxy/client/congestion.h"

#include "proxy/thread/listener.h"

void zl_congestion_begin(const struct zl_thread *t, struct zl_client *c) {
    c->congestion_checks_left = c->listener->switches_to_bbr ? ZL_CONGESTION_CHECKS : 0;
    c->congestion_tick = ZL_CONGESTION_TICK(t);
}

void zl_congestion_check(const struct zl_thread *t, struct zl_client *c) {
    c->congestion_tick = ZL_CONGESTION_TICK(t);
    c->congestion_checks_left--;
    if (c->congestion_checks_left > 0 && !zl_socket_has_retransmitted(c->conn.watch.fd))
        return;
    c->congestion_checks_left = 0;
    zl_socket_switch_to_bbr(c->conn.watch.fd);
}
