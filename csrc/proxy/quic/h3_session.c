/* SPDX-License-Identifier: Apache-2.0 */
/* The callbacks only store what has arrived and schedule its stream. A stream that ends without a whole response costs
 * tokens of the same budget as on HTTP/2; the client gets a further stream only then.
 *
 * QPACK's dynamic tables are off in both directions: they cost memory, and a lost packet would delay other streams. */
#include "proxy/quic/h3_session.h"

#include "proxy/client/h2_session.h"
#include "proxy/exchange/state.h"
#include "proxy/quic/frontend_h3.h"
#include "zl/err.h"

#define PARTS_MAX 16 /* pieces of one stream that are offered for a packet */

static struct zl_quic *connection_of(void *user) { return user; }

/* Return the result for a callback of nghttp3, which fails if the connection has got an error. */
static int h3_result_of(const struct zl_quic *q) { return q->error == 0 ? 0 : NGHTTP3_ERR_CALLBACK_FAILURE; }

static void spend_tokens(struct zl_quic *q, uint32_t tokens) {
    if (!zl_h2_budget_spend(&q->budget, tokens, q->thread->loop.now_ns))
        zl_quic_reject_flood(q);
}

/* --- callbacks of nghttp3 --- */

static int on_begin_head(nghttp3_conn *h3, int64_t id, void *user, void *stream) {
    (void)stream;
    struct zl_quic *q = user;
    struct zl_h3_stream *s = zl_h3_stream_new(q, id);
    if (s == NULL)
        return NGHTTP3_ERR_CALLBACK_FAILURE;
    ngtcp2_conn_set_stream_user_data(q->conn, id, s);
    return nghttp3_conn_set_stream_user_data(h3, id, s);
}

static struct zl_str text_of(nghttp3_rcbuf *buffer) {
    nghttp3_vec bytes = nghttp3_rcbuf_get_buf(buffer);
    return zl_str_of(bytes.base, bytes.len);
}

static int add_field(struct zl_h3_stream *s, struct zl_h2_fields *fields, nghttp3_rcbuf *name, nghttp3_rcbuf *value) {
    struct zl_quic *q = s->connection;
    struct zl_thread *t = q->thread;
    size_t capacity = fields->capacity;
    if (s->is_cut_off)
        return 0;
    int error = zl_h2_fields_add(fields, &t->blocks, text_of(name), text_of(value));
    if (fields->capacity != capacity)
        zl_h3_stream_count_memory(s);
    if (fields->head.list_bytes > (uint64_t)ZL_H2_HEAD_LIST_FACTOR * t->shared->limits.head_max_bytes) {
        zl_quic_reject_flood(q);
    } else if (error != ZL_OK) {
        zl_count(&t->counters->protocol_errors, 1);
        spend_tokens(q, ZL_H2_COST_MALFORMED);
        zl_h3_stream_reset(s, error == ZL_ENOMEM && s->exchange == NULL ? NGHTTP3_H3_REQUEST_REJECTED
                                                                        : NGHTTP3_H3_MESSAGE_ERROR);
        zl_h3_stream_schedule(s);
    }
    return h3_result_of(q);
}

static int on_head_field(nghttp3_conn *h3, int64_t id, int32_t token, nghttp3_rcbuf *name, nghttp3_rcbuf *value,
                         uint8_t flags, void *user, void *stream) {
    (void)h3, (void)id, (void)flags, (void)user;
    struct zl_h3_stream *s = stream;
    s->has_priority = s->has_priority || token == NGHTTP3_QPACK_TOKEN_PRIORITY;
    return add_field(s, &s->head, name, value);
}

/* As on HTTP/2, requests without a priority take turns, so that a download does not delay all later ones. */
static int on_end_head(nghttp3_conn *h3, int64_t id, int is_last, void *user, void *stream) {
    (void)is_last, (void)user;
    struct zl_h3_stream *s = stream;
    nghttp3_pri priority;
    s->is_start_due = true;
    zl_h3_stream_schedule(s);
    if (s->has_priority || nghttp3_conn_get_stream_priority(h3, &priority, id) != 0 ||
        priority.urgency != NGHTTP3_DEFAULT_URGENCY)
        return 0;
    priority.inc = 1;
    return nghttp3_conn_set_server_stream_priority(h3, id, &priority);
}

static int on_begin_trailers(nghttp3_conn *h3, int64_t id, void *user, void *stream) {
    (void)h3, (void)id, (void)user;
    struct zl_h3_stream *s = stream;
    zl_h2_fields_begin(&s->trailer_fields, ZL_H2_TRAILERS, ZL_CHUNK_TRAILER_MAX_BYTES);
    return 0;
}

static int on_trailer_field(nghttp3_conn *h3, int64_t id, int32_t token, nghttp3_rcbuf *name, nghttp3_rcbuf *value,
                            uint8_t flags, void *user, void *stream) {
    (void)h3, (void)id, (void)token, (void)flags, (void)user;
    struct zl_h3_stream *s = stream;
    return add_field(s, &s->trailer_fields, name, value);
}

static int on_end_trailers(nghttp3_conn *h3, int64_t id, int is_last, void *user, void *stream) {
    (void)h3, (void)id, (void)is_last;
    struct zl_h3_stream *s = stream;
    struct zl_blocks *blocks = &connection_of(user)->thread->blocks;
    const struct zl_h2_head *lines = &s->trailer_fields.head;
    if (!lines->is_too_large && zl_pending_append(&s->request_trailers, blocks, lines->base, lines->len) != ZL_OK)
        zl_h3_stream_reset(s, NGHTTP3_H3_INTERNAL_ERROR);
    zl_h2_fields_drop(&s->trailer_fields, blocks);
    zl_h3_stream_count_memory(s);
    zl_h3_stream_schedule(s);
    return h3_result_of(user);
}

/* Will a backend, or the spool for one, take more of the request's body? */
static bool is_body_wanted(const struct zl_h3_stream *s) {
    const struct zl_exchange *x = s->exchange;
    if (s->is_cut_off || x == NULL)
        return s->is_start_due && !s->is_cut_off;
    return zl_exchange_expects_body(x) && !(x->backend.conn == NULL && s->is_response_ended);
}

static int on_request_body(nghttp3_conn *h3, int64_t id, const uint8_t *bytes, size_t count, void *user, void *stream) {
    (void)h3;
    struct zl_quic *q = user;
    struct zl_h3_stream *s = stream;
    if (!is_body_wanted(s)) {
        zl_h3_grant_window(q, id, count);
        return h3_result_of(q);
    }
    if (zl_queue_append(&s->in, &q->thread->blocks, bytes, count) != ZL_OK) {
        zl_h3_grant_window(q, id, count);
        zl_h3_stream_reset(s, NGHTTP3_H3_INTERNAL_ERROR);
    }
    zl_h3_stream_count_memory(s);
    zl_h3_stream_schedule(s);
    return h3_result_of(q);
}

static int on_request_end(nghttp3_conn *h3, int64_t id, void *user, void *stream) {
    (void)h3, (void)id, (void)user;
    struct zl_h3_stream *s = stream;
    if (s != NULL) {
        s->is_request_ended = true;
        zl_h3_stream_schedule(s);
    }
    return 0;
}

static int on_response_acked(nghttp3_conn *h3, int64_t id, uint64_t bytes, void *user, void *stream) {
    (void)h3, (void)id;
    zl_h2_budget_gain(&connection_of(user)->budget, bytes / ZL_H2_GAIN_BYTES);
    zl_h3_stream_acknowledge(stream, (size_t)bytes);
    zl_frontend_h3_on_progress(stream);
    return 0;
}

static int on_deferred_bytes(nghttp3_conn *h3, int64_t id, size_t bytes, void *user, void *stream) {
    (void)h3, (void)stream;
    zl_h3_grant_window(user, id, bytes);
    return h3_result_of(user);
}

static int stop_reading(nghttp3_conn *h3, int64_t id, uint64_t code, void *user, void *stream) {
    (void)h3, (void)stream;
    zl_quic_check(user, ngtcp2_conn_shutdown_stream_read(connection_of(user)->conn, 0, id, code));
    return h3_result_of(user);
}

static int stop_writing(nghttp3_conn *h3, int64_t id, uint64_t code, void *user, void *stream) {
    (void)h3, (void)stream;
    zl_quic_check(user, ngtcp2_conn_shutdown_stream_write(connection_of(user)->conn, 0, id, code));
    return h3_result_of(user);
}

/* --- callbacks of ngtcp2 --- */

/* Start HTTP/3 as soon as the server can send application data, so that its settings arrive with the handshake. */
static int on_sending_key(ngtcp2_conn *conn, ngtcp2_encryption_level level, void *user) {
    static const nghttp3_callbacks CALLBACKS = {
        .begin_headers = on_begin_head,
        .recv_header = on_head_field,
        .end_headers = on_end_head,
        .begin_trailers = on_begin_trailers,
        .recv_trailer = on_trailer_field,
        .end_trailers = on_end_trailers,
        .recv_data = on_request_body,
        .end_stream = on_request_end,
        .acked_stream_data = on_response_acked,
        .deferred_consume = on_deferred_bytes,
        .stop_sending = stop_reading,
        .reset_stream = stop_writing,
    };
    struct zl_quic *q = user;
    nghttp3_settings settings;
    int64_t control, encoder, decoder;
    if (level != NGTCP2_ENCRYPTION_LEVEL_1RTT)
        return 0;
    if (ngtcp2_conn_open_uni_stream(conn, &control, NULL) != 0 ||
        ngtcp2_conn_open_uni_stream(conn, &encoder, NULL) != 0 ||
        ngtcp2_conn_open_uni_stream(conn, &decoder, NULL) != 0)
        return zl_quic_fail(q, NGHTTP3_H3_GENERAL_PROTOCOL_ERROR); /* the client must allow three (RFC 9114 §6.2) */
    nghttp3_settings_default(&settings);
    settings.max_field_section_size = q->thread->shared->limits.head_max_bytes;
    settings.qpack_encoder_max_dtable_capacity = 0;
    if (zl_quic_check_h3(q, nghttp3_conn_server_new(&q->h3, &CALLBACKS, &settings, &q->h3_memory, q)) != 0)
        return NGTCP2_ERR_CALLBACK_FAILURE;
    nghttp3_conn_set_max_client_streams_bidi(q->h3, ZL_QUIC_STREAMS_MAX);
    int result = nghttp3_conn_bind_control_stream(q->h3, control);
    return zl_quic_check_h3(q, result != 0 ? result : nghttp3_conn_bind_qpack_streams(q->h3, encoder, decoder));
}

/* Return the result for a callback of ngtcp2. The rest of a packet is not read after an error. */
static int quic_result_of(const struct zl_quic *q) { return q->error == 0 ? 0 : NGTCP2_ERR_CALLBACK_FAILURE; }

static int on_stream_data(ngtcp2_conn *conn, uint32_t flags, int64_t id, uint64_t offset, const uint8_t *bytes,
                          size_t count, void *user, void *stream) {
    (void)conn, (void)offset, (void)stream;
    struct zl_quic *q = user;
    q->thread->tls.content_in += count;
    nghttp3_ssize used = nghttp3_conn_read_stream(q->h3, id, bytes, count, (flags & NGTCP2_STREAM_DATA_FLAG_FIN) != 0);
    if (used < 0) {
        zl_count(&q->thread->counters->protocol_errors, q->error == 0);
        return zl_quic_check_h3(q, (int)used);
    }
    zl_h3_grant_window(q, id, (size_t)used); /* all bytes except those of the body */
    return quic_result_of(q);
}

static int on_stream_acked(ngtcp2_conn *conn, int64_t id, uint64_t offset, uint64_t bytes, void *user, void *stream) {
    (void)conn;
    struct zl_h3_stream *s = stream;
    if (s != NULL && s->head_acked_ns == 0 && s->head_end_offset != 0 && offset + bytes >= s->head_end_offset) {
        s->head_acked_ns = connection_of(user)->thread->loop.now_ns;
        if (s->is_reset_due)
            zl_frontend_h3_on_progress(s);
    }
    connection_of(user)->black_hole.acked_bytes += bytes;
    zl_quic_check_h3(user, nghttp3_conn_add_ack_offset(connection_of(user)->h3, id, bytes));
    return quic_result_of(user);
}

static void note_cancelled(struct zl_h3_stream *s) {
    s->is_cancelled = s->is_cancelled || !s->is_reset;
    s->is_cut_off = true;
    zl_h3_stream_schedule(s);
}

/* A client that has waited for its answer is no flood: the limit of open streams bounds such resets. */
static void settle_budget(struct zl_quic *q, const struct zl_h3_stream *s) {
    if (s != NULL && !s->is_cut_off)
        zl_h2_budget_gain(&q->budget, ZL_H2_GAIN_ANSWER);
    else if (s == NULL || s->is_cancelled)
        spend_tokens(q, s != NULL && q->thread->loop.now_ns >= s->begun_ns + ZL_H2_CANCEL_NS ? ZL_H2_COST_CANCEL
                                                                                             : ZL_H2_COST_RESET);
}

static int on_stream_close(ngtcp2_conn *conn, uint32_t flags, int64_t id, uint64_t code, void *user, void *stream) {
    struct zl_quic *q = user;
    struct zl_h3_stream *s = stream;
    if ((flags & NGTCP2_STREAM_CLOSE_FLAG_APP_ERROR_CODE_SET) == 0)
        code = NGHTTP3_H3_NO_ERROR;
    int result = nghttp3_conn_close_stream(q->h3, id, code);
    zl_quic_check_h3(q, result == NGHTTP3_ERR_STREAM_NOT_FOUND ? 0 : result);
    if (!ngtcp2_is_bidi_stream(id))
        return quic_result_of(q);
    if (s != NULL && (!s->is_response_ended || s->out.unacked_bytes > 0))
        note_cancelled(s);
    settle_budget(q, s);
    ngtcp2_conn_extend_max_streams_bidi(conn, 1);
    if (s != NULL) {
        s->is_closed = true;
        if (s->exchange == NULL)
            zl_h3_stream_release(s);
        else
            zl_h3_stream_schedule(s);
    }
    return quic_result_of(q);
}

/* The client has reset its direction. After the whole request, or after an early response, ours continues. */
static int on_stream_reset(ngtcp2_conn *conn, int64_t id, uint64_t size, uint64_t code, void *user, void *stream) {
    (void)size, (void)code;
    struct zl_quic *q = user;
    struct zl_h3_stream *s = stream;
    if (s != NULL && !s->is_request_ended && !s->is_response_ended) {
        note_cancelled(s);
        zl_h3_stream_reset(s, NGHTTP3_H3_REQUEST_CANCELLED);
    } else if (s == NULL && ngtcp2_is_bidi_stream(id)) {
        zl_quic_check(q, ngtcp2_conn_shutdown_stream_write(conn, 0, id, NGHTTP3_H3_REQUEST_INCOMPLETE));
    }
    zl_quic_check_h3(q, nghttp3_conn_shutdown_stream_read(q->h3, id));
    return quic_result_of(q);
}

static int on_reading_stopped(ngtcp2_conn *conn, int64_t id, uint64_t code, void *user, void *stream) {
    (void)conn, (void)code, (void)stream;
    return zl_quic_check_h3(user, nghttp3_conn_shutdown_stream_read(connection_of(user)->h3, id));
}

static int on_window(ngtcp2_conn *conn, int64_t id, uint64_t bytes, void *user, void *stream) {
    (void)conn, (void)bytes, (void)stream;
    struct zl_quic *q = user;
    return q->h3 == NULL ? 0 : zl_quic_check_h3(q, nghttp3_conn_unblock_stream(q->h3, id));
}

static int on_more_streams(ngtcp2_conn *conn, uint64_t count, void *user) {
    (void)conn;
    if (connection_of(user)->h3 != NULL)
        nghttp3_conn_set_max_client_streams_bidi(connection_of(user)->h3, count);
    return 0;
}

void zl_h3_set_callbacks(ngtcp2_callbacks *callbacks) {
    callbacks->recv_tx_key = on_sending_key;
    callbacks->recv_stream_data = on_stream_data;
    callbacks->acked_stream_data_offset = on_stream_acked;
    callbacks->stream_close = on_stream_close;
    callbacks->stream_reset = on_stream_reset;
    callbacks->stream_stop_sending = on_reading_stopped;
    callbacks->extend_max_stream_data = on_window;
    callbacks->extend_max_remote_streams_bidi = on_more_streams;
}

/* --- output --- */

/* Count a stream's bytes that ngtcp2 has taken, until the end of the response's head is known. nghttp3 offers all that
 * it has queued, so the first offer after the head was submitted contains the head. */
static void find_head_end(struct zl_quic *q, int64_t id, const nghttp3_vec *parts, size_t count, uint64_t taken) {
    struct zl_h3_stream *s = ngtcp2_conn_get_stream_user_data2(q->conn, id);
    if (s == NULL || s->head_end_offset != 0)
        return;
    if (s->is_answered && count > 0)
        s->head_end_offset = s->written_bytes + nghttp3_vec_len(parts, count);
    s->written_bytes += taken;
}

/* Without padding, a packet that is a few bytes short would end its segmented datagram. */
size_t zl_h3_write_packet(struct zl_quic *q, ngtcp2_path *path, uint8_t *out, size_t room, uint64_t now_ns) {
    while (q->error == 0) {
        nghttp3_vec parts[PARTS_MAX];
        ngtcp2_vec offered[PARTS_MAX];
        int64_t id = -1;
        int is_last = 0;
        ngtcp2_ssize count = 0, taken;
        if (q->h3 != NULL && ngtcp2_conn_get_max_data_left(q->conn) > 0)
            count = nghttp3_conn_writev_stream(q->h3, &id, &is_last, parts, PARTS_MAX);
        if (count < 0) {
            zl_quic_check_h3(q, (int)count);
            break;
        }
        for (ngtcp2_ssize i = 0; i < count; i++)
            offered[i] = (ngtcp2_vec){parts[i].base, parts[i].len};
        uint32_t flags = NGTCP2_WRITE_STREAM_FLAG_MORE | (is_last ? NGTCP2_WRITE_STREAM_FLAG_FIN : 0u) |
                         (count > 0 ? NGTCP2_WRITE_STREAM_FLAG_PADDING : 0u);
        ngtcp2_ssize bytes = ngtcp2_conn_writev_stream(q->conn, path, NULL, out, room, &taken, flags, id, offered,
                                                       (size_t)count, now_ns);
        if (taken >= 0) {
            find_head_end(q, id, parts, (size_t)count, (uint64_t)taken);
            q->thread->tls.content_out += (uint64_t)taken;
            q->black_hole.sent_bytes += (uint64_t)taken;
            zl_quic_check_h3(q, nghttp3_conn_add_write_offset(q->h3, id, (size_t)taken));
        }
        if (bytes >= 0)
            return (size_t)bytes;
        if (bytes == NGTCP2_ERR_STREAM_DATA_BLOCKED)
            nghttp3_conn_block_stream(q->h3, id);
        else if (bytes == NGTCP2_ERR_STREAM_SHUT_WR)
            nghttp3_conn_shutdown_stream_write(q->h3, id);
        else if (bytes != NGTCP2_ERR_WRITE_MORE)
            zl_quic_check(q, (int)bytes);
    }
    return 0;
}
