/* SPDX-License-Identifier: Apache-2.0 */
/* Decides when and how far a response is read ahead; response.c moves its bytes. */
#include "proxy/exchange/read_ahead.h"

#include "proxy/exchange/thread_exchanges.h"

/* A client in the same data centre often has no room for a moment, and copying would only cost time. */
#define NEAR_DELAY_MS 200u

bool zl_read_ahead_is_allowed(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_response *r) {
    if (x->backend.conn->is_stream || x->request.is_grpc || !zl_spooling_is_allowed(zl_exchange_find_endpoint(t, x)))
        return false;
    const struct zl_header *field = zl_headers_find_name(&r->fields, ZL_STR("x-accel-buffering"));
    return field == NULL || !zl_str_eq_nocase(field->value, ZL_STR("no"));
}

static bool is_due(struct zl_thread *t, struct zl_exchange *x) {
    uint32_t now_ms = zl_read_ahead_now_ms(t);
    if (x->response.ahead_at_ms != 0)
        return (int32_t)(now_ms - x->response.ahead_at_ms) >= 0;
    x->response.ahead_at_ms = now_ms + NEAR_DELAY_MS;
    if (x->frontend->min_rtt_us != NULL)
        return x->frontend->min_rtt_us(x) >= ZL_SOCKET_NEAR_US;
    return zl_socket_min_rtt_us(x->client.conn->watch.fd) >= ZL_SOCKET_NEAR_US;
}

void zl_read_ahead_consider(struct zl_thread *t, struct zl_exchange *x) {
    /* A longer rest would pass through the disk, and free the backend no earlier. */
    if ((x->response.body.kind == ZL_BODY_LENGTH && x->response.body.left > ZL_SPOOLED_MAX_BYTES) || !is_due(t, x))
        return;
    x->response.may_read_ahead = false;
    x->response.ahead_at_ms = 0;
    struct zl_read_ahead *ahead = zl_slab_alloc(&t->exchanges->read_ahead_slab);
    if (ahead == NULL)
        return;
    *ahead = (struct zl_read_ahead){.spool = zl_spooling_new(t, x), .source = x->response.body};
    if (ahead->spool == NULL) {
        zl_slab_free(&t->exchanges->read_ahead_slab, ahead);
        return;
    }
    x->ahead = ahead;
    zl_count(&t->counters->buffered_responses, 1);
}

size_t zl_read_ahead_room(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_read_ahead *ahead = x->ahead;
    bool is_far_enough = ahead->source.kind != ZL_BODY_LENGTH && ahead->spool->len >= ZL_READ_AHEAD_STREAM_BYTES;
    return !is_far_enough && zl_spool_has_room(t, ahead->spool) ? ZL_RECEIVE_BYTES / 2 : 0;
}

void zl_read_ahead_end(struct zl_thread *t, struct zl_exchange *x) {
    zl_spool_free(t, x->ahead->spool);
    zl_slab_free(&t->exchanges->read_ahead_slab, x->ahead);
    x->ahead = NULL;
}
