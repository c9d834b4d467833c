/* SPDX-License-Identifier: Apache-2.0 */
/* Whole sessions of a client, which nghttp2 plays, through one data thread, whose turns the test runs. */
#include "base/clock.h"
#include "base/test.h"
#include "proxy/client/h2_session.h"
#include "proxy/exchange/exchange.h"
#include "proxy/worker/fuzz_plane.h"

struct peer {
    nghttp2_session *session;
    int fd;
    uint64_t body_bytes;
    bool has_ended; /* the proxy closed the connection */
};

static int on_data(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *data, size_t bytes, void *arg) {
    (void)session, (void)flags, (void)id, (void)data;
    ((struct peer *)arg)->body_bytes += bytes;
    return 0;
}

static void open_peer(struct fuzz_plane *p, struct peer *peer) {
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *option;
    *peer = (struct peer){.fd = fuzz_client(p)};
    p->client_fd = -1; /* the test reads */
    ZL_EQ(nghttp2_session_callbacks_new(&callbacks), 0);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
    ZL_EQ(nghttp2_option_new(&option), 0);
    nghttp2_option_set_no_auto_window_update(option, 1);
    ZL_EQ(nghttp2_session_client_new2(&peer->session, callbacks, peer, option), 0);
    ZL_EQ(nghttp2_submit_settings(peer->session, NGHTTP2_FLAG_NONE, NULL, 0), 0);
    nghttp2_option_del(option);
    nghttp2_session_callbacks_del(callbacks);
}

/* Let both sides send what they have. */
static void exchange_bytes(struct fuzz_plane *p, struct peer *peer) {
    static uint8_t in[1 << 16];
    const uint8_t *out;
    for (ssize_t bytes; (bytes = nghttp2_session_mem_send(peer->session, &out)) > 0;)
        fuzz_send(peer->fd, out, (size_t)bytes);
    fuzz_turn(p);
    ssize_t got;
    while ((got = read(peer->fd, in, sizeof in)) > 0)
        ZL_EQ(nghttp2_session_mem_recv(peer->session, in, (size_t)got), got);
    peer->has_ended = got == 0;
}

static void close_peer(struct fuzz_plane *p, struct peer *peer) {
    nghttp2_session_del(peer->session);
    fuzz_end(p, &peer->fd, 1);
}

static int32_t submit_get(struct peer *peer) {
    const nghttp2_nv fields[] = {
        zl_h2_nv(ZL_STR(":method"), ZL_STR("GET")),
        zl_h2_nv(ZL_STR(":scheme"), ZL_STR("http")),
        zl_h2_nv(ZL_STR(":authority"), ZL_STR("t")),
        zl_h2_nv(ZL_STR(":path"), ZL_STR("/")),
    };
    return nghttp2_submit_request(peer->session, NULL, fields, 4, NULL, NULL);
}

static void grant_window(struct fuzz_plane *p, struct peer *peer, int32_t id, int32_t bytes) {
    ZL_EQ(nghttp2_submit_window_update(peer->session, NGHTTP2_FLAG_NONE, id, bytes), 0);
    ZL_EQ(nghttp2_submit_window_update(peer->session, NGHTTP2_FLAG_NONE, 0, bytes), 0);
    for (int i = 0; i < 3; i++)
        exchange_bytes(p, peer);
}

static struct zl_client *first_client(struct fuzz_plane *p) {
    return ZL_CONTAINER_OF(zl_list_first(&p->thread.clients->all), struct zl_client, conn.retired.node);
}

ZL_TEST(a_drained_session_ends_with_its_last_response) {
    enum { WINDOW = 65535, FIRST = 10, BODY_BYTES = WINDOW + 100 };
    static uint8_t answer[BODY_BYTES + 100];
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    int32_t id = submit_get(&peer);
    exchange_bytes(p, &peer);
    int head = sprintf((char *)answer, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", BODY_BYTES);
    fuzz_send(fuzz_backend(p), answer, (size_t)head + BODY_BYTES);
    exchange_bytes(p, &peer);
    ZL_EQ(peer.body_bytes, WINDOW);
    zl_h2_drain(&p->thread, first_client(p)->h2);
    uint64_t until_ns = zl_clock_now_ns() + 5 * ZL_NS_PER_S;
    while (first_client(p)->h2->goaway_ns != ZL_TIMER_NEVER && zl_clock_now_ns() < until_ns)
        exchange_bytes(p, &peer);
    exchange_bytes(p, &peer);
    ZL_REQUIRE(!peer.has_ended);
    grant_window(p, &peer, id, FIRST); /* the rest of this read waits in the stream */
    ZL_EQ(peer.body_bytes, WINDOW + FIRST);
    grant_window(p, &peer, id, BODY_BYTES - WINDOW - FIRST);
    ZL_EQ(peer.body_bytes, BODY_BYTES);
    ZL_REQUIRE(peer.has_ended);
    close_peer(p, &peer);
}

ZL_TEST(with_its_session_a_flooders_requests_end) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    submit_get(&peer);
    exchange_bytes(p, &peer);
    ZL_EQ(p->thread.exchanges->slab.in_use, 1);
    for (int i = 0; i < 1000; i++)
        ZL_EQ(nghttp2_submit_ping(peer.session, NGHTTP2_FLAG_NONE, NULL), 0);
    exchange_bytes(p, &peer);
    exchange_bytes(p, &peer);
    ZL_EQ(first_client(p)->state, ZL_CLIENT_LINGER);
    ZL_EQ(p->thread.exchanges->slab.in_use, 0);
    close_peer(p, &peer);
}

ZL_TEST(a_session_that_begins_in_a_drain_ends_with_its_first_responses) {
    static const char ANSWER[] = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    p->thread.is_draining = true;
    submit_get(&peer);
    exchange_bytes(p, &peer);
    fuzz_send(fuzz_backend(p), (const uint8_t *)ANSWER, sizeof ANSWER - 1);
    for (uint64_t until_ns = zl_clock_now_ns() + 5 * ZL_NS_PER_S; !peer.has_ended && zl_clock_now_ns() < until_ns;)
        exchange_bytes(p, &peer);
    p->thread.is_draining = false;
    ZL_EQ(peer.body_bytes, 5);
    ZL_REQUIRE(peer.has_ended);
    close_peer(p, &peer);
}

/* Send a request whose body is longer than its content-length, after it has reached the backend. */
static void send_excess_body(struct fuzz_plane *p, int fd, uint8_t id) {
    /* POST http / with :authority t and content-length 1 (RFC 7541 appendix A) */
    const uint8_t head[] = {0, 0, 9, NGHTTP2_HEADERS, 4, 0, 0, 0, id, 0x83, 0x86, 0x84, 0x41, 1, 't', 0x5c, 1, '1'};
    const uint8_t body[] = {0, 0, 2, NGHTTP2_DATA, 0, 0, 0, 0, id, 'a', 'b'};
    fuzz_send(fd, head, sizeof head);
    fuzz_turn(p);
    fuzz_send(fd, body, sizeof body);
    fuzz_turn(p);
    while (p->backend_count > 0)
        fuzz_close(p->backend_fds[--p->backend_count]);
}

ZL_TEST(resets_that_a_client_provokes_are_paid_for_as_its_own) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    exchange_bytes(p, &peer);
    struct zl_client *c = first_client(p);
    uint32_t before = c->h2->budget.tokens;
    for (uint8_t id = 1; id < 21; id = (uint8_t)(id + 2))
        send_excess_body(p, peer.fd, id);
    ZL_EQ(p->thread.exchanges->slab.in_use, 0);
    ZL_REQUIRE(c->h2->budget.tokens <= before - 5 * ZL_H2_COST_RESET); /* time earns some tokens */
    close_peer(p, &peer);
}

ZL_TEST(streams_beyond_the_limit_are_paid_for) {
    enum { PART = 100, MOST = ZL_H2_STREAMS_MAX + ZL_H2_BUDGET_MAX / ZL_H2_COST_REFUSED + 2 * PART };
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    exchange_bytes(p, &peer);
    struct zl_client *c = first_client(p);
    int asked = 0;
    for (; asked < 2 * MOST && c->state == ZL_CLIENT_H2; asked += PART) {
        uint8_t heads[PART][15];
        for (int i = 0; i < PART; i++) {
            int id = 2 * (asked + i) + 1;
            const uint8_t head[] = {
                0, 0, 6, NGHTTP2_HEADERS, 4, 0, 0, (uint8_t)(id >> 8), (uint8_t)id, 0x82, 0x86, 0x84, 0x41, 1, 't'};
            memcpy(heads[i], head, sizeof head);
        }
        fuzz_send(peer.fd, heads[0], sizeof heads);
        zl_thread_turn(&p->thread, 0);
    }
    ZL_REQUIRE(asked <= MOST);
    close_peer(p, &peer);
}

ZL_TEST(a_flooder_that_takes_nothing_is_read_no_more) {
    static const uint8_t PING[17] = {0, 0, 8, NGHTTP2_PING}, MUCH[100000];
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    int small = 1;
    open_peer(p, &peer);
    exchange_bytes(p, &peer);
    struct zl_client *c = first_client(p);
    c->h2->budget.tokens = ZL_H2_BUDGET_MAX; /* earlier tests from this address may have left fewer */
    setsockopt(c->conn.watch.fd, SOL_SOCKET, SO_SNDBUF, &small, sizeof small);
    for (int i = 0; i < 1000 && !c->h2->wire.is_terminated; i++) {
        fuzz_send(peer.fd, PING, sizeof PING);
        zl_thread_turn(&p->thread, 0);
    }
    ZL_REQUIRE(c->h2->wire.is_terminated && zl_conn_has_unsent(&c->conn));
    ssize_t taken = 0;
    for (int i = 0; i < 100; i++) {
        ssize_t sent = send(peer.fd, MUCH, sizeof MUCH, MSG_NOSIGNAL);
        taken += sent > 0 ? sent : 0;
        zl_thread_turn(&p->thread, 0);
    }
    ZL_REQUIRE(taken < 20 * (ssize_t)sizeof MUCH); /* limited by the socket's buffers */
    ZL_REQUIRE(c->h2->stalled_until_ns <= p->thread.loop.now_ns + ZL_LINGER_IDLE_MS * ZL_NS_PER_MS);
    close_peer(p, &peer);
}

ZL_TEST(others_have_their_turn_behind_each_read) {
    static const uint8_t DATA[10] = {0, 0, 1, NGHTTP2_DATA, 0, 0, 0, 0, 1, 'x'};
    static uint8_t many[ZL_RECEIVE_BYTES + 10 * sizeof DATA];
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    int most = 2 * sizeof many;
    open_peer(p, &peer);
    submit_get(&peer);
    exchange_bytes(p, &peer);
    setsockopt(peer.fd, SOL_SOCKET, SO_SNDBUF, &most, sizeof most);
    for (size_t at = 0; at + sizeof DATA <= sizeof many; at += sizeof DATA)
        memcpy(many + at, DATA, sizeof DATA);
    struct zl_client *c = first_client(p);
    ZL_EQ(send(peer.fd, many, sizeof many, 0), sizeof many);
    c->conn.is_readable = true;
    zl_client_run(&p->thread, c);
    ZL_REQUIRE(!zl_list_is_empty(&c->ready));
    ZL_REQUIRE(recv(c->conn.watch.fd, many, 1, MSG_PEEK) == 1);
    close_peer(p, &peer);
}

ZL_TEST(heads_of_streams_that_are_gone_are_paid_for) {
    static const uint8_t HEAD[15] = {0, 0, 6, NGHTTP2_HEADERS, 5, 0, 0, 0, 1, 0x82, 0x86, 0x84, 0x41, 1, 't'};
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    int32_t id = submit_get(&peer);
    exchange_bytes(p, &peer);
    ZL_EQ(nghttp2_submit_rst_stream(peer.session, NGHTTP2_FLAG_NONE, id, NGHTTP2_CANCEL), 0);
    exchange_bytes(p, &peer);
    struct zl_client *c = first_client(p);
    for (int i = 0; i < 2000 && c->state == ZL_CLIENT_H2; i++) {
        fuzz_send(peer.fd, HEAD, sizeof HEAD);
        zl_thread_turn(&p->thread, 0);
    }
    ZL_EQ(c->state, ZL_CLIENT_LINGER);
    close_peer(p, &peer);
}

ZL_TEST(a_malformed_request_ends_its_stream_and_not_later_the_others) {
    static const uint8_t PATHLESS[] = {0, 0, 5, NGHTTP2_HEADERS, 5, 0, 0, 0, 1, 0x82, 0x86, 0x41, 1, 't'};
    static const uint8_t HOP_BY_HOP[] = {
        0, 0, 10, NGHTTP2_HEADERS, 5, 0, 0, 0, 3, 0x82, 0x86, 0x84, 0x00, 2, 't', 'e', 1, 'x', 0x84};
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    exchange_bytes(p, &peer);
    struct zl_client *c = first_client(p);
    fuzz_send(peer.fd, PATHLESS, sizeof PATHLESS);
    fuzz_turn(p);
    ZL_EQ(c->h2->stream_count, 0);
    ZL_EQ(c->h2->head_deadline_ns, ZL_TIMER_NEVER);
    fuzz_send(peer.fd, HOP_BY_HOP, sizeof HOP_BY_HOP);
    fuzz_turn(p);
    ZL_EQ(c->h2->stream_count, 0);
    ZL_EQ(c->h2->head_deadline_ns, ZL_TIMER_NEVER);
    close_peer(p, &peer);
}

/* gRPC clients do that to measure the bandwidth. */
ZL_TEST(a_client_may_acknowledge_each_piece_of_a_stream_and_ping) {
    static const char HEAD[] = "HTTP/1.1 200 OK\r\n\r\n";
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    submit_get(&peer);
    exchange_bytes(p, &peer);
    fuzz_send(fuzz_backend(p), (const uint8_t *)HEAD, sizeof HEAD - 1);
    first_client(p)->h2->budget.tokens = 100;
    for (uint64_t i = 1; i <= 1000; i++) {
        fuzz_send(fuzz_backend(p), (const uint8_t *)"x", 1);
        exchange_bytes(p, &peer);
        ZL_EQ(peer.body_bytes, i);
        ZL_EQ(nghttp2_submit_window_update(peer.session, NGHTTP2_FLAG_NONE, 0, 1), 0);
        ZL_EQ(nghttp2_submit_ping(peer.session, NGHTTP2_FLAG_NONE, NULL), 0);
    }
    close_peer(p, &peer);
}

ZL_TEST(small_pieces_of_a_request_earn_nothing) {
    static const uint8_t HEAD[] = {0, 0, 6, NGHTTP2_HEADERS, 4, 0, 0, 0, 1, 0x83, 0x86, 0x84, 0x41, 1, 't'};
    static const uint8_t DATA[] = {0, 0, 1, NGHTTP2_DATA, 0, 0, 0, 0, 1, 'x'};
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    exchange_bytes(p, &peer);
    struct zl_client *c = first_client(p);
    fuzz_send(peer.fd, HEAD, sizeof HEAD);
    fuzz_turn(p);
    c->h2->budget.tokens = 0;
    for (int i = 0; i < 1000; i++)
        fuzz_send(peer.fd, DATA, sizeof DATA);
    fuzz_turn(p);
    ZL_REQUIRE(c->h2->budget.tokens < 100);
    close_peer(p, &peer);
}

ZL_TEST(the_window_of_a_large_upload_grows_with_what_comes_in_a_round_trip) {
    enum { BODY_BYTES = 16 << 20 };
    const nghttp2_nv fields[] = {
        zl_h2_nv(ZL_STR(":method"), ZL_STR("POST")),
        zl_h2_nv(ZL_STR(":scheme"), ZL_STR("http")),
        zl_h2_nv(ZL_STR(":authority"), ZL_STR("t")),
        zl_h2_nv(ZL_STR(":path"), ZL_STR("/")),
    };
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    uint64_t left = BODY_BYTES, most = 0;
    nghttp2_data_provider body = {.source.ptr = &left, .read_callback = fuzz_read_body};
    open_peer(p, &peer);
    nghttp2_submit_request(peer.session, NULL, fields, 4, &body, NULL);
    int trips = 0;
    for (; left > 0 && trips < BODY_BYTES / (int)ZL_H2_WINDOW_BYTES; trips++) {
        const uint8_t *out; /* like a distant client: it sends all that the window allows before it reads anything */
        for (ssize_t bytes; (bytes = nghttp2_session_mem_send(peer.session, &out)) > 0;)
            fuzz_send_whole(p, peer.fd, out, (size_t)bytes);
        exchange_bytes(p, &peer);
        uint64_t grown = atomic_load(&p->shared.h2_grown_bytes);
        most = grown > most ? grown : most;
    }
    ZL_EQ(left, 0);
    ZL_REQUIRE(trips < 20);
    ZL_REQUIRE(most > ZL_H2_WINDOW_GROWTH / 2 && most <= ZL_H2_WINDOW_GROWTH);
    close_peer(p, &peer);
}

ZL_TEST(a_response_that_is_aborted_while_its_frame_waits_ends_only_its_stream) {
    static const char LARGE[FUZZ_MANY_BYTES] = "HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n";
    static const char SMALL[] = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct peer peer;
    open_peer(p, &peer);
    int32_t id = submit_get(&peer);
    exchange_bytes(p, &peer);
    grant_window(p, &peer, id, 9000000);
    struct zl_client *c = first_client(p);
    for (int i = 0; i < 20; i++) { /* the client reads nothing */
        fuzz_send(fuzz_backend(p), (const uint8_t *)LARGE, sizeof LARGE);
        fuzz_turn(p);
    }
    struct zl_h2_stream *s = nghttp2_session_get_stream_user_data(c->h2->wire.session, id);
    ZL_REQUIRE(zl_conn_has_unsent(&c->conn) && s->out.len > 0);
    zl_exchange_abort(&p->thread, s->exchange); /* as after a timeout */
    for (int i = 0; i < 20; i++)
        exchange_bytes(p, &peer);
    ZL_EQ(c->h2->stream_count, 0);
    ZL_REQUIRE(nghttp2_session_find_stream(peer.session, id) == NULL);
    peer.body_bytes = 0;
    submit_get(&peer);
    exchange_bytes(p, &peer);
    fuzz_send(fuzz_backend(p), (const uint8_t *)SMALL, sizeof SMALL - 1);
    exchange_bytes(p, &peer);
    ZL_EQ(peer.body_bytes, 5);
    close_peer(p, &peer);
}
