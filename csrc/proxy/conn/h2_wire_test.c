/* SPDX-License-Identifier: Apache-2.0 */
/* The session of an HTTP/2 client on one end of a socket pair. Of the thread, only its memory is used. */
#include <fcntl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/test.h"
#include "loop/conn.h"
#include "proxy/conn/h2_wire.h"
#include "zl/err.h"

struct session {
    struct zl_thread t;
    struct zl_conn conn;
    struct zl_h2_wire wire;
    nghttp2_session_callbacks *callbacks;
    int peer;
};

static int flush_count;

static void count_flush(struct zl_thread *t, struct zl_h2_wire *wire) {
    (void)t, (void)wire;
    flush_count++;
}

static void open_session(struct session *e) {
    int pair[2], small = 4096;
    ZL_EQ(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair), 0);
    setsockopt(pair[0], SOL_SOCKET, SO_SNDBUF, &small, sizeof small);
    *e = (struct session){.peer = pair[1]};
    flush_count = 0;
    zl_list_init(&e->t.h2_dirty);
    zl_conn_init(&e->conn, ZL_ROLE_BACKEND_H2);
    e->conn.watch.fd = pair[0];
    e->conn.is_writable = true;
    zl_h2_wire_init(&e->wire, &e->t, &e->conn, count_flush);
    ZL_EQ(nghttp2_session_callbacks_new(&e->callbacks), 0);
    ZL_EQ(nghttp2_session_client_new(&e->wire.session, e->callbacks, e), 0);
}

static void close_session(struct session *e) {
    zl_h2_wire_fini(&e->wire);
    zl_pending_drop(&e->conn.out, &e->t.blocks);
    zl_blocks_fini(&e->t.blocks);
    nghttp2_session_callbacks_del(e->callbacks);
    close(e->conn.watch.fd);
    close(e->peer);
}

ZL_TEST(what_was_submitted_leaves_at_the_end_of_the_turn) {
    static struct session e;
    uint8_t in[200];
    open_session(&e);
    ZL_EQ(nghttp2_submit_settings(e.wire.session, NGHTTP2_FLAG_NONE, NULL, 0), 0);
    zl_h2_wire_stage(&e.wire);
    ZL_EQ(read(e.peer, in, sizeof in), -1);
    ZL_REQUIRE(e.wire.stage.len > 0);
    zl_h2_flush_all(&e.t);
    ZL_EQ(read(e.peer, in, sizeof in), NGHTTP2_CLIENT_MAGIC_LEN + 9);
    ZL_EQ(memcmp(in, NGHTTP2_CLIENT_MAGIC, NGHTTP2_CLIENT_MAGIC_LEN), 0);
    ZL_EQ(flush_count, 1);
    ZL_EQ(e.wire.stage.len, 0);
    zl_h2_flush_all(&e.t); /* nothing is left to flush */
    ZL_EQ(flush_count, 1);
    close_session(&e);
}

ZL_TEST(a_full_kernel_buffer_stops_the_session_and_not_its_memory) {
    static struct session e;
    open_session(&e);
    int pings = 0;
    for (; pings < 100000 && zl_h2_wire_can_encode_now(&e.wire); pings++)
        ZL_EQ(nghttp2_submit_ping(e.wire.session, NGHTTP2_FLAG_NONE, NULL), 0);
    ZL_REQUIRE(pings < 100000);
    ZL_REQUIRE(zl_conn_has_unsent(&e.conn));
    ZL_REQUIRE(e.wire.stage.len + e.conn.out.len < 2 * ZL_H2_STAGE_BYTES);
    close_session(&e);
}

ZL_TEST(data_waits_when_the_stage_is_full_but_a_big_frame_goes_alone) {
    static struct session e;
    static const uint8_t HEAD[9] = {0};
    int result = 1;
    open_session(&e);
    ZL_REQUIRE(zl_h2_wire_reserve_data(&e.wire, HEAD, 2 * ZL_H2_STAGE_BYTES, SIZE_MAX, &result) != NULL);
    ZL_EQ(result, 0);
    ZL_EQ(e.wire.stage.len, 9 + 2 * ZL_H2_STAGE_BYTES);
    ZL_REQUIRE(zl_h2_wire_reserve_data(&e.wire, HEAD, 1, 1, &result) == NULL);
    ZL_EQ(result, NGHTTP2_ERR_WOULDBLOCK);
    close_session(&e);
}

ZL_TEST(bytes_that_are_no_http_2_break_the_wire) {
    static struct session e;
    open_session(&e);
    ZL_REQUIRE(zl_h2_wire_receive(&e.wire, (const uint8_t *)"\0\0\0\4\0\0\0\0\0", 9));
    ZL_REQUIRE(!e.wire.is_broken);
    /* nghttp2 responds to a frame that it can parse but not accept with GOAWAY, and then wants neither to read nor to
     * write. */
    ZL_REQUIRE(zl_h2_wire_receive(&e.wire, (const uint8_t *)"HTTP/1.1 400 Bad Request\r\n\r\n", 28));
    zl_h2_flush_all(&e.t);
    ZL_REQUIRE(e.wire.is_broken ||
               (nghttp2_session_want_read(e.wire.session) == 0 && nghttp2_session_want_write(e.wire.session) == 0));
    close_session(&e);
}

ZL_TEST(fields_take_a_block_as_they_grow_and_give_it_back) {
    static struct session e;
    struct zl_h2_fields f = {0};
    struct zl_str text;
    char value[200];
    open_session(&e);
    memset(value, 'v', sizeof value);
    zl_h2_fields_begin(&f, ZL_H2_RESPONSE, 32768);
    ZL_EQ(zl_h2_fields_add(&f, &e.t.blocks, ZL_STR(":status"), ZL_STR("200")), ZL_OK);
    for (int i = 0; i < 100; i++)
        ZL_EQ(zl_h2_fields_add(&f, &e.t.blocks, ZL_STR("x"), zl_str_of(value, sizeof value)), ZL_OK);
    ZL_EQ(zl_h2_fields_finish(&f, &e.t, (struct zl_str){0}, &text), ZL_OK);
    ZL_EQ(text.len, 15 + 100 * (sizeof value + 5) + 2);
    zl_h2_fields_drop(&f, &e.t.blocks);
    ZL_EQ(f.capacity, 0);
    zl_h2_fields_begin(&f, ZL_H2_RESPONSE, 32768);
    zl_test_fail_alloc(1);
    ZL_EQ(zl_h2_fields_add(&f, &e.t.blocks, ZL_STR(":status"), zl_str_of("200", 3)), ZL_OK); /* the block is reused */
    zl_test_fail_alloc(0);
    zl_h2_fields_drop(&f, &e.t.blocks);
    close_session(&e);
}
