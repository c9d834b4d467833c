/* SPDX-License-Identifier: Apache-2.0 */
/* Makes, shares and closes HTTP/2 connections to backends, and sends requests on them. When a connection fails, each of
 * its streams is told that its connection has ended, and its exchange continues as after the loss of an HTTP/1
 * connection. */
#include "proxy/exchange/backend_h2.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/exchange/backend_h2_receive.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "zl/err.h"

/* No limits for heads that the proxy has written: the client's head was checked before. */
static const struct zl_http_limits WRITTEN = {
    .head_max_bytes = ZL_BLOCK_MAX_BYTES, .target_max_bytes = ZL_BLOCK_MAX_BYTES, .header_max_count = ZL_HEADERS_ROOM};

static void close_h2(struct zl_thread *t, struct zl_backend_h2 *h2);

static struct zl_backend_stream *stream_of(struct zl_backend_conn *bc) {
    ZL_ASSERT(bc->is_stream, ==, 1);
    return ZL_CONTAINER_OF(bc, struct zl_backend_stream, backend_conn);
}

/* --- the request's body --- */

static ssize_t read_request_data(nghttp2_session *session, int32_t id, uint8_t *buf, size_t length, uint32_t *flags,
                                 nghttp2_data_source *source, void *user_data) {
    (void)session, (void)id, (void)buf, (void)user_data;
    struct zl_backend_stream *s = source->ptr;
    size_t available = s->backend_conn.conn.out.len;
    if (available == 0 && !s->is_request_ended)
        return NGHTTP2_ERR_DEFERRED;
    *flags |= NGHTTP2_DATA_FLAG_NO_COPY;
    if (available <= length && s->is_request_ended)
        *flags |= NGHTTP2_DATA_FLAG_EOF;
    return (ssize_t)(available < length ? available : length);
}

static int send_request_data(nghttp2_session *session, nghttp2_frame *frame, const uint8_t *head, size_t length,
                             nghttp2_data_source *source, void *user_data) {
    (void)session, (void)frame;
    struct zl_backend_h2 *h2 = user_data;
    struct zl_thread *t = h2->wire.thread;
    struct zl_backend_stream *s = source->ptr;
    struct zl_pending *out = &s->backend_conn.conn.out;
    struct zl_exchange *x = s->backend_conn.exchange;
    int result;
    uint8_t *to = zl_h2_wire_reserve_data(&h2->wire, head, length, out->len, &result);
    if (to == NULL)
        return result;
    if (length == 0)
        return 0;
    memcpy(to, zl_pending_first(out), length);
    zl_pending_consume(out, &t->blocks, length);
    if (x != NULL) {
        zl_timeout_renew(t, x);
        if (out->len == 0 && !s->is_request_ended)
            x->frontend->schedule(t, x); /* the stream can take more of the body */
    }
    return 0;
}

static int on_backend_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user_data) {
    (void)user_data;
    struct zl_backend_stream *s = nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);
    if (s != NULL)
        s->is_begun = true;
    return 0;
}

static void resume_request_data(struct zl_backend_stream *s) {
    struct zl_backend_h2 *h2 = s->h2;
    int error =
        nghttp2_session_resume_data(h2->wire.session, s->id); /* INVALID_ARGUMENT: the stream was not deferred */
    zl_h2_wire_check(&h2->wire, error == NGHTTP2_ERR_INVALID_ARGUMENT ? 0 : error);
    zl_h2_wire_stage(&h2->wire);
}

int zl_backend_h2_send_body(struct zl_thread *t, struct zl_exchange *x, const uint8_t *bytes, size_t count) {
    struct zl_backend_stream *s = stream_of(x->backend.conn);
    if (s->h2 == NULL || s->is_closed)
        return ZL_ECLOSED;
    if (zl_pending_append(&s->backend_conn.conn.out, &t->blocks, bytes, count) != ZL_OK)
        return ZL_ENOMEM;
    s->is_request_ended = x->request.body.is_done;
    resume_request_data(s);
    return ZL_OK;
}

static uint32_t max_streams_of(const struct zl_backend_h2 *h2) {
    uint32_t allowed = nghttp2_session_get_remote_settings(h2->wire.session, NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS);
    return allowed < ZL_BACKEND_H2_STREAMS_MAX ? allowed : ZL_BACKEND_H2_STREAMS_MAX;
}

/* Put the buffered start of the body into the stream, without chunks. The chunks were validated before, so they contain
 * no error. */
static int buffer_first_body(struct zl_thread *t, const struct zl_exchange *x, struct zl_pending *out,
                             const uint8_t *bytes, size_t count) {
    struct zl_body b = {.kind = ZL_BODY_CHUNKED, .removes_chunks = true};
    uint8_t *data;
    size_t taken, data_bytes;
    if (zl_pending_append(out, &t->blocks, bytes, count) != ZL_OK)
        return ZL_ENOMEM;
    if (x->request.body.kind != ZL_BODY_CHUNKED || count == 0)
        return ZL_OK;
    zl_chunk_init(&b.chunk);
    int error = zl_body_convert(&b, zl_pending_first(out), count, &taken, &data, &data_bytes);
    ZL_ASSERT(error, ==, ZL_OK);
    if (data_bytes == 0)
        zl_pending_drop(out, &t->blocks);
    else
        out->len = (uint32_t)data_bytes;
    return ZL_OK;
}

int zl_backend_h2_send_request(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_backend_stream *s = stream_of(x->backend.conn);
    struct zl_backend_h2 *h2 = s->h2;
    struct zl_request *r = &t->parsed_request;
    nghttp2_nv fields[ZL_H2_FIELDS_MAX];
    if (h2 == NULL || h2->wire.is_closing)
        return ZL_ECLOSED;
    const uint8_t *text = zl_pending_first(&x->request.buffer);
    int head = zl_request_parse(r, text, x->request.buffer.len, &WRITTEN);
    if (head <= 0)
        return ZL_EPROTO; /* an HTTP/1.0 request without a Host */
    int count =
        zl_h2_request_fields(r, x->request.takes_trailers, fields, ZL_H2_FIELDS_MAX, t->scratch, ZL_SCRATCH_BYTES);
    struct zl_pending *out = &s->backend_conn.conn.out;
    if (count < 0 || buffer_first_body(t, x, out, text + head, x->request.buffer.len - (size_t)head) != ZL_OK)
        return ZL_ENOMEM;
    s->is_request_ended = x->request.body.is_done;
    if (!zl_h2_wire_can_encode_now(&h2->wire) ||
        h2->stream_count > max_streams_of(h2)) /* the request waits in the session, so nghttp2 must copy the fields */
        for (int i = 0; i < count; i++)
            fields[i].flags = NGHTTP2_NV_FLAG_NONE;
    nghttp2_data_provider provider = {.source.ptr = s, .read_callback = read_request_data};
    bool has_body = out->len > 0 || !s->is_request_ended;
    int32_t id = nghttp2_submit_request(h2->wire.session, NULL, fields, (size_t)count, has_body ? &provider : NULL, s);
    if (id < 0) {
        h2->is_draining = true; /* no stream IDs left, or no memory */
        return ZL_ECLOSED;
    }
    s->id = id;
    zl_count(&t->counters->upstream_h2_streams, 1);
    zl_count(&x->backend.counters->h2_streams, 1);
    zl_h2_wire_stage(&h2->wire);
    zl_h2_wire_schedule_flush(&h2->wire);
    return ZL_OK;
}

/* --- streams --- */

void zl_backend_h2_refill(struct zl_thread *t, struct zl_backend_conn *bc) {
    struct zl_backend_stream *s = stream_of(bc);
    struct zl_pending *in = &bc->conn.in;
    if (in->len == 0 && s->more.len > 0) {
        size_t count = s->more.len < ZL_BACKEND_H2_IN_BYTES ? s->more.len : ZL_BACKEND_H2_IN_BYTES;
        uint8_t *to = zl_pending_reserve(in, &t->blocks, count);
        if (to == NULL) { /* the rest of the response is lost */
            zl_queue_drop(&s->more, &t->blocks);
            bc->is_reset = bc->conn.is_at_end = true;
        } else {
            in->len = (uint32_t)zl_queue_take(&s->more, &t->blocks, to, count);
        }
    }
    /* The head precedes DATA, so the unread bytes are DATA, up to all of it. */
    size_t unread = in->len + s->more.len;
    uint32_t waiting = unread < s->held_bytes ? (uint32_t)unread : s->held_bytes;
    uint32_t taken = s->held_bytes - waiting;
    s->held_bytes = waiting;
    if (taken > 0 && s->h2 != NULL)
        zl_h2_wire_check(&s->h2->wire, s->is_closed ? nghttp2_session_consume_connection(s->h2->wire.session, taken)
                                                    : nghttp2_session_consume(s->h2->wire.session, s->id, taken));
}

size_t zl_backend_h2_queued_bytes(const struct zl_backend_conn *bc) {
    return bc->is_stream ? ZL_CONTAINER_OF(bc, const struct zl_backend_stream, backend_conn)->more.len : 0;
}

bool zl_backend_h2_has_more(const struct zl_backend_conn *bc) {
    return bc->is_stream && (!bc->conn.is_at_end || zl_backend_h2_trailers(bc).len > 0);
}

struct zl_str zl_backend_h2_trailers(const struct zl_backend_conn *bc) {
    if (bc == NULL || !bc->is_stream)
        return (struct zl_str){0};
    const struct zl_backend_stream *s = ZL_CONTAINER_OF(bc, const struct zl_backend_stream, backend_conn);
    return zl_pending_str(&s->trailers);
}

static void free_stream(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->exchanges->h2s.stream_slab,
                 ZL_CONTAINER_OF(retired, struct zl_backend_stream, backend_conn.conn.retired));
}

/* Separate the stream from its connection. */
static void detach_stream(struct zl_thread *t, struct zl_backend_stream *s) {
    struct zl_backend_h2 *h2 = s->h2;
    if (h2->opening == s)
        h2->opening = NULL;
    zl_list_remove(&s->node);
    zl_list_remove(&s->ready);
    zl_h2_window_release(&h2->wire, &s->grown_bytes);
    s->h2 = NULL;
    if (--h2->stream_count > 0 || h2->wire.is_closing)
        return;
    zl_timer_set(&t->loop.wheel, &h2->conn.timer, t->loop.now_ns + ZL_BACKEND_H2_IDLE_NS);
    zl_h2_wire_schedule_flush(&h2->wire); /* a draining connection may close now */
}

static void release_stream(struct zl_thread *t, struct zl_backend_stream *s) {
    if (s->h2 != NULL)
        detach_stream(t, s);
    zl_loop_retire(&t->loop, &s->backend_conn.conn.retired, free_stream);
}

void zl_backend_stream_on_close(struct zl_thread *t, struct zl_backend_stream *s) {
    s->is_closed = true;
    if (s->backend_conn.exchange == NULL)
        release_stream(t, s);
}

void zl_backend_h2_drain_conn(struct zl_backend_conn *bc) {
    struct zl_backend_h2 *h2 = stream_of(bc)->h2;
    if (h2 == NULL)
        return;
    h2->is_draining = true;
    zl_h2_wire_schedule_flush(&h2->wire);
}

void zl_backend_h2_close_stream(struct zl_thread *t, struct zl_backend_conn *bc) {
    struct zl_backend_stream *s = stream_of(bc);
    struct zl_h2_wire *wire = s->h2 == NULL ? NULL : &s->h2->wire;
    bool is_complete = bc->exchange->response.body.is_done && !bc->is_reset;
    bc->state = ZL_BACKEND_CONN_CLOSED;
    bc->exchange = NULL;
    if (wire != NULL && s->held_bytes > 0)
        zl_h2_wire_check(wire, nghttp2_session_consume_connection(wire->session, s->held_bytes));
    zl_conn_fini(&bc->conn, &t->blocks);
    zl_queue_drop(&s->more, &t->blocks);
    zl_pending_drop(&s->trailers, &t->blocks);
    zl_list_remove(&s->ready);
    if (wire == NULL || s->id == 0 || s->is_closed) {
        release_stream(t, s);
        return;
    }
    /* nghttp2 keeps a pointer to the stream until it reports the stream as closed. */
    zl_h2_wire_check(wire, nghttp2_submit_rst_stream(wire->session, NGHTTP2_FLAG_NONE, s->id,
                                                     is_complete ? NGHTTP2_NO_ERROR : NGHTTP2_CANCEL));
}

static struct zl_backend_conn *add_stream(struct zl_thread *t, struct zl_backend_h2 *h2, const struct zl_exchange *x) {
    struct zl_backend_stream *s = zl_slab_alloc(&t->exchanges->h2s.stream_slab);
    if (s == NULL) {
        errno = ENOMEM;
        return NULL;
    }
    struct zl_backend_conn *bc = &s->backend_conn;
    *s = (struct zl_backend_stream){.h2 = h2, .backend_conn = {.key = h2->key, .slot = h2->slot, .is_stream = true}};
    zl_conn_init(&bc->conn, ZL_ROLE_BACKEND);
    zl_list_init(&bc->idle);
    zl_list_init(&s->ready);
    zl_list_push_back(&h2->streams, &s->node);
    h2->stream_count++;
    bc->was_pooled = h2->is_proven;
    if (h2->state == ZL_BACKEND_H2_ACTIVE) {
        bc->state = ZL_BACKEND_CONN_ACTIVE;
        return bc;
    }
    bc->state = ZL_BACKEND_CONN_CONNECTING;
    zl_timer_set(&t->loop.wheel, &bc->conn.timer, t->loop.now_ns + x->route.connect_ms * ZL_NS_PER_MS);
    return bc;
}

/* --- connections --- */

static void run_ready_streams(struct zl_thread *t, struct zl_backend_h2 *h2) {
    struct zl_list now;
    zl_list_take_all(&h2->ready, &now);
    for (struct zl_list *node; (node = zl_list_pop_front(&now)) != NULL;) {
        struct zl_backend_conn *bc = &ZL_CONTAINER_OF(node, struct zl_backend_stream, ready)->backend_conn;
        t->exchanges->wake(t, bc);
    }
}

static void on_h2_connected(struct zl_thread *t, struct zl_backend_h2 *h2) {
    int error = 0;
    socklen_t error_bytes = sizeof error;
    if (getsockopt(h2->conn.watch.fd, SOL_SOCKET, SO_ERROR, &error, &error_bytes) == -1 || error != 0) {
        close_h2(t, h2);
        return;
    }
    if (!h2->conn.is_writable)
        return;
    h2->state = ZL_BACKEND_H2_ACTIVE;
    zl_timer_clear(&h2->conn.timer);
    struct zl_list waiting;
    zl_list_take_all(&h2->streams, &waiting);
    for (struct zl_list *node; (node = zl_list_pop_front(&waiting)) != NULL;) {
        struct zl_backend_conn *bc = &ZL_CONTAINER_OF(node, struct zl_backend_stream, node)->backend_conn;
        zl_list_push_back(&h2->streams, node); /* sending a request may end other streams */
        if (bc->state == ZL_BACKEND_CONN_CONNECTING)
            t->exchanges->wake(t, bc);
    }
}

/* Continue reading this connection when the other connections have had their turn. */
static void schedule_h2(struct zl_thread *t, struct zl_backend_h2 *h2) {
    if (zl_list_is_empty(&h2->again))
        zl_list_push_back(&t->exchanges->h2s.ready, &h2->again);
}

static void run_h2(struct zl_thread *t, struct zl_backend_h2 *h2) {
    if (zl_conn_flush(&h2->conn, &t->blocks) != ZL_OK)
        h2->wire.is_broken = true;
    zl_h2_wire_schedule_flush(&h2->wire);
    for (int steps = 0; !h2->wire.is_broken && zl_conn_has_input(&h2->conn); steps++) {
        if (steps == ZL_STEPS_PER_TURN) {
            schedule_h2(t, h2);
            break;
        }
        ssize_t got = zl_conn_read(&h2->conn, &t->blocks, t->receive, ZL_RECEIVE_BYTES);
        if (got < 0 || (got > 0 && !zl_h2_wire_receive(&h2->wire, t->receive, (size_t)got)))
            h2->wire.is_broken = true;
        run_ready_streams(t, h2);
    }
    run_ready_streams(t, h2); /* includes streams that were closed while sending */
    if (h2->wire.is_broken || (h2->conn.is_at_end && h2->conn.in.len == 0))
        close_h2(t, h2);
}

static void on_h2_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct zl_thread *t = zl_thread_of(loop);
    struct zl_backend_h2 *h2 = ZL_CONTAINER_OF(watch, struct zl_backend_h2, conn.watch);
    zl_conn_note_events(&h2->conn, events);
    if (h2->state == ZL_BACKEND_H2_CONNECTING)
        on_h2_connected(t, h2);
    if (h2->state == ZL_BACKEND_H2_ACTIVE)
        run_h2(t, h2);
}

static void release_h2(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->exchanges->h2s.conn_slab, ZL_CONTAINER_OF(retired, struct zl_backend_h2, conn.retired));
}

static void unlink_h2(struct zl_thread *t, struct zl_backend_h2 *h2) {
    struct zl_backend_h2 **at = &t->exchanges->h2s.tops[h2->slot];
    while (*at != h2)
        at = &(*at)->next;
    *at = h2->next;
    zl_list_remove(&h2->node);
    zl_list_remove(&h2->again);
}

static void close_h2(struct zl_thread *t, struct zl_backend_h2 *h2) {
    if (h2->state == ZL_BACKEND_H2_CLOSED)
        return;
    h2->state = ZL_BACKEND_H2_CLOSED;
    h2->wire.is_closing = true;
    unlink_h2(t, h2);
    zl_h2_fields_drop(&h2->fields, &t->blocks);
    zl_h2_wire_fini(&h2->wire);
    zl_conn_fini(&h2->conn, &t->blocks);
    zl_count(&t->counters->upstream_open, UINT64_MAX); /* minus one */
    zl_thread_uncount_backend_connection(t, h2->slot);
    for (struct zl_list *node; (node = zl_list_first(&h2->streams)) != NULL;) {
        struct zl_backend_stream *s = ZL_CONTAINER_OF(node, struct zl_backend_stream, node);
        struct zl_backend_conn *bc = &s->backend_conn;
        detach_stream(t, s);
        if (bc->exchange == NULL) {
            release_stream(t, s);
            continue;
        }
        bc->is_reset = bc->is_reset || !bc->conn.is_at_end;
        bc->is_refused = bc->is_refused || (s->id != 0 && !s->is_begun);
        bc->conn.is_at_end = true;
        t->exchanges->wake(t, bc);
    }
    zl_loop_retire(&t->loop, &h2->conn.retired, release_h2);
}

static void after_backend_flush(struct zl_thread *t, struct zl_h2_wire *wire) {
    struct zl_backend_h2 *h2 = ZL_CONTAINER_OF(wire, struct zl_backend_h2, wire);
    bool is_unwanted = h2->stream_count == 0 && (h2->is_draining || t->is_draining) && !zl_conn_has_unsent(&h2->conn);
    bool is_over = nghttp2_session_want_read(wire->session) == 0 && nghttp2_session_want_write(wire->session) == 0;
    if (wire->is_broken || is_unwanted || is_over)
        close_h2(t, h2);
    else if (!zl_list_is_empty(&h2->ready))
        schedule_h2(t, h2);
}

static int start_session(struct zl_thread *t, struct zl_backend_h2 *h2) {
    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_ENABLE_PUSH, 0},
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, ZL_H2_WINDOW_BYTES},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, t->shared->limits.head_max_bytes},
    };
    if (nghttp2_session_client_new2(&h2->wire.session, t->exchanges->h2s.callbacks, h2, t->h2_option) != 0)
        return ZL_ENOMEM;
    if (nghttp2_submit_settings(h2->wire.session, NGHTTP2_FLAG_NONE, settings, sizeof settings / sizeof *settings) != 0)
        return ZL_ENOMEM;
    return nghttp2_session_set_local_window_size(h2->wire.session, NGHTTP2_FLAG_NONE, 0,
                                                 (int32_t)ZL_BACKEND_H2_WINDOW) == 0
               ? ZL_OK
               : ZL_ENOMEM;
}

static struct zl_backend_h2 *connect_h2(struct zl_thread *t, const struct zl_exchange *x,
                                        const struct zl_snapshot_backend *backend) {
    struct zl_address address = zl_snapshot_backend_address(backend);
    int fd = zl_backend_conn_open_socket(t, &address, (struct zl_source){0});
    if (fd == -1)
        return NULL;
    struct zl_backend_h2 *h2 = zl_slab_alloc(&t->exchanges->h2s.conn_slab);
    if (h2 == NULL) {
        close(fd);
        errno = ENOMEM;
        return NULL;
    }
    uint16_t generation = h2->conn.watch.generation;
    *h2 = (struct zl_backend_h2){.conn.watch.generation = generation, .key = backend->key, .slot = backend->slot};
    const unsigned unacked_ms = ZL_BACKEND_H2_UNACKED_MS; /* best effort: each stream has a deadline, too */
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unacked_ms, sizeof unacked_ms);
    zl_conn_init(&h2->conn, ZL_ROLE_BACKEND_H2);
    zl_h2_wire_init(&h2->wire, t, &h2->conn, after_backend_flush);
    zl_list_init(&h2->again);
    zl_list_init(&h2->streams);
    zl_list_init(&h2->ready);
    zl_list_push_back(&t->exchanges->h2s.all, &h2->node);
    h2->next = t->exchanges->h2s.tops[h2->slot];
    t->exchanges->h2s.tops[h2->slot] = h2;
    zl_count(&t->counters->upstream_connects, 1);
    zl_count(&t->counters->upstream_open, 1);
    zl_thread_count_backend_connection(t, h2->slot, h2->key);
    if (zl_loop_add(&t->loop, &h2->conn.watch, fd, ZL_LOOP_EDGE, on_h2_event) != ZL_OK ||
        start_session(t, h2) != ZL_OK) {
        close_h2(t, h2);
        errno = ENOMEM;
        return NULL;
    }
    zl_count(&t->counters->upstream_h2_connections, 1);
    zl_timer_set(&t->loop.wheel, &h2->conn.timer, t->loop.now_ns + x->route.connect_ms * ZL_NS_PER_MS);
    return h2;
}

/* Can a stream start at once? A backend that does not read the body of one stream may have exhausted the window of the
 * whole connection (RFC 9113 §5.2.2), and new requests must not wait for that. */
static bool can_open_stream(const struct zl_backend_h2 *h2) {
    return h2->stream_count < max_streams_of(h2) && nghttp2_session_get_remote_window_size(h2->wire.session) > 0;
}

static bool is_better_choice(const struct zl_backend_h2 *h2, const struct zl_backend_h2 *than) {
    bool opens = can_open_stream(h2);
    return than == NULL || (opens != can_open_stream(than) ? opens : h2->stream_count < than->stream_count);
}

/* Return the best connection for a new stream, or NULL. *count: usable connections to this backend. */
static struct zl_backend_h2 *find_best_h2(const struct zl_thread *t, const struct zl_snapshot_backend *backend,
                                          uint32_t *count) {
    struct zl_backend_h2 *best = NULL;
    *count = 0;
    for (struct zl_backend_h2 *h2 = t->exchanges->h2s.tops == NULL ? NULL : t->exchanges->h2s.tops[backend->slot];
         h2 != NULL; h2 = h2->next) {
        if (h2->key != backend->key || h2->is_draining || h2->wire.is_broken)
            continue;
        ++*count;
        if (is_better_choice(h2, best))
            best = h2;
    }
    return best;
}

bool zl_backend_h2_has_room(const struct zl_thread *t, const struct zl_snapshot_backend *backend) {
    uint32_t count;
    const struct zl_backend_h2 *h2 = find_best_h2(t, backend, &count);
    return h2 != NULL && (can_open_stream(h2) || count >= ZL_BACKEND_H2_CONNS_MAX);
}

struct zl_backend_conn *zl_backend_h2_open_stream(struct zl_thread *t, struct zl_exchange *x,
                                                  const struct zl_snapshot_backend *backend) {
    struct zl_backend_h2s *h2s = &t->exchanges->h2s;
    if (h2s->tops == NULL && (h2s->tops = calloc(h2s->slots, sizeof(struct zl_backend_h2 *))) == NULL) {
        errno = ENOMEM;
        return NULL;
    }
    uint32_t count;
    struct zl_backend_h2 *h2 = x->request.is_login ? NULL : find_best_h2(t, backend, &count);
    if (h2 == NULL || (!can_open_stream(h2) && count < ZL_BACKEND_H2_CONNS_MAX))
        h2 = connect_h2(t, x, backend);
    if (h2 != NULL && x->request.is_login)
        h2->is_draining = true; /* the connection is reserved for this login */
    return h2 == NULL ? NULL : add_stream(t, h2, x);
}

void zl_backend_h2_on_timeout(struct zl_thread *t, struct zl_backend_h2 *h2) {
    if (h2->state == ZL_BACKEND_H2_CONNECTING || h2->stream_count == 0)
        close_h2(t, h2);
}

void zl_backend_h2s_drain_unrouted(struct zl_thread *t) {
    zl_list_each (node, &t->exchanges->h2s.all) {
        struct zl_backend_h2 *h2 = ZL_CONTAINER_OF(node, struct zl_backend_h2, node);
        h2->is_draining = h2->is_draining || !zl_routing_has_backend(t->routing, h2->slot, h2->key);
        zl_h2_wire_schedule_flush(&h2->wire); /* after_backend_flush closes unused connections */
    }
}

void zl_backend_h2s_run_ready(struct zl_thread *t) {
    struct zl_list now;
    zl_list_take_all(&t->exchanges->h2s.ready, &now);
    for (struct zl_list *node; (node = zl_list_pop_front(&now)) != NULL;)
        run_h2(t, ZL_CONTAINER_OF(node, struct zl_backend_h2, again));
}

int zl_backend_h2s_init(struct zl_thread *t) {
    struct zl_backend_h2s *h2s = &t->exchanges->h2s;
    const struct zl_counters_header *counters = t->shared->counters;
    *h2s = (struct zl_backend_h2s){.slots = counters->backend_slots};
    zl_list_init(&h2s->all);
    zl_list_init(&h2s->ready);
    zl_slab_init(&h2s->conn_slab, sizeof(struct zl_backend_h2));
    zl_slab_init(&h2s->stream_slab, sizeof(struct zl_backend_stream));
    if (nghttp2_session_callbacks_new(&h2s->callbacks) != 0)
        return ZL_ENOMEM;
    zl_backend_h2_set_receive_callbacks(h2s->callbacks);
    nghttp2_session_callbacks_set_send_data_callback(h2s->callbacks, send_request_data);
    nghttp2_session_callbacks_set_on_frame_send_callback(h2s->callbacks, on_backend_frame_sent);
    return ZL_OK;
}

void zl_backend_h2s_close_all(struct zl_thread *t) {
    for (struct zl_list *node; (node = zl_list_first(&t->exchanges->h2s.all)) != NULL;)
        close_h2(t, ZL_CONTAINER_OF(node, struct zl_backend_h2, node));
}

void zl_backend_h2s_fini(struct zl_thread *t) {
    nghttp2_session_callbacks_del(t->exchanges->h2s.callbacks);
    zl_slab_fini(&t->exchanges->h2s.conn_slab);
    zl_slab_fini(&t->exchanges->h2s.stream_slab);
    free(t->exchanges->h2s.tops);
}
