/* SPDX-License-Identifier: Apache-2.0 */
/* Drives an exchange: client/request.c starts it, and only this file moves it on and ends it. Functions that work on
 * one side of an exchange return a verdict (verdict.h), which apply_verdict carries out.
 *
 * Invariants: every exchange ends exactly once, in end_exchange, which also undoes everything that the exchange has
 * counted (open requests of the endpoint and of the backend). The record is part of the exchange and is copied to the
 * recorder at the end, so that an exchange that lasts for hours occupies no slot there. */
#include "proxy/exchange/exchange.h"

#include <string.h>

#include "base/assert.h"
#include "proxy/exchange/auth.h"
#include "proxy/exchange/cache_steps.h"
#include "proxy/exchange/failure.h"
#include "proxy/exchange/forward.h"
#include "proxy/exchange/read_ahead.h"
#include "proxy/exchange/request_body.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/reuse.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "proxy/exchange/tunnel.h"
#include "proxy/exchange/upload.h"
#include "proxy/records/access_log.h"
#include "zl/err.h"

static void release_exchange(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->exchanges->slab, ZL_CONTAINER_OF(retired, struct zl_exchange, retired));
}

/* --- the end --- */

/* Count the response for the backend that sent at least a part of one. */
static void count_backend_response(const struct zl_exchange *x) {
    unsigned class = x->response.status / 100u;
    zl_count(&x->backend.counters->status[class < 6 ? class : 5], 1);
    zl_count(&x->backend.counters->bytes_in, x->request.body.bytes);
    zl_count(&x->backend.counters->bytes_out, x->response.body.bytes);
}

static void count_exchange(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_counters_endpoint *e = x->route.counters;
    uint64_t us = (t->loop.now_ns - x->start_ns) / 1000;
    unsigned class = x->response.status / 100u;
    zl_count(&e->open, UINT64_MAX); /* subtracts one, by wrapping around */
    zl_count(&e->status[class < 6 ? class : 5], 1);
    zl_count(&e->bytes_in, x->request.body.bytes);
    zl_count(&e->bytes_out, x->response.body.bytes);
    zl_count(&e->protocols[x->record.protocol], 1);
    zl_count(&e->tls[x->record.tls], 1);
    if (x->record.reason != ZL_REASON_NONE)
        zl_count(&e->failures[x->record.reason], 1);
    if (x->record.cache != ZL_CACHE_NONE)
        zl_count(&e->cache[x->record.cache - 1], 1);
    if (zl_phase_is_answered(x->phase) && !x->response.body.is_done)
        zl_count(&e->cut_responses, 1);
    if (x->phase.response != ZL_RESPONSE_NONE && x->phase.response != ZL_RESPONSE_REPLY)
        count_backend_response(x);
    if (x->phase.response == ZL_RESPONSE_NONE && x->record.reason == ZL_REASON_CLIENT_GONE &&
        x->backend.counters != NULL)
        zl_count(&x->backend.counters->failures[ZL_REASON_CLIENT_GONE], 1); /* a canary is judged by these, too */
    if (x->response.status == 0 || zl_exchange_is_tunnel(x))
        return; /* how long a client or a tunnel took says nothing about the service */
    zl_count_time(e->latency, &e->latency_sum_us, &e->latency_count, us);
}

static void put_span(struct zl_thread *t, const struct zl_exchange *x) {
    struct zl_span span = {.record = x->record};
    struct zl_str target = zl_attributes_get(x->attributes, ZL_ATTRIBUTE_TARGET);
    span.target_bytes = (uint16_t)(target.len < ZL_SPAN_TEXT_BYTES ? target.len : ZL_SPAN_TEXT_BYTES);
    if (span.target_bytes > 0)
        memcpy(span.target, target.ptr, span.target_bytes);
    bool is_put = zl_ring_put_span(&t->shared->telemetry.ring, &span);
    zl_count(is_put ? &t->counters->spans : &t->counters->spans_lost, 1);
    zl_count(&x->route.counters->spans, is_put);
}

static void log_and_trace(struct zl_thread *t, struct zl_exchange *x) {
    if ((x->record.flags & ZL_RECORD_SAMPLED) != 0)
        put_span(t, x);
    if (x->attributes->log != ZL_ACCESS_LOG_OFF && t->log != NULL) {
        bool is_put = zl_log_put(t->log, &x->record, x->attributes);
        zl_count(is_put ? &t->counters->log_lines : &t->counters->log_lost, 1);
        zl_count(&x->route.counters->logged, is_put);
    }
    zl_block_free(&t->blocks, x->attributes, x->attributes_capacity);
    x->attributes = NULL;
}

/* Write the exchange to the flight recorder, the counters, the access log and the trace. */
static void record_exchange(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_record *record = &x->record;
    bool is_whole = zl_phase_is_answered(x->phase) && x->response.body.is_done;
    record->end_us = zl_exchange_elapsed_us(t, x);
    record->status = x->response.status;
    record->bytes_in = x->request.body.bytes;
    record->bytes_out = x->response.body.bytes;
    if (!is_whole)
        zl_exchange_set_reason(x, ZL_REASON_CLIENT_GONE);
    if (zl_phase_is_answered(x->phase) && !is_whole)
        record->flags |= ZL_RECORD_CUT;
    if (zl_exchange_is_tunnel(x)) {
        record->flags |= ZL_RECORD_UPGRADED;
        record->protocol = ZL_PROTOCOL_WEBSOCKET;
    }
    if (x->route.counters != NULL)
        count_exchange(t, x);
    else
        zl_count(&t->counters->refused[record->reason], record->reason != ZL_REASON_NONE);
    if (t->recorder != NULL)
        zl_recorder_put(t->recorder, record);
    if (x->attributes != NULL)
        log_and_trace(t, x);
}

/* The client's request is over. */
static void end_request(struct zl_thread *t, struct zl_exchange *x) {
    record_exchange(t, x);
    if (x->is_client_counted)
        zl_quota_release(&t->shared->quota.clients[x->route.endpoint_slot]);
}

static void end_exchange(struct zl_thread *t, struct zl_exchange *x) {
    ZL_ASSERT(x->is_over, ==, 0);
    ZL_ASSERT(x->backend.conn, ==, NULL);
    x->is_over = true;
    if (x->response.is_event_stream)
        zl_list_remove(&x->backend.wait_node);
    if (x->backend.wait != ZL_WAIT_NONE)
        zl_wait_queue_remove(t, x);
    if (x->ticket != NULL)
        zl_rush_queue_release(t, x);
    if (x->is_asking)
        zl_auth_restore(x);
    zl_reuse_end_risk(t, x);
    if (!x->is_background)
        end_request(t, x);
    if (x->cache != NULL)
        zl_cache_use_end(t, x);
    if (zl_exchange_is_tunnel(x))
        zl_count(&t->counters->open_tunnels, UINT64_MAX);
    if (x->tunnel != NULL)
        zl_tunnel_end(t, x);
    if (x->ahead != NULL)
        zl_read_ahead_end(t, x);
    if (x->upload != NULL)
        zl_upload_end(t, x);
    zl_exchange_leave_backend(t, x);
    zl_exchange_drop_request(t, x);
    zl_pending_drop(&x->response.trailers, &t->blocks);
    if (x->response.saved_fields.len > 0)
        zl_pending_drop(&x->response.saved_fields, &t->blocks);
    zl_loop_retire(&t->loop, &x->retired, release_exchange);
}

static void finish_exchange(struct zl_thread *t, struct zl_exchange *x) {
    end_exchange(t, x);
    x->frontend->finish(t, x);
}

void zl_exchange_abort(struct zl_thread *t, struct zl_exchange *x) {
    if (x->cache != NULL && zl_background_is_wanted(t, x)) {
        end_request(t, x);
        x->frontend->abort(t, x);
        zl_background_adopt(t, x);
        zl_timeout_renew(t, x);
        return;
    }
    if (x->backend.conn != NULL) {
        struct zl_backend_conn *bc = x->backend.conn;
        zl_failure_note_client_left(t, x);
        bool has_left = x->record.reason == ZL_REASON_NONE;
        if (has_left)
            zl_rush_queue_note_left(t, x);
        x->backend.conn = NULL;
        if (!has_left || !zl_rush_queue_abandon(t, x, bc))
            zl_backend_conn_close(t, bc);
    }
    end_exchange(t, x);
    x->frontend->abort(t, x);
}

/* The response was read to its end. Finish the exchange when the client has taken all of it. */
static void finish_when_sent(struct zl_thread *t, struct zl_exchange *x) {
    if (zl_exchange_response_room(x) > 0)
        finish_exchange(t, x);
    else
        x->frontend->await_client(t, x);
}

void zl_exchange_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which) {
    if (x->backend.conn != NULL) {
        struct zl_backend_conn *bc = x->backend.conn;
        x->backend.conn = NULL;
        zl_backend_conn_close(t, bc);
    }
    zl_exchange_leave_backend(t, x);
    if (x->upload != NULL)
        zl_upload_end(t, x);
    if (x->backend.wait == ZL_WAIT_SLOT)
        zl_wait_queue_remove(t, x);
    if (x->ticket != NULL)
        zl_rush_queue_release(t, x);
    if (x->is_asking) {
        zl_wait_queue_remove(t, x); /* of the auth service */
        zl_auth_restore(x);
        which = zl_auth_failure(which);
    }
    if (x->cache != NULL && zl_reply_is_outage(which) && zl_cache_cover_outage(t, x)) {
        zl_exchange_advance(x, ZL_STEP_ADMITTED);
        x->record.reason = ZL_REASON_NONE;
        x->frontend->schedule(t, x);
        return;
    }
    if (x->cache != NULL && !x->is_background)
        zl_cache_use_end(t, x);
    zl_exchange_set_reason(x, zl_reply_reason(which));
    which = zl_reply_find_page(t, x, which);
    x->response.status = zl_reply_text_of(t, which)->status;
    x->response.body = (struct zl_body){.kind = ZL_BODY_NONE, .is_done = true};
    if (x->phase.response == ZL_RESPONSE_STARTED)
        count_backend_response(x); /* the backend sent an interim head, or a part of the final one */
    zl_exchange_advance(x, ZL_STEP_REPLIED);
    if (x->route.counters != NULL)
        zl_count(&x->route.counters->own_errors, which != ZL_REPLY_ASLEEP && !x->is_background);
    if (x->frontend->send_reply(t, x, which) != ZL_OK)
        zl_exchange_abort(t, x);
    else
        finish_when_sent(t, x);
}

void zl_exchange_time_out_client(struct zl_thread *t, struct zl_exchange *x) {
    zl_count(&t->counters->client_timeouts, 1);
    zl_count(&t->counters->slow_closed, x->client.pace.source != ZL_PACE_NOTHING);
    zl_exchange_set_reason(x, ZL_REASON_CLIENT_TIMEOUT);
    if (zl_phase_is_answered(x->phase)) {
        zl_exchange_abort(t, x);
        return;
    }
    x->request.is_keep_alive = false;
    zl_exchange_reply(t, x, ZL_REPLY_CLIENT_TIMEOUT);
}

/* This node has run out of memory or descriptors; the backend is not to blame. */
static void shed_exchange(struct zl_thread *t, struct zl_exchange *x, enum zl_reason what) {
    zl_exchange_set_reason(x, what);
    if (zl_phase_is_answered(x->phase))
        zl_exchange_abort(t, x);
    else
        zl_exchange_reply(t, x, ZL_REPLY_OVER_CAPACITY);
}

/* The backend failed before the response's head was passed on. Close the connection and decide what to do. */
static struct zl_verdict handle_failure(struct zl_thread *t, struct zl_exchange *x, enum zl_failure_kind kind) {
    struct zl_backend_conn *bc = x->backend.conn;
    const struct zl_failure failure = zl_failure_of(bc, kind);
    if (failure.is_refused)
        zl_exchange_advance(x, ZL_STEP_REQUEST_REFUSED);
    if (bc != NULL && bc->is_stream && kind == ZL_FAILURE_TIMEOUT)
        zl_backend_h2_drain_conn(bc);
    if (kind == ZL_FAILURE_TIMEOUT || kind == ZL_FAILURE_CONNECT_TIMEOUT)
        zl_rush_queue_note_left(t, x);
    x->backend.conn = NULL;
    if (bc != NULL)
        zl_backend_conn_close(t, bc);
    zl_exchange_leave_backend(t, x);
    return zl_failure_judge(t, x, &failure);
}

/* Answer the request from the cache, or forward it. */
static struct zl_verdict dispatch_request(struct zl_thread *t, struct zl_exchange *x, bool use_pool) {
    if (x->cache != NULL && x->cache->step == ZL_CACHE_STEP_NEW && !x->is_asking) {
        zl_cache_look_up(t, x);
        if (zl_cache_is_sending(x))
            return zl_cache_send(t, x);
        if (x->cache != NULL && x->cache->step == ZL_CACHE_STEP_WAITING)
            return zl_verdict(ZL_NEXT_WAIT, 0);
    }
    if (x->request.may_collect && zl_upload_begin(t, x))
        return zl_verdict(ZL_NEXT_WAIT, 0);
    return zl_forward_request(t, x, use_pool);
}

/* Carry out the verdict and those that follow from it, until the exchange waits or is over. */
static void apply_verdict(struct zl_thread *t, struct zl_exchange *x, struct zl_verdict verdict) {
    while (verdict.next == ZL_NEXT_HANDLE_FAILURE || verdict.next == ZL_NEXT_RETRY)
        verdict = verdict.next == ZL_NEXT_HANDLE_FAILURE ? handle_failure(t, x, (enum zl_failure_kind)verdict.detail)
                                                         : dispatch_request(t, x, verdict.detail != 0);
    switch ((enum zl_next)verdict.next) {
    case ZL_NEXT_CONTINUE:
    case ZL_NEXT_WAIT:
        if (x->backend.conn == NULL && zl_phase_is_answered(x->phase) && x->response.body.is_done &&
            zl_exchange_response_room(x) > 0)
            finish_exchange(t, x);
        return;
    case ZL_NEXT_FINISH:          finish_when_sent(t, x); return;
    case ZL_NEXT_ABORT:           zl_exchange_abort(t, x); return;
    case ZL_NEXT_TIME_OUT_CLIENT: zl_exchange_time_out_client(t, x); return;
    case ZL_NEXT_REPLY:           zl_exchange_reply(t, x, (enum zl_reply)verdict.detail); return;
    case ZL_NEXT_SHED:            shed_exchange(t, x, (enum zl_reason)verdict.detail); return;
    case ZL_NEXT_HANDLE_FAILURE:
    case ZL_NEXT_RETRY:           break;
    }
    ZL_UNREACHABLE();
}

/* Bytes were sent to one side: set the next deadline. */
static void renew_deadline(struct zl_thread *t, struct zl_exchange *x) {
    if (x->backend.conn != NULL)
        zl_timeout_renew(t, x);
    else
        x->frontend->await_client(t, x);
}

/* Send what is pending for the client. Returns false if the connection is broken. */
static bool flush_client(struct zl_thread *t, struct zl_exchange *x) {
    if (x->frontend->flush != NULL) {
        x->frontend->flush(x);
        return true;
    }
    uint32_t before = x->client.conn->out.len;
    if (before == 0)
        return true;
    if (zl_conn_flush(x->client.conn, &t->blocks) != ZL_OK)
        return false;
    if (x->client.conn->out.len < before)
        renew_deadline(t, x);
    return true;
}

/* Send what is pending for the backend. */
static void flush_backend(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_conn *conn = &x->backend.conn->conn;
    uint32_t before = conn->out.len;
    if (before == 0)
        return;
    if (zl_conn_flush(conn, &t->blocks) != ZL_OK) {
        zl_exchange_advance(x, ZL_STEP_REQUEST_STOPPED);
        conn->is_readable = true;        /* the backend may have responded before it closed: read that */
    } else if (conn->out.len < before) { /* if not even a byte was sent, the deadline stays */
        zl_exchange_advance(x, ZL_STEP_REQUEST_SENT);
        renew_deadline(t, x);
    }
}

static struct zl_verdict relay_both_ways(struct zl_thread *t, struct zl_exchange *x) {
    if (!flush_client(t, x))
        return zl_verdict(ZL_NEXT_ABORT, 0);
    if (x->backend.conn != NULL && x->backend.conn->state == ZL_BACKEND_CONN_ACTIVE)
        flush_backend(t, x);
    if (zl_exchange_is_tunnel(x))
        return zl_tunnel_run(t, x);
    if (zl_cache_is_sending(x))
        return zl_cache_send(t, x);
    if (x->is_collecting)
        return zl_upload_collect(t, x);
    struct zl_verdict verdict = x->request.body.is_done ? zl_verdict(ZL_NEXT_WAIT, 0) : zl_relay_request(t, x);
    return verdict.next == ZL_NEXT_WAIT ? zl_relay_response(t, x) : verdict;
}

void zl_exchange_launch(struct zl_thread *t, struct zl_exchange *x) {
    apply_verdict(t, x, dispatch_request(t, x, true));
}

void zl_exchange_run(struct zl_thread *t, struct zl_exchange *x) { apply_verdict(t, x, relay_both_ways(t, x)); }

void zl_exchange_wake(struct zl_thread *t, struct zl_backend_conn *bc) {
    struct zl_exchange *x = bc->exchange;
    if (bc->state == ZL_BACKEND_CONN_CONNECTING) {
        struct zl_verdict verdict = zl_backend_conn_advance(t, bc);
        if (verdict.next == ZL_NEXT_CONTINUE)
            verdict = zl_forward_send(t, x);
        if (verdict.next != ZL_NEXT_CONTINUE) {
            apply_verdict(t, x, verdict);
            return;
        }
    }
    zl_exchange_run(t, x);
}

void zl_exchange_on_backend_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct zl_thread *t = zl_thread_of(loop);
    struct zl_backend_conn *bc = ZL_CONTAINER_OF(watch, struct zl_backend_conn, conn.watch);
    zl_conn_note_events(&bc->conn, events);
    if (bc->state == ZL_BACKEND_CONN_IDLE)
        zl_backend_conn_check_idle(t, bc);
    else if (bc->state == ZL_BACKEND_CONN_ABANDONED)
        zl_rush_queue_read_abandoned(t, bc);
    else if (bc->state != ZL_BACKEND_CONN_CLOSED)
        zl_exchange_wake(t, bc);
}

void zl_exchange_on_backend_timeout(struct zl_thread *t, struct zl_backend_conn *bc) {
    switch ((enum zl_backend_conn_state)bc->state) {
    case ZL_BACKEND_CONN_CONNECTING: apply_verdict(t, bc->exchange, zl_backend_conn_judge_timeout(t, bc)); return;
    case ZL_BACKEND_CONN_ACTIVE:     apply_verdict(t, bc->exchange, zl_timeout_judge(t, bc->exchange)); return;
    case ZL_BACKEND_CONN_IDLE:       zl_reuse_check_idle(t, bc); return;
    case ZL_BACKEND_CONN_ABANDONED:  zl_rush_queue_close_abandoned(t, bc); return;
    case ZL_BACKEND_CONN_CLOSED:     return;
    }
}
