/* SPDX-License-Identifier: Apache-2.0 */
/* The listening sockets of a process, supervisor or worker: one group for each address, with one socket per thread
 * (SO_REUSEPORT).
 *
 * A socket is never closed while its address is in use, because the kernel would reset the connections in its accept
 * queue. When the number of threads decreases, the surplus sockets stay open: thread i % threads accepts what is left
 * in the queue of socket i, and a filter in the kernel sends new connections to the first `threads` sockets only
 * (SO_ATTACH_REUSEPORT_CBPF in socket(7)).
 *
 * QUIC connections have no socket of their own, and must stay with their worker while it drains. So a QUIC group has a
 * socket for each thread of each lane, at the index thread * ZL_COUNTERS_LANES + lane. A connection ID that the proxy
 * chooses starts with that index, by which a filter steers the connection's packets. */
#ifndef ZL_PROXY_SOCKETS_H
#define ZL_PROXY_SOCKETS_H

#include "proxy/formats/snapshot.h"
#include "zl/counters.h"

#define ZL_SOCKETS_NONE             UINT32_MAX
#define ZL_SOCKETS_PER_GROUP_MAX    128u
#define ZL_SOCKETS_QUIC_THREADS_MAX (ZL_SOCKETS_PER_GROUP_MAX / ZL_COUNTERS_LANES)
/* A client's first connection ID has at least 8 bytes (RFC 9000 §7.2), so the length shows who chose an ID. */
#define ZL_SOCKETS_QUIC_ID_BYTES 7u

enum zl_congestion {
    ZL_CONGESTION_UNSET,
    ZL_CONGESTION_BBR,
    ZL_CONGESTION_BBR_LATER, /* connections start with the machine's choice, and the worker switches them */
    ZL_CONGESTION_MACHINE,
};

/* Where the packets of a QUIC group go. */
struct zl_steering {
    uint8_t live_lanes; /* a bit for each lane with a worker; packets of other lanes go to the serving one */
    uint8_t serving_lane;
    uint8_t threads; /* of the serving worker; 0: no filter was attached yet */
};

struct zl_socket_group {
    struct zl_address address;
    bool is_used;
    bool is_freebind;
    bool is_quic;
    uint8_t congestion; /* enum zl_congestion: what this process has chosen for the sockets */
    struct zl_steering steering;
    uint32_t count; /* number of sockets, at least zl_sockets.threads, in the order in which they were bound */
    int *fds;       /* -1: no socket; owned */
};

struct zl_sockets {
    uint32_t threads; /* number of sockets per group that get new connections */
    uint32_t count;   /* length of `groups`, including unused ones; the index of a group never changes */
    struct zl_socket_group *groups;
};

void zl_sockets_init(struct zl_sockets *sockets, uint32_t threads);
/* Close all sockets. */
void zl_sockets_fini(struct zl_sockets *sockets);

/* Return the index of the address' group, or ZL_SOCKETS_NONE. */
uint32_t zl_sockets_find(const struct zl_sockets *sockets, const struct zl_address *address);

/* Return the index of the listener's group, or ZL_SOCKETS_NONE. A group of plain UDP cannot serve QUIC, or the reverse.
 */
uint32_t zl_sockets_find_listener(const struct zl_sockets *sockets, const struct zl_snapshot_listener *listener);

/* Take over `fd` as socket `index` of the address' group, and close the socket that was there. Return ZL_OK, or
 * ZL_ENOMEM or ZL_EINVAL (index too large); then `fd` was closed. */
int zl_sockets_adopt(struct zl_sockets *sockets, const struct zl_address *address, uint8_t flags, uint32_t index,
                     int fd);

/* Bind a group. `flags`, also above: ZL_LINK_FREEBIND, ZL_LINK_QUIC. Return 0, or errno; then no socket is kept. */
int zl_sockets_bind(struct zl_sockets *sockets, const struct zl_address *address, uint8_t flags);

/* Choose the congestion control of a group's new connections. Ignores groups of UDP and of virtual addresses. */
void zl_sockets_choose_congestion(struct zl_sockets *sockets, uint32_t index, enum zl_congestion congestion);

/* Bind the additional sockets for a worker with this many threads. They get no connections before
 * zl_sockets_set_active. Return 0, or errno; then some of the sockets may exist. */
int zl_sockets_bind_for_threads(struct zl_sockets *sockets, uint32_t threads);

/* From now on, distribute new connections over the first `threads` sockets of each group. Return 0, or the first errno;
 * the other groups are still updated, and all sockets are served in any case. */
int zl_sockets_set_active(struct zl_sockets *sockets, uint32_t threads);

/* Update the filters of the QUIC groups, if they differ. Return 0, or the first errno. */
int zl_sockets_steer(struct zl_sockets *sockets, struct zl_steering steering);

/* Return the size of the largest group, at least `threads`. */
uint32_t zl_sockets_max_per_group(const struct zl_sockets *sockets);

/* Close the groups whose address is no listener of the snapshot; NULL: all groups. */
void zl_sockets_prune(struct zl_sockets *sockets, const struct zl_snapshot *snapshot);

/* For a worker that drains: close all sockets except those of the snapshot's QUIC listeners, which open connections
 * need; `snapshot` may be NULL. The groups stay, because listeners of open connections are identified by their index.
 */
void zl_sockets_close(struct zl_sockets *sockets, const struct zl_snapshot *snapshot);

/* Send all sockets over the link in LISTENERS messages. Return 0, or -1 with errno. */
int zl_sockets_send(const struct zl_sockets *sockets, int link_fd);
/* Send the sockets of one group, like zl_sockets_send. */
int zl_sockets_send_group(const struct zl_sockets *sockets, uint32_t index, int link_fd);

/* Return the number of groups in use. */
uint32_t zl_sockets_count_groups(const struct zl_sockets *sockets);

#endif
