/* SPDX-License-Identifier: Apache-2.0 */
/* The client's side of an exchange on one stream of HTTP/2. Bytes from the backend are lent to the session, which
 * frames them at once; only those without a window, or without room in the kernel's buffer, are copied and wait. A
 * stream's window limits how much the stream takes, so one that its client does not read stops no other stream. */
#include "proxy/client/frontend_h2.h"

#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/client/client.h"
#include "proxy/client/h2_priority.h"
#include "proxy/client/own_fields.h"
#include "proxy/client/request.h"
#include "proxy/exchange/auth.h"
#include "proxy/exchange/backend_h2.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/reply.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/timeouts.h"
#include "zl/err.h"

static int lend_bytes(struct zl_exchange *x, const uint8_t *bytes, size_t count) {
    struct zl_h2_stream *s = x->client.stream;
    if (s->is_closed)
        return ZL_ECLOSED;
    s->lent = zl_str_of(bytes, count);
    zl_h2_stream_resume_data(s);
    return zl_h2_stream_keep_lent(s);
}

/* Submit a final head and the first bytes of the body. `fields` and `bytes` are borrowed for this call. */
static int submit_response(struct zl_h2_stream *s, nghttp2_nv *fields, size_t count, struct zl_str bytes) {
    struct zl_h2 *h2 = s->h2;
    if (s->is_closed)
        return ZL_ECLOSED;
    if (!zl_h2_wire_can_encode_now(&h2->wire))
        for (size_t i = 0; i < count; i++)
            fields[i].flags = NGHTTP2_NV_FLAG_NONE; /* the head is encoded later, so nghttp2 must copy the fields */
    bool has_body = bytes.len > 0 || !s->is_response_ended || s->response_trailers.len > 0;
    nghttp2_data_provider provider = zl_h2_stream_data_provider(s);
    s->is_answered = true;
    s->lent = bytes;
    int error = nghttp2_submit_response(h2->wire.session, s->id, fields, count, has_body ? &provider : NULL);
    if (error != 0)
        return ZL_ENOMEM;
    zl_h2_wire_stage(&h2->wire);
    return zl_h2_stream_keep_lent(s);
}

static int h2_send_interim(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r) {
    struct zl_h2_stream *s = x->client.stream;
    nghttp2_nv fields[ZL_H2_FIELDS_MAX];
    int count = zl_h2_response_fields(r, (struct zl_str){0}, fields, ZL_H2_FIELDS_MAX, t->scratch, ZL_SCRATCH_BYTES);
    if (count < 0 || s->is_closed)
        return ZL_OK;
    for (int i = 0; i < count; i++)
        fields[i].flags = NGHTTP2_NV_FLAG_NONE; /* let nghttp2 copy the fields: interim responses are rare */
    int32_t error =
        nghttp2_submit_headers(s->h2->wire.session, NGHTTP2_FLAG_NONE, s->id, NULL, fields, (size_t)count, NULL);
    if (error != 0)
        return ZL_ENOMEM;
    zl_h2_wire_stage(&s->h2->wire);
    return ZL_OK;
}

/* Add trailers, which are sent after the body. Returns 0 or ZL_ENOMEM. */
static int add_trailers(struct zl_thread *t, struct zl_exchange *x, struct zl_str lines) {
    return zl_pending_append(&x->client.stream->response_trailers, &t->blocks, lines.ptr, lines.len);
}

/* 14: the headers of CORS, compression, HTTPS, `sticky` and the cache, and those of a reply */
#define ADDED_FIELDS_MAX (ZL_SNAPSHOT_MAX_FIELDS + ZL_AUTH_COOKIES_MAX + 14)

/* Convert header lines of the proxy, "Name: value\r\n" each, to HTTP/2 fields. Their names, in lower case, are written
 * to `names`. Returns the number of fields, at most ADDED_FIELDS_MAX. */
static size_t split_fields(struct zl_str lines, nghttp2_nv *fields, char *names) {
    size_t count = 0;
    for (; lines.len > 0 && count < ADDED_FIELDS_MAX; count++) {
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

static int h2_send_head(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r, uint8_t *rest,
                        size_t rest_bytes, size_t *taken) {
    nghttp2_nv fields[ZL_H2_FIELDS_MAX + ADDED_FIELDS_MAX + 1];
    char names[ADDED_FIELDS_MAX * ZL_SNAPSHOT_MAX_FIELD_NAME];
    struct zl_body *b = &x->response.body;
    struct zl_str lines = {0};
    uint8_t *out;
    size_t out_bytes;
    b->removes_chunks = b->keeps_trailers = r->body == ZL_BODY_CHUNKED;
    if (zl_own_fields_apply(x, r))
        lines = zl_own_fields_of_response(t, x, r);
    int count = zl_h2_response_fields(r, zl_thread_date(t), fields, ZL_H2_FIELDS_MAX, t->scratch, ZL_SCRATCH_BYTES);
    if (count < 0 || zl_response_convert(t, x, rest, rest_bytes, taken, &out, &out_bytes) != ZL_OK ||
        (b->is_done && add_trailers(t, x, zl_pending_str(&x->response.trailers)) != ZL_OK))
        return ZL_EPROTO;
    if (x->client.stream->is_extended_connect && r->status / 100 == 2)
        fields[0].value = (uint8_t *)(uintptr_t)"501"; /* the backend has ignored the upgrade: no tunnel was opened */
    size_t added = split_fields(lines, fields + count, names);
    char length[24];
    if (x->response.is_gzip && b->is_done) {
        int digits = snprintf(length, sizeof length, "%zu", out_bytes);
        fields[count + (int)added++] = zl_h2_nv(ZL_STR("content-length"), zl_str_of(length, (size_t)digits));
    }
    x->client.stream->is_response_ended = b->is_done;
    return submit_response(x->client.stream, fields, (size_t)count + added, zl_str_of(out, out_bytes));
}

/* RFC 8441 §5: 200 instead of 101, without the fields of HTTP/1's handshake. */
static int h2_accept_upgrade(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r, uint8_t *rest,
                             size_t rest_bytes) {
    nghttp2_nv fields[ZL_H2_FIELDS_MAX + ADDED_FIELDS_MAX];
    char names[ADDED_FIELDS_MAX * ZL_SNAPSHOT_MAX_FIELD_NAME];
    int count = zl_h2_response_fields(r, zl_thread_date(t), fields, ZL_H2_FIELDS_MAX, t->scratch, ZL_SCRATCH_BYTES);
    if (count < 0)
        return ZL_EPROTO;
    fields[0].value = (uint8_t *)(uintptr_t)"200";
    size_t kept = 1;
    for (int i = 1; i < count; i++)
        if (!zl_str_eq(zl_str_of(fields[i].name, fields[i].namelen), ZL_STR("sec-websocket-accept")))
            fields[kept++] = fields[i];
    kept += split_fields(zl_pending_str(&x->response.saved_fields), fields + kept, names);
    return submit_response(x->client.stream, fields, kept, zl_str_of(rest, rest_bytes));
}

static int h2_send_body(struct zl_thread *t, struct zl_exchange *x, const uint8_t *bytes, size_t count) {
    x->client.stream->is_response_ended = x->response.body.is_done;
    if (x->response.body.is_done && add_trailers(t, x, zl_pending_str(&x->response.trailers)) != ZL_OK)
        return ZL_ENOMEM;
    return lend_bytes(x, bytes, count);
}

static int h2_end_body(struct zl_thread *t, struct zl_exchange *x) {
    uint8_t *out = NULL;
    size_t out_bytes = 0;
    if (x->response.is_gzip)
        zl_gzip_compress(t, x, NULL, 0, &out, &out_bytes);
    return add_trailers(t, x, zl_backend_h2_trailers(x->backend.conn)) == ZL_OK ? h2_send_body(t, x, out, out_bytes)
                                                                                : ZL_ENOMEM;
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

/* Reply to a gRPC client: it reads its status from a head that has the trailers' fields, too ("trailers-only"). */
static int send_grpc_reply(struct zl_thread *t, struct zl_h2_stream *s, const struct zl_reply_text *reply) {
    nghttp2_nv fields[] = {
        zl_h2_nv(ZL_STR(":status"), ZL_STR("200")),
        zl_h2_nv(ZL_STR("date"), zl_thread_date(t)),
        zl_h2_nv(ZL_STR("content-type"), ZL_STR("application/grpc")),
        zl_h2_nv(ZL_STR("grpc-status"), grpc_status_of(reply->status)),
        zl_h2_nv(ZL_STR("grpc-message"), message_of_reply(reply)),
    };
    s->is_response_ended = true;
    return submit_response(s, fields, sizeof fields / sizeof *fields, (struct zl_str){0});
}

static int h2_send_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which) {
    const struct zl_reply_text *reply = zl_reply_text_of(t, which);
    struct zl_h2_stream *s = x->client.stream;
    bool has_body = x->request.method != ZL_METHOD_HEAD;
    char names[ADDED_FIELDS_MAX * ZL_SNAPSHOT_MAX_FIELD_NAME];
    if (x->request.is_grpc)
        return send_grpc_reply(t, s, reply);
    struct zl_str body = zl_reply_body(reply), type, lines = zl_own_fields_of_reply(t, x, reply, &type);
    char status[4], length[24];
    int status_bytes = snprintf(status, sizeof status, "%u", reply->status);
    int length_bytes = snprintf(length, sizeof length, "%zu", body.len);
    nghttp2_nv fields[4 + ADDED_FIELDS_MAX] = {
        zl_h2_nv(ZL_STR(":status"), zl_str_of(status, (size_t)status_bytes)),
        zl_h2_nv(ZL_STR("date"), zl_thread_date(t)),
        zl_h2_nv(ZL_STR("content-type"), type),
        zl_h2_nv(ZL_STR("content-length"), zl_str_of(length, (size_t)length_bytes)),
    };
    size_t count = 4 + split_fields(lines, fields + 4, names);
    s->is_response_ended = true;
    return submit_response(s, fields, count, has_body ? body : (struct zl_str){0});
}

static size_t wait_for_room(struct zl_h2_stream *s) {
    s->h2->waiting_count += !s->is_waiting;
    s->is_waiting = true;
    return 0;
}

static size_t h2_response_room(const struct zl_exchange *x) {
    struct zl_h2_stream *s = x->client.stream;
    struct zl_h2 *h2 = s->h2;
    if (s->out.len > 0)
        return wait_for_room(s);
    if (s->is_closed || s->is_response_ended)
        return 1; /* the whole response was framed, so nothing more will be read */
    int64_t window = nghttp2_session_get_stream_remote_window_size(h2->wire.session, s->id);
    int64_t shared = (int64_t)nghttp2_session_get_remote_window_size(h2->wire.session) - (int64_t)h2->out_bytes;
    bool is_congested = zl_conn_has_unsent(&h2->client->conn) || (shared <= 0 && s->is_answered);
    if (is_congested && h2->wire.thread->pressure != ZL_PRESSURE_NONE)
        return wait_for_room(s);
    if (!s->is_answered) { /* flow control does not apply to heads; a long one needs a second, larger read */
        bool has_begun = x->backend.conn != NULL && x->backend.conn->conn.in.len > 0;
        return is_congested && !has_begun ? ZL_H2_FRAME_BYTES : ZL_HEAD_READ_BYTES;
    }
    if (window <= 0)
        return wait_for_room(s);
    if (is_congested || h2->out_bytes > ZL_H2_READY_BYTES)
        shared = ZL_H2_FRAME_BYTES; /* ready for the session, which chooses by urgency */
    window = window < shared ? window : shared;
    if (window < (int64_t)ZL_H2_STREAM_OUT_MIN)
        return ZL_H2_STREAM_OUT_MIN;
    return window < (int64_t)ZL_H2_STREAM_OUT_BYTES ? (size_t)window : ZL_H2_STREAM_OUT_BYTES;
}

static size_t h2_unsent_bytes(const struct zl_exchange *x) { return x->client.stream->out.len; }

static bool h2_is_postponed(const struct zl_exchange *x) { return zl_h2_priority_is_postponed(x->client.stream); }

static void h2_await_client(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_h2_stream *s = x->client.stream;
    /* The client may read the response only after it has sent its body. */
    if (s->in.len > 0 && !s->is_extended_connect && !x->is_collecting)
        zl_h2_wire_check(&s->h2->wire, zl_h2_stream_discard_body(s, 0));
    s->deadline_ns = zl_timeout_client_deadline(t, x, t->loop.now_ns + x->route.idle_ms * ZL_NS_PER_MS);
    if (s->deadline_ns < s->h2->stream_deadline_ns) {
        s->h2->stream_deadline_ns = s->deadline_ns;
        zl_h2_wire_schedule_flush(&s->h2->wire);
    }
}

static void h2_clear_deadline(struct zl_exchange *x) { x->client.stream->deadline_ns = ZL_TIMER_NEVER; }

static uint64_t h2_unread_bytes(const struct zl_exchange *x) {
    return x->client.stream->is_request_ended ? UINT64_MAX : x->client.stream->in.len;
}

/* A stream's bytes are framed, so they cannot be spliced. */
static struct zl_conn *h2_plain_conn(const struct zl_exchange *x) {
    (void)x;
    return NULL;
}

static void h2_flush(const struct zl_exchange *x) {
    struct zl_h2_stream *s = x->client.stream;
    s->h2->waiting_count -= s->is_waiting;
    s->is_waiting = false;
}

/* Write the last chunk with the trailers. Returns its length. There is room for it behind ZL_H2_STREAM_IN_BYTES. */
static size_t write_last_chunk(struct zl_thread *t, struct zl_h2_stream *s, uint8_t *out) {
    size_t trailers = s->request_trailers.len;
    memcpy(out, "0\r\n", 3);
    if (trailers > 0)
        memcpy(out + 3, zl_pending_first(&s->request_trailers), trailers);
    memcpy(out + 3 + trailers, "\r\n", 2);
    zl_pending_drop(&s->request_trailers, &t->blocks);
    return 5 + trailers;
}

/* Read the body for the backend: in chunks, unless its length is known. Bytes of a tunnel stay as they are. */
static ssize_t h2_read_body(struct zl_thread *t, struct zl_exchange *x, uint8_t **out, size_t *out_bytes) {
    struct zl_h2_stream *s = x->client.stream;
    struct zl_h2 *h2 = s->h2;
    struct zl_body *b = &x->request.body;
    if (s->in.len == 0 && !s->is_request_ended)
        return s->is_closed ? ZL_ECLOSED : 0;
    *out = t->receive;
    *out_bytes = 0;
    size_t taken, count = zl_queue_take(&s->in, &t->blocks, t->receive, ZL_H2_STREAM_IN_BYTES);
    if (count > 0) {
        if (!s->is_closed && nghttp2_session_consume(h2->wire.session, s->id, count) != 0)
            return ZL_ENOMEM;
        zl_h2_wire_schedule_flush(&h2->wire);
        if (zl_body_convert(b, t->receive, count, &taken, out, out_bytes) != ZL_OK || taken < count)
            return ZL_EPROTO;
    }
    if (s->is_request_ended && s->in.len == 0 && !b->is_done) {
        if (b->kind == ZL_BODY_LENGTH)
            return ZL_EPROTO; /* the body is shorter than its content-length */
        b->is_done = true;
        if (b->adds_chunks)
            *out_bytes += write_last_chunk(t, s, *out + *out_bytes);
    }
    return (ssize_t)*out_bytes;
}

/* Launch the request after all received frames were parsed: if the client cancels it at once, no backend gets it. */
static void h2_launch(struct zl_thread *t, struct zl_exchange *x) {
    (void)t;
    x->client.stream->is_launch_due = true;
    zl_h2_stream_schedule(x->client.stream);
}

static void h2_schedule(struct zl_thread *t, struct zl_exchange *x) {
    zl_h2_stream_schedule(x->client.stream);
    zl_client_schedule(t, x->client.owner);
}

static void detach_exchange(struct zl_exchange *x) {
    struct zl_h2_stream *s = x->client.stream;
    s->exchange = NULL;
    if (s->is_closed)
        zl_h2_stream_release(s);
}

static void h2_finish(struct zl_thread *t, struct zl_exchange *x) {
    (void)t;
    if (!x->client.stream->is_discarding)
        x->client.stream->deadline_ns = ZL_TIMER_NEVER;
    detach_exchange(x);
}

static void h2_abort(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_h2_stream *s = x->client.stream;
    if (zl_exchange_is_tunnel(x) && x->response.body.is_done && s->is_response_ended) {
        h2_await_client(t, x); /* both directions have ended: the unsent rest needs no exchange */
    } else {
        zl_h2_stream_drop_buffers(s);
        zl_h2_stream_reset(s, zl_phase_is_answered(x->phase) ? NGHTTP2_INTERNAL_ERROR
                              : x->request.is_unprocessed    ? NGHTTP2_REFUSED_STREAM
                                                             : NGHTTP2_CANCEL);
    }
    detach_exchange(x);
}

const struct zl_frontend zl_frontend_h2 = {
    .protocol = ZL_PROTOCOL_HTTP2,
    .send_interim = h2_send_interim,
    .send_head = h2_send_head,
    .accept_upgrade = h2_accept_upgrade,
    .send_body = h2_send_body,
    .end_body = h2_end_body,
    .send_reply = h2_send_reply,
    .response_room = h2_response_room,
    .unsent_bytes = h2_unsent_bytes,
    .is_postponed = h2_is_postponed,
    .await_client = h2_await_client,
    .clear_deadline = h2_clear_deadline,
    .plain_conn = h2_plain_conn,
    .flush = h2_flush,
    .read_body = h2_read_body,
    .unread_bytes = h2_unread_bytes,
    .launch = h2_launch,
    .schedule = h2_schedule,
    .finish = h2_finish,
    .abort = h2_abort,
};

static struct zl_exchange *new_stream_exchange(struct zl_thread *t, struct zl_h2_stream *s) {
    struct zl_exchange *x = zl_exchange_new(t, s->h2->client, &zl_frontend_h2, s->h2->head_deadline_ns);
    if (x == NULL) {
        zl_h2_stream_reset(s, NGHTTP2_REFUSED_STREAM);
        return NULL;
    }
    x->client.stream = s;
    x->route.idle_ms = ZL_CLIENT_IDLE_MS;
    x->request.body.is_done = s->is_request_ended;
    s->exchange = x;
    return x;
}

void zl_frontend_h2_reply(struct zl_thread *t, struct zl_h2_stream *s, bool is_head, enum zl_reply which) {
    struct zl_exchange *x = new_stream_exchange(t, s);
    zl_count(&t->counters->protocol_errors, 1);
    if (x == NULL)
        return;
    if (is_head)
        x->request.method = ZL_METHOD_HEAD;
    zl_exchange_reply(t, x, which);
}

static bool is_grpc_request(const struct zl_request *r) {
    const struct zl_header *type = zl_headers_find_name(&r->fields, ZL_STR("content-type"));
    return type != NULL && zl_str_starts_with(type->value, ZL_STR("application/grpc"));
}

void zl_frontend_h2_start_request(struct zl_thread *t, struct zl_h2_stream *s, struct zl_request *r) {
    struct zl_exchange *x = new_stream_exchange(t, s);
    if (x == NULL)
        return;
    bool is_open = !s->is_request_ended && !s->is_extended_connect;
    bool is_unknown = is_open && r->body == ZL_BODY_NONE;
    if (is_unknown)
        r->body = ZL_BODY_CHUNKED; /* the backend gets the body in chunks */
    zl_exchange_set_request(x, r);
    x->request.needs_upgrade = s->is_extended_connect;
    x->request.is_grpc = is_grpc_request(r);
    r->is_h2 = true;
    if (is_unknown) {
        x->request.body.kind = ZL_BODY_UNTIL_CLOSE;
        x->request.body.adds_chunks = true;
    }
    zl_exchange_route_request(t, x, r, NULL, 0, false);
}
