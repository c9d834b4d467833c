/* SPDX-License-Identifier: Apache-2.0 */
/* Passes the response from the backend to the client: interim heads, then the final head together with the part of the
 * body that arrived with it, then the rest of the body. The connection to the backend returns to the pool only if the
 * response was read to its exact end. */
#include "proxy/exchange/response.h"

#include "base/assert.h"
#include "http/connection_login.h"
#include "proxy/exchange/auth.h"
#include "proxy/exchange/cache_steps.h"
#include "proxy/exchange/event_streams.h"
#include "proxy/exchange/failure.h"
#include "proxy/exchange/read_ahead.h"
#include "proxy/exchange/reuse.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "proxy/exchange/tunnel.h"
#include "proxy/exchange/upload.h"
#include "proxy/records/events.h"
#include "proxy/routing/ejection.h"
#include "proxy/routing/versions.h"
#include "zl/err.h"

#define INTERIMS_MAX     1000        /* interim responses to one request; each costs a system call */
#define ANSWER_MAX_BYTES 4096        /* the longest answer of an auth service whose end is awaited */
#define BULK_MIN_BYTES   (256 << 10) /* for smaller bodies, copying is cheaper than a pipe */
#define IDLE_NS          (60 * ZL_NS_PER_S)
/* Idle time-outs while the backend has its maximum of connections: other threads need them, too. */
#define CROWDED_IDLE_NS (200 * ZL_NS_PER_MS)
#define LOGIN_IDLE_NS   (1 * ZL_NS_PER_S) /* reserved connections: a login takes several requests */

struct zl_body zl_response_expected_body(const struct zl_exchange *x, const struct zl_response *r) {
    struct zl_body b = {.kind = (uint8_t)r->body, .left = r->body_bytes};
    if (r->body == ZL_BODY_LENGTH && x->backend.conn->is_stream && zl_backend_h2_has_more(x->backend.conn))
        b.kind = ZL_BODY_UNTIL_CLOSE; /* trailers may follow; nghttp2 checks that the length is right */
    b.is_done = b.kind == ZL_BODY_NONE || (b.kind == ZL_BODY_LENGTH && b.left == 0);
    return b;
}

/* --- return the connection --- */

/* Has the backend its maximum of connections? Then other threads need a chance to get one. */
static bool is_backend_at_limit(struct zl_thread *t, const struct zl_exchange *x) {
    uint32_t set = zl_exchange_find_set(t, x);
    uint32_t limit = set != ZL_ROUTING_NONE ? t->routing->snapshot.sets[set].max_connections : 0;
    const struct zl_counters_backend *backend = zl_counters_backend_at(t->shared->counters, x->backend.slot);
    return limit != 0 && atomic_load_explicit(&backend->connections, memory_order_relaxed) >= limit;
}

/* Set the client that the connection is reserved for, or NULL. Returns false if no client may use it again: somebody is
 * logged in on it, and the client speaks HTTP/2, where several users may share a connection. (Browsers log in on
 * HTTP/1.1 only.) */
static bool set_conn_owner(const struct zl_exchange *x, struct zl_backend_conn *bc) {
    bc->has_login = bc->has_login || x->request.is_login;
    bool is_own = bc->has_login || x->response.is_login_challenge;
    bc->owner = is_own ? x->client.logins : NULL;
    return !is_own || x->client.stream == NULL;
}

/* Can another request use the connection? */
static bool is_conn_reusable(struct zl_thread *t, const struct zl_exchange *x, struct zl_backend_conn *bc) {
    struct zl_conn *conn = &bc->conn;
    return !bc->is_stream && x->response.is_keep_alive && !x->request.closes_conn && x->request.body.is_done &&
           x->phase.request != ZL_REQUEST_STOPPED && !zl_exchange_is_tunnel(x) && x->backend.proxy_version == 0 &&
           !zl_conn_has_unsent(conn) && conn->send_batch == NULL && conn->in.len == 0 && !conn->is_half_closed &&
           (!conn->is_readable || zl_conn_is_quiet(conn, &t->blocks));
}

void zl_response_release_conn(struct zl_thread *t, struct zl_exchange *x, bool is_complete) {
    struct zl_backend_conn *bc = x->backend.conn;
    x->backend.conn = NULL;
    zl_exchange_leave_backend(t, x);
    bool may_stay = is_complete && is_conn_reusable(t, x, bc);
    if (is_complete && !bc->is_stream && !zl_exchange_is_tunnel(x))
        zl_reuse_note_response(t, x, bc);
    if (!bc->is_stream)
        bc->exchange = NULL;
    if (may_stay && !t->is_draining && zl_routing_has_backend(t->routing, bc->slot, bc->key) && set_conn_owner(x, bc) &&
        zl_pool_put(&t->exchanges->pool, bc)) {
        uint64_t crowded_ns = bc->owner != NULL ? LOGIN_IDLE_NS : CROWDED_IDLE_NS;
        bc->state = ZL_BACKEND_CONN_IDLE;
        bc->idle_ns = t->loop.now_ns;
        bc->idle_limit_ms = (uint32_t)((is_backend_at_limit(t, x) ? crowded_ns : IDLE_NS) / ZL_NS_PER_MS);
        zl_timer_set(&t->loop.wheel, &bc->conn.timer, t->loop.now_ns + ZL_REUSE_CHECK_NS);
        t->exchanges->wait_queue.freed++;
    } else {
        zl_backend_conn_close(t, bc);
    }
}

static struct zl_verdict finish_response(struct zl_thread *t, struct zl_exchange *x) {
    zl_response_release_conn(t, x, x->response.body.is_done);
    return zl_verdict(ZL_NEXT_FINISH, 0);
}

/* --- relay the response --- */

static struct zl_verdict verdict_of_send(int error) {
    return zl_verdict(error == ZL_OK ? ZL_NEXT_CONTINUE : ZL_NEXT_ABORT, 0);
}

struct zl_verdict zl_response_break_off(struct zl_thread *t, struct zl_exchange *x, enum zl_reason reason) {
    zl_exchange_set_reason(x, reason);
    zl_exchange_count_failure(x, reason);
    zl_count(&t->counters->bad_responses, 1);
    return zl_verdict(ZL_NEXT_ABORT, 0);
}

static struct zl_verdict begin_tunnel(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                      uint8_t *rest, size_t rest_bytes) {
    int error = x->frontend->accept_upgrade(t, x, r, rest, rest_bytes);
    if (error == ZL_EPROTO)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_BAD_RESPONSE);
    x->response.status = 101;
    zl_exchange_advance(x, ZL_STEP_UPGRADED);
    x->request.body = (struct zl_body){.kind = ZL_BODY_UNTIL_CLOSE};
    x->response.body = (struct zl_body){.kind = ZL_BODY_UNTIL_CLOSE, .bytes = rest_bytes};
    zl_count(&t->counters->tunnels, 1);
    zl_count(&t->counters->open_tunnels, 1);
    if (error != ZL_OK)
        return zl_verdict(ZL_NEXT_ABORT, 0);
    zl_timeout_renew(t, x);
    zl_tunnel_begin(t, x);
    return zl_tunnel_run(t, x);
}

static struct zl_verdict relay_final_head(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r,
                                          uint8_t *rest, size_t rest_bytes) {
    const struct zl_backend_conn *bc = x->backend.conn;
    size_t taken;
    if (bc->is_stream && r->body == ZL_BODY_UNTIL_CLOSE && rest_bytes == 0 && bc->conn.is_at_end &&
        bc->conn.in.len == 0 && !bc->is_reset && zl_backend_h2_trailers(bc).len == 0)
        r->body = ZL_BODY_LENGTH; /* no body, which the client must learn with the head (gRPC: "trailers-only") */
    x->response.body = zl_response_expected_body(x, r);
    bool is_whole = x->response.body.is_done || (r->body == ZL_BODY_LENGTH && r->body_bytes <= rest_bytes);
    bool may_read_ahead = !is_whole && zl_read_ahead_is_allowed(t, x, r); /* sending may overwrite the head */
    bool is_event_stream = !is_whole && zl_event_streams_match(x, r);
    int error = x->frontend->send_head(t, x, r, rest, rest_bytes, &taken);
    if (error == ZL_EPROTO)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_BAD_RESPONSE);
    /* If the backend sent more than its response, the surplus belongs to no request: do not reuse the connection. */
    x->response.is_keep_alive = r->keep_alive && r->body != ZL_BODY_UNTIL_CLOSE && taken == rest_bytes;
    x->response.is_login_challenge = zl_headers_have_connection_login(&r->fields, ZL_HEADER_WWW_AUTHENTICATE);
    x->response.status = r->status;
    x->backend.conn->was_spliced = false;
    zl_exchange_advance(x, ZL_STEP_RESPONSE_RELAYED);
    if (error != ZL_OK)
        return zl_verdict(ZL_NEXT_ABORT, 0);
    if (x->response.body.is_done)
        return finish_response(t, x);
    x->response.may_read_ahead = may_read_ahead;
    if (is_event_stream)
        zl_event_streams_add(t, x);
    zl_timeout_renew(t, x);
    return zl_verdict(ZL_NEXT_CONTINUE, 0);
}

static struct zl_verdict relay_interim(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r) {
    if (++x->response.interim_count > INTERIMS_MAX)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_BAD_RESPONSE);
    if (x->is_asking || (r->status == 100 && x->request.has_own_continue))
        return zl_verdict(ZL_NEXT_CONTINUE, 0);
    x->request.expects_continue = x->request.expects_continue && r->status != 100;
    return verdict_of_send(x->frontend->send_interim(t, x, r));
}

/* Is it worth waiting for the rest of the auth service's answer? Without the rest, its connection cannot be reused. */
static bool is_answer_incomplete(const struct zl_exchange *x, const struct zl_response *r, size_t rest_bytes) {
    const struct zl_backend_conn *bc = x->backend.conn;
    return r->status / 100 == 2 && r->body == ZL_BODY_LENGTH && r->body_bytes > rest_bytes &&
           r->body_bytes <= ANSWER_MAX_BYTES && !bc->is_stream && !bc->conn.is_at_end;
}

void zl_response_discard(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r, uint8_t *rest,
                         size_t rest_bytes) {
    size_t taken, out_bytes;
    uint8_t *out;
    x->response.body = zl_response_expected_body(x, r);
    int error = zl_body_convert(&x->response.body, rest, rest_bytes, &taken, &out, &out_bytes);
    x->response.is_keep_alive =
        error == ZL_OK && r->keep_alive && r->body != ZL_BODY_UNTIL_CLOSE && taken == rest_bytes;
    zl_count(&x->backend.counters->status[r->status < 600 ? r->status / 100 : 5], 1);
    finish_response(t, x);
}

/* The auth service lets the request pass. */
static struct zl_verdict admit_request(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                       uint8_t *rest, size_t rest_bytes) {
    zl_response_discard(t, x, r, rest, rest_bytes);
    return zl_auth_admit(t, x, r) == ZL_OK ? zl_verdict(ZL_NEXT_RETRY, true)
                                           : zl_verdict(ZL_NEXT_SHED, ZL_REASON_MEMORY);
}

/* The client gets the auth service's response in place of its own. */
static struct zl_verdict refuse_request(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r,
                                        uint8_t *rest, size_t rest_bytes) {
    x->response.is_no_store = true;
    if (r->status == 401 && zl_auth_prepare_sign_in(t, x, r)) {
        zl_response_discard(t, x, r, rest, rest_bytes);
        zl_exchange_advance(x, ZL_STEP_ADMITTED);
        return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_CUSTOM);
    }
    zl_auth_restore(x);
    if (!x->request.body.is_done)
        zl_exchange_advance(x, ZL_STEP_REQUEST_STOPPED); /* the auth service gets nothing of the body */
    if (x->request.method == ZL_METHOD_HEAD && r->body != ZL_BODY_NONE) {
        r->body = ZL_BODY_NONE; /* the question was a GET */
        r->keep_alive = false;
    }
    return relay_final_head(t, x, r, rest, rest_bytes);
}

/* Might a backend of another version have the file that this one lacks? */
static bool can_ask_other_version(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_response *r) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    uint32_t set = zl_exchange_find_set(t, x);
    return x->request.buffer.len > 0 && set != ZL_ROUTING_NONE && zl_versions_is_file_missing(r) &&
           zl_versions_find_other(s, &s->sets[set], x->backend.slot, 0) != ZL_SNAPSHOT_NONE;
}

/* Send the request again. No backend has failed, so this uses none of its retries. */
static struct zl_verdict ask_other_version(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                           uint8_t *rest, size_t rest_bytes) {
    zl_response_discard(t, x, r, rest, rest_bytes);
    x->response.body = (struct zl_body){0};
    x->backend.lacks_file = true;
    x->is_sticky = false; /* the client stays with its backend */
    zl_exchange_advance(x, ZL_STEP_ADMITTED);
    return zl_verdict(ZL_NEXT_RETRY, true);
}

static void record_first_byte(struct zl_thread *t, struct zl_exchange *x) {
    if (x->phase.response != ZL_RESPONSE_NONE)
        return;
    uint32_t now = zl_exchange_elapsed_us(t, x);
    x->record.first_byte_us = now;
    zl_count_time(x->route.counters->first_byte, &x->route.counters->first_byte_sum_us,
                  &x->route.counters->first_byte_count, now);
    zl_count_time(x->backend.counters->first_byte, &x->backend.counters->first_byte_sum_us,
                  &x->backend.counters->first_byte_count, now - x->record.sent_us);
    zl_exchange_advance(x, ZL_STEP_RESPONSE_STARTED);
    if (!x->request.may_ask_other)
        zl_exchange_drop_request(t, x);
}

/* Report the status, which may be a fault, to the backend's ejection (routing/ejection.h). */
static void report_status(struct zl_thread *t, struct zl_exchange *x, unsigned status) {
    struct zl_counters_backend *backend = zl_counters_backend_at(t->shared->counters, x->backend.slot);
    if (zl_ejection_is_fault_status(status))
        zl_failure_note_fault(t, x, ZL_FAULT_STATUS, ZL_REASON_BAD_STATUS);
    else if (zl_ejection_record_success(backend, (t->loop.now_ns - x->backend.sent_ns) / 1000, t->loop.now_ns))
        zl_thread_emit_returned(t, x->record.endpoint_key, x->record.backend_key);
}

static struct zl_verdict relay_head(struct zl_thread *t, struct zl_exchange *x, size_t room) {
    struct zl_backend_conn *bc = x->backend.conn;
    uint8_t *in = t->receive;
    /* After a large response a small read is enough for the next head, and leaves its body to the kernel. A head that
     * did not fit into the small read needs a large one, or no more of it would be read. */
    size_t limit = bc->was_spliced && bc->conn.in.len == 0 ? ZL_READ_MIN_BYTES
                   : x->response.may_gzip                  ? ZL_GZIP_READ_BYTES
                                                           : ZL_RECEIVE_BYTES / 2;
    ssize_t got = zl_conn_read(&bc->conn, &t->blocks, in, room < limit ? room : limit);
    if (got == 0 && !bc->conn.is_at_end)
        return zl_verdict(ZL_NEXT_WAIT, 0);
    if (got <= 0)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CLOSED);
    if (bc->is_stream)
        zl_backend_h2_refill(t, bc);
    record_first_byte(t, x);
    struct zl_response *r = &t->exchanges->parsed_response;
    size_t at = 0, count = (size_t)got;
    int head;
    while ((head = zl_response_parse(r, in + at, count - at, (enum zl_method)x->request.method, &t->shared->limits)) >
           0) {
        at += (size_t)head;
        r->is_h2 = bc->is_stream;
        if (zl_response_is_interim(r)) {
            struct zl_verdict verdict = relay_interim(t, x, r);
            if (verdict.next != ZL_NEXT_CONTINUE)
                return verdict;
            continue;
        }
        if (x->is_asking && is_answer_incomplete(x, r, count - at)) { /* parse the head again with the rest */
            at -= (size_t)head;
            head = 0;
            break;
        }
        if (bc->is_unanswered)
            zl_upload_note_server(t, x, r);
        zl_reuse_set_unanswered(t, bc, false);
        report_status(t, x, r->status);
        zl_exchange_note_head(t, x);
        if (x->ticket != NULL || t->loop.now_ns - x->backend.sent_ns >= ZL_RUSH_SLOW_NS)
            zl_rush_queue_note_head(t, x);
        if (x->is_asking && r->status != 101)
            return r->status / 100 == 2 ? admit_request(t, x, r, in + at, count - at)
                                        : refuse_request(t, x, r, in + at, count - at);
        if (x->request.may_ask_other) {
            x->request.may_ask_other = false;
            if (can_ask_other_version(t, x, r))
                return ask_other_version(t, x, r, in + at, count - at);
            zl_exchange_drop_request(t, x);
        }
        if (x->cache != NULL && r->status != 101) {
            struct zl_verdict verdict = zl_cache_relay_head(t, x, r, in + at, count - at);
            if (verdict.next != ZL_NEXT_CONTINUE)
                return verdict;
        }
        x->response.is_from_new_backend = x->is_sticky && x->record.backend_key != x->route.hash;
        if (r->status != 101)
            return relay_final_head(t, x, r, in + at, count - at);
        if (x->request.is_upgrade && r->upgrade)
            return begin_tunnel(t, x, r, in + at, count - at);
        head = ZL_EPROTO; /* the client did not ask for an upgrade */
        break;
    }
    if (head < 0 || bc->conn.is_at_end)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, head < 0 ? ZL_FAILURE_BAD_RESPONSE : ZL_FAILURE_CLOSED);
    if (zl_conn_unread(&bc->conn, &t->blocks, in + at, count - at) != ZL_OK)
        return zl_verdict(ZL_NEXT_ABORT, 0);
    bool has_more = bc->conn.is_readable || bc->conn.in.len > count - at; /* input remains that was not parsed */
    return zl_verdict(has_more ? ZL_NEXT_CONTINUE : ZL_NEXT_WAIT, 0);
}

static struct zl_verdict end_response_body(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_body *b = &x->response.body;
    if (b->kind != ZL_BODY_UNTIL_CLOSE || x->backend.conn->is_reset || x->backend.conn->conn.is_cut_off)
        return zl_response_break_off(t, x, ZL_REASON_BACKEND_CLOSED);
    b->is_done = true;
    return x->frontend->end_body(t, x) == ZL_OK ? finish_response(t, x) : zl_verdict(ZL_NEXT_ABORT, 0);
}

/* Let the kernel move the rest of a large body between two unencrypted connections, without copying. Returns false if
 * that is not possible. */
static bool begin_splicing(struct zl_thread *t, struct zl_exchange *x) {
    const struct zl_backend_conn *bc = x->backend.conn;
    const struct zl_body *b = &x->response.body;
    if (b->kind != ZL_BODY_LENGTH || b->left < BULK_MIN_BYTES || bc->is_stream || bc->conn.in.len > 0 ||
        x->response.is_gzip)
        return false;
    zl_tunnel_begin(t, x);
    if (x->tunnel != NULL)
        zl_splice_init_part(&x->tunnel->down, b->left);
    x->backend.conn->was_spliced = x->tunnel != NULL;
    return x->tunnel != NULL;
}

static struct zl_verdict splice_body(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_body *b = &x->response.body;
    struct zl_splice *s = &x->tunnel->down;
    uint64_t moved = 0, left = s->left;
    enum zl_splice_state state = zl_splice_run(t, s, &x->backend.conn->conn, x->client.conn, &moved);
    b->bytes += moved;
    b->left = s->left + s->bytes;
    if (state == ZL_SPLICE_BROKEN && !s->is_source_broken)
        return zl_verdict(ZL_NEXT_ABORT, 0);
    if (state == ZL_SPLICE_BROKEN || (state == ZL_SPLICE_DONE && s->left > 0))
        return zl_response_break_off(t, x, ZL_REASON_BACKEND_CLOSED);
    if (state == ZL_SPLICE_DONE) {
        b->is_done = true;
        zl_tunnel_end(t, x);
        return finish_response(t, x);
    }
    if (state == ZL_SPLICE_MORE)
        x->frontend->schedule(t, x);
    if (moved > 0 || s->left < left) /* taken from the backend but not sent yet: it is the client's turn */
        zl_timeout_renew(t, x);
    return zl_verdict(ZL_NEXT_WAIT, 0);
}

static struct zl_verdict relay_body(struct zl_thread *t, struct zl_exchange *x, size_t room) {
    struct zl_backend_conn *bc = x->backend.conn;
    uint8_t *in = t->receive;
    size_t limit = zl_thread_read_bytes(t, &bc->conn);
    if (x->response.is_gzip && limit > ZL_GZIP_READ_BYTES)
        limit = ZL_GZIP_READ_BYTES;
    ssize_t got = zl_conn_read(&bc->conn, &t->blocks, in, room < limit ? room : limit);
    if (got < 0)
        return zl_response_break_off(t, x, ZL_REASON_BACKEND_CLOSED);
    if (got == 0)
        return bc->conn.is_at_end ? end_response_body(t, x) : zl_verdict(ZL_NEXT_WAIT, 0);
    if (bc->is_stream)
        zl_backend_h2_refill(t, bc);
    size_t taken, out_bytes;
    uint8_t *out;
    if (zl_response_convert(t, x, in, (size_t)got, &taken, &out, &out_bytes) != ZL_OK)
        return zl_response_break_off(t, x, ZL_REASON_BAD_RESPONSE);
    if (taken < (size_t)got)
        x->response.is_keep_alive = false;
    if ((out_bytes > 0 || x->response.body.is_done) && x->frontend->send_body(t, x, out, out_bytes) != ZL_OK)
        return zl_verdict(ZL_NEXT_ABORT, 0);
    zl_conn_adapt_read_size(&bc->conn, x->client.conn, (size_t)got);
    if (x->response.body.is_done)
        return finish_response(t, x);
    zl_timeout_renew(t, x);
    return zl_verdict(ZL_NEXT_CONTINUE, 0);
}

static struct zl_verdict relay_as_taken(struct zl_thread *t, struct zl_exchange *x) {
    if (x->tunnel != NULL)
        return splice_body(t, x);
    for (int steps = 0;; steps++) {
        struct zl_backend_conn *bc = x->backend.conn;
        size_t room = bc != NULL && bc->state == ZL_BACKEND_CONN_ACTIVE ? zl_exchange_response_room(x) : 0;
        if (room == 0)
            return zl_verdict(ZL_NEXT_WAIT, 0);
        if (!zl_conn_has_input(&bc->conn)) {
            if (!bc->conn.is_at_end)
                return zl_verdict(ZL_NEXT_WAIT, 0);
            /* Only a stream gets here: the end of a connection is found by reading. */
            return zl_phase_is_answered(x->phase) ? end_response_body(t, x)
                                                  : zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CLOSED);
        }
        if (steps == ZL_STEPS_PER_TURN) {
            x->frontend->schedule(t, x);
            return zl_verdict(ZL_NEXT_WAIT, 0);
        }
        if (zl_phase_is_answered(x->phase) && begin_splicing(t, x))
            return splice_body(t, x);
        struct zl_verdict verdict = zl_phase_is_answered(x->phase) ? relay_body(t, x, room) : relay_head(t, x, room);
        if (verdict.next != ZL_NEXT_CONTINUE)
            return verdict;
    }
}

/* --- relay a response that is read ahead (read_ahead.h) --- */

static size_t smaller_of(size_t a, size_t b) { return a < b ? a : b; }

/* Send bytes of the body, which are in the receive buffer as the backend has framed them. */
static struct zl_verdict send_ahead_part(struct zl_thread *t, struct zl_exchange *x, size_t count) {
    size_t taken, out_bytes;
    uint8_t *out;
    if (zl_response_convert(t, x, t->receive, count, &taken, &out, &out_bytes) != ZL_OK)
        return zl_response_break_off(t, x, ZL_REASON_BAD_RESPONSE);
    bool has_output = out_bytes > 0 || x->response.body.is_done;
    return verdict_of_send(has_output ? x->frontend->send_body(t, x, out, out_bytes) : ZL_OK);
}

/* Send the spool's next bytes, or what follows its last ones. Returns ZL_NEXT_CONTINUE after progress. */
static struct zl_verdict send_spooled(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_read_ahead *ahead = x->ahead;
    size_t room = x->response.body.is_done ? 0 : zl_exchange_response_room(x);
    if (room == 0 || (ahead->spool->len == 0 && x->backend.conn != NULL))
        return zl_verdict(ZL_NEXT_WAIT, 0);
    if (ahead->spool->len == 0) {
        if (ahead->broken_by != ZL_REASON_NONE)
            return zl_response_break_off(t, x, (enum zl_reason)ahead->broken_by);
        if (x->response.body.kind != ZL_BODY_UNTIL_CLOSE)
            return zl_response_break_off(t, x, ZL_REASON_BAD_RESPONSE);
        x->response.body.is_done = true;
        return verdict_of_send(x->frontend->end_body(t, x));
    }
    ssize_t got = zl_spool_take(t, ahead->spool, t->receive, smaller_of(room, zl_spool_portion_bytes(t)));
    if (got > 0)
        return send_ahead_part(t, x, (size_t)got);
    if (got < 0)
        zl_exchange_set_reason(x, ZL_REASON_INTERNAL);
    return zl_verdict(got < 0 ? ZL_NEXT_ABORT : ZL_NEXT_WAIT, 0);
}

/* Read from the backend as zl_conn_read does: first what splicing has left in its pipe. */
static ssize_t read_source(struct zl_thread *t, struct zl_exchange *x, size_t max_bytes) {
    if (x->tunnel != NULL && x->tunnel->down.bytes > 0)
        return zl_splice_take(t, &x->tunnel->down, t->receive, max_bytes);
    zl_tunnel_end(t, x);
    return zl_conn_read(&x->backend.conn->conn, &t->blocks, t->receive, max_bytes);
}

/* The backend has no more to send. The client still gets what has arrived, also of a response that breaks off. */
static struct zl_verdict end_source(struct zl_thread *t, struct zl_exchange *x, enum zl_reason broken_by) {
    x->ahead->broken_by = (uint8_t)broken_by;
    zl_tunnel_end(t, x);
    zl_response_release_conn(t, x, broken_by == ZL_REASON_NONE);
    return zl_verdict(ZL_NEXT_CONTINUE, 0);
}

/* Read once: for the client if it has room and no bytes wait, else for the spool. Returns as send_spooled. */
static struct zl_verdict read_ahead_once(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_read_ahead *ahead = x->ahead;
    const struct zl_conn *conn = &x->backend.conn->conn;
    if (!zl_conn_has_input(conn) && !conn->is_at_end && x->tunnel == NULL)
        return zl_verdict(ZL_NEXT_WAIT, 0);
    size_t direct = ahead->spool->len == 0 ? smaller_of(zl_exchange_response_room(x), zl_spool_portion_bytes(t)) : 0;
    size_t room = direct > 0 ? direct : zl_read_ahead_room(t, x), taken, forward;
    if (room == 0)
        return zl_verdict(ZL_NEXT_WAIT, 0);
    ssize_t got = read_source(t, x, room);
    if (got == 0 && !conn->is_at_end)
        return zl_verdict(zl_conn_has_input(conn) ? ZL_NEXT_CONTINUE : ZL_NEXT_WAIT, 0);
    if (got <= 0) {
        bool is_end = got == 0 && ahead->source.kind == ZL_BODY_UNTIL_CLOSE && !conn->is_cut_off;
        return end_source(t, x, is_end ? ZL_REASON_NONE : ZL_REASON_BACKEND_CLOSED);
    }
    bool finish;
    if (zl_body_feed(&ahead->source, t->receive, (size_t)got, &taken, &forward, &finish) != ZL_OK)
        return end_source(t, x, ZL_REASON_BAD_RESPONSE);
    if (taken < (size_t)got)
        x->response.is_keep_alive = false;
    struct zl_verdict verdict = zl_verdict(ZL_NEXT_CONTINUE, 0);
    if (direct > 0)
        verdict = send_ahead_part(t, x, taken);
    else
        zl_spool_append(t, ahead->spool, t->receive, taken);
    return verdict.next == ZL_NEXT_CONTINUE && ahead->source.is_done ? end_source(t, x, ZL_REASON_NONE) : verdict;
}

static struct zl_verdict relay_ahead(struct zl_thread *t, struct zl_exchange *x) {
    int steps = 0;
    for (; steps < ZL_STEPS_PER_TURN; steps++) {
        struct zl_verdict sent = send_spooled(t, x), read = zl_verdict(ZL_NEXT_WAIT, 0);
        if (sent.next != ZL_NEXT_ABORT && x->backend.conn != NULL)
            read = read_ahead_once(t, x);
        if (sent.next == ZL_NEXT_ABORT || read.next == ZL_NEXT_ABORT)
            return zl_verdict(ZL_NEXT_ABORT, 0);
        if (sent.next == ZL_NEXT_WAIT && read.next == ZL_NEXT_WAIT)
            break;
        if (x->response.body.is_done && x->backend.conn == NULL)
            return zl_verdict(ZL_NEXT_FINISH, 0);
    }
    if (steps == ZL_STEPS_PER_TURN)
        x->frontend->schedule(t, x);
    if (steps > 0 && x->backend.conn != NULL)
        zl_timeout_renew(t, x);
    else if (steps > 0)
        x->frontend->await_client(t, x);
    return zl_verdict(ZL_NEXT_WAIT, 0);
}

/* --- choose between the two --- */

static bool is_client_behind(const struct zl_exchange *x) {
    return zl_exchange_response_room(x) == 0 || (x->tunnel != NULL && x->tunnel->down.bytes > 0);
}

struct zl_verdict zl_relay_response(struct zl_thread *t, struct zl_exchange *x) {
    if (x->ahead != NULL)
        return relay_ahead(t, x);
    struct zl_verdict verdict = relay_as_taken(t, x);
    if (!x->response.may_read_ahead || verdict.next != ZL_NEXT_WAIT || x->backend.conn == NULL || !is_client_behind(x))
        return verdict;
    uint32_t at_ms = x->response.ahead_at_ms;
    zl_read_ahead_consider(t, x);
    if (x->response.ahead_at_ms != at_ms)
        zl_timeout_renew(t, x);
    return x->ahead != NULL ? relay_ahead(t, x) : verdict;
}
