/* SPDX-License-Identifier: Apache-2.0 */
/* Passes bytes both ways until both sides have ended. When one side has ended and all of its bytes are delivered, the
 * other connection is shut down for writing, so half-closed protocols work. */
#include "proxy/exchange/tunnel.h"

#include <sys/socket.h>

#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "zl/err.h"

static void record_progress(struct zl_thread *t, struct zl_exchange *x, ssize_t bytes) {
    zl_count(&t->counters->pipe_bytes, (uint64_t)bytes);
    zl_timeout_renew(t, x);
}

/* Copy bytes to the backend. Returns false if a connection is broken. */
static bool copy_to_backend(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_conn *to = &x->backend.conn->conn;
    for (int steps = 0; !zl_conn_has_unsent(to); steps++) {
        if (x->request.body.is_done) {
            zl_conn_shut_down(to);
            return true;
        }
        if (steps == ZL_STEPS_PER_TURN) {
            x->frontend->schedule(t, x);
            return true;
        }
        uint8_t *out;
        size_t out_bytes;
        ssize_t got = x->frontend->read_body(t, x, &out, &out_bytes);
        if (got < 0)
            return false;
        if (got == 0) {
            if (x->request.body.is_done)
                continue;
            return true;
        }
        if (zl_conn_send(to, &t->blocks, out, out_bytes, NULL) != ZL_OK)
            return false;
        zl_conn_adapt_read_size(x->client.conn, to, (size_t)got);
        record_progress(t, x, got);
    }
    return true;
}

/* Copy bytes to the client. Returns false if a connection is broken. */
static bool copy_to_client(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_conn *from = &x->backend.conn->conn;
    size_t room;
    for (int steps = 0; !x->response.body.is_done && (room = zl_exchange_response_room(x)) > 0; steps++) {
        if (from->is_at_end && from->in.len == 0) {
            x->response.body.is_done = true;
            return x->frontend->end_body(t, x) == ZL_OK;
        }
        if (!zl_conn_has_input(from))
            return true;
        if (steps == ZL_STEPS_PER_TURN) {
            x->frontend->schedule(t, x);
            return true;
        }
        size_t limit = zl_thread_read_bytes(t, from);
        ssize_t got = zl_conn_read(from, &t->blocks, t->receive, room < limit ? room : limit);
        if (got < 0)
            return false;
        if (got == 0)
            continue;
        x->response.body.bytes += (uint64_t)got;
        if (x->frontend->send_body(t, x, t->receive, (size_t)got) != ZL_OK)
            return false;
        zl_conn_adapt_read_size(from, x->client.conn, (size_t)got);
        record_progress(t, x, got);
    }
    return true;
}

/* Return the client's connection if it and any backend's are unframed and unencrypted, else NULL. */
static struct zl_conn *find_plain_client(const struct zl_exchange *x) {
    return x->backend.conn == NULL || zl_conn_is_plain(&x->backend.conn->conn) ? x->frontend->plain_conn(x) : NULL;
}

void zl_tunnel_begin(struct zl_thread *t, struct zl_exchange *x) {
    if (find_plain_client(x) == NULL || (x->tunnel = zl_slab_alloc(&t->exchanges->tunnel_slab)) == NULL)
        return; /* without x->tunnel, bytes are copied */
    *x->tunnel = (struct zl_tunnel){0};
}

void zl_tunnel_end(struct zl_thread *t, struct zl_exchange *x) {
    if (x->tunnel == NULL)
        return;
    zl_splice_fini(&x->tunnel->up, t->pipes);
    zl_splice_fini(&x->tunnel->down, t->pipes);
    zl_slab_free(&t->exchanges->tunnel_slab, x->tunnel);
    x->tunnel = NULL;
}

/* Splice bytes both ways. Returns false if a connection is broken. */
static bool splice_both(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_conn *client = x->frontend->plain_conn(x), *backend_conn = &x->backend.conn->conn;
    uint64_t up = 0, down = 0;
    enum zl_splice_state sent = zl_splice_run(t, &x->tunnel->up, client, backend_conn, &up);
    enum zl_splice_state received = zl_splice_run(t, &x->tunnel->down, backend_conn, client, &down);
    x->request.body.bytes += up;
    x->response.body.bytes += down;
    if (up + down > 0)
        record_progress(t, x, (ssize_t)(up + down));
    x->request.body.is_done = sent == ZL_SPLICE_DONE;
    x->response.body.is_done = received == ZL_SPLICE_DONE;
    if (sent == ZL_SPLICE_MORE || received == ZL_SPLICE_MORE)
        x->frontend->schedule(t, x);
    return sent != ZL_SPLICE_BROKEN && received != ZL_SPLICE_BROKEN;
}

struct zl_verdict zl_tunnel_run(struct zl_thread *t, struct zl_exchange *x) {
    bool is_whole = x->tunnel != NULL ? splice_both(t, x) : copy_to_backend(t, x) && copy_to_client(t, x);
    if (is_whole && !(x->backend.conn->conn.is_shut && x->response.body.is_done))
        return zl_verdict(ZL_NEXT_WAIT, 0);
    x->response.body.is_done = is_whole;
    return zl_verdict(ZL_NEXT_ABORT, 0); /* both sides have ended, or one broke: nothing is left to deliver */
}
