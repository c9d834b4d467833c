/* SPDX-License-Identifier: Apache-2.0 */
/* The session of one client: settings, deadlines, drain and end. */
#include "proxy/client/h2_session.h"

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/client/client.h"
#include "proxy/client/h2_priority.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/timeouts.h"
#include "zl/err.h"

static void after_client_flush(struct zl_thread *t, struct zl_h2_wire *wire);

static uint64_t earlier_of(uint64_t a, uint64_t b) { return a < b ? a : b; }

static int submit_settings(const struct zl_h2 *h2) {
    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, ZL_H2_STREAMS_MAX},
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, ZL_H2_WINDOW_BYTES},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, h2->wire.thread->shared->limits.head_max_bytes},
        {NGHTTP2_SETTINGS_ENABLE_CONNECT_PROTOCOL, 1},
        {NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1},
    };
    nghttp2_session *session = h2->wire.session;
    int error = nghttp2_submit_settings(session, NGHTTP2_FLAG_NONE, settings, sizeof settings / sizeof *settings);
    return error != 0
               ? error
               : nghttp2_session_set_local_window_size(session, NGHTTP2_FLAG_NONE, 0, (int32_t)ZL_H2_CONNECTION_WINDOW);
}

struct zl_h2 *zl_h2_new(struct zl_thread *t, struct zl_client *c) {
    struct zl_h2 *h2 = zl_slab_alloc(&t->clients->h2_slab);
    if (h2 == NULL)
        return NULL;
    *h2 = (struct zl_h2){.client = c, .last_id = -1};
    zl_h2_wire_init(&h2->wire, t, &c->conn, after_client_flush);
    zl_h2_priority_size_socket(h2, t->loop.now_ns);
    zl_list_init(&h2->streams);
    zl_list_init(&h2->ready);
    h2->head_deadline_ns = h2->stream_deadline_ns = h2->stalled_until_ns = h2->goaway_ns = ZL_TIMER_NEVER;
    h2->idle_until_ns = t->loop.now_ns + c->idle_ms * ZL_NS_PER_MS;
    zl_h2_budget_init(&h2->budget, zl_client_has_flooded(t, c), t->loop.now_ns);
    zl_count(&t->counters->h2_connections, 1);
    zl_count(&t->counters->h2_open, 1);
    if (nghttp2_session_server_new2(&h2->wire.session, t->clients->h2_callbacks, h2, t->h2_option) != 0) {
        zl_count(&t->counters->h2_open, UINT64_MAX); /* minus one */
        zl_slab_free(&t->clients->h2_slab, h2);
        return NULL;
    }
    if (submit_settings(h2) != 0) {
        zl_h2_free(t, h2);
        return NULL;
    }
    if (t->is_draining)
        zl_h2_drain(t, h2); /* earlier sessions got their notice when the drain started */
    zl_h2_wire_schedule_flush(&h2->wire);
    zl_h2_arm_timer(h2);
    return h2;
}

static void release_h2_session(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->clients->h2_slab, ZL_CONTAINER_OF(retired, struct zl_h2, retired));
}

void zl_h2_free(struct zl_thread *t, struct zl_h2 *h2) {
    h2->wire.is_closing = true;
    zl_count(&t->counters->h2_open, UINT64_MAX);
    zl_list_each (node, &h2->streams) {
        struct zl_h2_stream *s = ZL_CONTAINER_OF(node, struct zl_h2_stream, node);
        s->is_closed = true;
        if (s->exchange != NULL)
            zl_exchange_abort(t, s->exchange); /* this releases the stream */
        else
            zl_h2_stream_release(s);
    }
    zl_h2_fields_drop(&h2->fields, &t->blocks);
    zl_h2_wire_fini(&h2->wire);
    zl_loop_retire(&t->loop, &h2->retired, release_h2_session);
}

void zl_h2_fail_connection(struct zl_h2 *h2, uint32_t code) {
    h2->wire.is_terminated = true;
    zl_count(&h2->wire.thread->counters->protocol_errors, 1);
    zl_h2_wire_check(&h2->wire, nghttp2_session_terminate_session(h2->wire.session, code));
}

void zl_h2_reject_flood(struct zl_h2 *h2) {
    struct zl_thread *t = h2->wire.thread;
    if (!h2->wire.is_terminated) {
        zl_count(&t->counters->h2_floods, 1);
        zl_client_report_flood(t, h2->client);
    }
    zl_h2_fail_connection(h2, NGHTTP2_ENHANCE_YOUR_CALM);
}

/* --- output --- */

/* Schedule the streams that waited for room and have some now. */
static void wake_waiting(struct zl_h2 *h2) {
    zl_list_each (node, &h2->streams) {
        struct zl_h2_stream *s = ZL_CONTAINER_OF(node, struct zl_h2_stream, node);
        if (s->is_waiting && s->exchange != NULL && s->exchange->frontend->response_room(s->exchange) > 0)
            zl_h2_stream_schedule(s);
    }
}

/* Has the session sent and received everything, and has the kernel taken it? */
static bool is_session_over(const struct zl_h2 *h2) {
    return !zl_conn_has_unsent(&h2->client->conn) && nghttp2_session_want_read(h2->wire.session) == 0 &&
           nghttp2_session_want_write(h2->wire.session) == 0;
}

static void after_client_flush(struct zl_thread *t, struct zl_h2_wire *wire) {
    struct zl_h2 *h2 = ZL_CONTAINER_OF(wire, struct zl_h2, wire);
    struct zl_client *c = h2->client;
    if (wire->is_broken) {
        zl_client_close(t, c);
        return;
    }
    if (is_session_over(h2) && zl_list_is_empty(&h2->ready)) {
        c->h2 = NULL;
        zl_h2_free(t, h2); /* including requests that can no longer be answered */
        zl_client_linger(t, c);
        return;
    }
    uint64_t limit_ms = wire->is_terminated ? ZL_LINGER_IDLE_MS : c->idle_ms;
    h2->stalled_until_ns = zl_conn_has_unsent(&c->conn)
                               ? earlier_of(h2->stalled_until_ns, t->loop.now_ns + limit_ms * ZL_NS_PER_MS)
                               : ZL_TIMER_NEVER;
    if (zl_h2_priority_is_sizing_due(h2, t->loop.now_ns))
        zl_h2_priority_size_socket(h2, t->loop.now_ns);
    if (h2->out_bytes > 0 || h2->favoured != NULL)
        zl_h2_priority_share(h2);
    if (h2->waiting_count > 0)
        wake_waiting(h2);
    if (!zl_list_is_empty(&h2->ready) || wire->is_paused)
        zl_client_schedule(t, c);
    zl_list_remove(&wire->dirty); /* what became ready above runs, and is flushed, in the next turn */
    zl_h2_arm_timer(h2);
}

/* --- input --- */

void zl_h2_receive(struct zl_h2 *h2, const uint8_t *bytes, size_t count) {
    if (!zl_h2_wire_receive(&h2->wire, bytes, count))
        zl_h2_reject_flood(h2);
}

static void run_h2_stream(struct zl_thread *t, struct zl_h2_stream *s) {
    bool is_due = s->is_launch_due;
    s->is_launch_due = false;
    if (s->exchange != NULL &&
        (s->is_cut_off || s->h2->wire.is_terminated)) /* a client that floods gets no more responses */
        zl_exchange_abort(t, s->exchange);
    else if (s->exchange != NULL && is_due)
        zl_exchange_launch(t, s->exchange);
    if (s->exchange != NULL && !(is_due && s->exchange->request.is_fully_buffered))
        zl_exchange_run(t, s->exchange);
}

static void run_client_streams(struct zl_thread *t, struct zl_h2 *h2) {
    struct zl_list now;
    zl_list_take_all(&h2->ready, &now);
    for (struct zl_list *node; (node = zl_list_pop_front(&now)) != NULL;)
        run_h2_stream(t, ZL_CONTAINER_OF(node, struct zl_h2_stream, ready));
}

/* May the session read now? Further input of a client that floods stays unread until GOAWAY was sent. */
static bool can_read(const struct zl_h2 *h2) {
    const struct zl_conn *conn = &h2->client->conn;
    return !h2->wire.is_terminated && conn->out.len <= ZL_H2_UNSENT_MAX && zl_conn_has_input(conn);
}

void zl_h2_run(struct zl_thread *t, struct zl_client *c) {
    static const struct zl_conn SESSION; /* an empty connection, for receivers that take everything at once */
    struct zl_h2 *h2 = c->h2;
    uint32_t unsent = c->conn.out.len;
    if (zl_conn_flush(&c->conn, &t->blocks) != ZL_OK)
        h2->wire.is_broken = true;
    if (c->conn.out.len < unsent) {
        h2->stalled_until_ns = ZL_TIMER_NEVER;
        zl_h2_wire_schedule_flush(&h2->wire);
    }
    if (!h2->wire.is_broken && can_read(h2)) {
        ssize_t got = zl_conn_read(&c->conn, &t->blocks, t->receive, zl_thread_read_bytes(t, &c->conn));
        if (got > 0)
            zl_h2_receive(h2, t->receive, (size_t)got);
        else if (got < 0)
            h2->wire.is_broken = true;
        zl_conn_adapt_read_size(&c->conn, &SESSION, got > 0 ? (size_t)got : 0);
    }
    if (h2->wire.is_broken || (c->conn.is_at_end && c->conn.in.len == 0)) {
        zl_client_close(t, c);
        return;
    }
    bool was_paused = h2->wire.is_paused;
    run_client_streams(t, h2);
    if (was_paused) { /* the stream that asked for the pause has run */
        h2->wire.is_paused = false;
        zl_h2_wire_schedule_flush(&h2->wire);
    }
    if (can_read(h2))
        zl_client_schedule(t, c); /* one read may contain 25,000 frames: let other clients have their turn */
}

/* --- deadlines --- */

void zl_h2_arm_timer(struct zl_h2 *h2) {
    uint64_t first = earlier_of(h2->head_deadline_ns, h2->stream_deadline_ns);
    first = earlier_of(first, h2->stalled_until_ns);
    first = earlier_of(first, h2->goaway_ns);
    if (h2->stream_count == 0)
        first = earlier_of(first, h2->idle_until_ns);
    if (first == ZL_TIMER_NEVER)
        zl_timer_clear(&h2->client->conn.timer);
    else
        zl_timer_set(&h2->wire.thread->loop.wheel, &h2->client->conn.timer, first);
}

/* Check the deadlines of all streams, for clients that do not take the rest of a response. */
static void check_stream_deadlines(struct zl_thread *t, struct zl_h2 *h2) {
    uint64_t now = t->loop.now_ns;
    struct zl_list rest;
    h2->stream_deadline_ns = ZL_TIMER_NEVER;
    zl_list_take_all(&h2->streams, &rest);
    for (struct zl_list *node; (node = zl_list_pop_front(&rest)) != NULL;) {
        struct zl_h2_stream *s = ZL_CONTAINER_OF(node, struct zl_h2_stream, node);
        zl_list_push_back(&h2->streams, node); /* a reply may be sent below, and end any other stream */
        if (s->deadline_ns > now) {
            h2->stream_deadline_ns = earlier_of(h2->stream_deadline_ns, s->deadline_ns);
            continue;
        }
        s->deadline_ns = ZL_TIMER_NEVER;
        if (s->is_discarding) {
            zl_h2_stream_reset(s, NGHTTP2_NO_ERROR);
        } else if (s->exchange == NULL) {
            zl_count(&t->counters->client_timeouts, 1);
            zl_h2_stream_reset(s, NGHTTP2_CANCEL);
        } else if (zl_timeout_is_client_slow(t, s->exchange)) {
            zl_exchange_time_out_client(t, s->exchange);
        } else {
            s->exchange->frontend->await_client(t, s->exchange);
        }
    }
}

static void send_goaway(struct zl_h2 *h2) {
    h2->goaway_ns = ZL_TIMER_NEVER;
    int32_t last = nghttp2_session_get_last_proc_stream_id(h2->wire.session);
    zl_h2_wire_check(&h2->wire,
                     nghttp2_submit_goaway(h2->wire.session, NGHTTP2_FLAG_NONE, last, NGHTTP2_NO_ERROR, NULL, 0));
}

void zl_h2_on_timeout(struct zl_thread *t, struct zl_h2 *h2) {
    uint64_t now = t->loop.now_ns;
    if (h2->head_deadline_ns <= now || h2->stalled_until_ns <= now) {
        zl_count(&t->counters->client_timeouts, 1);
        zl_client_close(t, h2->client);
        return;
    }
    if (h2->stream_deadline_ns <= now)
        check_stream_deadlines(t, h2);
    if (h2->goaway_ns <= now)
        send_goaway(h2);
    if (h2->stream_count == 0 && h2->idle_until_ns <= now) {
        h2->idle_until_ns = ZL_TIMER_NEVER;
        zl_h2_wire_check(&h2->wire, nghttp2_session_terminate_session(h2->wire.session, NGHTTP2_NO_ERROR));
    }
    zl_h2_arm_timer(h2);
}

void zl_h2_schedule_goaway(struct zl_thread *t, struct zl_h2 *h2) {
    if (h2->goaway_ns == ZL_TIMER_NEVER)
        h2->goaway_ns = t->loop.now_ns + ZL_H2_GOAWAY_NS;
    zl_h2_wire_schedule_flush(&h2->wire);
}

/* RFC 9113 §6.8: first a notice that refuses nothing; when the client must have seen it, the last stream ID that will
 * be served. */
void zl_h2_drain(struct zl_thread *t, struct zl_h2 *h2) {
    if (h2->is_draining)
        return;
    h2->is_draining = true;
    h2->goaway_ns = t->loop.now_ns + ZL_H2_GOAWAY_NS;
    zl_h2_wire_check(&h2->wire, nghttp2_submit_shutdown_notice(h2->wire.session));
    zl_h2_wire_check(&h2->wire, nghttp2_submit_ping(h2->wire.session, NGHTTP2_FLAG_NONE, (const uint8_t *)ZL_H2_DRAIN));
}
