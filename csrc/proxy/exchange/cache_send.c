/* SPDX-License-Identifier: Apache-2.0 */
/* The stored head is copied to the receive buffer and parsed, as if a backend had sent it. So the frontends apply the
 * endpoint's rules and the client's framing to each hit.
 *
 * While an entry is filled, the two sides are independent: the backend is read at its own speed, and the client is sent
 * the entry at the client's speed. x->response.body describes the client's side, x->cache->source the backend's. */
#include "proxy/exchange/cache_steps.h"

#include "proxy/cache/compressor.h"
#include "proxy/exchange/failure.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "proxy/exchange/tunnel.h"
#include "zl/err.h"

/* Bytes of the body that are copied, to be sent with the head or put into a chunk. Others are sent from the entry. */
#define COPY_MAX_BYTES ZL_GZIP_READ_BYTES

static size_t smaller_of(size_t a, size_t b) { return a < b ? a : b; }

/* --- from the backend --- */

static struct zl_verdict fail_fill(struct zl_thread *t, struct zl_exchange *x, enum zl_reason reason) {
    x->record.cache = ZL_CACHE_FAILED;
    if (zl_phase_is_answered(x->phase))
        return zl_response_break_off(t, x, reason);
    zl_cache_use_end(t, x);
    return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_BAD_RESPONSE);
}

static struct zl_verdict end_fill(struct zl_thread *t, struct zl_exchange *x) {
    if (!zl_cache_finish_fill(t, x))
        return fail_fill(t, x, ZL_REASON_BACKEND_CLOSED);
    zl_count(&x->backend.counters->bytes_out, x->cache->source.bytes);
    zl_response_release_conn(t, x, true);
    return zl_verdict(ZL_NEXT_CONTINUE, 0);
}

static struct zl_verdict take_bytes(struct zl_thread *t, struct zl_exchange *x, uint8_t *in, size_t in_bytes) {
    struct zl_cache_use *use = x->cache;
    size_t taken, out_bytes;
    uint8_t *out;
    if (zl_body_convert(&use->source, in, in_bytes, &taken, &out, &out_bytes) != ZL_OK ||
        !zl_cache_append(use, zl_str_of(out, out_bytes)))
        return fail_fill(t, x, ZL_REASON_BAD_RESPONSE);
    if (taken < in_bytes)
        x->response.is_keep_alive = false;
    return use->source.is_done ? end_fill(t, x) : zl_verdict(ZL_NEXT_CONTINUE, 0);
}

/* Read once. Returns ZL_NEXT_CONTINUE after progress. */
static struct zl_verdict read_part(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_backend_conn *bc = x->backend.conn;
    size_t room = zl_cache_make_room(t, x);
    if (x->is_background && (x->cache->is_overflowed || t->loop.now_ns > x->cache->until_ns))
        return zl_verdict(ZL_NEXT_ABORT, 0);
    if (room == 0)
        return zl_verdict(ZL_NEXT_WAIT, 0);
    ssize_t got = 0;
    if (zl_conn_has_input(&bc->conn))
        got = zl_conn_read(&bc->conn, &t->blocks, t->receive, smaller_of(room, ZL_RECEIVE_BYTES));
    if (got == 0 && !bc->conn.is_at_end)
        return zl_verdict(zl_conn_has_input(&bc->conn) ? ZL_NEXT_CONTINUE : ZL_NEXT_WAIT, 0);
    if (got == 0 && x->cache->source.kind == ZL_BODY_UNTIL_CLOSE && !bc->is_reset && !bc->conn.is_cut_off)
        return end_fill(t, x);
    if (got <= 0)
        return fail_fill(t, x, ZL_REASON_BACKEND_CLOSED);
    if (bc->is_stream)
        zl_backend_h2_refill(t, bc);
    return take_bytes(t, x, t->receive, (size_t)got);
}

/* --- to the client --- */

static const struct zl_cache_body *body_of(const struct zl_cache_use *use) {
    return use->copy != NULL ? use->copy : use->entry->body;
}

static size_t unsent_bytes(const struct zl_cache_use *use) {
    return smaller_of(use->answer.end, body_of(use)->len) - use->answer.start;
}

/* Return the entry's copy with this coding, or NULL. */
static const struct zl_cache_body *find_copy(struct zl_thread *t, struct zl_cache_entry *e, enum zl_coding coding) {
    const struct zl_cache_body *copy = atomic_load_explicit(&e->body->copies[coding], memory_order_acquire);
    if (copy == NULL && t->pressure == ZL_PRESSURE_NONE)
        zl_compressor_note_hit(t->shared->compressor, e, coding);
    return copy;
}

/* Answer with a compressed copy if there is one. Until then, the frontend compresses each hit. */
static void choose_copy(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_cache_use *use = x->cache;
    struct zl_cache_entry *e = use->entry;
    if (!e->may_compress || x->record.cache > ZL_CACHE_REVALIDATED || use->answer.status != e->status ||
        e->body->len < ZL_GZIP_MIN_BYTES)
        return;
    use->copy = x->response.may_brotli ? find_copy(t, e, ZL_CODING_BROTLI) : NULL;
    x->response.is_brotli = use->copy != NULL;
    if (use->copy == NULL && x->request.takes_gzip)
        use->copy = find_copy(t, e, ZL_CODING_GZIP);
    if (use->copy != NULL) {
        use->answer.end = use->copy->len;
        x->response.is_precompressed = true;
    }
}

/* Return the value for Age, or -1. A response that comes from the app has one only if the app gave it one. */
static int64_t age_of(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_cache_entry *e = x->cache->entry;
    int64_t age_s = (int64_t)(zl_cache_entry_age_ms(e, t->loop.now_ns) / 1000);
    bool is_from_app = x->record.cache > ZL_CACHE_OUTAGE;
    return e->terms.has_own_lifetime || (is_from_app && age_s == 0) ? -1 : age_s;
}

static int send_head(struct zl_thread *t, struct zl_exchange *x, size_t room) {
    struct zl_cache_use *use = x->cache;
    const struct zl_cache_entry *e = use->entry;
    struct zl_response *r = &t->exchanges->parsed_response;
    struct zl_text head = {.out = t->receive, .capacity = ZL_RECEIVE_BYTES - COPY_MAX_BYTES};
    if (x->request.takes_gzip || x->response.may_brotli)
        choose_copy(t, x);
    zl_cache_write_answer(zl_str_of(e->head.ptr, e->sent_head_bytes), use->answer,
                          use->is_filling ? use->answer.end : body_of(use)->len, age_of(t, x), &head);
    zl_exchange_advance(x, ZL_STEP_REPLIED);
    if (zl_response_parse(r, head.out, head.len, (enum zl_method)x->request.method, &zl_cache_head_limits) <= 0)
        return ZL_EPROTO;
    r->keep_alive = true; /* no connection to a backend ends with this response */
    bool is_empty = r->body == ZL_BODY_NONE || (r->body == ZL_BODY_LENGTH && r->body_bytes == 0);
    x->response.body = (struct zl_body){.kind = (uint8_t)r->body, .left = r->body_bytes, .is_done = is_empty};
    x->response.status = r->status;
    size_t taken, count = is_empty ? 0 : smaller_of(unsent_bytes(use), smaller_of(room, COPY_MAX_BYTES));
    memcpy(head.out + head.len, body_of(use)->bytes + use->answer.start, count);
    use->answer.start += count;
    return x->frontend->send_head(t, x, r, head.out + head.len, count, &taken);
}

static int send_body(struct zl_thread *t, struct zl_exchange *x, size_t room) {
    struct zl_cache_use *use = x->cache;
    bool is_chunked = x->response.body.adds_chunks;
    size_t limit = t->pressure != ZL_PRESSURE_NONE     ? ZL_READ_MIN_BYTES
                   : is_chunked || x->response.is_gzip ? COPY_MAX_BYTES
                                                       : ZL_RECEIVE_BYTES;
    size_t taken, out_bytes, count = smaller_of(unsent_bytes(use), smaller_of(room, limit));
    /* only a chunk's framing is written around the bytes */
    uint8_t *out, *in = (uint8_t *)(uintptr_t)body_of(use)->bytes + use->answer.start;
    if (is_chunked)
        in = memcpy(t->receive, in, count);
    use->answer.start += count;
    int error = zl_response_convert(t, x, in, count, &taken, &out, &out_bytes);
    return error != ZL_OK ? error : x->frontend->send_body(t, x, out, out_bytes);
}

/* Put the next pages of a large body into the exchange's pipe. Returns false if the next bytes must be copied. */
static bool lend_pages(struct zl_thread *t, struct zl_exchange *x) {
    const struct zl_cache_use *use = x->cache;
    if (use->is_filling || use->is_overflowed || x->response.is_gzip || x->response.body.kind != ZL_BODY_LENGTH)
        return false;
    struct zl_str pages = zl_cache_lendable_pages(body_of(use));
    const uint8_t *next = body_of(use)->bytes + use->answer.start, *end = pages.ptr + pages.len;
    if (next < pages.ptr || next >= end)
        return false;
    if (x->tunnel == NULL)
        zl_tunnel_begin(t, x);
    if (x->tunnel != NULL && x->tunnel->down.bytes == 0)
        zl_splice_lend(t, &x->tunnel->down, next, smaller_of(unsent_bytes(use), (size_t)(end - next)));
    return x->tunnel != NULL && x->tunnel->down.bytes > 0;
}

static struct zl_verdict send_pages(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_body *b = &x->response.body;
    uint64_t moved = 0;
    bool is_whole = zl_splice_send(t, &x->tunnel->down, x->client.conn, &moved);
    x->cache->answer.start += moved;
    b->bytes += moved;
    b->left -= moved;
    b->is_done = b->left == 0;
    return zl_verdict(!is_whole ? ZL_NEXT_ABORT : moved > 0 ? ZL_NEXT_CONTINUE : ZL_NEXT_WAIT, 0);
}

static bool has_sent_all(const struct zl_exchange *x) {
    return x->is_background || (zl_phase_is_answered(x->phase) && x->response.body.is_done);
}

/* Send once. Returns ZL_NEXT_CONTINUE after progress. */
static struct zl_verdict send_part(struct zl_thread *t, struct zl_exchange *x) {
    const struct zl_cache_use *use = x->cache;
    size_t room = has_sent_all(x) ? 0 : zl_exchange_response_room(x);
    int error;
    if (room == 0 || (zl_phase_is_answered(x->phase) && use->is_filling && unsent_bytes(use) == 0))
        return zl_verdict(ZL_NEXT_WAIT, 0);
    if (!zl_phase_is_answered(x->phase)) {
        error = send_head(t, x, room);
    } else if (unsent_bytes(use) > 0) {
        if (lend_pages(t, x))
            return send_pages(t, x);
        error = send_body(t, x, room);
    } else { /* the client was not told the length */
        x->response.body.is_done = true;
        error = x->frontend->end_body(t, x);
    }
    return zl_verdict(error == ZL_OK ? ZL_NEXT_CONTINUE : ZL_NEXT_ABORT, 0);
}

/* --- both --- */

static struct zl_verdict run_steps(struct zl_thread *t, struct zl_exchange *x, bool has_moved) {
    for (int steps = 0;; steps++) {
        struct zl_verdict sent = send_part(t, x), read = zl_verdict(ZL_NEXT_WAIT, 0);
        if (sent.next == ZL_NEXT_ABORT)
            return sent;
        if (x->backend.conn != NULL)
            read = read_part(t, x);
        if (read.next != ZL_NEXT_CONTINUE && read.next != ZL_NEXT_WAIT)
            return read;
        if (x->backend.conn == NULL && has_sent_all(x))
            return zl_verdict(ZL_NEXT_FINISH, 0);
        bool is_blocked = sent.next == ZL_NEXT_WAIT && read.next == ZL_NEXT_WAIT;
        has_moved = has_moved || !is_blocked;
        if (!is_blocked && steps < ZL_STEPS_PER_TURN)
            continue;
        if (!is_blocked)
            x->frontend->schedule(t, x);
        if (x->backend.conn != NULL && has_moved)
            zl_timeout_renew(t, x);
        else if (x->backend.conn == NULL && is_blocked)
            x->frontend->await_client(t, x);
        return zl_verdict(ZL_NEXT_WAIT, 0);
    }
}

struct zl_verdict zl_cache_send(struct zl_thread *t, struct zl_exchange *x) {
    if (x->is_background && !zl_phase_is_answered(x->phase)) /* for timeouts.c: the head has arrived */
        zl_exchange_advance(x, ZL_STEP_REPLIED);
    return run_steps(t, x, false);
}

struct zl_verdict zl_cache_relay_head(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                      uint8_t *rest, size_t rest_bytes) {
    enum zl_cache_decision decision = zl_cache_take_head(t, x, r, rest_bytes);
    if (decision == ZL_CACHE_RELAY && !x->is_background)
        return zl_verdict(ZL_NEXT_CONTINUE, 0);
    if (decision != ZL_CACHE_FILL) {
        zl_response_discard(t, x, r, rest, rest_bytes);
        zl_exchange_advance(x, ZL_STEP_ADMITTED);
        return x->is_background ? zl_verdict(ZL_NEXT_FINISH, 0) : run_steps(t, x, false);
    }
    x->cache->source = zl_response_expected_body(x, r);
    x->cache->source.removes_chunks = r->body == ZL_BODY_CHUNKED;
    x->response.is_keep_alive = r->keep_alive;
    x->backend.conn->was_spliced = false;
    unsigned class = r->status / 100u;
    struct zl_verdict verdict = take_bytes(t, x, rest, rest_bytes);
    if (verdict.next != ZL_NEXT_CONTINUE)
        return verdict;
    zl_count(&x->backend.counters->status[class], 1);
    if (x->is_background)
        zl_exchange_advance(x, ZL_STEP_REPLIED);
    return run_steps(t, x, true);
}
