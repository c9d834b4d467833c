/* SPDX-License-Identifier: Apache-2.0 */
/* Stores the bytes of one stream and hands them to the session. A stream is freed when both nghttp2 and its exchange
 * are done with it. */
#include "proxy/client/h2_stream.h"

#include <string.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/client/client.h"
#include "proxy/client/h2_priority.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/timeouts.h"
#include "zl/err.h"

struct zl_h2_stream *zl_h2_stream_new(struct zl_h2 *h2, int32_t id) {
    struct zl_thread *t = h2->wire.thread;
    struct zl_h2_stream *s = zl_slab_alloc(&t->clients->h2_stream_slab);
    if (s == NULL)
        return NULL;
    *s = (struct zl_h2_stream){.h2 = h2,
                               .id = id,
                               .deadline_ns = ZL_TIMER_NEVER,
                               .checked_at_bytes = h2->data_bytes,
                               .priority = {.urgency = ZL_URGENCY_DEFAULT, .is_incremental = true}};
    zl_list_push_back(&h2->streams, &s->node);
    zl_list_init(&s->ready);
    h2->stream_count++;
    zl_count(&t->counters->h2_streams, 1);
    zl_count(&t->counters->h2_streams_open, 1);
    return s;
}

void zl_h2_stream_drop_buffers(struct zl_h2_stream *s) {
    struct zl_h2 *h2 = s->h2;
    struct zl_blocks *blocks = &h2->wire.thread->blocks;
    if (s->in.len > 0 && !h2->wire.is_closing) {
        /* Only the connection's window still matters, not the stream's. */
        zl_h2_wire_check(&h2->wire, nghttp2_session_consume_connection(h2->wire.session, s->in.len));
    }
    zl_queue_drop(&s->in, blocks);
    zl_pending_drop(&s->request_trailers, blocks);
    zl_pending_drop(&s->response_trailers, blocks);
    if (s->out.len > 0)
        zl_h2_priority_dequeue(s);
    h2->out_bytes -= s->out.len;
    zl_pending_drop(&s->out, blocks);
    s->lent = (struct zl_str){0};
}

static void free_h2_stream(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->clients->h2_stream_slab, ZL_CONTAINER_OF(retired, struct zl_h2_stream, retired));
}

void zl_h2_stream_release(struct zl_h2_stream *s) {
    struct zl_h2 *h2 = s->h2;
    struct zl_thread *t = h2->wire.thread;
    ZL_ASSERT(s->exchange, ==, NULL);
    zl_h2_stream_drop_buffers(s);
    zl_h2_window_release(&h2->wire, &s->grown_bytes);
    h2->waiting_count -= s->is_waiting;
    s->is_waiting = false;
    if (h2->favoured == s)
        h2->favoured = NULL;
    if (h2->opening == s) {
        h2->opening = NULL;
        h2->head_deadline_ns = ZL_TIMER_NEVER; /* the rest of the head is skipped */
    }
    zl_list_remove(&s->node);
    zl_list_remove(&s->ready);
    zl_count(&t->counters->h2_streams_open, UINT64_MAX); /* minus one */
    if (--h2->stream_count == 0) {
        h2->idle_until_ns = t->loop.now_ns + h2->client->idle_ms * ZL_NS_PER_MS;
        zl_h2_wire_schedule_flush(&h2->wire); /* the session may end now, or is idle from now on */
    }
    zl_loop_retire(&t->loop, &s->retired, free_h2_stream);
}

void zl_h2_stream_reset(struct zl_h2_stream *s, uint32_t code) {
    struct zl_h2 *h2 = s->h2;
    if (s->is_closed || h2->wire.is_closing)
        return;
    zl_h2_wire_check(&h2->wire, nghttp2_submit_rst_stream(h2->wire.session, NGHTTP2_FLAG_NONE, s->id, code));
}

int zl_h2_stream_discard_body(struct zl_h2_stream *s, size_t bytes) {
    struct zl_h2 *h2 = s->h2;
    struct zl_thread *t = h2->wire.thread;
    bytes += s->in.len;
    zl_queue_drop(&s->in, &t->blocks);
    if (s->is_discarding) {
        int32_t left_ms = (int32_t)(s->discard_until_ms - zl_client_now_ms(t));
        uint64_t wait_ms = left_ms < 0                            ? 0
                           : left_ms < (int32_t)ZL_LINGER_IDLE_MS ? (uint64_t)left_ms
                                                                  : ZL_LINGER_IDLE_MS;
        s->deadline_ns = t->loop.now_ns + wait_ms * ZL_NS_PER_MS;
        if (s->deadline_ns < h2->stream_deadline_ns)
            h2->stream_deadline_ns = s->deadline_ns;
    }
    zl_h2_wire_schedule_flush(&h2->wire);
    /* While memory or connections are short, the client gets no new window, and soon the reset. */
    return zl_thread_has_spare_capacity(t) ? nghttp2_session_consume(h2->wire.session, s->id, bytes)
                                           : nghttp2_session_consume_connection(h2->wire.session, bytes);
}

void zl_h2_stream_on_early_response(struct zl_h2_stream *s) {
    s->is_discarding = true;
    s->discard_until_ms = zl_client_now_ms(s->h2->wire.thread) + ZL_LINGER_MOST_MS;
    zl_h2_wire_check(&s->h2->wire, zl_h2_stream_discard_body(s, 0));
}

void zl_h2_stream_on_close(struct zl_h2_stream *s, uint32_t code) {
    s->is_closed = true;
    s->is_cut_off = code != NGHTTP2_NO_ERROR || !s->is_response_ended || s->out.len > 0;
    if (s->exchange == NULL)
        zl_h2_stream_release(s);
    else
        zl_h2_stream_schedule(s);
}

void zl_h2_stream_schedule(struct zl_h2_stream *s) {
    if (zl_list_is_empty(&s->ready))
        zl_list_push_back(&s->h2->ready, &s->ready);
    zl_h2_wire_schedule_flush(&s->h2->wire);
}

/* --- the response's bytes --- */

/* Submit the response's trailers, if there are any. Returns true if they end the stream. */
static bool submit_trailers(struct zl_h2_stream *s) {
    struct zl_thread *t = s->h2->wire.thread;
    nghttp2_nv fields[ZL_HEADERS_MAX];
    uint8_t
        names[2 * ZL_CHUNK_TRAILER_MAX_BYTES]; /* not the scratch buffer, which may hold the head that is sent next */
    if (s->response_trailers.len == 0)
        return false;
    int count = zl_h2_trailer_fields(zl_str_of(zl_pending_first(&s->response_trailers), s->response_trailers.len),
                                     fields, ZL_HEADERS_MAX, names, sizeof names);
    for (int i = 0; i < count; i++)
        fields[i].flags =
            NGHTTP2_NV_FLAG_NONE; /* the fields are encoded after this function returns, so nghttp2 must copy them */
    bool is_submitted = count > 0 && nghttp2_submit_trailer(s->h2->wire.session, s->id, fields, (size_t)count) == 0;
    zl_pending_drop(&s->response_trailers, &t->blocks);
    return is_submitted;
}

static ssize_t read_response_data(nghttp2_session *session, int32_t id, uint8_t *buf, size_t length, uint32_t *flags,
                                  nghttp2_data_source *source, void *user_data) {
    (void)session, (void)id, (void)buf, (void)user_data;
    struct zl_h2_stream *s = source->ptr;
    size_t available = s->out.len + s->lent.len;
    if (available == 0 && !s->is_response_ended)
        return NGHTTP2_ERR_DEFERRED;
    *flags |= NGHTTP2_DATA_FLAG_NO_COPY;
    if (available <= length && s->is_response_ended)
        *flags |= NGHTTP2_DATA_FLAG_EOF | (submit_trailers(s) ? NGHTTP2_DATA_FLAG_NO_END_STREAM : 0);
    return (ssize_t)(available < length ? available : length);
}

nghttp2_data_provider zl_h2_stream_data_provider(struct zl_h2_stream *s) {
    return (nghttp2_data_provider){.source.ptr = s, .read_callback = read_response_data};
}

static void renew_stream_deadline(struct zl_thread *t, struct zl_h2_stream *s) {
    struct zl_exchange *x = s->exchange;
    if (x != NULL && x->backend.conn != NULL)
        zl_timeout_renew(t, x);
    else if (s->deadline_ns != ZL_TIMER_NEVER && x != NULL)
        x->frontend->await_client(t, x);
    else if (s->deadline_ns != ZL_TIMER_NEVER)
        s->deadline_ns = t->loop.now_ns + s->h2->client->idle_ms * ZL_NS_PER_MS;
}

int zl_h2_stream_send_data(nghttp2_session *session, nghttp2_frame *frame, const uint8_t *head, size_t length,
                           nghttp2_data_source *source, void *user_data) {
    (void)session, (void)frame;
    struct zl_h2 *h2 = user_data;
    struct zl_h2_stream *s = source->ptr;
    struct zl_blocks *blocks = &h2->wire.thread->blocks;
    int result;
    uint8_t *to = zl_h2_wire_reserve_data(&h2->wire, head, length, s->out.len + s->lent.len, &result);
    if (to == NULL)
        return result;
    size_t kept = s->out.len < length ? s->out.len : length;
    h2->data_bytes += (uint32_t)length;
    if (kept > 0) {
        memcpy(to, zl_pending_first(&s->out), kept);
        zl_pending_consume(&s->out, blocks, kept);
        h2->out_bytes -= kept;
        s->served_at_bytes = h2->data_bytes;
        if (s->out.len == 0)
            zl_h2_priority_dequeue(s);
        if (s->out.len == 0 && s->exchange != NULL)
            zl_h2_stream_schedule(s); /* the stream can take more of the response */
        renew_stream_deadline(h2->wire.thread, s);
    }
    if (length > kept) {
        memcpy(to + kept, s->lent.ptr, length - kept);
        s->lent = zl_str_of(s->lent.ptr + (length - kept), s->lent.len - (length - kept));
    }
    if (h2->out_bytes == 0 || s->out.len + s->lent.len > 0 || s->is_response_ended || s->exchange == NULL ||
        !zl_h2_priority_is_ahead(s))
        return 0;
    h2->wire.is_paused = true; /* less urgent streams wait until this one has tried to read more */
    zl_h2_stream_schedule(s);
    return NGHTTP2_ERR_PAUSE;
}

void zl_h2_stream_resume_data(struct zl_h2_stream *s) {
    struct zl_h2 *h2 = s->h2;
    if (s->is_closed || h2->wire.is_closing)
        return;
    int error =
        nghttp2_session_resume_data(h2->wire.session, s->id); /* INVALID_ARGUMENT: the stream was not deferred */
    zl_h2_wire_check(&h2->wire, error == NGHTTP2_ERR_INVALID_ARGUMENT ? 0 : error);
    zl_h2_wire_stage(&h2->wire);
}

int zl_h2_stream_keep_lent(struct zl_h2_stream *s) {
    struct zl_str rest = s->lent;
    s->lent = (struct zl_str){0};
    if (zl_pending_append(&s->out, &s->h2->wire.thread->blocks, rest.ptr, rest.len) != ZL_OK)
        return ZL_ENOMEM;
    s->h2->out_bytes += rest.len;
    if (rest.len > 0 && s->out.len == rest.len)
        zl_h2_priority_enqueue(s);
    return ZL_OK;
}
