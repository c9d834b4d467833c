/* SPDX-License-Identifier: Apache-2.0 */
/* Decides what follows when a backend failed before the response's head was passed on. The request is retried if nobody
 * can notice that (phase.h), another attempt can succeed, and the retry budget allows it. Otherwise the client gets an
 * error. */
#include "proxy/exchange/failure.h"

#include "proxy/exchange/reuse.h"
#include "proxy/exchange/state.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/records/events.h"
#include "proxy/routing/retry_budget.h"

static const struct {
    enum zl_fault fault;
    enum zl_reason reason;
    enum zl_reply reply;
} FAILURES[] = {
    [ZL_FAILURE_CONNECT] = {ZL_FAULT_UNREACHABLE, ZL_REASON_CONNECT_FAILED, ZL_REPLY_BAD_GATEWAY},
    [ZL_FAILURE_TLS] = {ZL_FAULT_UNREACHABLE, ZL_REASON_BACKEND_TLS, ZL_REPLY_BAD_GATEWAY},
    [ZL_FAILURE_CONNECT_TIMEOUT] = {ZL_FAULT_UNREACHABLE, ZL_REASON_CONNECT_TIMEOUT, ZL_REPLY_TIMEOUT},
    [ZL_FAILURE_CLOSED] = {ZL_FAULT_BROKEN, ZL_REASON_BACKEND_CLOSED, ZL_REPLY_BAD_GATEWAY},
    [ZL_FAILURE_TIMEOUT] = {ZL_FAULT_BROKEN, ZL_REASON_BACKEND_TIMEOUT, ZL_REPLY_TIMEOUT},
    [ZL_FAILURE_BAD_RESPONSE] = {ZL_FAULT_BROKEN, ZL_REASON_BAD_RESPONSE, ZL_REPLY_BAD_GATEWAY},
};

void zl_failure_note_fault(struct zl_thread *t, struct zl_exchange *x, enum zl_fault fault, enum zl_reason reason) {
    if (!zl_ejection_record_failure(t->shared->counters, &t->routing->snapshot, zl_exchange_find_set(t, x),
                                    x->backend.slot, fault, reason, t->loop.now_ns))
        return;
    zl_count(&x->backend.counters->ejections, 1);
    zl_count(&x->route.counters->ejections, 1);
    zl_thread_emit_ejected(t, x->record.endpoint_key, x->record.backend_key, x->backend.slot, reason);
}

void zl_failure_note_client_left(struct zl_thread *t, struct zl_exchange *x) {
    if (x->backend.conn->state != ZL_BACKEND_CONN_CONNECTING ||
        t->loop.now_ns - x->backend.sent_ns < ZL_EJECTION_ABANDONED_NS)
        return;
    zl_failure_note_fault(t, x, ZL_FAULT_BROKEN, ZL_REASON_CONNECT_TIMEOUT);
    zl_count(&x->route.counters->connect_errors, 1);
}

struct zl_failure zl_failure_of(const struct zl_backend_conn *bc, enum zl_failure_kind kind) {
    if (bc == NULL)
        return (struct zl_failure){.kind = kind};
    bool is_stale = kind == ZL_FAILURE_CLOSED && (bc->was_pooled || bc->is_refused);
    return (struct zl_failure){
        .kind = kind, .is_refused = bc->is_refused, .is_stale = is_stale, .had_login = bc->has_login};
}

/* Is another attempt possible and useful? After a failure, silence included, only with another backend: the same one
 * would fail again. */
static bool can_retry(struct zl_thread *t, const struct zl_exchange *x, const struct zl_failure *failure) {
    return !failure->had_login && zl_exchange_can_retry(x) &&
           (failure->is_stale || (failure->kind != ZL_FAILURE_BAD_RESPONSE && zl_exchange_has_other_backend(t, x)));
}

/* The retry budget limits the additional load on backends. Attempts that no backend has seen are free: the connection
 * could not be made, or a pooled one turned out to be closed. */
static bool is_in_retry_budget(struct zl_thread *t, struct zl_exchange *x, bool is_seen) {
    const struct zl_snapshot_endpoint *endpoint = zl_exchange_find_endpoint(t, x);
    if (!is_seen || endpoint == NULL)
        return true;
    uint64_t requests = atomic_load_explicit(&x->route.counters->open, memory_order_relaxed);
    for (int class = 0; class < 6; class++)
        requests += atomic_load_explicit(&x->route.counters->status[class], memory_order_relaxed);
    if (zl_retry_budget_take(&t->exchanges->retries[x->route.endpoint_slot], requests, endpoint->retry_percent,
                             t->loop.now_ns))
        return true;
    zl_count(&x->route.counters->retries_denied, 1);
    return false;
}

/* Count the failure for the backend, the endpoint and the thread. */
static void count_failure(struct zl_thread *t, struct zl_exchange *x, const struct zl_failure *failure) {
    enum zl_failure_kind kind = failure->kind;
    if (failure->is_stale)
        zl_count(&t->counters->stale_pooled, 1);
    else
        zl_failure_note_fault(t, x, FAILURES[kind].fault, FAILURES[kind].reason);
    zl_exchange_count_failure(x, FAILURES[kind].reason);
    zl_count(&x->route.counters->connect_errors, FAILURES[kind].fault == ZL_FAULT_UNREACHABLE);
    zl_count(&x->route.counters->timeouts, FAILURES[kind].reply == ZL_REPLY_TIMEOUT);
    zl_count(&t->counters->bad_responses, kind == ZL_FAILURE_BAD_RESPONSE);
}

static struct zl_verdict retry_request(struct zl_exchange *x, const struct zl_failure *failure) {
    if (failure->is_stale && !x->backend.has_used_free_retry)
        x->backend.has_used_free_retry = true; /* no live backend has seen the request yet */
    else if (failure->kind != ZL_FAILURE_CONNECT_TIMEOUT || x->backend.tried_count + 1 == ZL_SNAPSHOT_MAX_RETRIES)
        x->backend.retries_left--; /* time-outs are free: several backends may have run on the dead machine */
    zl_count(&x->route.counters->retries, 1);
    zl_count(&x->backend.counters->retries, 1);
    if (!failure->is_stale) /* if only the connection was stale, the backend may be chosen again */
        x->backend.tried[x->backend.tried_count++] = x->backend.slot;
    return zl_verdict(ZL_NEXT_RETRY, !failure->is_stale);
}

struct zl_verdict zl_failure_judge(struct zl_thread *t, struct zl_exchange *x, const struct zl_failure *failure) {
    count_failure(t, x, failure);
    bool is_seen = !failure->is_stale && FAILURES[failure->kind].fault != ZL_FAULT_UNREACHABLE;
    if (can_retry(t, x, failure) && is_in_retry_budget(t, x, is_seen))
        return retry_request(x, failure);
    if (failure->is_stale && !x->backend.is_h2c && !failure->had_login)
        zl_reuse_note_lost(t, x);
    zl_exchange_set_reason(x, FAILURES[failure->kind].reason);
    x->request.is_unprocessed = failure->is_refused && x->client.stream != NULL;
    bool ends_with_login = failure->had_login && failure->is_stale && x->phase.response == ZL_RESPONSE_NONE;
    return x->request.is_unprocessed || ends_with_login ? zl_verdict(ZL_NEXT_ABORT, 0)
                                                        : zl_verdict(ZL_NEXT_REPLY, FAILURES[failure->kind].reply);
}
