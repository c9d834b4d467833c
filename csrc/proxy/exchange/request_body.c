/* SPDX-License-Identifier: Apache-2.0 */
/* Passes the request's body from the client to the backend. One side is read only when the other has taken everything
 * read before. So at most one receive buffer per direction waits in memory, and TCP slows a fast sender down to the
 * speed of the receiver. */
#include "proxy/exchange/request_body.h"

#include "proxy/exchange/backend_h2.h"
#include "proxy/exchange/timeouts.h"
#include "proxy/exchange/upload.h"
#include "zl/err.h"

static struct zl_verdict reject_body(struct zl_thread *t, struct zl_exchange *x, ssize_t error) {
    bool is_too_large = x->request.body.bytes > x->route.max_body_bytes;
    zl_count(&t->counters->protocol_errors, error < 0);
    x->request.body.is_done = false; /* what follows must not be parsed as a request */
    if (zl_phase_is_answered(x->phase))
        return zl_verdict(ZL_NEXT_ABORT, 0);
    return zl_verdict(ZL_NEXT_REPLY, is_too_large ? ZL_REPLY_BODY_TOO_LARGE : ZL_REPLY_BAD_REQUEST);
}

/* Send a part of the body. Returns 0, or a zl_err if the backend takes no more. */
static int send_part(struct zl_thread *t, struct zl_exchange *x, const uint8_t *bytes, size_t count) {
    if (x->backend.conn->is_stream)
        return zl_backend_h2_send_body(t, x, bytes, count);
    return count == 0 ? ZL_OK : zl_conn_send(&x->backend.conn->conn, &t->blocks, bytes, count, NULL);
}

struct zl_verdict zl_relay_request(struct zl_thread *t, struct zl_exchange *x) {
    for (int steps = 0; !x->request.body.is_done && x->phase.request != ZL_REQUEST_STOPPED; steps++) {
        struct zl_backend_conn *bc = x->backend.conn;
        if (bc == NULL || bc->state != ZL_BACKEND_CONN_ACTIVE || zl_conn_has_unsent(&bc->conn))
            break;
        if (steps == ZL_STEPS_PER_TURN) {
            x->frontend->schedule(t, x);
            break;
        }
        uint8_t *out;
        size_t out_bytes;
        ssize_t got = (x->upload != NULL ? zl_upload_read : x->frontend->read_body)(t, x, &out, &out_bytes);
        if (got < 0 && got != ZL_EPROTO)
            return zl_verdict(ZL_NEXT_ABORT, 0);
        if (got == ZL_EPROTO || x->request.body.bytes > x->route.max_body_bytes)
            return reject_body(t, x, got);
        if (got == 0) {
            if (!x->request.body.is_done)
                break;
            out_bytes = 0; /* forward only the end of the body */
        }
        x->request.body_ms = (uint32_t)((t->loop.now_ns - x->start_ns) / ZL_NS_PER_MS);
        int error = send_part(t, x, out, out_bytes);
        if (error == ZL_ENOMEM) {
            x->request.body.is_done = false; /* what follows must not be parsed as a request */
            return zl_verdict(ZL_NEXT_SHED, ZL_REASON_MEMORY);
        }
        if (error != ZL_OK) {
            zl_exchange_advance(x, ZL_STEP_REQUEST_STOPPED);
            bc->conn.is_readable = !bc->is_stream; /* the backend may have responded before it closed: read that */
            break;
        }
        zl_conn_adapt_read_size(x->client.conn, &bc->conn, (size_t)got);
        zl_timeout_renew(t, x);
    }
    return zl_verdict(ZL_NEXT_WAIT, 0);
}
