/* SPDX-License-Identifier: Apache-2.0 */
/* A request is forwarded when its body is complete, when it is fast, or when the spool has no room. What the client has
 * not sent by then is relayed behind the spool's bytes. The request's buffer never has the whole body, so a request
 * that was sent is not retried. */
#include "proxy/exchange/upload.h"

#include "base/clock.h"
#include "zl/err.h"

#define SAMPLE_BYTES (UINT64_C(32) << 10) /* fewer bytes may arrive at once on any link: two TLS records */
#define FAST_MS      1000u

/* Do such clients continue an interrupted upload from what the server has got? */
static bool is_resumable(const struct zl_headers *h) {
    static const struct zl_str PREFIX = ZL_STR_INIT("upload-");
    for (uint32_t i = 0; i < h->count; i++) {
        struct zl_str name = h->headers[i].name;
        if (zl_str_eq_nocase(name, ZL_STR("content-range")) || zl_str_eq_nocase(name, ZL_STR("tus-resumable")) ||
            (name.len > PREFIX.len && zl_str_eq_nocase(zl_str_of(name.ptr, PREFIX.len), PREFIX)))
            return true;
    }
    return false;
}

bool zl_upload_may_collect(const struct zl_exchange *x, const struct zl_request *r,
                           const struct zl_snapshot_endpoint *endpoint) {
    const uint64_t waits_for_backend = ZL_HEADER_BIT(ZL_HEADER_EXPECT) | ZL_HEADER_BIT(ZL_HEADER_UPGRADE);
    return r->body == ZL_BODY_LENGTH && r->body_bytes <= ZL_SPOOLED_MAX_BYTES && !x->request.is_grpc &&
           endpoint->upstream != ZL_UPSTREAM_H2C && zl_spooling_is_allowed(endpoint) &&
           (r->fields.known & waits_for_backend) == 0 && !is_resumable(&r->fields);
}

/* Is the body complete, or will it be within a second at its rate so far? An upload that has already taken longer is
 * collected to its end: its last second would occupy the backend in vain. */
static bool is_ready(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_body *b = &x->request.body;
    uint64_t unread = zl_exchange_unread_bytes(x), ms = (t->loop.now_ns - x->start_ns) / ZL_NS_PER_MS + 1;
    if (unread >= b->left)
        return true;
    uint64_t arrived = b->bytes + unread;
    return arrived >= SAMPLE_BYTES && ms <= FAST_MS && (b->left - unread) * ms <= arrived * FAST_MS;
}

/* Would the request be refused at once, for lack of a backend? */
static bool is_unserved(const struct zl_thread *t, const struct zl_exchange *x) {
    uint32_t set = zl_exchange_find_set(t, x);
    return set == ZL_ROUTING_NONE || (t->routing->snapshot.sets[set].member_count == 0 &&
                                      (zl_exchange_find_endpoint(t, x)->flags & ZL_ENDPOINT_HOLD) == 0);
}

bool zl_upload_begin(struct zl_thread *t, struct zl_exchange *x) {
    x->request.may_collect = false;
    if (is_ready(t, x) || is_unserved(t, x) || (x->upload = zl_spooling_new(t, x)) == NULL)
        return false;
    x->is_collecting = true;
    x->frontend->schedule(t, x);
    return true;
}

static struct zl_verdict stop_collecting(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_body *b = &x->request.body;
    x->is_collecting = false;
    x->frontend->clear_deadline(x);
    zl_pace_stop(&x->client.pace);
    zl_count(&t->counters->buffered_requests, x->upload->len > 0);
    b->left += x->upload->len;
    b->bytes -= x->upload->len;
    b->is_done = b->left == 0;
    if (x->upload->len == 0)
        zl_upload_end(t, x);
    return zl_verdict(ZL_NEXT_RETRY, true);
}

struct zl_verdict zl_upload_collect(struct zl_thread *t, struct zl_exchange *x) {
    for (int steps = 0; !is_ready(t, x); steps++) {
        uint8_t *out;
        size_t out_bytes;
        ssize_t got = 0;
        if (steps == ZL_STEPS_PER_TURN)
            x->frontend->schedule(t, x);
        else if (zl_spool_has_room(t, x->upload))
            got = x->frontend->read_body(t, x, &out, &out_bytes);
        else if (!zl_spool_is_waiting(x->upload))
            break;
        if (got == ZL_EPROTO) {
            zl_count(&t->counters->protocol_errors, 1);
            x->request.body.is_done = false; /* what follows must not be parsed as a request */
            return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_BAD_REQUEST);
        }
        if (got < 0)
            return zl_verdict(ZL_NEXT_ABORT, 0);
        if (got == 0) {
            x->frontend->await_client(t, x);
            return zl_verdict(ZL_NEXT_WAIT, 0);
        }
        zl_spool_append(t, x->upload, out, out_bytes);
    }
    return stop_collecting(t, x);
}

ssize_t zl_upload_read(struct zl_thread *t, struct zl_exchange *x, uint8_t **out, size_t *out_bytes) {
    ssize_t got = zl_spool_take(t, x->upload, t->receive, zl_spool_portion_bytes(t));
    if (got < 0) {
        zl_exchange_set_reason(x, ZL_REASON_INTERNAL);
        return ZL_EIO;
    }
    *out = t->receive;
    *out_bytes = zl_body_pass(&x->request.body, (size_t)got);
    if (x->upload->len == 0)
        zl_upload_end(t, x);
    return got;
}

void zl_upload_end(struct zl_thread *t, struct zl_exchange *x) {
    zl_spool_free(t, x->upload);
    x->upload = NULL;
    x->is_collecting = false;
}
