/* SPDX-License-Identifier: Apache-2.0 */
/* What HTTPS adds to requests: ACME challenges, redirects, client certificates, Strict-Transport-Security. */
#ifndef ZL_PROXY_HTTPS_H
#define ZL_PROXY_HTTPS_H

#include "http/headers.h"
#include "proxy/exchange/reply.h"
#include "proxy/exchange/state.h"
#include "proxy/formats/snapshot.h"

/* Can zl_https_try_reply have anything to do? Not for most requests without TLS. `host` may be NULL. */
static inline bool zl_https_needs_check(const struct zl_thread *t, const struct zl_exchange *x,
                                        const struct zl_snapshot_host *host) {
    return zl_snapshot_count(&t->routing->snapshot, ZL_SECTION_CHALLENGES) > 0 || !zl_conn_is_plain(x->client.conn) ||
           (host != NULL && ((host->flags & ZL_HOST_REDIRECT_HTTPS) != 0 || host->client_auth != ZL_CLIENT_AUTH_NONE));
}

/* Reply to an ACME challenge, redirect to HTTPS, or reject a connection that does not meet the host's TLS settings.
 * Returns false if the request continues to its route. `host` is the result of zl_route_find; NULL: none.
 * `is_forwarded`: it is a host of the listener that zl_https_find_forwarded_listener has returned. */
bool zl_https_try_reply(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                        const struct zl_snapshot_host *host, bool is_forwarded);

/* For a listener with `has_http3`: let the response announce HTTP/3 if the request's host has it. Otherwise a request
 * over HTTP/3 gets status 421, after which browsers use TCP; then the result is true. */
bool zl_https_check_http3(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r);

/* Return the listener to which `host` redirects, if a trusted proxy reports that the client has used HTTPS: a redirect
 * would lead to the same URL. Otherwise ZL_SNAPSHOT_NONE. */
uint32_t zl_https_find_forwarded_listener(const struct zl_thread *t, const struct zl_exchange *x,
                                          const struct zl_request *r, const struct zl_snapshot_host *host);

/* Add the client's certificate to the head for the backend, if the host asks for one and the client has shown it. */
void zl_https_add_client_certificate(const struct zl_thread *t, const struct zl_exchange *x,
                                     const struct zl_snapshot_host *host, struct zl_request_forward *f);

/* Add the host's Strict-Transport-Security to the response. Only for clients that use TLS (RFC 6797 §7.2). */
static inline void zl_https_set_hsts(struct zl_exchange *x, const struct zl_snapshot_host *host) {
    x->response.hsts_max_age_s = host->hsts_max_age_s;
    x->response.has_hsts_subdomains = (host->flags & ZL_HOST_HSTS_SUBDOMAINS) != 0;
}

#endif
