/* SPDX-License-Identifier: Apache-2.0 */
/* Converts between an exchange and the fields and bodies of a stream. HTTP/2 and HTTP/3 have the same messages
 * (RFC 9114 §4), so both frontends use these functions. */
#ifndef ZL_PROXY_STREAM_MESSAGE_H
#define ZL_PROXY_STREAM_MESSAGE_H

#include "proxy/conn/h2_wire.h"
#include "proxy/exchange/auth.h"
#include "proxy/exchange/frontend.h"

#define ZL_STREAM_IN_BYTES ((size_t)128 << 10) /* bytes of a request that are passed on to a backend at once */
/* 15: the headers of CORS, compression, HTTPS, Alt-Svc, `sticky` and the cache, and those of a reply */
#define ZL_STREAM_ADDED_FIELDS_MAX (ZL_SNAPSHOT_MAX_FIELDS + ZL_AUTH_COOKIES_MAX + 15)

/* A final head with the first bytes of its body. It borrows from the thread's buffers until their next use. */
struct zl_stream_head {
    size_t count;
    struct zl_str body;
    char status[4], length[24];
    nghttp2_nv fields[ZL_H2_FIELDS_MAX + ZL_STREAM_ADDED_FIELDS_MAX + 1];
    char names[ZL_STREAM_ADDED_FIELDS_MAX * ZL_SNAPSHOT_MAX_FIELD_NAME];
};

/* Parse a complete field section into `r`. `key`: as for zl_h2_fields_finish. *is_head: the method is HEAD, even if the
 * request is invalid. Returns 0 or a zl_err for zl_stream_reply_of_error. */
int zl_stream_parse_request(struct zl_thread *t, struct zl_h2_fields *fields, struct zl_str key, struct zl_request *r,
                            bool *is_head);
enum zl_reply zl_stream_reply_of_error(int error);

/* Route the request of a new exchange. `has_body`: the stream may still deliver bytes of a body. */
void zl_stream_start_request(struct zl_thread *t, struct zl_exchange *x, struct zl_request *r, bool has_body);

/* Frame `count` bytes of the request's body, which are in the receive buffer, for the backend. `is_last`: end the body,
 * with the `trailers`, which are dropped. Returns as zl_frontend.read_body. */
ssize_t zl_stream_convert_body(struct zl_thread *t, struct zl_exchange *x, size_t count, bool is_last,
                               struct zl_pending *trailers, uint8_t **out, size_t *out_bytes);

/* Convert a backend's final head; the arguments are those of zl_frontend.send_head. Returns 0 or ZL_EPROTO. */
int zl_stream_convert_head(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r, uint8_t *rest,
                           size_t rest_bytes, size_t *taken, struct zl_stream_head *head);

/* Convert a reply of the proxy, with its whole body. */
void zl_stream_convert_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which,
                             struct zl_stream_head *head);

/* Convert header lines of the proxy, "Name: value\r\n" each, to fields. Their names, in lower case, are written to
 * `names`. Returns the number of fields, at most ZL_STREAM_ADDED_FIELDS_MAX. */
size_t zl_stream_split_fields(struct zl_str lines, nghttp2_nv *fields, char *names);

#endif
