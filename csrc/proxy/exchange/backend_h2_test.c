/* SPDX-License-Identifier: Apache-2.0 */
/* Requests to an HTTP/2 backend, which nghttp2 plays. They pass through one data thread, whose turns the test runs. */
#include <stdio.h>

#include "base/test.h"
#include "proxy/exchange/exchange.h"
#include "proxy/worker/fuzz_plane.h"

struct backend {
    struct fuzz_plane *plane;
    nghttp2_session_callbacks *callbacks;
    nghttp2_session *sessions[FUZZ_BACKENDS]; /* one per connection */
    int count;
    int marks; /* received x-mark fields */
};

static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name, size_t name_bytes,
                     const uint8_t *value, size_t value_bytes, uint8_t flags, void *arg) {
    (void)session, (void)frame, (void)value, (void)value_bytes, (void)flags;
    ((struct backend *)arg)->marks += zl_str_eq(zl_str_of(name, name_bytes), ZL_STR("x-mark"));
    return 0;
}

/* Let the backend read and respond. It allows one stream at a time per connection. */
static void run_backend(struct backend *b) {
    static const nghttp2_settings_entry ONE = {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, 1};
    static uint8_t in[1 << 16];
    struct fuzz_plane *p = b->plane;
    const uint8_t *out;
    p->deaf = FUZZ_DEAF_BACKEND; /* read below */
    for (int turn = 0; turn < 3; turn++) {
        fuzz_turn(p);
        for (; b->count < p->backend_count; b->count++) {
            ZL_EQ(nghttp2_session_server_new(&b->sessions[b->count], b->callbacks, b), 0);
            ZL_EQ(nghttp2_submit_settings(b->sessions[b->count], NGHTTP2_FLAG_NONE, &ONE, 1), 0);
        }
        for (int i = 0; i < b->count; i++) {
            for (ssize_t got; (got = read(p->backend_fds[i], in, sizeof in)) > 0;)
                ZL_EQ(nghttp2_session_mem_recv(b->sessions[i], in, (size_t)got), got);
            for (ssize_t bytes; (bytes = nghttp2_session_mem_send(b->sessions[i], &out)) > 0;)
                fuzz_send(p->backend_fds[i], out, (size_t)bytes);
        }
    }
}

ZL_TEST(a_request_that_waits_for_a_stream_keeps_its_fields) {
    enum { REQUESTS = ZL_BACKEND_H2_CONNS_MAX + 1 };
    static const char REQUEST[] = "GET / HTTP/1.1\r\nHost: t\r\nX-Mark: x\r\n\r\n";
    struct backend b = {.plane = fuzz_plane_of(ZL_UPSTREAM_H2C)};
    const nghttp2_nv status = zl_h2_nv(ZL_STR(":status"), ZL_STR("204"));
    int clients[REQUESTS];
    b.plane->client_fd = -1;
    ZL_EQ(nghttp2_session_callbacks_new(&b.callbacks), 0);
    nghttp2_session_callbacks_set_on_header_callback(b.callbacks, on_header);
    for (int i = 0; i < REQUESTS; i++) {
        clients[i] = fuzz_client(b.plane);
        fuzz_send(clients[i], (const uint8_t *)REQUEST, sizeof REQUEST - 1);
        run_backend(&b);
    }
    ZL_EQ(b.count, ZL_BACKEND_H2_CONNS_MAX);
    ZL_EQ(b.marks, REQUESTS - 1);
    memset(b.plane->thread.scratch, 'x', ZL_SCRATCH_BYTES); /* other requests overwrite the scratch buffer, too */
    for (int i = 0; i < b.count; i++)
        ZL_EQ(nghttp2_submit_response(b.sessions[i], 1, &status, 1, NULL), 0);
    run_backend(&b);
    ZL_EQ(b.marks, REQUESTS);
    for (int i = 0; i < b.count; i++)
        nghttp2_session_del(b.sessions[i]);
    nghttp2_session_callbacks_del(b.callbacks);
    fuzz_end(b.plane, clients, REQUESTS);
}

ZL_TEST(the_window_of_a_large_response_grows_with_what_comes_in_a_round_trip) {
    enum { BODY_BYTES = 16 << 20 };
    static const char REQUEST[] = "GET / HTTP/1.1\r\nHost: t\r\n\r\n";
    struct backend b = {.plane = fuzz_plane_of(ZL_UPSTREAM_H2C)};
    const nghttp2_nv status = zl_h2_nv(ZL_STR(":status"), ZL_STR("200"));
    uint64_t left = BODY_BYTES;
    nghttp2_data_provider body = {.source.ptr = &left, .read_callback = fuzz_read_body};
    struct fuzz_plane *p = b.plane;
    int client = p->client_fd = fuzz_client(p), trips = 0;
    ZL_EQ(nghttp2_session_callbacks_new(&b.callbacks), 0);
    fuzz_send(client, (const uint8_t *)REQUEST, sizeof REQUEST - 1);
    run_backend(&b);
    ZL_EQ(b.count, 1);
    ZL_EQ(nghttp2_submit_response(b.sessions[0], 1, &status, 1, &body), 0);
    for (; left > 0 && trips < BODY_BYTES / (int)ZL_H2_WINDOW_BYTES; trips++) {
        const uint8_t *out; /* like a distant backend: it sends all that the window allows before it reads anything */
        for (ssize_t bytes; (bytes = nghttp2_session_mem_send(b.sessions[0], &out)) > 0;)
            fuzz_send_whole(p, p->backend_fds[0], out, (size_t)bytes);
        run_backend(&b);
    }
    ZL_EQ(left, 0);
    ZL_REQUIRE(trips < 20);
    nghttp2_session_del(b.sessions[0]);
    nghttp2_session_callbacks_del(b.callbacks);
    fuzz_end(p, &client, 1);
}

ZL_TEST(an_upload_that_is_aborted_while_its_frame_waits_ends_only_its_stream) {
    static const char UPLOAD[] = "POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 90000000\r\n\r\n";
    static const char NEXT[] = "GET / HTTP/1.1\r\nHost: t\r\nX-Mark: x\r\n\r\n";
    static const uint8_t BODY[FUZZ_MANY_BYTES];
    struct backend b = {.plane = fuzz_plane_of(ZL_UPSTREAM_H2C)};
    struct fuzz_plane *p = b.plane;
    int clients[2] = {fuzz_client(p)};
    p->client_fd = -1;
    ZL_EQ(nghttp2_session_callbacks_new(&b.callbacks), 0);
    nghttp2_session_callbacks_set_on_header_callback(b.callbacks, on_header);
    fuzz_send(clients[0], (const uint8_t *)UPLOAD, sizeof UPLOAD - 1);
    run_backend(&b);
    ZL_EQ(b.count, 1);
    for (int32_t id = 0; id <= 1; id++)
        ZL_EQ(nghttp2_submit_window_update(b.sessions[0], NGHTTP2_FLAG_NONE, id, 90000000), 0);
    run_backend(&b);
    struct zl_exchange *x =
        ZL_CONTAINER_OF(zl_list_first(&p->thread.clients->all), struct zl_client, conn.retired.node)->exchange;
    struct zl_backend_h2 *h2 = ZL_CONTAINER_OF(x->backend.conn, struct zl_backend_stream, backend_conn)->h2;
    /* The backend reads nothing. Its socket may fill just at the end of a frame. */
    for (int i = 0; i < 400 && !(zl_conn_has_unsent(&h2->conn) && x->backend.conn->conn.out.len > 0); i++) {
        fuzz_send(clients[0], BODY, sizeof BODY);
        fuzz_turn(p);
    }
    ZL_REQUIRE(zl_conn_has_unsent(&h2->conn) && x->backend.conn->conn.out.len > 0);
    zl_exchange_abort(&p->thread, x); /* as when the client leaves */
    for (int i = 0; i < 1000 && h2->stream_count > 0; i++)
        run_backend(&b);
    ZL_EQ(h2->stream_count, 0);
    clients[1] = fuzz_client(p);
    fuzz_send(clients[1], (const uint8_t *)NEXT, sizeof NEXT - 1);
    for (int i = 0; i < 1000 && b.marks == 0; i++)
        run_backend(&b);
    ZL_EQ(b.marks, 1);
    ZL_EQ(b.count, 1);
    nghttp2_session_del(b.sessions[0]);
    nghttp2_session_callbacks_del(b.callbacks);
    fuzz_end(p, clients, 2);
}
