/* SPDX-License-Identifier: Apache-2.0 */
/* The table of listening sockets. Searches are linear: there are at most ZL_SNAPSHOT_MAX_LISTENERS groups, and they are
 * searched only when a snapshot arrives. */
#include "proxy/formats/sockets.h"

#include <errno.h>
#include <linux/filter.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "proxy/formats/link.h"
#include "zl/err.h"

#define BACKLOG 4096 /* the kernel limits it to net.core.somaxconn */

void zl_sockets_init(struct zl_sockets *sockets, uint32_t threads) {
    *sockets = (struct zl_sockets){.threads = threads};
}

static void close_group(struct zl_socket_group *group) {
    for (uint32_t i = 0; i < group->count; i++)
        if (group->fds[i] != -1)
            close(group->fds[i]);
    free(group->fds);
    *group = (struct zl_socket_group){0};
}

/* Enlarge the group to `count` sockets. Return ZL_OK or ZL_ENOMEM. */
static int grow_group(struct zl_socket_group *group, uint32_t count) {
    int *fds = realloc(group->fds, count * sizeof *fds);
    if (fds == NULL)
        return ZL_ENOMEM;
    for (uint32_t i = group->count; i < count; i++)
        fds[i] = -1;
    group->fds = fds;
    group->count = count;
    return ZL_OK;
}

void zl_sockets_fini(struct zl_sockets *sockets) {
    zl_sockets_prune(sockets, NULL);
    free(sockets->groups);
    *sockets = (struct zl_sockets){0};
}

uint32_t zl_sockets_find(const struct zl_sockets *sockets, const struct zl_address *address) {
    for (uint32_t i = 0; i < sockets->count; i++)
        if (sockets->groups[i].is_used && zl_address_eq(&sockets->groups[i].address, address))
            return i;
    return ZL_SOCKETS_NONE;
}

static bool is_quic_listener(const struct zl_snapshot_listener *listener) { return listener->kind == ZL_LISTENER_QUIC; }

uint32_t zl_sockets_find_listener(const struct zl_sockets *sockets, const struct zl_snapshot_listener *listener) {
    struct zl_address address = zl_snapshot_listener_address(listener);
    uint32_t index = zl_sockets_find(sockets, &address);
    return index != ZL_SOCKETS_NONE && sockets->groups[index].is_quic == is_quic_listener(listener) ? index
                                                                                                    : ZL_SOCKETS_NONE;
}

/* Return how many sockets a group needs for a worker with this many threads. */
static uint32_t count_for_threads(bool is_quic, uint32_t threads) {
    if (!is_quic)
        return threads;
    return (threads < ZL_SOCKETS_QUIC_THREADS_MAX ? threads : ZL_SOCKETS_QUIC_THREADS_MAX) * ZL_COUNTERS_LANES;
}

/* Return the index of a new group without sockets, or ZL_SOCKETS_NONE if memory is short. */
static uint32_t add_group(struct zl_sockets *sockets, const struct zl_address *address, uint8_t flags) {
    uint32_t index = 0;
    while (index < sockets->count && sockets->groups[index].is_used)
        index++;
    if (index == sockets->count) {
        struct zl_socket_group *grown = realloc(sockets->groups, (index + 16) * sizeof *grown);
        if (grown == NULL)
            return ZL_SOCKETS_NONE;
        for (uint32_t i = index; i < index + 16; i++)
            grown[i] = (struct zl_socket_group){0};
        sockets->groups = grown;
        sockets->count = index + 16;
    }
    struct zl_socket_group *group = &sockets->groups[index];
    *group = (struct zl_socket_group){.is_quic = (flags & ZL_LINK_QUIC) != 0};
    if (grow_group(group, count_for_threads(group->is_quic, sockets->threads)) != ZL_OK)
        return ZL_SOCKETS_NONE;
    group->address = *address;
    group->is_used = true;
    group->is_freebind = (flags & ZL_LINK_FREEBIND) != 0;
    return index;
}

int zl_sockets_adopt(struct zl_sockets *sockets, const struct zl_address *address, uint8_t flags, uint32_t index,
                     int fd) {
    uint32_t found = zl_sockets_find(sockets, address);
    int error = index < ZL_SOCKETS_PER_GROUP_MAX ? ZL_OK : ZL_EINVAL;
    if (error == ZL_OK && found == ZL_SOCKETS_NONE && (found = add_group(sockets, address, flags)) == ZL_SOCKETS_NONE)
        error = ZL_ENOMEM;
    if (error == ZL_OK && index >= sockets->groups[found].count)
        error = grow_group(&sockets->groups[found], index + 1);
    if (error != ZL_OK) {
        close(fd);
        return error;
    }
    int *place = &sockets->groups[found].fds[index];
    if (*place != -1)
        close(*place);
    *place = fd;
    return ZL_OK;
}

/* Return whether this process already listens on the port, at any address. Then the probe of zl_socket_listen, which
 * checks whether another process has the port, would find our own socket and fail. Example: the virtual address of a
 * service beside 0.0.0.0. */
static bool holds_port(const struct zl_sockets *sockets, const struct zl_address *address) {
    for (uint32_t i = 0; i < sockets->count; i++) {
        const struct zl_socket_group *group = &sockets->groups[i];
        if (group->is_used && group->address.family == address->family && group->address.port == address->port &&
            group->address.is_udp == address->is_udp)
            return true;
    }
    return false;
}

int zl_sockets_bind(struct zl_sockets *sockets, const struct zl_address *address, uint8_t flags) {
    if (zl_sockets_find(sockets, address) != ZL_SOCKETS_NONE)
        return EADDRINUSE; /* by a group of the other kind of UDP, until the next zl_sockets_prune */
    bool is_probed = !holds_port(sockets, address);
    uint32_t index = add_group(sockets, address, flags);
    if (index == ZL_SOCKETS_NONE)
        return ENOMEM;
    struct zl_socket_group *group = &sockets->groups[index];
    for (uint32_t i = 0; i < group->count; i++) {
        group->fds[i] = zl_socket_listen(address, group->is_freebind, is_probed && i == 0, BACKLOG);
        if (group->fds[i] == -1) {
            int error = errno;
            close_group(group);
            return error;
        }
    }
    return 0;
}

/* Only a change reaches the kernel: without the module, each request for BBR would run modprobe(8). */
void zl_sockets_choose_congestion(struct zl_sockets *sockets, uint32_t index, enum zl_congestion congestion) {
    struct zl_socket_group *group = &sockets->groups[index];
    if (group->address.is_udp || group->is_freebind || group->congestion == congestion)
        return;
    group->congestion = (uint8_t)congestion;
    if (congestion == ZL_CONGESTION_BBR_LATER)
        zl_socket_load_bbr(&group->address);
    for (uint32_t i = 0; i < group->count; i++)
        zl_socket_choose_congestion(group->fds[i], &group->address, congestion == ZL_CONGESTION_BBR);
}

/* Attach a filter so that the kernel distributes connections over the group's first `threads` sockets only, by a hash
 * of the client's address and port: a flow stays at its socket. The offsets are those of an IPv4 header without options
 * and of an IPv6 header; other headers give another hash, which is also valid. A golden-ratio hash is used because a
 * client's ports are often consecutive. */
static int limit_to_threads(const struct zl_socket_group *group, uint32_t threads) {
    if (group->is_quic)
        return 0; /* has the filter of zl_sockets_steer */
    if (threads >= group->count) {
        int none = 0; /* setsockopt requires an int but ignores its value */
        if (setsockopt(group->fds[0], SOL_SOCKET, SO_DETACH_REUSEPORT_BPF, &none, sizeof none) == -1 && errno != ENOENT)
            return errno;
        return 0;
    }
    const uint32_t ip = (uint32_t)SKF_NET_OFF + (group->address.family == 4 ? 12 : 20);
    const uint32_t port = (uint32_t)SKF_NET_OFF + (group->address.family == 4 ? 20 : 40);
    struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, ip),           BPF_STMT(BPF_MISC | BPF_TAX, 0),
        BPF_STMT(BPF_LD | BPF_H | BPF_ABS, port),         BPF_STMT(BPF_ALU | BPF_ADD | BPF_X, 0),
        BPF_STMT(BPF_ALU | BPF_MUL | BPF_K, 2654435769u), BPF_STMT(BPF_ALU | BPF_RSH | BPF_K, 12),
        BPF_STMT(BPF_ALU | BPF_MOD | BPF_K, threads),     BPF_STMT(BPF_RET | BPF_A, 0),
    };
    struct sock_fprog program = {.len = sizeof code / sizeof *code, .filter = code};
    if (setsockopt(group->fds[0], SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, &program, sizeof program) == -1)
        return errno;
    return 0;
}

static int widen_group(struct zl_socket_group *group, uint32_t used, uint32_t threads) {
    /* Attach the filter first, as if the group were already larger: the new sockets must not get connections yet. */
    struct zl_socket_group wider = *group;
    wider.count = threads;
    int error = limit_to_threads(&wider, used);
    if (error != 0)
        return error;
    while (group->count < count_for_threads(group->is_quic, threads)) {
        int fd = zl_socket_listen(&group->address, group->is_freebind, false, BACKLOG);
        if (fd == -1)
            return errno;
        if (grow_group(group, group->count + 1) != ZL_OK) {
            close(fd);
            return ENOMEM;
        }
        if (group->congestion == ZL_CONGESTION_BBR)
            zl_socket_choose_congestion(fd, &group->address, true);
        group->fds[group->count - 1] = fd;
    }
    return 0;
}

int zl_sockets_bind_for_threads(struct zl_sockets *sockets, uint32_t threads) {
    int error = 0;
    for (uint32_t i = 0; i < sockets->count && error == 0; i++)
        if (sockets->groups[i].is_used &&
            sockets->groups[i].count < count_for_threads(sockets->groups[i].is_quic, threads))
            error = widen_group(&sockets->groups[i], sockets->threads, threads);
    return error;
}

int zl_sockets_set_active(struct zl_sockets *sockets, uint32_t threads) {
    int error = 0;
    sockets->threads = threads;
    for (uint32_t i = 0; i < sockets->count; i++) {
        int failed = sockets->groups[i].is_used ? limit_to_threads(&sockets->groups[i], threads) : 0;
        error = error == 0 ? failed : error;
    }
    return error;
}

/* The filter reads the UDP payload (RFC 8999 §5). A packet with one of our IDs goes to the socket that the ID names, if
 * that lane has a worker. All others go to a thread of the serving worker, by four bytes of their ID. */
static int steer_group(const struct zl_socket_group *group, struct zl_steering steering) {
    static_assert(ZL_COUNTERS_LANES == 8, "a lane is three bits of an index, and a bit of `live_lanes`");
    uint32_t slots = group->count / ZL_COUNTERS_LANES;
    struct sock_filter code[] = {
        /*  0 */ BPF_STMT(BPF_LD | BPF_B | BPF_ABS, 0),
        /*  1 */ BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, 0x80, 2, 0), /* a long header: to 4 */
        /*  2 */ BPF_STMT(BPF_LD | BPF_B | BPF_ABS, 1),
        /*  3 */ BPF_STMT(BPF_JMP | BPF_JA, 3), /* to 7 */
        /*  4 */ BPF_STMT(BPF_LD | BPF_B | BPF_ABS, 5),
        /*  5 */ BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, ZL_SOCKETS_QUIC_ID_BYTES, 0, 10), /* the client's ID: to 16 */
        /*  6 */ BPF_STMT(BPF_LD | BPF_B | BPF_ABS, 6),
        /*  7 */ BPF_STMT(BPF_ST, 0),
        /*  8 */ BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, group->count, 7, 0), /* no such socket: to 16 */
        /*  9 */ BPF_STMT(BPF_ALU | BPF_AND | BPF_K, ZL_COUNTERS_LANES - 1),
        /* 10 */ BPF_STMT(BPF_MISC | BPF_TAX, 0),
        /* 11 */ BPF_STMT(BPF_LD | BPF_IMM, steering.live_lanes),
        /* 12 */ BPF_STMT(BPF_ALU | BPF_RSH | BPF_X, 0),
        /* 13 */ BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, 1, 0, 2), /* the lane's worker has exited: to 16 */
        /* 14 */ BPF_STMT(BPF_LD | BPF_MEM, 0),
        /* 15 */ BPF_STMT(BPF_RET | BPF_A, 0),
        /* 16 */ BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 6),
        /* 17 */ BPF_STMT(BPF_ALU | BPF_MOD | BPF_K, steering.threads < slots ? steering.threads : slots),
        /* 18 */ BPF_STMT(BPF_ALU | BPF_MUL | BPF_K, ZL_COUNTERS_LANES),
        /* 19 */ BPF_STMT(BPF_ALU | BPF_ADD | BPF_K, steering.serving_lane),
        /* 20 */ BPF_STMT(BPF_RET | BPF_A, 0),
    };
    struct sock_fprog program = {.len = sizeof code / sizeof *code, .filter = code};
    return setsockopt(group->fds[0], SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, &program, sizeof program) == -1 ? errno : 0;
}

int zl_sockets_steer(struct zl_sockets *sockets, struct zl_steering steering) {
    int error = 0;
    for (uint32_t i = 0; i < sockets->count; i++) {
        struct zl_socket_group *group = &sockets->groups[i];
        if (!group->is_used || !group->is_quic || memcmp(&group->steering, &steering, sizeof steering) == 0)
            continue;
        int failed = steer_group(group, steering);
        if (failed == 0)
            group->steering = steering;
        error = error == 0 ? failed : error;
    }
    return error;
}

uint32_t zl_sockets_max_per_group(const struct zl_sockets *sockets) {
    uint32_t width = sockets->threads;
    for (uint32_t i = 0; i < sockets->count; i++)
        if (sockets->groups[i].is_used && sockets->groups[i].count > width)
            width = sockets->groups[i].count;
    return width;
}

static bool is_listener(const struct zl_snapshot *s, const struct zl_socket_group *group) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_LISTENERS); i++) {
        struct zl_address wanted = zl_snapshot_listener_address(&s->listeners[i]);
        if (zl_address_eq(&wanted, &group->address) && group->is_quic == is_quic_listener(&s->listeners[i]))
            return true;
    }
    return false;
}

void zl_sockets_prune(struct zl_sockets *sockets, const struct zl_snapshot *snapshot) {
    for (uint32_t i = 0; i < sockets->count; i++)
        if (sockets->groups[i].is_used && (snapshot == NULL || !is_listener(snapshot, &sockets->groups[i])))
            close_group(&sockets->groups[i]);
}

void zl_sockets_close(struct zl_sockets *sockets, const struct zl_snapshot *snapshot) {
    for (uint32_t i = 0; i < sockets->count; i++) {
        struct zl_socket_group *group = &sockets->groups[i];
        if (group->is_quic && snapshot != NULL && is_listener(snapshot, group))
            continue;
        for (uint32_t j = 0; j < group->count; j++) {
            if (group->fds[j] != -1)
                close(group->fds[j]);
            group->fds[j] = -1;
        }
    }
}

struct batch {
    struct zl_link_message message;
    int fds[ZL_FDPASS_MAX];
};

static int send_batch(struct batch *batch, int link_fd) {
    if (batch->message.count == 0)
        return 0;
    int result = zl_link_send(link_fd, &batch->message, batch->fds, batch->message.count);
    batch->message.count = 0;
    return result;
}

static int append_group(struct batch *batch, const struct zl_socket_group *group, int link_fd) {
    for (uint32_t i = 0; i < group->count; i++) {
        if (group->fds[i] == -1)
            continue;
        if (batch->message.count == ZL_LINK_LISTENERS_MAX && send_batch(batch, link_fd) == -1)
            return -1;
        batch->message.listeners[batch->message.count] = zl_link_listener_of(&group->address, group->is_freebind, i);
        batch->message.listeners[batch->message.count].flags |= group->is_quic ? ZL_LINK_QUIC : 0;
        batch->fds[batch->message.count++] = group->fds[i];
    }
    return 0;
}

int zl_sockets_send(const struct zl_sockets *sockets, int link_fd) {
    struct batch batch;
    zl_link_init(&batch.message, ZL_LINK_LISTENERS);
    for (uint32_t i = 0; i < sockets->count; i++)
        if (sockets->groups[i].is_used && append_group(&batch, &sockets->groups[i], link_fd) == -1)
            return -1;
    return send_batch(&batch, link_fd);
}

int zl_sockets_send_group(const struct zl_sockets *sockets, uint32_t index, int link_fd) {
    struct batch batch;
    zl_link_init(&batch.message, ZL_LINK_LISTENERS);
    return append_group(&batch, &sockets->groups[index], link_fd) == -1 ? -1 : send_batch(&batch, link_fd);
}

uint32_t zl_sockets_count_groups(const struct zl_sockets *sockets) {
    uint32_t used = 0;
    for (uint32_t i = 0; i < sockets->count; i++)
        used += sockets->groups[i].is_used;
    return used;
}
