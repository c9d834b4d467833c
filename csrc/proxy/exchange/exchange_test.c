/* SPDX-License-Identifier: Apache-2.0 */
/* Whole requests through one data thread, whose turns the test runs. Allocations are counted. */
#include "base/clock.h"
#include "base/test.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/resume.h"
#include "proxy/worker/fuzz_plane.h"

static const char GET[] = "GET / HTTP/1.1\r\nHost: t\r\n\r\n";
static const char ANSWER[] = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";

/* Return the status that the client received; 0: nothing yet, -1: the connection has ended. */
static int read_status(int client) {
    char in[4096];
    ssize_t got = read(client, in, sizeof in);
    ZL_REQUIRE(got == -1 || got == 0 || got > 12);
    return got > 0 ? atoi(in + 9) : got == 0 ? -1 : 0;
}

static int send_request(struct fuzz_plane *p, int client) {
    fuzz_send(client, (const uint8_t *)GET, sizeof GET - 1);
    fuzz_turn(p);
    fuzz_send(fuzz_backend(p), (const uint8_t *)ANSWER, sizeof ANSWER - 1);
    fuzz_turn(p);
    return read_status(client);
}

static uint64_t backend_failures(const struct fuzz_plane *p) {
    return atomic_load(&zl_counters_backend_at(p->shared.counters, 0)->failures);
}

ZL_TEST(a_request_on_http_1_allocates_nothing) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    int client = fuzz_client(p);
    p->client_fd = -1; /* the test reads */
    for (int i = 0; i < 10; i++)
        ZL_EQ(send_request(p, client), 200);
    zl_test_fail_alloc(0); /* start counting */
    for (int i = 0; i < 1000; i++)
        ZL_EQ(send_request(p, client), 200);
    ZL_EQ(zl_test_alloc_calls(), 0);
    fuzz_end(p, &client, 1);
}

/* Send a body that has to wait, because the backend's socket has a small buffer. */
static int send_upload(struct fuzz_plane *p, int client, uint64_t failing_alloc) {
    enum { BODY_BYTES = 150000 };
    static uint8_t in[BODY_BYTES + 100];
    int head = sprintf((char *)in, "POST / HTTP/1.1\r\nHost: t\r\nContent-Length: %d\r\n\r\n", BODY_BYTES), small = 1;
    zl_blocks_trim(&p->thread.blocks);
    zl_test_fail_alloc(failing_alloc);
    fuzz_send(client, in, (size_t)head + BODY_BYTES);
    zl_thread_turn(&p->thread, 0); /* connects to the backend */
    const struct zl_client *c =
        ZL_CONTAINER_OF(zl_list_first(&p->thread.clients->all), struct zl_client, conn.retired.node);
    if (c->exchange != NULL)
        setsockopt(c->exchange->backend.conn->conn.watch.fd, SOL_SOCKET, SO_SNDBUF, &small, sizeof small);
    for (int i = 0; i < 100; i++)
        fuzz_turn(p);
    return read_status(client);
}

ZL_TEST(without_memory_clients_get_a_503_at_once_and_the_backend_is_not_blamed) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    uint64_t refused = 0;
    for (uint64_t nth = 1;; nth++) {
        int client = fuzz_client(p);
        p->client_fd = -1;
        int status = send_upload(p, client, nth);
        bool has_failed = zl_test_alloc_calls() >= nth;
        zl_test_fail_alloc(0);
        ZL_REQUIRE(has_failed ? status == 503 || status == -1 : status == 0);
        ZL_EQ(backend_failures(p), 0);
        refused += status == 503;
        fuzz_end(p, &client, 1);
        if (!has_failed)
            break;
    }
    ZL_REQUIRE(refused > 0);
}

/* Simulates a TLS connection whose truncated end arrived in the same read as its last bytes. */
ZL_TEST(a_response_that_was_cut_off_is_not_ended_for_its_client) {
    static const char BEGUN[] = "HTTP/1.1 200 OK\r\n\r\nhello";
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    int client = fuzz_client(p);
    char in[4096] = "";
    p->client_fd = -1;
    fuzz_send(client, (const uint8_t *)GET, sizeof GET - 1);
    fuzz_turn(p);
    fuzz_send(fuzz_backend(p), (const uint8_t *)BEGUN, sizeof BEGUN - 1);
    fuzz_turn(p);
    struct zl_client *c = ZL_CONTAINER_OF(zl_list_first(&p->thread.clients->all), struct zl_client, conn.retired.node);
    struct zl_conn *backend = &c->exchange->backend.conn->conn;
    backend->is_at_end = backend->is_cut_off = true;
    zl_client_run(&p->thread, c);
    ZL_REQUIRE(read(client, in, sizeof in - 1) > 0);
    ZL_REQUIRE(strstr(in, "hello\r\n") != NULL && strstr(in, "0\r\n\r\n") == NULL);
    ZL_EQ(read(client, in, sizeof in), 0);
    fuzz_end(p, &client, 1);
}

enum { LARGE_BYTES = 3 << 20 };

/* Request a large response, of which the backend sends `given` bytes. Checks each byte, and returns how many came. */
static size_t fetch_large(struct fuzz_plane *p, int client, size_t given) {
    static uint8_t out[1 << 16], in[1 << 16];
    char head[100];
    size_t sent = 0, got = 0, head_bytes = 0;
    int bytes = sprintf(head, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", LARGE_BYTES);
    fuzz_send(client, (const uint8_t *)GET, sizeof GET - 1);
    fuzz_turn(p);
    fuzz_send(fuzz_backend(p), (const uint8_t *)head, (size_t)bytes);
    for (int idle = 0; idle < 10 && got < given; idle++) {
        size_t part = given - sent < sizeof out ? given - sent : sizeof out;
        for (size_t i = 0; i < part; i++)
            out[i] = (uint8_t)((sent + i) * 2654435761u >> 24);
        ssize_t took = part == 0 ? 0 : send(fuzz_backend(p), out, part, MSG_NOSIGNAL);
        sent += took > 0 ? (size_t)took : 0;
        fuzz_turn(p);
        for (ssize_t count; (count = read(client, in, sizeof in)) > 0; idle = 0) {
            const uint8_t *body = in;
            if (head_bytes == 0) {
                body = memmem(in, (size_t)count, "\r\n\r\n", 4);
                ZL_REQUIRE(body != NULL);
                body += 4;
                head_bytes = (size_t)(body - in);
            }
            for (; body < in + count; body++, got++)
                ZL_EQ(*body, (uint8_t)(got * 2654435761u >> 24));
        }
    }
    return got;
}

ZL_TEST(a_large_response_is_moved_by_the_kernel_and_its_connections_go_on) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    int client = fuzz_client(p);
    p->client_fd = -1;
    uint64_t before = atomic_load(&p->thread.counters->splice_bytes);
    for (int i = 0; i < 2; i++)
        ZL_EQ(fetch_large(p, client, LARGE_BYTES), LARGE_BYTES);
    ZL_REQUIRE(atomic_load(&p->thread.counters->splice_bytes) - before > LARGE_BYTES);
    ZL_EQ(send_request(p, client), 200);
    ZL_EQ(p->backend_count, 1);
    fuzz_end(p, &client, 1);
}

ZL_TEST(a_large_response_that_breaks_off_breaks_off_for_its_client) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    int client = fuzz_client(p);
    p->client_fd = -1;
    uint64_t before = atomic_load(&p->thread.counters->bad_responses);
    ZL_EQ(fetch_large(p, client, LARGE_BYTES / 2), LARGE_BYTES / 2);
    shutdown(fuzz_backend(p), SHUT_WR);
    fuzz_turn(p);
    ZL_EQ(read_status(client), -1);
    ZL_EQ(atomic_load(&p->thread.counters->bad_responses) - before, 1);
    fuzz_end(p, &client, 1);
}

ZL_TEST(a_client_that_leaves_during_a_large_response_leaks_nothing) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    int client = fuzz_client(p);
    p->client_fd = -1;
    ZL_EQ(fetch_large(p, client, LARGE_BYTES / 2), LARGE_BYTES / 2);
    fuzz_end(p, &client, 1); /* fuzz_end checks that nothing is left over */
}

ZL_TEST(a_long_head_may_follow_a_large_response) {
    static char answer[21000];
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    int client = fuzz_client(p);
    p->client_fd = -1;
    ZL_EQ(fetch_large(p, client, LARGE_BYTES), LARGE_BYTES);
    fuzz_send(client, (const uint8_t *)GET, sizeof GET - 1);
    fuzz_turn(p);
    int bytes = sprintf(answer, "HTTP/1.1 200 OK\r\nX-Long: %020000d\r\nContent-Length: 0\r\n\r\n", 0);
    fuzz_send(fuzz_backend(p), (const uint8_t *)answer, (size_t)bytes);
    fuzz_turn(p);
    ZL_EQ(read_status(client), 200);
    fuzz_end(p, &client, 1);
}

/* Otherwise the next deadline would be one for silence, and cut off a client that reads slowly but steadily. */
ZL_TEST(a_client_that_has_no_room_for_more_of_a_large_response_is_measured) {
    static const uint8_t more[100000];
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    int client = fuzz_client(p);
    p->client_fd = -1;
    ZL_EQ(fetch_large(p, client, LARGE_BYTES / 2), LARGE_BYTES / 2);
    const struct zl_client *c =
        ZL_CONTAINER_OF(zl_list_first(&p->thread.clients->all), struct zl_client, conn.retired.node);
    ZL_EQ(c->exchange->client.pace.source, ZL_PACE_NOTHING);
    while (send(c->conn.watch.fd, more, sizeof more, MSG_DONTWAIT) > 0)
        ;
    fuzz_send(fuzz_backend(p), more, sizeof more);
    fuzz_turn(p);
    ZL_EQ(c->exchange->client.pace.source, ZL_PACE_CONNECTION);
    fuzz_end(p, &client, 1);
}

/* --- a rush, with two slots --- */

static struct fuzz_plane *start_rush(int *clients, int count) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    p->client_fd = -1;
    fuzz_set_rush(p, true);
    for (int i = 0; i < count; i++) {
        clients[i] = fuzz_client(p);
        fuzz_send(clients[i], (const uint8_t *)GET, sizeof GET - 1);
        fuzz_turn(p);
    }
    ZL_EQ(p->backend_count, 2);
    return p;
}

static void answer_on(struct fuzz_plane *p, int backend) {
    fuzz_send(p->backend_fds[backend], (const uint8_t *)ANSWER, sizeof ANSWER - 1);
    fuzz_turn(p);
}

ZL_TEST(in_a_rush_the_newest_request_gets_the_next_slot) {
    int clients[4];
    struct fuzz_plane *p = start_rush(clients, 4);
    answer_on(p, 0);
    answer_on(p, 0); /* on the pooled connection */
    ZL_REQUIRE(read_status(clients[0]) == 200 && read_status(clients[3]) == 200 && read_status(clients[2]) == 0);
    answer_on(p, 0);
    ZL_EQ(read_status(clients[2]), 200);
    fuzz_end(p, clients, 4);
}

ZL_TEST(in_a_rush_a_client_that_leaves_keeps_its_slot_until_the_app_answers) {
    int clients[3];
    struct fuzz_plane *p = start_rush(clients, 3);
    close(clients[0]);
    fuzz_turn(p);
    char byte;
    ZL_REQUIRE(p->backend_count == 2 && read(p->backend_fds[0], &byte, 1) == 0); /* the app may cancel its work */
    answer_on(p, 0);
    ZL_EQ(p->backend_count, 3);
    answer_on(p, 2);
    ZL_EQ(read_status(clients[2]), 200);
    fuzz_end(p, clients + 1, 2);
}

ZL_TEST(in_a_rush_a_request_that_has_waited_too_long_is_refused_and_counted) {
    int clients[3];
    struct fuzz_plane *p = start_rush(clients, 3);
    struct zl_rush_endpoint *e = &p->shared.rushes->endpoints[p->thread.routing->snapshot.endpoints[0].slot];
    ZL_CONTAINER_OF(e->queue.all.next, struct zl_rush_place, in_all)->came_ns -= ZL_RUSH_WAIT_MS * ZL_NS_PER_MS;
    zl_resume_on_timeout(&p->thread);
    ZL_EQ(read_status(clients[2]), 0); /* the client may be patient */
    e->rush.demand = 100;
    e->rush.terms.refusing_ns = UINT64_MAX;
    zl_resume_on_timeout(&p->thread);
    char in[1024] = "";
    ZL_REQUIRE(read(clients[2], in, sizeof in - 1) > 0 && atoi(in + 9) == 503 && strstr(in, "Retry-After: 5\r\n"));
    ZL_EQ(atomic_load(&zl_counters_upstream_at(p->shared.counters, 0, 0)->refused), 1);
    fuzz_end(p, clients, 3);
}

ZL_TEST(in_a_rush_the_request_of_a_patient_client_needs_no_free_slot) {
    int clients[3];
    struct fuzz_plane *p = start_rush(clients, 3);
    struct zl_rush_endpoint *e = &p->shared.rushes->endpoints[p->thread.routing->snapshot.endpoints[0].slot];
    ZL_CONTAINER_OF(e->queue.all.next, struct zl_rush_place, in_all)->came_ns -= 6 * ZL_NS_PER_S;
    zl_resume_on_timeout(&p->thread);
    fuzz_turn(p);
    answer_on(p, 2);
    ZL_EQ(read_status(clients[2]), 200);
    fuzz_end(p, clients, 3);
}

ZL_TEST(in_a_rush_tunnels_and_large_uploads_do_not_wait) {
    static const char *const HEADS[] = {
        "GET / HTTP/1.1\r\nHost: t\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
        "PUT / HTTP/1.1\r\nHost: t\r\nExpect: 100-continue\r\nContent-Length: 100000\r\n\r\n"};
    int clients[4];
    struct fuzz_plane *p = start_rush(clients, 2);
    for (int i = 0; i < 2; i++) {
        clients[2 + i] = fuzz_client(p);
        fuzz_send(clients[2 + i], (const uint8_t *)HEADS[i], strlen(HEADS[i]));
        fuzz_turn(p);
        ZL_EQ(p->backend_count, 3 + i);
    }
    fuzz_end(p, clients, 4);
}

/* Otherwise no waiting request would reach its time limit while new ones keep coming. */
ZL_TEST(further_waiting_requests_do_not_postpone_the_timer_of_the_queues) {
    int clients[3];
    struct fuzz_plane *p = start_rush(clients, 3);
    struct zl_thread *t = &p->thread;
    uint64_t due_ns = t->exchanges->wait_queue.timer.deadline_ns, now_ns = t->loop.now_ns;
    t->loop.now_ns = due_ns - 1;
    zl_wait_queue_arm_timer(t);
    t->loop.now_ns = now_ns;
    ZL_EQ(t->exchanges->wait_queue.timer.deadline_ns, due_ns);
    fuzz_end(p, clients, 3);
}
