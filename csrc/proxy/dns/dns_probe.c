/* SPDX-License-Identifier: Apache-2.0 */
/* Any datagram from the resolver counts as an answer, also a refusal. A forged one only restores the configured order
 * of the resolvers, so the query needs no random id. */
#include "proxy/dns/dns_probe.h"

#include <sys/socket.h>

#include "base/clock.h"
#include "loop/datagram.h"
#include "proxy/thread/thread.h"
#include "zl/err.h"

#define INTERVAL_NS  ZL_NS_PER_S
#define TIMEOUTS_MAX 30u /* then clients' queries try the resolver again: it may ignore only the probe */

/* Resolvers answer for localhost without asking other servers (RFC 6761 §6.3). */
static const char QUERY[] = "\0\1\0\0\0\1\0\0\0\0\0\0" /* id 1, no recursion, one question */
                            "\11localhost\0"
                            "\0\1\0\1"; /* type A, class IN */

void zl_dns_probe_init(struct zl_dns_probe *probe) {
    zl_conn_init(&probe->conn, ZL_ROLE_DNS_PROBE);
    probe->timeouts = 0;
}

void zl_dns_probe_stop(struct zl_thread *t, struct zl_dns_probe *probe) {
    if (probe->conn.watch.fd == -1)
        return;
    zl_conn_fini(&probe->conn, &t->blocks);
    zl_dns_probe_init(probe);
}

static void send_query(struct zl_thread *t, struct zl_dns_probe *probe) {
    /* a query that cannot be sent ends as a timeout */
    (void)!send(probe->conn.watch.fd, QUERY, sizeof QUERY - 1, MSG_NOSIGNAL);
    zl_timer_set(&t->loop.wheel, &probe->conn.timer, t->loop.now_ns + INTERVAL_NS);
}

static void on_datagram(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    (void)events;
    uint8_t first_byte;
    if (recv(watch->fd, &first_byte, 1, MSG_DONTWAIT) >= 0)
        zl_dns_probe_stop(zl_thread_of(loop), ZL_CONTAINER_OF(watch, struct zl_dns_probe, conn.watch));
}

void zl_dns_probe_start(struct zl_thread *t, struct zl_dns_probe *probe, const struct zl_address *resolver) {
    if (probe->conn.watch.fd != -1)
        return;
    int fd = zl_datagram_connect(resolver);
    if (fd != -1 && zl_loop_add(&t->loop, &probe->conn.watch, fd, ZL_LOOP_LEVEL, on_datagram) == ZL_OK)
        send_query(t, probe);
}

void zl_dns_probe_on_timer(struct zl_thread *t, struct zl_conn *conn) {
    struct zl_dns_probe *probe = ZL_CONTAINER_OF(conn, struct zl_dns_probe, conn);
    if (++probe->timeouts > TIMEOUTS_MAX)
        zl_dns_probe_stop(t, probe);
    else
        send_query(t, probe);
}
