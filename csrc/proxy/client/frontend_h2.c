/* SPDX-License-Identifier: Apache-2.0 */
/* The client's side of an exchange on one stream of HTTP/2. Bytes from the backend are lent to the session, which
 * frames them at once; only those without a window, or without room in the kernel's buffer, are copied and wait. A
 * stream's window limits how much the stream takes, so one that its client does not read stops no other stream. */
#include "proxy/client/frontend_h2.h"

#include "base/clock.h"
#include "proxy/client/client.h"
#include "proxy/client/h2_priority.h"
#include "proxy/client/request.h"
#include "proxy/client/stream_message.h"
#include "proxy/exchange/backend_h2.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/gzip.h"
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

static int h2_send_head(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r, uint8_t *rest,
                        size_t rest_bytes, size_t *taken) {
    struct zl_stream_head head;
    if (zl_stream_convert_head(t, x, r, rest, rest_bytes, taken, &head) != ZL_OK ||
        (x->response.body.is_done && add_trailers(t, x, zl_pending_str(&x->response.trailers)) != ZL_OK))
        return ZL_EPROTO;
    if (x->client.stream->is_extended_connect && r->status / 100 == 2) /* the backend has ignored the upgrade */
        head.fields[0].value = (uint8_t *)(uintptr_t)"501";
    x->client.stream->is_response_ended = x->response.body.is_done;
    return submit_response(x->client.stream, head.fields, head.count, head.body);
}

/* RFC 8441 §5: 200 instead of 101, without the fields of HTTP/1's handshake. */
static int h2_accept_upgrade(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r, uint8_t *rest,
                             size_t rest_bytes) {
    nghttp2_nv fields[ZL_H2_FIELDS_MAX + ZL_STREAM_ADDED_FIELDS_MAX];
    char names[ZL_STREAM_ADDED_FIELDS_MAX * ZL_SNAPSHOT_MAX_FIELD_NAME];
    int count = zl_h2_response_fields(r, zl_thread_date(t), fields, ZL_H2_FIELDS_MAX, t->scratch, ZL_SCRATCH_BYTES);
    if (count < 0)
        return ZL_EPROTO;
    fields[0].value = (uint8_t *)(uintptr_t)"200";
    size_t kept = 1;
    for (int i = 1; i < count; i++)
        if (!zl_str_eq(zl_str_of(fields[i].name, fields[i].namelen), ZL_STR("sec-websocket-accept")))
            fields[kept++] = fields[i];
    kept += zl_stream_split_fields(zl_pending_str(&x->response.saved_fields), fields + kept, names);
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

static int h2_send_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which) {
    struct zl_stream_head head;
    zl_stream_convert_reply(t, x, which, &head);
    x->client.stream->is_response_ended = true;
    return submit_response(x->client.stream, head.fields, head.count, head.body);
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

/* Read the body for the backend: in chunks, unless its length is known. Bytes of a tunnel stay as they are. */
static ssize_t h2_read_body(struct zl_thread *t, struct zl_exchange *x, uint8_t **out, size_t *out_bytes) {
    struct zl_h2_stream *s = x->client.stream;
    struct zl_h2 *h2 = s->h2;
    if (s->in.len == 0 && !s->is_request_ended)
        return s->is_closed ? ZL_ECLOSED : 0;
    size_t count = zl_queue_take(&s->in, &t->blocks, t->receive, ZL_STREAM_IN_BYTES);
    if (count > 0) {
        if (!s->is_closed && nghttp2_session_consume(h2->wire.session, s->id, count) != 0)
            return ZL_ENOMEM;
        zl_h2_wire_schedule_flush(&h2->wire);
    }
    bool is_last = s->is_request_ended && s->in.len == 0;
    return zl_stream_convert_body(t, x, count, is_last, &s->request_trailers, out, out_bytes);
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

static void h2_ask_to_reconnect(struct zl_thread *t, struct zl_exchange *x) {
    zl_h2_schedule_goaway(t, x->client.stream->h2);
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
    .ask_to_reconnect = h2_ask_to_reconnect,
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

void zl_frontend_h2_start_request(struct zl_thread *t, struct zl_h2_stream *s, struct zl_request *r) {
    struct zl_exchange *x = new_stream_exchange(t, s);
    if (x == NULL)
        return;
    x->request.needs_upgrade = s->is_extended_connect;
    r->is_h2 = true;
    zl_stream_start_request(t, x, r, !s->is_request_ended && !s->is_extended_connect);
}
