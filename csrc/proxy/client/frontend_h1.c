/* SPDX-License-Identifier: Apache-2.0 */
/* The client's side of an exchange on HTTP/1: one connection, one exchange at a time. Head and body are sent with one
 * system call, straight from the receive buffer. What the kernel does not take waits in the connection. */
#include "proxy/client/frontend_h1.h"

#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "http/headers.h"
#include "proxy/client/client.h"
#include "proxy/client/own_fields.h"
#include "proxy/exchange/backend_h2.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/reply.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "zl/err.h"

static int h1_send_bytes(struct zl_thread *t, struct zl_exchange *x, const uint8_t *bytes, size_t count) {
    return count == 0 ? ZL_OK : zl_conn_send(&x->client.owner->conn, &t->blocks, bytes, count, NULL);
}

/* Send what follows the last chunk: the trailers that may be passed on, and the empty line. */
static int h1_send_trailers(struct zl_thread *t, struct zl_exchange *x) {
    nghttp2_nv fields[ZL_HEADERS_MAX];
    struct zl_str lines = zl_str_of(zl_pending_first(&x->response.trailers), x->response.trailers.len);
    int count = zl_h2_trailer_fields(lines, fields, ZL_HEADERS_MAX, t->scratch, ZL_SCRATCH_BYTES / 2);
    uint8_t *text = t->scratch + ZL_SCRATCH_BYTES / 2, *p = text; /* the names are in the first half */
    for (int i = 0; i < count; i++) {
        p = (uint8_t *)mempcpy(p, fields[i].name, fields[i].namelen);
        p = (uint8_t *)mempcpy(p, ": ", 2);
        if (fields[i].valuelen > 0)
            p = (uint8_t *)mempcpy(p, fields[i].value, fields[i].valuelen);
        p = (uint8_t *)mempcpy(p, "\r\n", 2);
    }
    p = (uint8_t *)mempcpy(p, "\r\n", 2);
    return h1_send_bytes(t, x, text, (size_t)(p - text));
}

/* Put a compressed part into a chunk, and the end of the body behind the last one. Compressed bytes have free room
 * around them (exchange/gzip.h). */
static void add_gzip_chunk(const struct zl_exchange *x, uint8_t **out, size_t *out_bytes) {
    uint8_t head[ZL_CHUNK_HEAD_MAX_BYTES];
    if (*out_bytes == 0)
        return;
    size_t head_bytes = zl_chunk_write_head(head, *out_bytes);
    struct zl_str end = x->response.body.is_done ? ZL_STR("\r\n0\r\n\r\n") : ZL_STR("\r\n");
    memcpy(*out + *out_bytes, end.ptr, end.len);
    *out = memcpy(*out - head_bytes, head, head_bytes);
    *out_bytes += head_bytes + end.len;
}

static int h1_send_body(struct zl_thread *t, struct zl_exchange *x, const uint8_t *bytes, size_t count) {
    if (x->response.is_gzip) {
        uint8_t *out = (uint8_t *)(uintptr_t)bytes; /* in the thread's working area */
        add_gzip_chunk(x, &out, &count);
        return h1_send_bytes(t, x, out, count);
    }
    int error = h1_send_bytes(t, x, bytes, count);
    return error == ZL_OK && x->response.body.is_done && x->response.trailers.len > 0 ? h1_send_trailers(t, x) : error;
}

/* Does this response end a connection on which the client has logged in? Then the client's connection must end, too, or
 * the client would believe that it is still logged in. */
static bool is_login_ending(const struct zl_exchange *x, const struct zl_response *r) {
    const struct zl_backend_conn *bc = x->backend.conn;
    return !r->keep_alive && !bc->is_stream && (x->request.is_login || bc->has_login);
}

/* Choose the framing of the response for this client, and whether the connection stays open. */
static void choose_framing(const struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                           struct zl_response_forward *f) {
    bool stays_open = x->request.is_keep_alive && x->request.body.is_done && !t->is_draining && !is_login_ending(x, r);
    struct zl_body *b = &x->response.body;
    f->body = r->body;
    f->body_bytes = r->body_bytes;
    switch (r->body) {
    case ZL_BODY_NONE:
        if (r->has_length)
            f->body = ZL_BODY_LENGTH; /* HEAD and 304 name the length of a body that does not follow */
        break;
    case ZL_BODY_LENGTH: break;
    case ZL_BODY_CHUNKED:
        b->removes_chunks = x->request.minor == 0;
        b->keeps_trailers = x->request.takes_trailers && x->request.minor > 0;
        break;
    case ZL_BODY_UNTIL_CLOSE: b->adds_chunks = x->request.minor > 0; break;
    }
    if (b->removes_chunks || (r->body == ZL_BODY_UNTIL_CLOSE && !b->adds_chunks)) {
        f->body = ZL_BODY_UNTIL_CLOSE;
        stays_open = false;
    } else if (b->adds_chunks) {
        f->body = ZL_BODY_CHUNKED;
    }
    x->client.owner->is_closing = !stays_open;
    f->connection = !stays_open             ? ZL_CONNECTION_CLOSE
                    : x->request.minor == 0 ? ZL_CONNECTION_KEEP
                                            : ZL_CONNECTION_PERSIST;
}

/* Write the head to the scratch buffer. Returns its length; 0: too large. The fields are still in the receive buffer,
 * so the head must be written before the body is put into chunks, whose first chunk head may overwrite them. */
static size_t write_response_head(struct zl_thread *t, const struct zl_response *r, struct zl_response_forward *f) {
    f->date = zl_thread_date(t);
    int bytes = zl_response_write(r, f, t->scratch, ZL_SCRATCH_BYTES);
    return bytes < 0 ? 0 : (size_t)bytes;
}

/* Copy the head from the scratch buffer to right before `body`, where the backend's head and the head room of the
 * receive buffer are free. Returns its start, or NULL if there is not enough room. */
static uint8_t *place_head(const struct zl_thread *t, uint8_t *body, size_t bytes) {
    if (bytes == 0 || (size_t)(body - (t->receive - ZL_RECEIVE_HEADROOM)) < bytes)
        return NULL;
    return memcpy(body - bytes, t->scratch, bytes);
}

/* Send the head from the scratch buffer, then the first part of the body. For heads that do not fit before it. */
static int send_long_head(struct zl_thread *t, struct zl_exchange *x, size_t head_bytes, const uint8_t *body,
                          size_t body_bytes) {
    if (head_bytes == 0)
        return ZL_EPROTO;
    int error = h1_send_bytes(t, x, t->scratch, head_bytes);
    return error != ZL_OK ? error : h1_send_bytes(t, x, body, body_bytes);
}

static int h1_send_interim(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r) {
    struct zl_response_forward f = {.connection = ZL_CONNECTION_PERSIST, .body = ZL_BODY_NONE};
    if (x->request.minor == 0)
        return ZL_OK; /* RFC 9110 §15.2: HTTP/1.0 clients get no interim responses */
    int bytes = zl_response_write(r, &f, t->scratch, ZL_SCRATCH_BYTES);
    return bytes < 0 ? ZL_OK : h1_send_bytes(t, x, t->scratch, (size_t)bytes);
}

/* Send the head of a compressed response with the first part of its body. The length is known if this is all of it. */
static int send_gzip_head(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                          struct zl_response_forward *f, uint8_t *rest, size_t rest_bytes, size_t *taken) {
    struct zl_body *b = &x->response.body;
    uint8_t *out;
    size_t out_bytes;
    b->adds_chunks = b->keeps_trailers = false;
    b->removes_chunks = b->kind == ZL_BODY_CHUNKED;
    if (zl_response_convert(t, x, rest, rest_bytes, taken, &out, &out_bytes) != ZL_OK)
        return ZL_EPROTO;
    f->body = b->is_done ? ZL_BODY_LENGTH : ZL_BODY_CHUNKED;
    f->body_bytes = out_bytes;
    size_t head_bytes = write_response_head(t, r, f);
    if (!b->is_done)
        add_gzip_chunk(x, &out, &out_bytes);
    if (head_bytes == 0 || head_bytes > ZL_GZIP_HEADROOM - ZL_CHUNK_HEAD_MAX_BYTES)
        return send_long_head(t, x, head_bytes, out, out_bytes);
    return h1_send_bytes(t, x, memcpy(out - head_bytes, t->scratch, head_bytes), head_bytes + out_bytes);
}

static int h1_send_head(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r, uint8_t *rest,
                        size_t rest_bytes, size_t *taken) {
    struct zl_response_forward f = {0};
    if (zl_own_fields_apply(x, r))
        f.extra_fields = zl_own_fields_of_response(t, x, r);
    choose_framing(t, x, r, &f);
    if (x->response.is_gzip)
        return send_gzip_head(t, x, r, &f, rest, rest_bytes, taken);
    size_t out_bytes, head_bytes = write_response_head(t, r, &f);
    uint8_t *out;
    if (zl_response_convert(t, x, rest, rest_bytes, taken, &out, &out_bytes) != ZL_OK)
        return ZL_EPROTO;
    uint8_t *head = place_head(t, out, head_bytes);
    if (head == NULL) {
        int error = send_long_head(t, x, head_bytes, NULL, 0);
        return error != ZL_OK ? error : h1_send_body(t, x, out, out_bytes);
    }
    out_bytes += (size_t)(out - head);
    /* If the connection stays open, the last bytes of a response may wait for the end of the turn, and are sent
     * together with those of other connections. */
    if (x->response.body.is_done && x->response.trailers.len == 0 && !x->client.owner->is_closing)
        return zl_conn_send_batched(&x->client.owner->conn, &t->send_batch, &t->blocks, head, out_bytes);
    return h1_send_body(t, x, head, out_bytes);
}

static int h1_accept_upgrade(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r, uint8_t *rest,
                             size_t rest_bytes) {
    struct zl_response_forward f = {.connection = ZL_CONNECTION_UPGRADE,
                                    .body = ZL_BODY_NONE,
                                    .extra_fields = zl_pending_str(&x->response.saved_fields)};
    size_t head_bytes = write_response_head(t, r, &f);
    if (head_bytes == 0)
        return ZL_EPROTO;
    uint8_t *head = place_head(t, rest, head_bytes);
    x->client.owner->is_closing = true;
    if (head == NULL)
        return send_long_head(t, x, head_bytes, rest, rest_bytes);
    return h1_send_bytes(t, x, head, (size_t)(rest - head) + rest_bytes);
}

static int h1_end_body(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_conn *conn = &x->client.owner->conn;
    if (zl_exchange_is_tunnel(x)) {
        zl_conn_shut_down(conn);
        return ZL_OK;
    }
    if (x->response.is_gzip) {
        uint8_t *out;
        size_t out_bytes;
        zl_gzip_compress(t, x, NULL, 0, &out, &out_bytes);
        return h1_send_body(t, x, out, out_bytes);
    }
    if (!x->response.body.adds_chunks)
        return ZL_OK;
    struct zl_str trailers = x->request.takes_trailers ? zl_backend_h2_trailers(x->backend.conn) : (struct zl_str){0};
    if (trailers.len == 0)
        return h1_send_bytes(t, x, (const uint8_t *)"0\r\n\r\n", 5);
    memcpy(t->scratch, "0\r\n", 3);
    memcpy(t->scratch + 3, trailers.ptr, trailers.len); /* including the empty line */
    return h1_send_bytes(t, x, t->scratch, 3 + trailers.len);
}

static void h1_await_client(struct zl_thread *t, struct zl_exchange *x) {
    uint64_t deadline_ns = zl_timeout_client_deadline(t, x, t->loop.now_ns + x->route.idle_ms * ZL_NS_PER_MS);
    zl_timer_set(&t->loop.wheel, &x->client.owner->conn.timer, deadline_ns);
}

static void h1_clear_deadline(struct zl_exchange *x) { zl_timer_clear(&x->client.owner->conn.timer); }

static struct zl_conn *h1_plain_conn(const struct zl_exchange *x) {
    return zl_conn_is_plain(&x->client.owner->conn) ? &x->client.owner->conn : NULL;
}

static ssize_t h1_read_body(struct zl_thread *t, struct zl_exchange *x, uint8_t **out, size_t *out_bytes) {
    struct zl_conn *conn = &x->client.owner->conn;
    uint8_t *in = t->receive;
    ssize_t got = zl_conn_has_input(conn) ? zl_conn_read(conn, &t->blocks, in, zl_thread_read_bytes(t, conn)) : 0;
    if (got == 0 && conn->is_at_end && x->request.body.kind == ZL_BODY_UNTIL_CLOSE)
        x->request.body.is_done = true; /* the client has ended its half of a tunnel */
    else if (got < 0 || (got == 0 && conn->is_at_end))
        return ZL_ECLOSED; /* the client left in the middle of its body */
    if (got == 0)
        return 0;
    size_t taken;
    if (zl_body_convert(&x->request.body, in, (size_t)got, &taken, out, out_bytes) != ZL_OK)
        return ZL_EPROTO;
    if (zl_conn_unread(conn, &t->blocks, in + taken, (size_t)got - taken) != ZL_OK)
        return ZL_ENOMEM;
    if (x->request.body.adds_chunks) /* the rest of a form that was too large to collect */
        zl_body_add_chunk(out, out_bytes, x->request.body.is_done);
    return got;
}

/* Write a reply to the scratch buffer. Returns its length. *rest: a body that does not fit there. `x` may be NULL. */
static size_t write_reply(struct zl_thread *t, const struct zl_exchange *x, enum zl_reply which, const char *connection,
                          struct zl_str *rest) {
    const struct zl_reply_text *reply = zl_reply_text_of(t, which);
    struct zl_str date = zl_thread_date(t), body = zl_reply_body(reply), type;
    struct zl_str lines = zl_own_fields_of_reply(t, x, reply, &type);
    static_assert(ZL_OWN_FIELDS_BYTES + ZL_SNAPSHOT_MAX_RULE_BYTES + 1024 < ZL_SCRATCH_BYTES, "every head fits");
    int head = snprintf((char *)t->scratch, ZL_SCRATCH_BYTES,
                        "HTTP/1.1 %u %s\r\nDate: %.*s\r\nContent-Type: %.*s\r\nContent-Length: %zu\r\n%.*s%s\r\n",
                        reply->status, reply->reason, (int)date.len, (const char *)date.ptr, (int)type.len,
                        (const char *)type.ptr, body.len, (int)lines.len, (const char *)lines.ptr, connection);
    ZL_ASSERT(head, >, 0);
    if (x != NULL && x->request.method == ZL_METHOD_HEAD)
        body.len = 0;
    bool fits = body.len <= ZL_SCRATCH_BYTES - (size_t)head;
    *rest = fits ? (struct zl_str){0} : body;
    if (fits)
        memcpy(t->scratch + head, body.ptr, body.len);
    return (size_t)head + (fits ? body.len : 0);
}

/* The same for a connection without an exchange. These replies are short. */
static size_t write_last_reply(struct zl_thread *t, enum zl_reply which) {
    struct zl_str rest;
    return write_reply(t, NULL, which, "Connection: close\r\n", &rest);
}

static int h1_send_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which) {
    bool stays_open =
        x->request.is_keep_alive && x->request.body.is_done && !t->is_draining && which != ZL_REPLY_BAD_REQUEST;
    const char *connection = !stays_open             ? "Connection: close\r\n"
                             : x->request.minor == 0 ? "Connection: keep-alive\r\n"
                                                     : "";
    struct zl_str rest;
    x->client.owner->is_closing = !stays_open;
    int error = h1_send_bytes(t, x, t->scratch, write_reply(t, x, which, connection, &rest));
    return error != ZL_OK ? error : h1_send_bytes(t, x, rest.ptr, rest.len);
}

void zl_client_reply(struct zl_thread *t, struct zl_client *c, enum zl_reply which) {
    ZL_ASSERT(c->exchange, ==, NULL);
    zl_count(&t->counters->refused[zl_reply_reason(which)], 1);
    size_t bytes = write_last_reply(t, which);
    if (zl_conn_send(&c->conn, &t->blocks, t->scratch, bytes, NULL) != ZL_OK)
        zl_client_close(t, c);
    else
        zl_client_linger(t, c);
}

void zl_reply_and_close(struct zl_thread *t, int fd, enum zl_reply which) {
    zl_count(&t->counters->refused[zl_reply_reason(which)], 1);
    size_t bytes = write_last_reply(t, which);
    /* Read the client's input first: closing with unread input would cause a reset, which destroys the reply. */
    ssize_t ignored = recv(fd, t->receive, ZL_RECEIVE_BYTES, MSG_DONTWAIT);
    ssize_t sent = send(fd, t->scratch, bytes, MSG_NOSIGNAL | MSG_DONTWAIT);
    (void)ignored, (void)sent;
    close(fd);
}

static void h1_schedule(struct zl_thread *t, struct zl_exchange *x) { zl_client_schedule(t, x->client.owner); }

/* The client has the whole response: close the connection or wait for the next request. */
static void await_next_request(struct zl_thread *t, struct zl_client *c) {
    if (c->is_closing) {
        if (zl_conn_has_input(&c->conn) && !c->conn.is_half_closed)
            zl_client_linger(t, c);
        else {
            c->state = ZL_CLIENT_HEAD;
            zl_client_close(t, c);
        }
        return;
    }
    c->state = ZL_CLIENT_HEAD;
    uint32_t idle_ms = t->is_draining && t->drain_idle_ms < c->idle_ms ? t->drain_idle_ms : c->idle_ms;
    zl_timer_set(&t->loop.wheel, &c->conn.timer, t->loop.now_ns + idle_ms * ZL_NS_PER_MS);
    if (zl_conn_has_input(&c->conn) || c->conn.is_at_end)
        zl_client_schedule_unless_running(t, c);
}

static void h1_finish(struct zl_thread *t, struct zl_exchange *x) {
    x->client.owner->exchange = NULL;
    if (!x->request.body.is_done)
        zl_client_linger(t, x->client.owner);
    else
        await_next_request(t, x->client.owner);
}

static void h1_abort(struct zl_thread *t, struct zl_exchange *x) {
    x->client.owner->exchange = NULL;
    zl_client_close(t, x->client.owner);
}

const struct zl_frontend zl_frontend_h1 = {
    .protocol = ZL_PROTOCOL_HTTP11,
    .send_interim = h1_send_interim,
    .send_head = h1_send_head,
    .accept_upgrade = h1_accept_upgrade,
    .send_body = h1_send_body,
    .end_body = h1_end_body,
    .send_reply = h1_send_reply,
    .await_client = h1_await_client,
    .clear_deadline = h1_clear_deadline,
    .plain_conn = h1_plain_conn,
    .read_body = h1_read_body,
    .launch = zl_exchange_launch,
    .schedule = h1_schedule,
    .finish = h1_finish,
    .abort = h1_abort,
};
