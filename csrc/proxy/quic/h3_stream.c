/* SPDX-License-Identifier: Apache-2.0 */
/* Stores the bytes of one stream. Short pieces of a response share a block, so memory grows with the bytes and not with
 * the number of pieces. */
#include "proxy/quic/h3_stream.h"

#include <string.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/exchange/state.h"
#include "zl/err.h"

struct zl_h3_part {
    struct zl_h3_part *next;
    uint32_t len, capacity; /* `capacity` includes this struct */
    uint8_t bytes[];
};

/* A connection holds more blocks than a thread keeps, and malloc would map each larger one from the kernel. */
#define PART_BYTES (((size_t)20 << 10) - sizeof(struct zl_h3_part))

#define READ_BYTES          ((size_t)64 << 10)  /* of a response at once */
#define FRAME_BYTES         ((size_t)20 << 10)  /* of a DATA frame; with fewer waiting, the stream reads more */
#define READY_BYTES         ((size_t)256 << 10) /* with more waiting in all streams, each reads only a frame */
#define SHORT_UNACKED_BYTES ((size_t)128 << 10) /* in place of ZL_QUIC_UNACKED_BYTES while memory is short */
#define RESET_WAIT_NS       (30 * ZL_NS_PER_S)  /* for the client to confirm a reset */

struct zl_h3_stream *zl_h3_stream_new(struct zl_quic *q, int64_t id) {
    struct zl_thread *t = q->thread;
    struct zl_h3_stream *s = zl_slab_alloc(&t->quic->stream_slab);
    if (s == NULL)
        return NULL;
    *s = (struct zl_h3_stream){
        .connection = q, .id = id, .begun_ns = t->loop.now_ns, .checked_at_bytes = q->acked_bytes};
    zl_list_push_back(&q->streams, &s->node);
    zl_list_init(&s->ready);
    zl_h2_fields_begin(&s->head, ZL_H2_REQUEST, t->shared->limits.head_max_bytes);
    zl_h3_stream_set_deadline(s, t->loop.now_ns + ZL_CLIENT_HEAD_NS);
    zl_h3_stream_count_memory(s);
    q->stream_count++;
    zl_count(&t->counters->h3_streams, 1);
    return s;
}

static void free_first_part(struct zl_h3_stream *s) {
    struct zl_h3_part *part = s->out.first;
    s->out.first = part->next;
    if (s->out.first == NULL)
        s->out.last = NULL;
    s->out.capacity -= part->capacity;
    zl_block_free(&s->connection->thread->blocks, part, part->capacity);
}

static void free_h3_stream(struct zl_loop *loop, struct zl_retired *retired) {
    zl_slab_free(&zl_thread_of(loop)->quic->stream_slab, ZL_CONTAINER_OF(retired, struct zl_h3_stream, retired));
}

void zl_h3_stream_release(struct zl_h3_stream *s) {
    struct zl_quic *q = s->connection;
    struct zl_thread *t = q->thread;
    ZL_ASSERT(s->exchange, ==, NULL);
    zl_h3_stream_discard_body(s);
    while (s->out.first != NULL)
        free_first_part(s);
    q->unacked_bytes -= s->out.unacked_bytes;
    q->waiting_bytes -= s->out.waiting_bytes;
    zl_pending_drop(&s->request_trailers, &t->blocks);
    zl_pending_drop(&s->response_trailers, &t->blocks);
    zl_h2_fields_drop(&s->head, &t->blocks);
    zl_h2_fields_drop(&s->trailer_fields, &t->blocks);
    zl_quic_count_bytes(q, -(int64_t)s->counted_bytes);
    zl_list_remove(&s->node);
    zl_list_remove(&s->ready);
    if (--q->stream_count == 0) {
        q->idle_since_ns = t->loop.now_ns;
        q->stream_deadline_ns = ZL_TIMER_NEVER;
        zl_black_hole_settle(&q->black_hole);
    }
    zl_quic_schedule(q);
    zl_loop_retire(&t->loop, &s->retired, free_h3_stream);
}

void zl_h3_stream_schedule(struct zl_h3_stream *s) {
    if (zl_list_is_empty(&s->ready))
        zl_list_push_back(&s->connection->ready, &s->ready);
    zl_quic_schedule(s->connection);
}

void zl_h3_stream_set_deadline(struct zl_h3_stream *s, uint64_t deadline_ns) {
    struct zl_quic *q = s->connection;
    if (s->is_reset)
        return;
    s->deadline_ns = deadline_ns;
    if (deadline_ns < q->stream_deadline_ns) {
        q->stream_deadline_ns = deadline_ns;
        zl_quic_schedule(q);
    }
}

void zl_h3_stream_reset(struct zl_h3_stream *s, uint64_t code) {
    struct zl_quic *q = s->connection;
    if (!zl_h3_stream_is_open(s) || s->is_reset)
        return;
    zl_h3_stream_set_deadline(s, q->thread->loop.now_ns + RESET_WAIT_NS);
    s->is_reset = s->is_cut_off = true;
    zl_quic_check(q, ngtcp2_conn_shutdown_stream(q->conn, 0, s->id, code));
}

void zl_h3_stream_count_memory(struct zl_h3_stream *s) {
    size_t bytes = sizeof *s + s->head.capacity + s->trailer_fields.capacity + s->request_trailers.capacity +
                   s->response_trailers.capacity + s->in.len + s->out.capacity;
    zl_quic_count_bytes(s->connection, (int64_t)bytes - (int64_t)s->counted_bytes);
    s->counted_bytes = bytes;
}

/* --- the request's bytes --- */

void zl_h3_grant_window(struct zl_quic *q, int64_t id, size_t bytes) {
    if (bytes == 0 || q->error != 0)
        return;
    ngtcp2_conn_extend_max_offset(q->conn, bytes);
    zl_quic_check(q, ngtcp2_conn_extend_max_stream_offset(q->conn, id, bytes)); /* ignores a closed stream */
}

void zl_h3_stream_discard_body(struct zl_h3_stream *s) {
    if (s->in.len == 0)
        return;
    zl_h3_grant_window(s->connection, s->id, s->in.len);
    zl_queue_drop(&s->in, &s->connection->thread->blocks);
    zl_h3_stream_count_memory(s);
}

/* --- the response's bytes --- */

static size_t free_bytes_of(const struct zl_h3_part *part) {
    return part == NULL ? 0 : part->capacity - sizeof *part - part->len;
}

static bool add_part(struct zl_h3_stream *s, size_t bytes) {
    size_t capacity;
    struct zl_h3_part *part = zl_block_alloc(&s->connection->thread->blocks,
                                             sizeof *part + (bytes < PART_BYTES ? bytes : PART_BYTES), &capacity);
    if (part == NULL)
        return false;
    *part = (struct zl_h3_part){.capacity = (uint32_t)capacity};
    if (s->out.last != NULL)
        s->out.last->next = part;
    else
        s->out.first = part;
    s->out.last = part;
    s->out.capacity += capacity;
    zl_h3_stream_count_memory(s);
    return true;
}

int zl_h3_stream_append(struct zl_h3_stream *s, struct zl_str bytes) {
    struct zl_h3_body *out = &s->out;
    for (size_t at = 0, count; at < bytes.len; at += count) {
        if (free_bytes_of(out->last) == 0 && !add_part(s, bytes.len - at))
            return ZL_ENOMEM;
        if (out->waiting_bytes == 0) {
            out->next = out->last;
            out->taken_at = out->last->len;
        }
        count = bytes.len - at < free_bytes_of(out->last) ? bytes.len - at : free_bytes_of(out->last);
        memcpy(out->last->bytes + out->last->len, bytes.ptr + at, count);
        out->last->len += (uint32_t)count;
        out->waiting_bytes += count;
        out->unacked_bytes += count;
        s->connection->waiting_bytes += count;
        s->connection->unacked_bytes += count;
    }
    return ZL_OK;
}

struct zl_str zl_h3_stream_take(struct zl_h3_stream *s) {
    struct zl_h3_body *out = &s->out;
    if (out->waiting_bytes == 0)
        return (struct zl_str){0};
    size_t left = out->next->len - out->taken_at;
    struct zl_str bytes = zl_str_of(out->next->bytes + out->taken_at, left < FRAME_BYTES ? left : FRAME_BYTES);
    out->taken_at += bytes.len;
    out->waiting_bytes -= bytes.len;
    s->connection->waiting_bytes -= bytes.len;
    if (out->taken_at == out->next->len) {
        out->next = out->next->next;
        out->taken_at = 0;
    }
    return bytes;
}

void zl_h3_stream_acknowledge(struct zl_h3_stream *s, size_t bytes) {
    struct zl_h3_body *out = &s->out;
    ZL_ASSERT(bytes, <=, out->unacked_bytes - out->waiting_bytes);
    out->unacked_bytes -= bytes;
    s->connection->unacked_bytes -= bytes;
    s->connection->acked_bytes += bytes;
    for (out->acked_at += bytes; out->first != NULL && out->acked_at >= out->first->len; free_first_part(s))
        out->acked_at -= out->first->len;
    zl_h3_stream_count_memory(s);
}

/* A stream without bytes always has room, so one that its client does not read stops no other stream. */
size_t zl_h3_stream_room(const struct zl_h3_stream *s) {
    const struct zl_quic *q = s->connection;
    if (s->is_closed)
        return 1; /* the exchange only has to end */
    if (s->out.waiting_bytes > FRAME_BYTES)
        return 0;
    if (!s->is_answered)
        return ZL_HEAD_READ_BYTES;
    bool is_short = q->thread->pressure != ZL_PRESSURE_NONE || zl_quic_uses_quarters(q->thread, 3);
    if (!s->is_response_ended && s->out.unacked_bytes > 0 &&
        q->unacked_bytes > (is_short ? SHORT_UNACKED_BYTES : ZL_QUIC_UNACKED_BYTES))
        return 0;
    return is_short || q->waiting_bytes > READY_BYTES ? FRAME_BYTES : READ_BYTES;
}
