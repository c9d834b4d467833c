/* SPDX-License-Identifier: Apache-2.0 */
/* Heads, replies and request bodies are converted as on HTTP/2 (client/stream_message.h). A request starts after all
 * packets of the turn were read: if the client cancels it at once, no backend gets it. An exchange finishes when the
 * rest of its response is short, and the stream then delivers that rest alone. */
#include "proxy/quic/frontend_h3.h"

#include "base/clock.h"
#include "proxy/client/request.h"
#include "proxy/client/stream_message.h"
#include "proxy/exchange/backend_h2.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/gzip.h"
#include "proxy/exchange/timeouts.h"
#include "zl/err.h"

#define POSTPONED_BYTES 4096u /* of other streams: fewer do not excuse one that has not moved */

/* Chromium acknowledges a head before it hands it to the request, and loses it if a reset arrives in between. */
#define HEAD_HANDOVER_NS (250 * ZL_NS_PER_MS)

/* --- the response --- */

static bool can_send(const struct zl_h3_stream *s) { return zl_h3_stream_is_open(s) && !s->is_cut_off; }

/* Write the fields in nghttp3's form. nghttp3 copies names and values when they are submitted. */
static void convert_fields(const nghttp2_nv *fields, size_t count, nghttp3_nv *out) {
    for (size_t i = 0; i < count; i++)
        out[i] = (nghttp3_nv){.name = fields[i].name,
                              .value = fields[i].value,
                              .namelen = fields[i].namelen,
                              .valuelen = fields[i].valuelen};
}

/* Submit the response's trailers, if there are any. Returns true if they end the stream. */
static bool submit_trailers(struct zl_h3_stream *s) {
    nghttp2_nv fields[ZL_HEADERS_MAX];
    nghttp3_nv converted[ZL_HEADERS_MAX];
    uint8_t names[2 * ZL_CHUNK_TRAILER_MAX_BYTES];
    if (s->response_trailers.len == 0)
        return false;
    int count =
        zl_h2_trailer_fields(zl_pending_str(&s->response_trailers), fields, ZL_HEADERS_MAX, names, sizeof names);
    if (count <= 0)
        return false;
    convert_fields(fields, (size_t)count, converted);
    return nghttp3_conn_submit_trailers(s->connection->h3, s->id, converted, (size_t)count) == 0;
}

static void wake_if_room(struct zl_h3_stream *s) {
    if (s->is_waiting && s->exchange != NULL && zl_h3_stream_room(s) > 0)
        zl_h3_stream_schedule(s);
}

/* Called while ngtcp2 fills a packet, when none of its functions may be called. */
static nghttp3_ssize read_response(nghttp3_conn *h3, int64_t id, nghttp3_vec *out, size_t most, uint32_t *flags,
                                   void *user, void *stream) {
    (void)h3, (void)id, (void)most, (void)user;
    struct zl_h3_stream *s = stream;
    struct zl_str bytes = zl_h3_stream_take(s);
    if (bytes.len == 0 && !s->is_response_ended)
        return NGHTTP3_ERR_WOULDBLOCK;
    wake_if_room(s);
    if (s->out.waiting_bytes == 0 && s->is_response_ended)
        *flags |= NGHTTP3_DATA_FLAG_EOF | (submit_trailers(s) ? NGHTTP3_DATA_FLAG_NO_END_STREAM : 0);
    *out = (nghttp3_vec){(uint8_t *)(uintptr_t)bytes.ptr, bytes.len};
    return bytes.len > 0;
}

static int submit_response(struct zl_h3_stream *s, const struct zl_stream_head *head) {
    static const nghttp3_data_reader READER = {read_response};
    nghttp3_nv fields[sizeof head->fields / sizeof *head->fields];
    if (!can_send(s))
        return ZL_ECLOSED;
    bool has_body = head->body.len > 0 || !s->is_response_ended || s->response_trailers.len > 0;
    s->is_answered = true;
    convert_fields(head->fields, head->count, fields);
    if (zl_h3_stream_append(s, head->body) != ZL_OK)
        return ZL_ENOMEM;
    int result = nghttp3_conn_submit_response(s->connection->h3, s->id, fields, head->count, has_body ? &READER : NULL);
    return zl_quic_check_h3(s->connection, result) == 0 ? ZL_OK : ZL_ENOMEM;
}

/* Add trailers, which are sent after the body. Returns 0 or ZL_ENOMEM. */
static int add_trailers(struct zl_thread *t, struct zl_h3_stream *s, struct zl_str lines) {
    if (lines.len == 0)
        return ZL_OK;
    int error = zl_pending_append(&s->response_trailers, &t->blocks, lines.ptr, lines.len);
    zl_h3_stream_count_memory(s);
    return error;
}

static int h3_send_interim(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r) {
    struct zl_h3_stream *s = x->client.h3_stream;
    nghttp2_nv fields[ZL_H2_FIELDS_MAX];
    nghttp3_nv converted[ZL_H2_FIELDS_MAX];
    int count = zl_h2_response_fields(r, (struct zl_str){0}, fields, ZL_H2_FIELDS_MAX, t->scratch, ZL_SCRATCH_BYTES);
    if (count < 0 || !can_send(s))
        return ZL_OK;
    convert_fields(fields, (size_t)count, converted);
    int result = nghttp3_conn_submit_info(s->connection->h3, s->id, converted, (size_t)count);
    return zl_quic_check_h3(s->connection, result) == 0 ? ZL_OK : ZL_ENOMEM;
}

static int h3_send_head(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r, uint8_t *rest,
                        size_t rest_bytes, size_t *taken) {
    struct zl_h3_stream *s = x->client.h3_stream;
    struct zl_stream_head head;
    if (zl_stream_convert_head(t, x, r, rest, rest_bytes, taken, &head) != ZL_OK ||
        (x->response.body.is_done && add_trailers(t, s, zl_pending_str(&x->response.trailers)) != ZL_OK))
        return ZL_EPROTO;
    s->is_response_ended = x->response.body.is_done;
    return submit_response(s, &head);
}

/* No request asks for one: the settings do not offer extended CONNECT, so WebSockets use TCP. */
static int h3_accept_upgrade(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r, uint8_t *rest,
                             size_t rest_bytes) {
    (void)t, (void)x, (void)r, (void)rest, (void)rest_bytes;
    return ZL_EPROTO;
}

static int h3_send_body(struct zl_thread *t, struct zl_exchange *x, const uint8_t *bytes, size_t count) {
    struct zl_h3_stream *s = x->client.h3_stream;
    if (!can_send(s))
        return ZL_ECLOSED;
    if ((x->response.body.is_done && add_trailers(t, s, zl_pending_str(&x->response.trailers)) != ZL_OK) ||
        zl_h3_stream_append(s, zl_str_of(bytes, count)) != ZL_OK)
        return ZL_ENOMEM;
    s->is_response_ended = x->response.body.is_done;
    return zl_quic_check_h3(s->connection, nghttp3_conn_resume_stream(s->connection->h3, s->id)) == 0 ? ZL_OK
                                                                                                      : ZL_ENOMEM;
}

static int h3_end_body(struct zl_thread *t, struct zl_exchange *x) {
    uint8_t *out = NULL;
    size_t out_bytes = 0;
    if (x->response.is_gzip)
        zl_gzip_compress(t, x, NULL, 0, &out, &out_bytes);
    int error = add_trailers(t, x->client.h3_stream, zl_backend_h2_trailers(x->backend.conn));
    return error == ZL_OK ? h3_send_body(t, x, out, out_bytes) : error;
}

static int h3_send_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which) {
    struct zl_stream_head head;
    zl_stream_convert_reply(t, x, which, &head);
    x->client.h3_stream->is_response_ended = true;
    return submit_response(x->client.h3_stream, &head);
}

static size_t h3_response_room(const struct zl_exchange *x) {
    struct zl_h3_stream *s = x->client.h3_stream;
    size_t room = zl_h3_stream_room(s);
    if (room == 0)
        s->is_waiting = true;
    return room;
}

static void h3_flush(const struct zl_exchange *x) { x->client.h3_stream->is_waiting = false; }

static size_t h3_unsent_bytes(const struct zl_exchange *x) { return x->client.h3_stream->out.unacked_bytes; }

/* Has the client taken more urgent streams since the last call, though this one has a window? */
static bool check_postponed(struct zl_h3_stream *s) {
    struct zl_quic *q = s->connection;
    bool have_others_moved = q->acked_bytes - s->checked_at_bytes >= POSTPONED_BYTES;
    s->checked_at_bytes = q->acked_bytes;
    return have_others_moved && zl_h3_stream_is_open(s) && ngtcp2_conn_get_max_stream_data_left(q->conn, s->id) > 0;
}

static bool h3_is_postponed(const struct zl_exchange *x) { return check_postponed(x->client.h3_stream); }

static void h3_await_client(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_h3_stream *s = x->client.h3_stream;
    if (!x->is_collecting) /* the client may read the response only after it has sent its body */
        zl_h3_stream_discard_body(s);
    zl_h3_stream_set_deadline(s, zl_timeout_client_deadline(t, x, t->loop.now_ns + x->route.idle_ms * ZL_NS_PER_MS));
}

static void h3_clear_deadline(struct zl_exchange *x) { zl_h3_stream_set_deadline(x->client.h3_stream, ZL_TIMER_NEVER); }

/* Is only the rest of an upload left, after an early response? */
static bool is_lingering(const struct zl_h3_stream *s) {
    return s->exchange == NULL && s->is_answered && s->out.unacked_bytes == 0 && !s->is_request_ended;
}

static void await_acknowledgement(struct zl_h3_stream *s) {
    const struct zl_quic *q = s->connection;
    if (s->is_reset_due && s->head_acked_ns != 0) {
        zl_h3_stream_set_deadline(s, s->head_acked_ns + HEAD_HANDOVER_NS);
        return;
    }
    uint64_t wait_ms = is_lingering(s) && q->client.idle_ms > ZL_LINGER_MOST_MS ? ZL_LINGER_MOST_MS : q->client.idle_ms;
    zl_h3_stream_set_deadline(s, q->thread->loop.now_ns + wait_ms * ZL_NS_PER_MS);
}

void zl_frontend_h3_on_progress(struct zl_h3_stream *s) {
    if (s->exchange == NULL)
        await_acknowledgement(s);
    else if (s->is_waiting && s->exchange->backend.conn != NULL)
        zl_timeout_renew(s->connection->thread, s->exchange);
    wake_if_room(s);
}

/* --- the request --- */

static ssize_t h3_read_body(struct zl_thread *t, struct zl_exchange *x, uint8_t **out, size_t *out_bytes) {
    struct zl_h3_stream *s = x->client.h3_stream;
    if (s->in.len == 0 && !s->is_request_ended)
        return s->is_closed ? ZL_ECLOSED : 0;
    size_t count = zl_queue_take(&s->in, &t->blocks, t->receive, ZL_STREAM_IN_BYTES);
    zl_h3_grant_window(s->connection, s->id, count);
    zl_h3_stream_count_memory(s);
    bool is_last = s->is_request_ended && s->in.len == 0;
    return zl_stream_convert_body(t, x, count, is_last, &s->request_trailers, out, out_bytes);
}

static uint64_t h3_unread_bytes(const struct zl_exchange *x) {
    return x->client.h3_stream->is_request_ended ? UINT64_MAX : x->client.h3_stream->in.len;
}

/* --- the connection --- */

static struct zl_conn *h3_plain_conn(const struct zl_exchange *x) {
    (void)x;
    return NULL;
}

static void h3_ask_to_reconnect(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_quic *q = x->client.h3_stream->connection;
    if (q->goaway > ZL_GOAWAY_IN_PAUSE)
        return;
    q->goaway = ZL_GOAWAY_IN_PAUSE;
    q->goaway_ns = q->forced_goaway_ns = t->loop.now_ns;
    zl_quic_schedule(q);
}

static uint32_t h3_min_rtt_us(const struct zl_exchange *x) {
    ngtcp2_conn_info info;
    ngtcp2_conn_get_conn_info(x->client.h3_stream->connection->conn, &info);
    return info.min_rtt / 1000 < UINT32_MAX ? (uint32_t)(info.min_rtt / 1000) : 0;
}

static const struct zl_address *h3_local_address(const struct zl_exchange *x) {
    return &x->client.h3_stream->connection->peer.local;
}

/* --- the exchange --- */

static void h3_launch(struct zl_thread *t, struct zl_exchange *x) {
    (void)t;
    x->client.h3_stream->is_launch_due = true; /* run_stream is on the stack */
}

static void h3_schedule(struct zl_thread *t, struct zl_exchange *x) {
    (void)t;
    zl_h3_stream_schedule(x->client.h3_stream);
}

static void detach_exchange(struct zl_h3_stream *s) {
    s->exchange = NULL;
    if (s->is_closed)
        zl_h3_stream_release(s);
    else
        zl_h3_stream_discard_body(s);
}

/* After an early response, the rest of the upload is discarded. RFC 9114 §4.1 permits STOP_SENDING instead, but then
 * Chromium waits forever: it reads a response only after it has sent the whole request. */
static void h3_finish(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_h3_stream *s = x->client.h3_stream;
    if (zl_h3_stream_is_open(s) && !s->is_request_ended && !zl_thread_has_spare_capacity(t))
        zl_quic_check(s->connection,
                      ngtcp2_conn_shutdown_stream_read(s->connection->conn, 0, s->id, NGHTTP3_H3_NO_ERROR));
    s->exchange = NULL;
    await_acknowledgement(s);
    detach_exchange(s);
}

/* Answer without the exchange, which has ended. Returns whether that was possible. */
static bool send_bad_gateway(struct zl_h3_stream *s) {
    static const nghttp3_nv STATUS = {(const uint8_t *)":status", (const uint8_t *)"502", 7, 3, NGHTTP3_NV_FLAG_NONE};
    s->is_answered = s->is_response_ended = true;
    return nghttp3_conn_submit_response(s->connection->h3, s->id, &STATUS, 1, NULL) == 0;
}

/* Chromium takes a reset without a head for a fault of QUIC, and repeats the request over TCP, whatever its method. A
 * reset also discards a head that is not acknowledged. So a client whose request the app may have gets a head first. */
static void h3_abort(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_h3_stream *s = x->client.h3_stream;
    bool has_head = s->head_acked_ns != 0 && t->loop.now_ns >= s->head_acked_ns + HEAD_HANDOVER_NS;
    bool needs_head =
        can_send(s) && !has_head && !x->request.is_unprocessed && x->record.reason != ZL_REASON_CLIENT_TIMEOUT;
    s->exchange = NULL;
    s->is_reset_due = needs_head && s->is_answered;
    if (needs_head && (s->is_answered || send_bad_gateway(s)))
        await_acknowledgement(s);
    else
        zl_h3_stream_reset(s, zl_phase_is_answered(x->phase) ? NGHTTP3_H3_INTERNAL_ERROR
                              : x->request.is_unprocessed    ? NGHTTP3_H3_REQUEST_REJECTED
                                                             : NGHTTP3_H3_REQUEST_CANCELLED);
    detach_exchange(s);
}

static const struct zl_frontend FRONTEND = {
    .protocol = ZL_PROTOCOL_HTTP3,
    .send_interim = h3_send_interim,
    .send_head = h3_send_head,
    .accept_upgrade = h3_accept_upgrade,
    .send_body = h3_send_body,
    .end_body = h3_end_body,
    .send_reply = h3_send_reply,
    .response_room = h3_response_room,
    .unsent_bytes = h3_unsent_bytes,
    .is_postponed = h3_is_postponed,
    .await_client = h3_await_client,
    .clear_deadline = h3_clear_deadline,
    .plain_conn = h3_plain_conn,
    .flush = h3_flush,
    .read_body = h3_read_body,
    .unread_bytes = h3_unread_bytes,
    .ask_to_reconnect = h3_ask_to_reconnect,
    .min_rtt_us = h3_min_rtt_us,
    .local_address = h3_local_address,
    .launch = h3_launch,
    .schedule = h3_schedule,
    .finish = h3_finish,
    .abort = h3_abort,
};

/* --- run the streams --- */

static void start_request(struct zl_thread *t, struct zl_h3_stream *s) {
    struct zl_request *r = &t->parsed_request;
    uint64_t head_deadline_ns = s->begun_ns == t->loop.now_ns ? ZL_TIMER_NEVER : s->begun_ns + ZL_CLIENT_HEAD_NS;
    struct zl_exchange *x = zl_exchange_new(t, &s->connection->client, &FRONTEND, head_deadline_ns);
    if (x == NULL) {
        zl_h3_stream_reset(s, NGHTTP3_H3_REQUEST_REJECTED);
        return;
    }
    bool has_body = !s->is_request_ended || s->in.len > 0, is_head;
    x->client.h3_stream = s;
    x->route.idle_ms = ZL_CLIENT_IDLE_MS;
    x->request.body.is_done = !has_body;
    s->exchange = x;
    zl_h3_stream_set_deadline(s, ZL_TIMER_NEVER);
    int error = zl_stream_parse_request(t, &s->head, (struct zl_str){0}, r, &is_head);
    if (error == ZL_OK) {
        zl_stream_start_request(t, x, r, has_body);
    } else {
        zl_count(&t->counters->protocol_errors, 1);
        if (is_head)
            x->request.method = ZL_METHOD_HEAD;
        zl_exchange_reply(t, x, zl_stream_reply_of_error(error));
    }
    zl_h2_fields_drop(&s->head, &t->blocks);
    zl_h3_stream_count_memory(s);
}

static void run_stream(struct zl_thread *t, struct zl_h3_stream *s) {
    if (s->is_start_due && can_send(s))
        start_request(t, s);
    s->is_start_due = false;
    bool is_due = s->is_launch_due;
    s->is_launch_due = false;
    if (s->exchange != NULL && (s->is_cut_off || s->connection->error != 0))
        zl_exchange_abort(t, s->exchange);
    else if (s->exchange != NULL && is_due)
        zl_exchange_launch(t, s->exchange);
    if (s->exchange != NULL && !(is_due && s->exchange->request.is_fully_buffered))
        zl_exchange_run(t, s->exchange);
}

void zl_frontend_h3_run_streams(struct zl_quic *q) {
    struct zl_list now;
    zl_list_take_all(&q->ready, &now);
    for (struct zl_list *node; (node = zl_list_pop_front(&now)) != NULL;)
        run_stream(q->thread, ZL_CONTAINER_OF(node, struct zl_h3_stream, ready));
}

static void time_out_stream(struct zl_thread *t, struct zl_h3_stream *s) {
    s->deadline_ns = ZL_TIMER_NEVER;
    if (s->is_reset) {
        zl_quic_fail(s->connection, NGHTTP3_H3_GENERAL_PROTOCOL_ERROR);
    } else if (s->is_reset_due) {
        zl_h3_stream_reset(s, NGHTTP3_H3_INTERNAL_ERROR);
    } else if (s->exchange != NULL && zl_timeout_is_client_slow(t, s->exchange)) {
        zl_exchange_time_out_client(t, s->exchange);
    } else if (s->exchange != NULL) {
        h3_await_client(t, s->exchange);
    } else if (s->is_answered && s->out.unacked_bytes > 0 && check_postponed(s)) {
        await_acknowledgement(s);
    } else if (is_lingering(s)) {
        zl_h3_stream_reset(s, NGHTTP3_H3_NO_ERROR);
    } else {
        zl_count(&t->counters->client_timeouts, 1);
        zl_h3_stream_reset(s, s->is_answered ? NGHTTP3_H3_REQUEST_CANCELLED : NGHTTP3_H3_REQUEST_INCOMPLETE);
    }
}

void zl_frontend_h3_check_deadlines(struct zl_quic *q) {
    struct zl_list rest;
    q->stream_deadline_ns = ZL_TIMER_NEVER;
    zl_list_take_all(&q->streams, &rest);
    for (struct zl_list *node; (node = zl_list_pop_front(&rest)) != NULL;) {
        struct zl_h3_stream *s = ZL_CONTAINER_OF(node, struct zl_h3_stream, node);
        zl_list_push_back(&q->streams, node);
        if (s->deadline_ns <= q->thread->loop.now_ns)
            time_out_stream(q->thread, s);
        else if (s->deadline_ns < q->stream_deadline_ns)
            q->stream_deadline_ns = s->deadline_ns;
    }
}

void zl_frontend_h3_close_streams(struct zl_quic *q) {
    for (struct zl_list *node; (node = zl_list_first(&q->streams)) != NULL;) {
        struct zl_h3_stream *s = ZL_CONTAINER_OF(node, struct zl_h3_stream, node);
        s->is_closed = true;
        if (s->exchange != NULL)
            zl_exchange_abort(q->thread, s->exchange); /* this releases the stream */
        else
            zl_h3_stream_release(s);
    }
}
