/* SPDX-License-Identifier: Apache-2.0 */
/* nghttp2's callbacks for frames from a client: collect fields, start an exchange when a head is complete, and keep
 * DATA for its exchange. Every frame that causes work without carrying content costs tokens (h2_budget.h). */
#include "proxy/client/h2_receive.h"

#include <string.h>

#include "base/clock.h"
#include "proxy/client/frontend_h2.h"
#include "proxy/client/h2_stream.h"
#include "proxy/client/stream_message.h"
#include "proxy/exchange/exchange.h"
#include "zl/err.h"

static struct zl_h2_stream *stream_of(nghttp2_session *session, int32_t id) {
    return nghttp2_session_get_stream_user_data(session, id);
}

/* Reset one stream because of an error in it; the connection continues. */
static int reject_stream(struct zl_h2 *h2, struct zl_h2_stream *s, uint32_t code) {
    if (!zl_h2_budget_spend(&h2->budget, ZL_H2_COST_MALFORMED, h2->wire.thread->loop.now_ns))
        zl_h2_reject_flood(h2);
    zl_count(&h2->wire.thread->counters->protocol_errors, 1);
    zl_h2_stream_reset(s, code);
    return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
}

/* Is the frame for a stream that is closed? Its fields must be decoded anyway, because later ones refer to them. */
static bool is_for_closed_stream(nghttp2_session *session, const nghttp2_frame_hd *hd) {
    return hd->stream_id <= nghttp2_session_get_last_proc_stream_id(session) &&
           nghttp2_session_find_stream(session, hd->stream_id) == NULL;
}

/* One PING after each piece of a response is free: gRPC clients use it to measure the bandwidth. */
static uint32_t cost_of_ping(struct zl_h2 *h2) {
    uint32_t cost = h2->may_ping ? 0 : ZL_H2_COST_PING;
    h2->may_ping = false;
    return cost;
}

/* A client that has waited for its answer is no flood: the limit of open streams bounds such resets. */
static uint32_t cost_of_reset(struct zl_h2 *h2, int32_t id) {
    const struct zl_h2_stream *s = stream_of(h2->wire.session, id);
    if (s == NULL || s->exchange == NULL)
        return ZL_H2_COST_RESET;
    return h2->wire.thread->loop.now_ns >= s->exchange->start_ns + ZL_H2_CANCEL_NS ? ZL_H2_COST_CANCEL
                                                                                   : ZL_H2_COST_RESET;
}

static uint32_t cost_of_frame(struct zl_h2 *h2, const nghttp2_frame_hd *hd) {
    switch (hd->type) {
    case NGHTTP2_DATA: return hd->length == 0 && (hd->flags & NGHTTP2_FLAG_END_STREAM) == 0 ? ZL_H2_COST_EMPTY_DATA : 0;
    case NGHTTP2_HEADERS: return is_for_closed_stream(h2->wire.session, hd) ? ZL_H2_COST_OTHER : 0;
    case NGHTTP2_CONTINUATION:
        return 0; /* requests are useful work; their number, size and time are limited separately */
    case NGHTTP2_RST_STREAM:    return cost_of_reset(h2, hd->stream_id);
    case NGHTTP2_PING:          return (hd->flags & NGHTTP2_FLAG_ACK) != 0 ? 0 : cost_of_ping(h2);
    case NGHTTP2_SETTINGS:      return (hd->flags & NGHTTP2_FLAG_ACK) != 0 ? 0 : ZL_H2_COST_SETTINGS;
    case NGHTTP2_PRIORITY:      return ZL_H2_COST_PRIORITY;
    case NGHTTP2_WINDOW_UPDATE: return ZL_H2_COST_WINDOW_UPDATE;
    default:                    return ZL_H2_COST_OTHER;
    }
}

/* Does HEADERS open a stream with a lower ID than an earlier one (RFC 9113 §5.1.1)? HEADERS on a closed stream may be
 * trailers that were on their way, so only an ID that the client skipped proves the error. Only the last skipped range
 * is stored. That is enough, because honest clients skip no IDs. */
static bool is_lower_id(struct zl_h2 *h2, int32_t id) {
    if (id <= h2->last_id)
        return id >= h2->skipped_id && id < h2->skipped_until;
    if (id > h2->last_id + 2) {
        h2->skipped_id = h2->last_id + 2;
        h2->skipped_until = id;
    }
    h2->last_id = id;
    return false;
}

/* Errors that nghttp2 ignores: HEADERS with a lower stream ID, and PRIORITY without a stream (RFC 9113 §6.3) when the
 * settings disable priorities. */
static bool violates_protocol(struct zl_h2 *h2, const nghttp2_frame_hd *hd) {
    return (hd->type == NGHTTP2_HEADERS && is_lower_id(h2, hd->stream_id)) ||
           (hd->type == NGHTTP2_PRIORITY && hd->stream_id == 0);
}

static int on_client_begin_frame(nghttp2_session *session, const nghttp2_frame_hd *hd, void *user_data) {
    (void)session;
    struct zl_h2 *h2 = user_data;
    uint32_t cost = cost_of_frame(h2, hd);
    zl_count(&h2->wire.thread->counters->h2_resets, hd->type == NGHTTP2_RST_STREAM);
    if (cost > 0 && !zl_h2_budget_spend(&h2->budget, cost, h2->wire.thread->loop.now_ns))
        zl_h2_reject_flood(h2);
    else if (violates_protocol(h2, hd))
        zl_h2_fail_connection(h2, NGHTTP2_PROTOCOL_ERROR);
    return h2->wire.is_terminated ? NGHTTP2_ERR_CALLBACK_FAILURE : 0;
}

static int on_client_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *user_data) {
    struct zl_h2 *h2 = user_data;
    int32_t id = frame->hd.stream_id;
    struct zl_h2_stream *s;
    uint32_t max_bytes = h2->wire.thread->shared->limits.head_max_bytes;
    if (frame->headers.cat == NGHTTP2_HCAT_REQUEST) {
        s = zl_h2_stream_new(h2, id);
        if (s == NULL || nghttp2_session_set_stream_user_data(session, id, s) != 0) {
            nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_REFUSED_STREAM);
            return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
        }
        zl_h2_fields_begin(&h2->fields, ZL_H2_REQUEST, max_bytes);
    } else {
        s = stream_of(session, id);
        zl_h2_fields_begin(&h2->fields, ZL_H2_TRAILERS, ZL_CHUNK_TRAILER_MAX_BYTES);
    }
    h2->opening = s;
    h2->head_deadline_ns = h2->wire.thread->loop.now_ns + ZL_CLIENT_HEAD_NS;
    return 0;
}

/* The client opened a stream beyond the limit before it has acknowledged the limit. Each refusal uses memory until the
 * client reads it. */
static int on_client_invalid_frame(nghttp2_session *session, const nghttp2_frame *frame, int error, void *user_data) {
    (void)session, (void)frame;
    struct zl_h2 *h2 = user_data;
    if (error == NGHTTP2_ERR_REFUSED_STREAM &&
        !zl_h2_budget_spend(&h2->budget, ZL_H2_COST_REFUSED, h2->wire.thread->loop.now_ns))
        zl_h2_reject_flood(h2);
    return 0;
}

static void drop_head(struct zl_h2 *h2) {
    zl_h2_fields_drop(&h2->fields, &h2->wire.thread->blocks);
    h2->opening = NULL;
    h2->head_deadline_ns = ZL_TIMER_NEVER;
}

static int on_client_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name,
                            size_t name_bytes, const uint8_t *value, size_t value_bytes, uint8_t flags,
                            void *user_data) {
    (void)session, (void)flags;
    struct zl_h2 *h2 = user_data;
    struct zl_h2_stream *s = h2->opening;
    struct zl_str field = zl_str_of(name, name_bytes), text = zl_str_of(value, value_bytes);
    if (s == NULL)
        return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    if (zl_str_eq(field, ZL_STR("priority")) && frame->headers.cat == NGHTTP2_HCAT_REQUEST)
        s->priority = zl_priority_parse(text);
    int error = zl_h2_fields_add(&h2->fields, &h2->wire.thread->blocks, field, text);
    if (h2->fields.head.list_bytes > (uint64_t)ZL_H2_HEAD_LIST_FACTOR * h2->wire.thread->shared->limits.head_max_bytes)
        zl_h2_reject_flood(h2);
    return error == ZL_OK ? 0
                          : reject_stream(h2, s, error == ZL_ENOMEM ? NGHTTP2_REFUSED_STREAM : NGHTTP2_PROTOCOL_ERROR);
}

static int on_client_invalid_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name,
                                    size_t name_bytes, const uint8_t *value, size_t value_bytes, uint8_t flags,
                                    void *user_data) {
    (void)session, (void)frame, (void)name, (void)name_bytes, (void)value, (void)value_bytes, (void)flags;
    struct zl_h2 *h2 = user_data;
    return h2->opening == NULL ? NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE
                               : reject_stream(h2, h2->opening, NGHTTP2_PROTOCOL_ERROR);
}

/* Return a random Sec-WebSocket-Key, 16 bytes in base64, for the backend. HTTP/2 clients send none, because they do not
 * need its proof that the server speaks WebSocket. */
static struct zl_str make_websocket_key(struct zl_thread *t, uint8_t out[24]) {
    static const char ALPHABET[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    for (int i = 0; i < 22; i++)
        out[i] = (uint8_t)ALPHABET[zl_balance_random(&t->balance.random) >> 58];
    out[21] = 'A'; /* only two bits of the last digit count */
    out[22] = out[23] = '=';
    return zl_str_of(out, 24);
}

static void start_request(struct zl_h2 *h2, struct zl_h2_stream *s) {
    struct zl_thread *t = h2->wire.thread;
    struct zl_request *r = &t->parsed_request;
    uint8_t key_bytes[24];
    struct zl_str key = {0};
    s->is_extended_connect = zl_h2_head_is_extended(&h2->fields.head);
    if (s->is_extended_connect)
        key = make_websocket_key(t, key_bytes);
    bool is_head;
    int error = zl_stream_parse_request(t, &h2->fields, key, r, &is_head);
    if (error == ZL_OK && s->is_request_ended && r->body == ZL_BODY_LENGTH && r->body_bytes > 0)
        error = ZL_EPROTO;
    if (error == ZL_OK && s->is_extended_connect && (s->is_request_ended || r->body != ZL_BODY_NONE))
        error = ZL_EPROTO; /* extended CONNECT opens a tunnel, which has no body */
    if (error == ZL_OK)
        zl_frontend_h2_start_request(t, s, r);
    else
        zl_frontend_h2_reply(t, s, is_head, zl_stream_reply_of_error(error));
}

/* Append the request's trailers, which end its body. */
static void append_request_trailers(struct zl_h2 *h2, struct zl_h2_stream *s) {
    if (s->exchange == NULL)
        return;
    if (!h2->fields.head.is_too_large && zl_exchange_expects_body(s->exchange) &&
        zl_pending_append(&s->request_trailers, &h2->wire.thread->blocks, h2->fields.head.base, h2->fields.head.len) !=
            ZL_OK)
        zl_h2_stream_reset(s, NGHTTP2_INTERNAL_ERROR);
    zl_h2_stream_schedule(s);
}

static int on_client_headers(struct zl_h2 *h2, const nghttp2_frame *frame) {
    struct zl_h2_stream *s = h2->opening;
    if (s == NULL)
        return 0;
    bool ends = (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) != 0;
    s->is_request_ended = s->is_request_ended || ends;
    if (frame->headers.cat == NGHTTP2_HCAT_REQUEST)
        start_request(h2, s);
    else
        append_request_trailers(h2, s);
    drop_head(h2);
    return 0;
}

static void on_ping_ack(struct zl_h2 *h2, const uint8_t opaque[8]) {
    if (memcmp(opaque, ZL_H2_DRAIN, sizeof ZL_H2_DRAIN - 1) != 0)
        zl_h2_window_on_ping_ack(&h2->wire, opaque);
    else if (h2->goaway_ns != ZL_TIMER_NEVER)
        h2->goaway_ns = h2->wire.thread->loop.now_ns; /* what the client sent before it saw the notice has arrived */
}

static int on_client_frame(nghttp2_session *session, const nghttp2_frame *frame, void *user_data) {
    struct zl_h2 *h2 = user_data;
    struct zl_h2_stream *s;
    switch (frame->hd.type) {
    case NGHTTP2_HEADERS: return on_client_headers(h2, frame);
    case NGHTTP2_DATA:
        zl_h2_budget_gain(&h2->budget, frame->hd.length / ZL_H2_GAIN_BYTES);
        s = stream_of(session, frame->hd.stream_id);
        if (s == NULL || (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) == 0)
            return 0;
        s->is_request_ended = true;
        if (s->exchange != NULL)
            zl_h2_stream_schedule(s);
        return 0;
    case NGHTTP2_PING:
        if ((frame->hd.flags & NGHTTP2_FLAG_ACK) != 0)
            on_ping_ack(h2, frame->ping.opaque_data);
        return 0;
    default: return 0;
    }
}

/* Is the response complete, so that no backend takes the rest of the body? */
static bool is_body_unwanted(const struct zl_h2_stream *s) {
    return s->is_discarding || (s->exchange != NULL && s->exchange->backend.conn == NULL && s->is_response_ended);
}

static int on_client_data(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *data, size_t bytes,
                          void *user_data) {
    (void)flags;
    struct zl_h2 *h2 = user_data;
    struct zl_h2_stream *s = stream_of(session, id);
    if (s != NULL && is_body_unwanted(s)) {
        zl_h2_window_on_data(&h2->wire, id, &s->grown_bytes, ZL_H2_WINDOW_BYTES, bytes,
                             true); /* a larger window shortens the upload */
        return zl_h2_stream_discard_body(s, bytes) == 0 ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;
    }
    if (s == NULL || s->exchange == NULL || (!zl_exchange_expects_body(s->exchange) && !s->is_extended_connect))
        return nghttp2_session_consume(session, id, bytes) == 0 ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;
    zl_h2_window_on_data(&h2->wire, id, &s->grown_bytes, s->exchange->request.body.bytes + s->in.len, bytes,
                         s->in.len == 0);
    if (zl_queue_append(&s->in, &h2->wire.thread->blocks, data, bytes) != ZL_OK) {
        zl_h2_stream_reset(s, NGHTTP2_INTERNAL_ERROR);
        zl_exchange_abort(h2->wire.thread, s->exchange);
        return nghttp2_session_consume_connection(session, bytes) == 0 ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;
    }
    zl_h2_stream_schedule(s);
    return 0;
}

static int on_client_stream_close(nghttp2_session *session, int32_t id, uint32_t code, void *user_data) {
    (void)user_data;
    struct zl_h2_stream *s = stream_of(session, id);
    if (s != NULL)
        zl_h2_stream_on_close(s, code);
    return 0;
}

/* We have reset a stream. If the client caused that by violating the protocol, it pays as for a reset of its own
 * (CVE-2025-8671). */
static void on_reset_sent(struct zl_h2 *h2, uint32_t code) {
    struct zl_thread *t = h2->wire.thread;
    bool is_client_fault =
        code == NGHTTP2_PROTOCOL_ERROR || code == NGHTTP2_FLOW_CONTROL_ERROR || code == NGHTTP2_STREAM_CLOSED;
    zl_count(&t->counters->h2_refused, code == NGHTTP2_REFUSED_STREAM);
    if (is_client_fault && !zl_h2_budget_spend(&h2->budget, ZL_H2_COST_RESET, t->loop.now_ns))
        zl_h2_reject_flood(h2);
}

static int on_client_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user_data) {
    struct zl_h2 *h2 = user_data;
    struct zl_h2_stream *s = stream_of(session, frame->hd.stream_id);
    zl_count(&h2->wire.thread->counters->h2_goaways, frame->hd.type == NGHTTP2_GOAWAY);
    if (frame->hd.type == NGHTTP2_RST_STREAM)
        on_reset_sent(h2, frame->rst_stream.error_code);
    if (frame->hd.type == NGHTTP2_DATA) {
        zl_h2_budget_gain_data(&h2->budget, frame->hd.length, s != NULL && s->out.len + s->lent.len == 0);
        h2->may_ping = true;
    }
    if ((frame->hd.type != NGHTTP2_DATA && frame->hd.type != NGHTTP2_HEADERS) ||
        (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) == 0)
        return 0;
    zl_h2_budget_gain(&h2->budget, ZL_H2_GAIN_ANSWER);
    if (s != NULL && !s->is_request_ended && s->is_extended_connect)
        zl_h2_stream_reset(s, NGHTTP2_NO_ERROR);
    else if (s != NULL && !s->is_request_ended)
        zl_h2_stream_on_early_response(s);
    return 0;
}

void zl_h2_set_receive_callbacks(nghttp2_session_callbacks *callbacks) {
    nghttp2_session_callbacks_set_on_begin_frame_callback(callbacks, on_client_begin_frame);
    nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks, on_client_begin_headers);
    nghttp2_session_callbacks_set_on_invalid_frame_recv_callback(callbacks, on_client_invalid_frame);
    nghttp2_session_callbacks_set_on_header_callback(callbacks, on_client_header);
    nghttp2_session_callbacks_set_on_invalid_header_callback(callbacks, on_client_invalid_header);
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, on_client_frame);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_client_data);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_client_stream_close);
    nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, on_client_frame_sent);
}
