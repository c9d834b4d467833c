/* SPDX-License-Identifier: Apache-2.0 */
/* Collects the body of a slow upload before a backend is chosen, so that a slow client does not occupy the backend.
 * A body without a length is collected and gets a Content-Length: to Django and uWSGI, a body in chunks is empty. One
 * that may be a stream is relayed as it comes, once a response has shown that the app is another server. */
#ifndef ZL_PROXY_UPLOAD_H
#define ZL_PROXY_UPLOAD_H

#include "proxy/exchange/spooling.h"
#include "proxy/exchange/verdict.h"

/* Learn the app's server from the first response on a connection. */
void zl_upload_note_server(struct zl_thread *t, const struct zl_exchange *x, const struct zl_response *r);

/* Return whether this request, whose body is incomplete or chunked, may be collected. */
bool zl_upload_may_collect(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_request *r,
                           const struct zl_snapshot_endpoint *endpoint);

/* For a request with `may_collect`: start to collect it, unless it arrives fast. Returns whether it must wait. */
bool zl_upload_begin(struct zl_thread *t, struct zl_exchange *x);

/* Read what the client has sent. Returns ZL_NEXT_RETRY when the request is to be forwarded. Then x->request.body counts
 * the bytes in x->upload as still to come. */
struct zl_verdict zl_upload_collect(struct zl_thread *t, struct zl_exchange *x);

/* Return the next collected bytes, as the frontend's read_body does. Frees x->upload behind the last ones. */
ssize_t zl_upload_read(struct zl_thread *t, struct zl_exchange *x, uint8_t **out, size_t *out_bytes);

/* Free x->upload. */
void zl_upload_end(struct zl_thread *t, struct zl_exchange *x);

#endif
