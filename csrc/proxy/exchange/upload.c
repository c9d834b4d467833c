/* SPDX-License-Identifier: Apache-2.0 */
/* A request is forwarded when its body is complete, when it is fast, or when the spool has no room. What the client has
 * not sent by then is relayed behind the spool's bytes. The request's buffer never has the whole body, so a request
 * that was sent is not retried. */
#include "proxy/exchange/upload.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/exchange/reuse.h"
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

/* Return the Content-Type without its parameters. */
static struct zl_str find_media_type(const struct zl_headers *h) {
    const struct zl_header *field = zl_headers_find_name(h, ZL_STR("content-type"));
    struct zl_str type = field != NULL ? field->value : ZL_STR("");
    size_t len = 0;
    while (len < type.len && strchr("; \t", type.ptr[len]) == NULL)
        len++;
    return zl_str_of(type.ptr, len);
}

static bool starts_with(struct zl_str text, struct zl_str start) {
    return text.len >= start.len && zl_str_eq_nocase(zl_str_of(text.ptr, start.len), start);
}

static bool ends_with(struct zl_str text, struct zl_str end) {
    return text.len >= end.len && zl_str_eq_nocase(zl_str_of(text.ptr + text.len - end.len, end.len), end);
}

static bool is_form(const struct zl_headers *h) {
    struct zl_str type = find_media_type(h);
    return ends_with(type, ZL_STR("/form-data")) || ends_with(type, ZL_STR("/x-www-form-urlencoded"));
}

/* Is the body one value, which an app reads whole before it answers? Spring and Connect have streams of JSON. */
static bool is_document(const struct zl_headers *h) {
    struct zl_str type = find_media_type(h);
    if (ends_with(type, ZL_STR("+json")))
        return !ends_with(type, ZL_STR("stream+json")) && !ends_with(type, ZL_STR("/connect+json"));
    return ends_with(type, ZL_STR("/json")) || ends_with(type, ZL_STR("xml")) || ends_with(type, ZL_STR("/pdf")) ||
           starts_with(type, ZL_STR("image/")) || is_form(h);
}

/* gunicorn keeps connections, but its apps read no chunks. A response that closes its connection shows nothing yet. */
void zl_upload_note_server(struct zl_thread *t, const struct zl_exchange *x, const struct zl_response *r) {
    const struct zl_header *server = zl_headers_find_name(&r->fields, ZL_STR("server"));
    bool is_wsgi = server != NULL && starts_with(server->value, ZL_STR("gunicorn"));
    if (!x->is_asking && (is_wsgi || r->keep_alive))
        atomic_store_explicit(&t->shared->reuse[x->route.endpoint_slot].chunks_key,
                              is_wsgi ? 0 : x->record.endpoint_key, memory_order_relaxed);
}

/* Has a response shown that the app is no WSGI server, to which a body in chunks may be empty? */
static bool reads_chunks(const struct zl_thread *t, const struct zl_exchange *x) {
    uint64_t key = atomic_load_explicit(&t->shared->reuse[x->route.endpoint_slot].chunks_key, memory_order_relaxed);
    return key != 0 && key == x->record.endpoint_key && !zl_reuse_is_app_closing(t, x);
}

/* Should a body without a length get one? That drops trailers, and S3 clients may sign their Transfer-Encoding. */
static bool needs_length(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_headers *h) {
    return (is_document(h) || !reads_chunks(t, x)) && zl_headers_find_name(h, ZL_STR("trailer")) == NULL &&
           zl_headers_find_name(h, ZL_STR("x-amz-content-sha256")) == NULL;
}

/* With Expect, a client such as one of S3 waits for the app's refusal. Asking the app first and collecting afterwards
 * would send the request twice. So the proxy answers for the app only if the body is a form, if the app would block a
 * whole process on it, or if the app may need the body's length. */
static bool may_continue(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_request *r) {
    bool may_lack_length = r->body != ZL_BODY_LENGTH && !reads_chunks(t, x);
    return r->expect_continue && !x->request.is_login &&
           (is_form(&r->fields) || zl_reuse_is_app_closing(t, x) || may_lack_length);
}

bool zl_upload_may_collect(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_request *r,
                           const struct zl_snapshot_endpoint *endpoint) {
    bool has_end = r->body == ZL_BODY_LENGTH ? r->body_bytes <= ZL_SPOOLED_MAX_BYTES : needs_length(t, x, &r->fields);
    return has_end && !x->request.is_grpc && endpoint->upstream != ZL_UPSTREAM_H2C &&
           zl_spooling_is_allowed(endpoint) && (r->fields.known & ZL_HEADER_BIT(ZL_HEADER_UPGRADE)) == 0 &&
           !is_resumable(&r->fields) && (!x->request.expects_continue || may_continue(t, x, r));
}

/* Is the body complete, or will it be within a second at its rate so far? An upload that has already taken longer is
 * collected to its end: its last second would occupy the backend in vain. */
static bool is_ready(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_body *b = &x->request.body;
    uint64_t unread = zl_exchange_unread_bytes(x), ms = (t->loop.now_ns - x->start_ns) / ZL_NS_PER_MS + 1;
    if (b->kind != ZL_BODY_LENGTH)
        return b->is_done || b->bytes > ZL_SPOOLED_MAX_BYTES;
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

/* Move the content of the chunks that came with the head to the spool, and remove all later chunks, too. */
static void start_unchunking(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_pending *buffer = &x->request.buffer;
    uint8_t *head = buffer->base + buffer->at, *body = (uint8_t *)memmem(head, buffer->len, "\r\n\r\n", 4) + 4, *out;
    struct zl_body first = {.kind = ZL_BODY_CHUNKED, .removes_chunks = true};
    size_t taken, out_bytes;
    zl_chunk_init(&first.chunk);
    int error = zl_body_reframe(&first, body, buffer->len - (size_t)(body - head), &taken, &out, &out_bytes);
    ZL_ASSERT(error, ==, ZL_OK); /* the same parser has accepted these bytes */
    zl_spool_append(t, x->upload, out, out_bytes);
    buffer->len = (uint32_t)(body - head);
    x->request.is_fully_buffered = x->request.body.adds_chunks = false;
    x->request.body.removes_chunks = x->request.body.kind == ZL_BODY_CHUNKED;
    x->request.is_unchunked = true;
}

/* Replace the head's Transfer-Encoding by the length of the complete body. */
static void announce_length(struct zl_exchange *x) {
    static const char CHUNKED[] = "\r\nTransfer-Encoding: chunked";
    struct zl_pending *buffer = &x->request.buffer;
    uint8_t *head = buffer->base + buffer->at, *line = memmem(head, buffer->len, CHUNKED, sizeof CHUNKED - 1);
    char length[64];
    size_t bytes = (size_t)snprintf(length, sizeof length, "\r\nContent-Length: %" PRIu64, x->upload->len);
    ZL_ASSERT(line != NULL && bytes < sizeof CHUNKED, ==, true);
    const uint8_t *rest = line + sizeof CHUNKED - 1;
    memmove(mempcpy(line, length, bytes), rest, buffer->len - (size_t)(rest - head));
    buffer->len -= (uint32_t)(sizeof CHUNKED - 1 - bytes);
    x->request.body = (struct zl_body){.kind = ZL_BODY_LENGTH, .bytes = x->upload->len};
}

static int send_continue(struct zl_thread *t, struct zl_exchange *x) {
    static const uint8_t HEAD[] = "HTTP/1.1 100 Continue\r\n\r\n";
    struct zl_response *r = &t->exchanges->parsed_response;
    x->request.expects_continue = false;
    x->request.has_own_continue = true;
    int bytes = zl_response_parse(r, HEAD, sizeof HEAD - 1, (enum zl_method)x->request.method, &t->shared->limits);
    return bytes < 0 ? bytes : x->frontend->send_interim(t, x, r);
}

bool zl_upload_begin(struct zl_thread *t, struct zl_exchange *x) {
    bool has_length = x->request.body.kind == ZL_BODY_LENGTH;
    x->request.may_collect = false;
    if ((has_length && is_ready(t, x)) || is_unserved(t, x) || (x->upload = zl_spooling_new(t, x)) == NULL)
        return false;
    if (!has_length && !zl_spool_has_room(t, x->upload)) {
        zl_upload_end(t, x);
        return false;
    }
    if (!has_length)
        start_unchunking(t, x);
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
    if (b->kind != ZL_BODY_LENGTH && b->is_done)
        announce_length(x);
    if (b->kind == ZL_BODY_LENGTH) {
        b->left += x->upload->len;
        b->bytes -= x->upload->len;
        b->is_done = b->left == 0;
    }
    if (x->upload->len == 0)
        zl_upload_end(t, x);
    return zl_verdict(ZL_NEXT_RETRY, true);
}

struct zl_verdict zl_upload_collect(struct zl_thread *t, struct zl_exchange *x) {
    if (x->request.expects_continue && send_continue(t, x) != ZL_OK)
        return zl_verdict(ZL_NEXT_ABORT, 0);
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
        if (x->request.body.bytes > x->route.max_body_bytes) {
            x->request.body.is_done = false;
            return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_BODY_TOO_LARGE);
        }
        if (got == 0 && !x->request.body.is_done) {
            x->frontend->await_client(t, x);
            return zl_verdict(ZL_NEXT_WAIT, 0);
        }
        if (got > 0)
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
    *out_bytes = x->request.body.kind == ZL_BODY_LENGTH ? zl_body_pass(&x->request.body, (size_t)got) : (size_t)got;
    if (x->request.body.adds_chunks)
        zl_body_add_chunk(out, out_bytes, false);
    if (x->upload->len == 0)
        zl_upload_end(t, x);
    return got;
}

void zl_upload_end(struct zl_thread *t, struct zl_exchange *x) {
    zl_spool_free(t, x->upload);
    x->upload = NULL;
    x->is_collecting = false;
}
