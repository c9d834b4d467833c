/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out whether a resolver is down. Timeouts of clients' queries do not show that: the name servers of those names
 * may be down instead. So after a timeout, the resolver gets a query each second that it can answer by itself. */
#ifndef ZL_PROXY_DNS_PROBE_H
#define ZL_PROXY_DNS_PROBE_H

#include "loop/conn.h"

struct zl_address;
struct zl_thread;

struct zl_dns_probe {
    struct zl_conn conn; /* a UDP socket and its timer; closed while the probe does not run */
    uint32_t timeouts;
};

void zl_dns_probe_init(struct zl_dns_probe *probe);
/* Start the probe, unless it runs. It stops at the first answer, or after 30 s. */
void zl_dns_probe_start(struct zl_thread *t, struct zl_dns_probe *probe, const struct zl_address *resolver);
/* Stop the probe, if it runs. The resolver no longer counts as silent. */
void zl_dns_probe_stop(struct zl_thread *t, struct zl_dns_probe *probe);
/* Count a timeout, and repeat the query. */
void zl_dns_probe_on_timer(struct zl_thread *t, struct zl_conn *conn);

/* Return whether other resolvers should be asked first. */
static inline bool zl_dns_probe_is_silent(const struct zl_dns_probe *probe) { return probe->timeouts > 0; }

#endif
