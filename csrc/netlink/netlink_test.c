/* SPDX-License-Identifier: Apache-2.0 */
/* Tests with the real kernel, in a new network namespace; and with a fake kernel, for replies that the real one gives
 * rarely. */
#include "netlink/netlink.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/rtnetlink.h>
#include <pthread.h>
#include <sched.h>
#include <stdbool.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#include "base/test.h"
#include "zl/err.h"

#define LO 1u

/* Open a socket in a new network namespace; without root, also in a new user namespace. */
static struct zl_netlink *open_in_new_namespace(void) {
    if (unshare(CLONE_NEWNET) == -1 && unshare(CLONE_NEWUSER | CLONE_NEWNET) == -1)
        zl_test_leave_out("a network namespace needs CAP_SYS_ADMIN or a user namespace");
    struct zl_netlink *n = zl_netlink_open(NETLINK_ROUTE, 5000, -1);
    ZL_REQUIRE(n != NULL);
    struct zl_net_entry up = {.kind = ZL_NET_LINK, .link = LO, .flags = IFF_UP};
    ZL_EQ(zl_netlink_apply(n, &up, 1), 0);
    return n;
}

static struct zl_net_entry route_to(uint32_t number) {
    return (struct zl_net_entry){.kind = ZL_NET_ROUTE,
                                 .family = AF_INET,
                                 .prefix_bits = 32,
                                 .table = RT_TABLE_MAIN,
                                 .protocol = 99,
                                 .scope = RT_SCOPE_LINK,
                                 .type = RTN_UNICAST,
                                 .link = LO,
                                 .address = {10, (uint8_t)(number >> 16), (uint8_t)(number >> 8), (uint8_t)number}};
}

ZL_TEST(a_batch_of_many_pieces_is_carried_out_and_listed) {
    enum { COUNT = 5000 };
    static struct zl_net_entry routes[COUNT];
    struct zl_netlink *n = open_in_new_namespace();
    for (uint32_t i = 0; i < COUNT; i++)
        routes[i] = route_to(i);
    ZL_EQ(zl_netlink_apply(n, routes, COUNT), 0);
    struct zl_net_entry like = {.kind = ZL_NET_ROUTE, .family = AF_INET, .protocol = 99};
    ZL_EQ(zl_netlink_list(n, &like), COUNT);
    size_t len;
    const struct zl_net_entry *found = (const void *)zl_netlink_get_results(n, &len);
    ZL_EQ(len, COUNT * sizeof *found);
    ZL_EQ(memcmp(&found[COUNT - 1], &routes[COUNT - 1], sizeof *found), 0);
    like.protocol = 98;
    ZL_EQ(zl_netlink_list(n, &like), 0);
    zl_netlink_close(n);
}

ZL_TEST(refused_operations_are_reported_and_do_not_stop_others) {
    enum { COUNT = 4000, MISSING = 1234, LAST = COUNT - 1 };
    static struct zl_net_entry routes[COUNT];
    struct zl_netlink *n = open_in_new_namespace();
    for (uint32_t i = 0; i < COUNT; i++)
        routes[i] = route_to(i);
    routes[0].link = routes[MISSING].link = routes[LAST].link = 77;
    ZL_EQ(zl_netlink_apply(n, routes, COUNT), 3);
    const struct zl_net_fault *faults = zl_netlink_faults(n);
    ZL_EQ(faults[0].at, 0);
    ZL_EQ(faults[1].at, MISSING);
    ZL_EQ(faults[2].at, LAST);
    ZL_EQ(faults[1].error, ENODEV);
    struct zl_net_entry like = {.kind = ZL_NET_ROUTE, .family = AF_INET, .protocol = 99};
    ZL_EQ(zl_netlink_list(n, &like), COUNT - 3);
    for (uint32_t i = 0; i < COUNT; i++)
        routes[i].is_delete = 1, routes[i].link = LO;
    ZL_EQ(zl_netlink_apply(n, routes, COUNT), 3);
    ZL_EQ(zl_netlink_faults(n)[0].error, ESRCH);
    zl_netlink_close(n);
}

ZL_TEST(nothing_of_a_batch_with_an_invalid_entry_is_sent) {
    struct zl_netlink *n = open_in_new_namespace();
    struct zl_net_entry two[2] = {route_to(1), {0}}, like = {.kind = ZL_NET_ROUTE, .family = AF_INET, .protocol = 99};
    ZL_EQ(zl_netlink_apply(n, two, 2), ZL_EINVAL);
    ZL_EQ(zl_netlink_list(n, &like), 0);
    ZL_EQ(zl_netlink_apply(n, two, 0), 0);
    zl_netlink_close(n);
}

ZL_TEST(a_pair_reaches_into_another_namespace) {
    struct zl_netlink *n = open_in_new_namespace();
    int here = open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC);
    struct zl_netlink *there = NULL;
    ZL_EQ(unshare(CLONE_NEWNET), 0);
    int fd = open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC);
    ZL_EQ(setns(here, CLONE_NEWNET), 0);
    ZL_REQUIRE((there = zl_netlink_open(NETLINK_ROUTE, 5000, fd)) != NULL);
    struct zl_net_entry pair = {.kind = ZL_NET_PAIR,
                                .namespace_fd = fd,
                                .mtu = 1400,
                                .mac = {2, [5] = 1},
                                .peer_mac = {2, [5] = 2},
                                .name = "zlt-outside",
                                .peer_name = "eth0"};
    ZL_EQ(zl_netlink_apply(n, &pair, 1), 0);
    struct zl_net_entry like = {.kind = ZL_NET_LINK, .name = "eth0"};
    ZL_EQ(zl_netlink_list(n, &like), 0);
    ZL_EQ(zl_netlink_list(there, &like), 1);
    size_t len;
    const struct zl_net_entry *found = (const void *)zl_netlink_get_results(there, &len);
    ZL_EQ(found->mtu, 1400);
    ZL_EQ(memcmp(found->mac, pair.peer_mac, 6), 0);
    close(fd);
    close(here);
    zl_netlink_close(there);
    zl_netlink_close(n);
}

/* -- replies that the real kernel gives rarely -- */

struct fake {
    struct zl_netlink *n;
    pthread_t thread;
    int kernel;      /* the fake kernel's end of the socket pair */
    int interrupted; /* how many lists, from the first one on, change while they are read */
    int requests;    /* number of requests that were received */
    int32_t done;    /* the negative errno at the end of each list */
    bool is_silent;
};

static void send_reply(struct fake *f, const struct nlmsghdr *request, uint16_t type, uint16_t flags) {
    struct {
        struct nlmsghdr head;
        struct rtmsg body; /* large enough for an NLMSG_ERROR's errno, too */
    } message = {.head = {sizeof message, type, flags, request->nlmsg_seq, 0}, .body = {.rtm_family = AF_INET}};
    if (type == NLMSG_ERROR || type == NLMSG_DONE)
        memset(&message.body, 0, sizeof message.body);
    if (type == NLMSG_DONE)
        memcpy(&message.body, &f->done, sizeof f->done);
    ZL_EQ(send(f->kernel, &message, sizeof message, 0), sizeof message);
}

static void *fake_run(void *context) {
    struct fake *f = context;
    uint8_t in[4096];
    while (recv(f->kernel, in, sizeof in, 0) > 0) {
        struct nlmsghdr request;
        memcpy(&request, in, sizeof request);
        f->requests++;
        if (f->is_silent)
            continue;
        uint16_t flags = f->requests <= f->interrupted ? NLM_F_DUMP_INTR : 0;
        send_reply(f, &(struct nlmsghdr){.nlmsg_seq = request.nlmsg_seq - 1}, RTM_NEWROUTE,
                   0); /* a late reply to an earlier request */
        send_reply(f, &request, RTM_NEWROUTE, flags);
        send_reply(f, &request, NLMSG_DONE, 0);
    }
    return NULL;
}

static void fake_begin(struct fake *f, suseconds_t timeout_us) {
    int ends[2];
    struct timeval timeout = {.tv_sec = timeout_us / 1000000, .tv_usec = timeout_us % 1000000};
    ZL_EQ(socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends), 0);
    ZL_EQ(setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout), 0);
    f->kernel = ends[1];
    ZL_REQUIRE((f->n = zl_netlink_from_socket(ends[0])) != NULL);
    ZL_EQ(pthread_create(&f->thread, NULL, fake_run, f), 0);
}

static void fake_end(struct fake *f) {
    zl_netlink_close(f->n);
    ZL_EQ(pthread_join(f->thread, NULL), 0);
    close(f->kernel);
}

static const struct zl_net_entry ROUTES = {.kind = ZL_NET_ROUTE, .family = AF_INET};

ZL_TEST(a_list_that_changed_meanwhile_is_read_again) {
    struct fake f = {.interrupted = 2};
    fake_begin(&f, 20000000);
    ZL_EQ(zl_netlink_list(f.n, &ROUTES), 1);
    fake_end(&f);
    ZL_EQ(f.requests, 3);
}

ZL_TEST(reading_a_list_that_keeps_changing_fails) {
    struct fake f = {.interrupted = 1000};
    fake_begin(&f, 20000000);
    ZL_EQ(zl_netlink_list(f.n, &ROUTES), ZL_EAGAIN);
    fake_end(&f);
    ZL_EQ(f.requests, 5);
}

ZL_TEST(a_list_that_the_kernel_could_not_finish_is_an_error) {
    struct fake f = {.done = -ENOMEM};
    fake_begin(&f, 20000000);
    ZL_EQ(zl_netlink_list(f.n, &ROUTES), ZL_EIO);
    ZL_EQ(errno, ENOMEM);
    ZL_EQ(zl_netlink_faults(f.n)[0].error, ENOMEM);
    fake_end(&f);
    ZL_EQ(f.requests, 1);
}

ZL_TEST(a_missing_reply_ends_with_the_timeout) {
    struct fake f = {.is_silent = true};
    struct zl_net_entry route = route_to(1);
    fake_begin(&f, 1000);
    ZL_EQ(zl_netlink_apply(f.n, &route, 1), ZL_EIO);
    ZL_EQ(errno, EAGAIN);
    ZL_EQ(zl_netlink_list(f.n, &ROUTES), ZL_EIO);
    ZL_EQ(errno, EAGAIN);
    fake_end(&f);
}

ZL_TEST(every_allocation_may_fail) {
    struct zl_netlink *n = open_in_new_namespace();
    struct zl_net_entry routes[2] = {route_to(1), route_to(2)};
    routes[1].link = 77; /* refused, so that there is a failure to store */
    for (uint64_t nth = 1; nth <= 2; nth++) {
        zl_test_fail_alloc(nth);
        ZL_EQ(zl_netlink_apply(n, routes, 2), ZL_ENOMEM);
    }
    zl_test_fail_alloc(1);
    ZL_EQ(zl_netlink_list(n, &ROUTES), ZL_ENOMEM);
    zl_test_fail_alloc(0);
    ZL_EQ(zl_netlink_apply(n, routes, 2), 1);
    zl_test_fail_alloc(1);
    ZL_EQ(zl_netlink_open(NETLINK_ROUTE, 5000, -1), NULL);
    zl_netlink_close(n);
}
