/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the loop, its free lists, and passing descriptors. */
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/test.h"
#include "loop/epoll.h"
#include "loop/fdpass.h"
#include "loop/slab.h"
#include "loop/socket.h"
#include "zl/err.h"

struct counted {
    struct zl_watch watch;
    struct zl_retired retired;
    struct counted *closes; /* another watch, which the event of this watch closes */
    int events, releases;
};

static void on_timer(struct zl_loop *loop, struct zl_timer *timer) {
    (void)timer;
    ++*(int *)loop->owner;
}

static void on_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct counted *c = ZL_CONTAINER_OF(watch, struct counted, watch);
    (void)loop, (void)events;
    c->events++;
    if (c->closes != NULL)
        zl_loop_close(&c->closes->watch);
}

static void add_ready(struct zl_loop *loop, struct counted *c) {
    *c = (struct counted){.watch.fd = -1};
    ZL_EQ(zl_loop_add(loop, &c->watch, eventfd(1, EFD_CLOEXEC | EFD_NONBLOCK), ZL_LOOP_EDGE, on_event), ZL_OK);
}

ZL_TEST(an_edge_is_reported_once) {
    struct zl_loop loop;
    struct counted c;
    ZL_EQ(zl_loop_init(&loop, NULL, on_timer), ZL_OK);
    add_ready(&loop, &c);
    zl_loop_turn(&loop, 0);
    zl_loop_turn(&loop, 0);
    ZL_EQ(c.events, 1);
    zl_loop_close(&c.watch);
    zl_loop_close(&c.watch);
    zl_loop_fini(&loop);
}

ZL_TEST(an_event_of_a_watch_closed_in_the_same_turn_is_dropped) {
    struct zl_loop loop;
    struct counted one, other;
    ZL_EQ(zl_loop_init(&loop, NULL, on_timer), ZL_OK);
    add_ready(&loop, &one);
    add_ready(&loop, &other);
    one.closes = &other;
    other.closes = &one;
    zl_loop_turn(&loop, 0);
    ZL_EQ(one.events + other.events, 1);
    ZL_EQ(loop.stale_events, 1);
    zl_loop_close(&one.watch);
    zl_loop_close(&other.watch);
    zl_loop_fini(&loop);
}

static void count_release(struct zl_loop *loop, struct zl_retired *retired) {
    (void)loop;
    ZL_CONTAINER_OF(retired, struct counted, retired)->releases++;
}

ZL_TEST(retired_objects_are_released_at_the_end_of_the_turn) {
    struct zl_loop loop;
    struct counted c = {0};
    ZL_EQ(zl_loop_init(&loop, NULL, on_timer), ZL_OK);
    zl_loop_retire(&loop, &c.retired, count_release);
    ZL_EQ(c.releases, 0);
    zl_loop_turn(&loop, 0);
    ZL_EQ(c.releases, 1);
    zl_loop_fini(&loop);
}

ZL_TEST(the_loop_wakes_for_a_timer) {
    struct zl_loop loop;
    struct zl_timer timer;
    int fired = 0;
    ZL_EQ(zl_loop_init(&loop, &fired, on_timer), ZL_OK);
    zl_timer_init(&timer);
    uint64_t start = loop.now_ns;
    zl_timer_set(&loop.wheel, &timer, start + 30 * ZL_NS_PER_MS);
    while (fired == 0)
        zl_loop_turn(&loop, ZL_TIMER_NEVER);
    ZL_REQUIRE(zl_clock_now_ns() - start >= 30 * ZL_NS_PER_MS);
    zl_loop_fini(&loop);
}

ZL_TEST(a_forgotten_descriptor_stays_open_and_silent) {
    struct zl_loop loop;
    struct counted c = {.watch.fd = -1};
    int fd = eventfd(1, EFD_CLOEXEC | EFD_NONBLOCK);
    ZL_EQ(zl_loop_init(&loop, NULL, on_timer), ZL_OK);
    ZL_EQ(zl_loop_watch(&loop, &c.watch, fd, ZL_LOOP_LEVEL, on_event), ZL_OK);
    zl_loop_turn(&loop, 0);
    zl_loop_unwatch(&loop, &c.watch);
    zl_loop_turn(&loop, 0);
    ZL_EQ(c.events, 1);
    ZL_EQ(close(fd), 0);
    zl_loop_fini(&loop);
}

struct gathers {
    struct zl_watch watch;
    int calls, pauses; /* pauses: how many more pauses the callback requests */
};

static void on_gathered(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct gathers *g = ZL_CONTAINER_OF(watch, struct gathers, watch);
    (void)events;
    g->calls++;
    if (g->pauses-- > 0)
        zl_loop_coalesce(loop, watch, ZL_NS_PER_MS / 2);
}

ZL_TEST(a_paused_watch_is_called_after_its_pause_and_delays_no_other) {
    struct zl_loop loop;
    struct counted other;
    struct gathers g = {.watch.fd = -1, .pauses = 2};
    int fd = eventfd(1, EFD_CLOEXEC | EFD_NONBLOCK);
    ZL_EQ(zl_loop_init(&loop, NULL, on_timer), ZL_OK);
    ZL_EQ(zl_loop_watch(&loop, &g.watch, fd, ZL_LOOP_LEVEL, on_gathered), ZL_OK);
    zl_loop_turn(&loop, ZL_TIMER_NEVER);
    ZL_EQ(g.calls, 1);
    uint64_t start = loop.now_ns;
    add_ready(&loop, &other);
    zl_loop_turn(&loop, 0); /* the pause is not over, although the descriptor is readable */
    ZL_EQ(other.events, 1);
    while (g.calls < 2)
        zl_loop_turn(&loop, ZL_TIMER_NEVER);
    ZL_REQUIRE(loop.now_ns - start >= ZL_NS_PER_MS / 2);
    while (g.calls < 3) /* the callback runs whether the descriptor is readable or not */
        zl_loop_turn(&loop, ZL_TIMER_NEVER);
    ZL_REQUIRE(loop.coalescing == NULL);
    zl_loop_turn(&loop, 0);
    ZL_EQ(g.calls, 4); /* the watch is back in epoll, like any other */
    zl_loop_unwatch(&loop, &g.watch);
    zl_loop_close(&other.watch);
    close(fd);
    zl_loop_fini(&loop);
}

ZL_TEST(a_descriptor_that_cannot_be_watched_is_an_error) {
    struct zl_loop loop;
    struct counted c = {.watch.fd = -1};
    ZL_EQ(zl_loop_init(&loop, NULL, on_timer), ZL_OK);
    ZL_EQ(zl_loop_watch(&loop, &c.watch, -1, ZL_LOOP_LEVEL, on_event), ZL_EIO);
    ZL_EQ(c.watch.fd, -1);
    zl_loop_fini(&loop);
}

ZL_TEST(a_slab_reuses_memory_without_changing_it) {
    struct zl_slab slab;
    zl_slab_init(&slab, 100);
    uint8_t *first = zl_slab_alloc(&slab);
    ZL_EQ(first[0] | first[99], 0); /* new memory is zero */
    memset(first, 7, 100);
    zl_slab_free(&slab, first);
    uint8_t *again = zl_slab_alloc(&slab);
    ZL_EQ((uintptr_t)again, (uintptr_t)first);
    for (int i = 0; i < 100; i++)
        ZL_EQ(again[i], 7);
    zl_slab_free(&slab, again);
    zl_slab_fini(&slab);
}

ZL_TEST(a_slabs_items_do_not_overlap_and_a_failed_allocation_is_reported) {
    enum { COUNT = 2000 };
    struct zl_slab slab;
    uint64_t *items[COUNT];
    zl_slab_init(&slab, 40);
    for (uint64_t i = 0; i < COUNT; i++) {
        items[i] = zl_slab_alloc(&slab);
        for (int word = 0; word < 5; word++)
            items[i][word] = i;
    }
    for (uint64_t i = 0; i < COUNT; i++)
        for (int word = 0; word < 5; word++)
            ZL_EQ(items[i][word], i);
    ZL_EQ(slab.in_use, COUNT);
    while (slab.free != NULL)
        zl_slab_alloc(&slab);
    zl_test_fail_alloc(1);
    ZL_EQ((uintptr_t)zl_slab_alloc(&slab), 0);
    zl_slab_fini(&slab);
}

ZL_TEST(blocks_have_fixed_sizes_up_to_a_largest_one) {
    struct zl_blocks blocks = {0};
    static const size_t WANTED[] = {1, 2048, 2049, 8192, 60000, 200000, ZL_BLOCK_MAX_BYTES};
    static const size_t GIVEN[] = {2048, 2048, 8192, 8192, 65536, ZL_BLOCK_MAX_BYTES, ZL_BLOCK_MAX_BYTES};
    for (size_t i = 0; i < sizeof WANTED / sizeof WANTED[0]; i++) {
        size_t capacity = 0;
        uint8_t *block = zl_block_alloc(&blocks, WANTED[i], &capacity);
        ZL_EQ(capacity, GIVEN[i]);
        memset(block, 1, capacity);
        zl_block_free(&blocks, block, capacity);
    }
    size_t capacity;
    ZL_EQ((uintptr_t)zl_block_alloc(&blocks, ZL_BLOCK_MAX_BYTES + 1, &capacity), 0);
    zl_block_free(&blocks, NULL, 0);
    for (int i = 0; i < 100; i++) { /* more items than the list keeps: the rest is freed */
        uint8_t *many[20];
        for (int j = 0; j < 20; j++)
            many[j] = zl_block_alloc(&blocks, 65536, &capacity);
        for (int j = 0; j < 20; j++)
            zl_block_free(&blocks, many[j], capacity);
    }
    ZL_EQ(blocks.free_count[3], 16);
    zl_blocks_fini(&blocks);
}

ZL_TEST(descriptors_arrive_with_their_packet_and_work) {
    int pair[2], fds[ZL_FDPASS_MAX], got[ZL_FDPASS_MAX];
    size_t count;
    char text[8];
    ZL_EQ(socketpair(AF_UNIX, SOCK_SEQPACKET, 0, pair), 0);
    for (int i = 0; i < ZL_FDPASS_MAX; i++)
        fds[i] = eventfd((unsigned)i + 1, EFD_NONBLOCK);
    ZL_EQ(zl_fdpass_send(pair[0], "hello", 5, fds, ZL_FDPASS_MAX), 0);
    ZL_EQ(zl_fdpass_send(pair[0], "more", 4, NULL, 0), 0);
    ZL_EQ(zl_fdpass_recv(pair[1], text, sizeof text, got, &count), 5);
    ZL_EQ(count, ZL_FDPASS_MAX);
    for (int i = 0; i < ZL_FDPASS_MAX; i++) {
        uint64_t value;
        ZL_EQ(read(got[i], &value, sizeof value), 8);
        ZL_EQ(value, i + 1);
        close(got[i]);
        close(fds[i]);
    }
    ZL_EQ(zl_fdpass_recv(pair[1], text, sizeof text, got, &count), 4);
    ZL_EQ(count, 0);
    close(pair[0]);
    ZL_EQ(zl_fdpass_recv(pair[1], text, sizeof text, got, &count), 0);
    close(pair[1]);
}

ZL_TEST(a_packet_that_does_not_fit_is_refused_and_its_descriptors_closed) {
    int pair[2], got[ZL_FDPASS_MAX];
    size_t count;
    char text[4];
    ZL_EQ(socketpair(AF_UNIX, SOCK_SEQPACKET, 0, pair), 0);
    int fd = eventfd(0, 0), next = dup(fd);
    close(next);
    ZL_EQ(zl_fdpass_send(pair[0], "too long", 8, &fd, 1), 0);
    ZL_EQ(zl_fdpass_recv(pair[1], text, sizeof text, got, &count), -1);
    ZL_EQ(errno, EMSGSIZE);
    ZL_EQ(count, 0);
    ZL_EQ(dup(fd), next); /* the descriptor's number is free, as before */
    close(next);
    close(fd);
    close(pair[0]);
    close(pair[1]);
}

ZL_TEST(addresses_are_the_same_after_conversion_to_the_kernels_form_and_back) {
    struct zl_address four = {.ip = {192, 0, 2, 7}, .port = 8080, .family = 4},
                      six = {.ip = {0xfd, 1}, .port = 80, .family = 6};
    struct sockaddr_storage name;
    struct zl_address found;
    char text[ZL_ADDRESS_TEXT_BYTES];
    zl_address_to_kernel(&four, &name);
    ZL_REQUIRE(zl_address_from_kernel(&name, &found) && zl_address_eq(&found, &four));
    zl_address_to_kernel(&six, &name);
    ZL_REQUIRE(zl_address_from_kernel(&name, &found) && zl_address_eq(&found, &six));
    ZL_REQUIRE(!zl_address_eq(&four, &six));
    struct zl_address mapped = {
        .ip = {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 192, 0, 2, 7}, .port = 8080, .family = 6};
    zl_address_to_kernel(&mapped, &name);
    ZL_REQUIRE(zl_address_from_kernel(&name, &found) && zl_address_eq(&found, &four));
    ZL_EQ_STR(zl_str_of(text, zl_address_text(&four, text)), "192.0.2.7");
    ZL_EQ_STR(zl_str_of(text, zl_address_text(&six, text)), "fd01::");
    name.ss_family = AF_UNIX;
    ZL_REQUIRE(!zl_address_from_kernel(&name, &found));
}

ZL_TEST(the_text_of_an_address_is_that_of_inet_ntop) {
    for (uint32_t i = 0; i < 1u << 16; i++) { /* each group is 0, or has 1 to 4 digits; i determines which */
        struct zl_address address = {.family = 6};
        char text[ZL_ADDRESS_TEXT_BYTES], expected[INET6_ADDRSTRLEN];
        for (uint32_t group = 0; group < 8; group++) {
            uint32_t value = (i >> group & 1) == 0 ? 0 : (i >> 8) == 255 ? 0xffff : (i >> 8) * 257 >> (group & 3) * 4;
            address.ip[2 * group] = (uint8_t)(value >> 8);
            address.ip[2 * group + 1] = (uint8_t)value;
        }
        inet_ntop(AF_INET6, address.ip, expected, sizeof expected);
        ZL_EQ_BYTES(zl_str_of(text, zl_address_text(&address, text)), zl_str_of(expected, strlen(expected)));
        address.family = 4;
        inet_ntop(AF_INET, address.ip, expected, sizeof expected);
        ZL_EQ_BYTES(zl_str_of(text, zl_address_text(&address, text)), zl_str_of(expected, strlen(expected)));
    }
}

ZL_TEST(a_shared_port_that_is_in_use_is_reported) {
    struct zl_address address = {.ip = {127, 0, 0, 1}, .family = 4};
    struct sockaddr_storage name;
    socklen_t name_bytes = sizeof name;
    struct zl_address any_port = address;
    int first = zl_socket_listen(&any_port, false, false, 8); /* port 0: the kernel chooses one */
    ZL_EQ(getsockname(first, (struct sockaddr *)&name, &name_bytes), 0);
    ZL_REQUIRE(zl_address_from_kernel(&name, &address));
    ZL_EQ(zl_socket_listen(&address, false, true, 8), -1);
    ZL_EQ(errno, EADDRINUSE);
    int second = zl_socket_listen(&address, false, false, 8);
    ZL_REQUIRE(second >= 0);
    close(first);
    close(second);
}

/* Return the name of the socket's congestion control, and close the socket. */
static struct zl_str congestion_of(int fd, char name[16]) {
    socklen_t name_bytes = 16;
    ZL_EQ(getsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, name, &name_bytes), 0);
    close(fd);
    return zl_str_of(name, strnlen(name, 16));
}

ZL_TEST(only_listeners_for_local_clients_avoid_pacing) {
    struct zl_address here = {.ip = {127, 0, 0, 1}, .family = 4}, everywhere = {.family = 4},
                      virtual = {.ip = {192, 0, 2, 7}, .family = 4};
    char name[16], usual[16] = "";
    ZL_REQUIRE(!zl_str_eq(congestion_of(zl_socket_listen(&here, false, false, 8), name), ZL_STR("bbr")));
    ZL_REQUIRE(!zl_str_eq(congestion_of(zl_socket_listen(&virtual, true, false, 8), name), ZL_STR("bbr")));
    struct zl_str found = congestion_of(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), usual);
    ZL_EQ_BYTES(congestion_of(zl_socket_listen(&everywhere, false, false, 8), name), found);
}
