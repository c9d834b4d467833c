/* SPDX-License-Identifier: Apache-2.0 */
/* The header lines that the proxy adds to a final head: of a backend's response, or of its own reply. All results are
 * valid until the thread's next head. */
#ifndef ZL_PROXY_OWN_FIELDS_H
#define ZL_PROXY_OWN_FIELDS_H

#include "proxy/exchange/reply.h"
#include "proxy/exchange/state.h"

/* Return whether zl_own_fields_of_response has anything to do. */
static inline bool zl_own_fields_apply(const struct zl_exchange *x, const struct zl_response *r) {
    return x->response.has_rules || x->response.hsts_max_age_s != 0 || x->response.alt_svc_port != 0 ||
           x->response.saved_fields.len > 0 || x->response.is_no_store || x->response.is_from_new_backend ||
           x->record.cache != ZL_CACHE_NONE || (r->fields.known & ZL_HEADER_BIT(ZL_HEADER_ALT_SVC)) != 0;
}

/* Remove the fields that the proxy replaces from a response's head, and return the lines that it adds. Decides whether
 * the response is compressed (exchange/gzip.h). */
struct zl_str zl_own_fields_of_response(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r);

/* Return the lines of a reply, except Date, Content-Type and Content-Length. *type: the value of Content-Type. `x` may
 * be NULL. */
struct zl_str zl_own_fields_of_reply(struct zl_thread *t, const struct zl_exchange *x,
                                     const struct zl_reply_text *reply, struct zl_str *type);

#endif
