/* SPDX-License-Identifier: Apache-2.0 */
/* Nothing here knows a stream: the frontends move the bytes, and decide when. */
#include "proxy/client/stream_message.h"

#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "proxy/client/own_fields.h"
#include "proxy/client/request.h"
#include "proxy/exchange/reply.h"
#include "proxy/exchange/response.h"
#include "zl/err.h"

/* --- the request --- */

int zl_stream_parse_request(struct zl_thread *t, struct zl_h2_fields *fields, struct zl_str key, struct zl_request *r,
                            bool *is_head) {
    struct zl_str text;
    int error = zl_h2_fields_finish(fields, t, key, &text);
    *is_head = error == ZL_OK && zl_str_starts_with(text, ZL_STR("HEAD "));
    if (error != ZL_OK)
        return error;
    int taken = zl_request_parse_normalizing(r, text.ptr, text.len, &t->shared->limits, t->target);
    return taken > 0 && (size_t)taken == text.len ? ZL_OK : taken < 0 ? taken : ZL_EPROTO;
}

enum zl_reply zl_stream_reply_of_error(int error) {
    switch (error) {
    case ZL_EURITOOLONG: return ZL_REPLY_URI_TOO_LONG;
    case ZL_EHEADTOOBIG: return ZL_REPLY_HEAD_TOO_LARGE;
    case ZL_ENOTIMPL:    return ZL_REPLY_NOT_IMPLEMENTED;
    case ZL_ENOMEM:      return ZL_REPLY_OVER_CAPACITY;
    default:             return ZL_REPLY_BAD_REQUEST;
    }
}

static bool is_grpc_request(const struct zl_request *r) {
    const struct zl_header *type = zl_headers_find_name(&r->fields, ZL_STR("content-type"));
    return type != NULL && zl_str_starts_with(type->value, ZL_STR("application/grpc"));
}

void zl_stream_start_request(struct zl_thread *t, struct zl_exchange *x, struct zl_request *r, bool has_body) {
    bool is_unknown = has_body && r->body == ZL_BODY_NONE;
    if (is_unknown)
        r->body = ZL_BODY_CHUNKED; /* the backend gets the body in chunks */
    zl_exchange_set_request(x, r);
    x->request.is_grpc = is_grpc_request(r);
    if (is_unknown) {
        x->request.body.kind = ZL_BODY_UNTIL_CLOSE;
        x->request.body.adds_chunks = true;
    }
    zl_exchange_route_request(t, x, r, NULL, 0, false);
}

/* Write the last chunk with the trailers. Returns its length. There is room for it behind ZL_STREAM_IN_BYTES. */
static size_t write_last_chunk(struct zl_thread *t, struct zl_pending *trailers, uint8_t *out) {
    size_t bytes = trailers->len;
    memcpy(out, "0\r\n", 3);
    if (bytes > 0)
        memcpy(out + 3, zl_pending_first(trailers), bytes);
    memcpy(out + 3 + bytes, "\r\n", 2);
    zl_pending_drop(trailers, &t->blocks);
    return 5 + bytes;
}

ssize_t zl_stream_convert_body(struct zl_thread *t, struct zl_exchange *x, size_t count, bool is_last,
                               struct zl_pending *trailers, uint8_t **out, size_t *out_bytes) {
    struct zl_body *b = &x->request.body;
    size_t taken;
    *out = t->receive;
    *out_bytes = 0;
    if (count > 0 && (zl_body_convert(b, t->receive, count, &taken, out, out_bytes) != ZL_OK || taken < count))
        return ZL_EPROTO;
    if (is_last && !b->is_done) {
        if (b->kind == ZL_BODY_LENGTH)
            return ZL_EPROTO; /* the body is shorter than its content-length */
        b->is_done = true;
        if (b->adds_chunks)
            *out_bytes += write_last_chunk(t, trailers, *out + *out_bytes);
    }
    return (ssize_t)*out_bytes;
}

/* --- the response --- */

size_t zl_stream_split_fields(struct zl_str lines, nghttp2_nv *fields, char *names) {
    size_t count = 0;
    for (; lines.len > 0 && count < ZL_STREAM_ADDED_FIELDS_MAX; count++) {
        const uint8_t *colon = memchr(lines.ptr, ':', lines.len), *end = memchr(lines.ptr, '\r', lines.len);
        size_t name_bytes = (size_t)(colon - lines.ptr), line_bytes = (size_t)(end - lines.ptr) + 2;
        ZL_ASSERT(name_bytes, <=, ZL_SNAPSHOT_MAX_FIELD_NAME);
        for (size_t i = 0; i < name_bytes; i++)
            names[i] = (char)zl_ascii_lower(lines.ptr[i]);
        fields[count] = zl_h2_nv(zl_str_of(names, name_bytes), zl_str_of(colon + 2, (size_t)(end - colon) - 2));
        names += name_bytes;
        lines = zl_str_of(lines.ptr + line_bytes, lines.len - line_bytes);
    }
    return count;
}

static void add_length(struct zl_stream_head *head, size_t bytes) {
    int digits = snprintf(head->length, sizeof head->length, "%zu", bytes);
    head->fields[head->count++] = zl_h2_nv(ZL_STR("content-length"), zl_str_of(head->length, (size_t)digits));
}

int zl_stream_convert_head(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r, uint8_t *rest,
                           size_t rest_bytes, size_t *taken, struct zl_stream_head *head) {
    struct zl_body *b = &x->response.body;
    struct zl_str lines = {0};
    uint8_t *out;
    size_t out_bytes;
    b->removes_chunks = b->keeps_trailers = r->body == ZL_BODY_CHUNKED;
    if (zl_own_fields_apply(x, r))
        lines = zl_own_fields_of_response(t, x, r);
    int count =
        zl_h2_response_fields(r, zl_thread_date(t), head->fields, ZL_H2_FIELDS_MAX, t->scratch, ZL_SCRATCH_BYTES);
    if (count < 0 || zl_response_convert(t, x, rest, rest_bytes, taken, &out, &out_bytes) != ZL_OK)
        return ZL_EPROTO;
    head->count = (size_t)count + zl_stream_split_fields(lines, head->fields + count, head->names);
    if (x->response.is_gzip && b->is_done)
        add_length(head, out_bytes);
    head->body = zl_str_of(out, out_bytes);
    return ZL_OK;
}

/* Map an HTTP status to one of gRPC (grpc/doc/http-grpc-status-mapping.md). */
static struct zl_str grpc_status_of(unsigned status) {
    switch (status) {
    case 400: return ZL_STR("13"); /* INTERNAL */
    case 401: return ZL_STR("16"); /* UNAUTHENTICATED */
    case 403: return ZL_STR("7");  /* PERMISSION_DENIED */
    case 404: return ZL_STR("12"); /* UNIMPLEMENTED */
    case 413:
    case 431: return ZL_STR("8"); /* RESOURCE_EXHAUSTED */
    case 429:
    case 502:
    case 503:
    case 504: return ZL_STR("14"); /* UNAVAILABLE */
    default:  return ZL_STR("2");  /* UNKNOWN */
    }
}

/* Return the message in the JSON of a reply. It is plain ASCII, so it needs no percent-encoding. */
static struct zl_str message_of_reply(const struct zl_reply_text *reply) {
    static const char KEY[] = "\"message\":\"";
    const char *start = strstr(reply->body, KEY);
    if (start == NULL)
        return zl_str_of(reply->reason, strlen(reply->reason));
    start += sizeof KEY - 1;
    return zl_str_of(start, strcspn(start, "\""));
}

/* A gRPC client reads its status from a head that has the trailers' fields, too ("trailers-only"). */
static void convert_grpc_reply(struct zl_thread *t, const struct zl_reply_text *reply, struct zl_stream_head *head) {
    head->fields[head->count++] = zl_h2_nv(ZL_STR(":status"), ZL_STR("200"));
    head->fields[head->count++] = zl_h2_nv(ZL_STR("date"), zl_thread_date(t));
    head->fields[head->count++] = zl_h2_nv(ZL_STR("content-type"), ZL_STR("application/grpc"));
    head->fields[head->count++] = zl_h2_nv(ZL_STR("grpc-status"), grpc_status_of(reply->status));
    head->fields[head->count++] = zl_h2_nv(ZL_STR("grpc-message"), message_of_reply(reply));
}

void zl_stream_convert_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which,
                             struct zl_stream_head *head) {
    const struct zl_reply_text *reply = zl_reply_text_of(t, which);
    head->count = 0;
    head->body = (struct zl_str){0};
    if (x->request.is_grpc) {
        convert_grpc_reply(t, reply, head);
        return;
    }
    struct zl_str body = zl_reply_body(reply), type, lines = zl_own_fields_of_reply(t, x, reply, &type);
    int status_bytes = snprintf(head->status, sizeof head->status, "%u", reply->status);
    head->fields[head->count++] = zl_h2_nv(ZL_STR(":status"), zl_str_of(head->status, (size_t)status_bytes));
    head->fields[head->count++] = zl_h2_nv(ZL_STR("date"), zl_thread_date(t));
    head->fields[head->count++] = zl_h2_nv(ZL_STR("content-type"), type);
    add_length(head, body.len);
    head->count += zl_stream_split_fields(lines, head->fields + head->count, head->names);
    if (x->request.method != ZL_METHOD_HEAD)
        head->body = body;
}
