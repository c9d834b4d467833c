/* SPDX-License-Identifier: Apache-2.0 */
/* The protocol between supervisor and worker. They are connected by one SOCK_SEQPACKET connection: a socket pair made
 * by the supervisor that started the worker, or a connection to RUN/worker.sock by a new supervisor that adopts an
 * orphaned worker. */
#ifndef ZL_PROXY_LINK_H
#define ZL_PROXY_LINK_H

#include <assert.h>
#include <sys/types.h>

#include "loop/fdpass.h"
#include "loop/socket.h"

#define ZL_LINK_MAGIC         UINT32_C(0x4b4c4c5a) /* the bytes "ZLLK" */
#define ZL_LINK_VERSION       3u
#define ZL_LINK_LISTENERS_MAX ZL_FDPASS_MAX

#define ZL_WORKER_LINK_FD     3 /* the worker's end of the socket pair */
#define ZL_WORKER_EXIT_FORMAT 4 /* exit status of a worker that does not read the supervisor's formats */

/* Whether a system call filter confines the worker (worker/seccomp.h). */
enum zl_confined {
    ZL_CONFINED_NO = 0,  /* the filter could not be installed; errno says why */
    ZL_CONFINED_YES = 1, /* permanently, for all current and future threads of the process */
    ZL_CONFINED_OFF = 2, /* a build with sanitizers, whose runtime needs refused calls */
};

enum zl_link_type {
    /* supervisor: descriptors of the counters memory and of the listening worker.sock. arg: the worker's first block,
     * sequence: its lane */
    ZL_LINK_SETUP = 1,
    ZL_LINK_LISTENERS = 2, /* both: listening sockets, one descriptor for each of listeners[0 … count) */
    ZL_LINK_SNAPSHOT = 3,  /* both: the memfd of a snapshot. The worker replies APPLIED with the same sequence */
    /* supervisor: finish open requests and exit within arg milliseconds. sequence: milliseconds that an idle client
     * gets for its next request. error 1: another worker takes over, so close worker.sock */
    ZL_LINK_DRAIN = 4,
    ZL_LINK_APPLIED = 5,   /* worker: all threads use the snapshot. error: errno if it could not be applied */
    ZL_LINK_TAKE_OVER = 6, /* a new supervisor: the first message on worker.sock */
    /* the worker's reply: descriptors of its own pidfd, the counters memory and worker.sock; followed by LISTENERS
     * messages, SNAPSHOT if it has one, and END. sequence: its lane. error: enum zl_link_traits; 0 from old releases,
     * which do not send them */
    ZL_LINK_STATE = 7,
    ZL_LINK_END = 8,
    /* worker: its threads run. arg: enum zl_confined; error: errno if it is not confined. sequence: enum
     * zl_link_traits */
    ZL_LINK_READY = 9,
    /* supervisor: the file of the access log, to use from now on. arg: size in bytes at which it is full; 0:
     * unlimited */
    ZL_LINK_LOG = 12,
    ZL_LINK_LOG_FULL = 13, /* worker: the access log's file is full */
    /* supervisor: this worker now serves. If the supervisor dies before this message, the worker drains */
    ZL_LINK_SERVE = 10,
    /* both: descriptors of ring, eventfd and flight recorder. Sent after SETUP by the supervisor, after STATE by the
     * worker */
    ZL_LINK_TELEMETRY = 11,
    ZL_LINK_STOPPED_ACCEPTING = 12, /* worker: it drains, and no thread accepts connections any more */
    /* supervisor, at an upgrade: the two ends of a stream for the cache's entries (cache/transfer.c). The successor
     * gets its end before its first SNAPSHOT. Workers without a cache, and those of older releases, close theirs */
    ZL_LINK_CACHE_EXPORT = 14,
    ZL_LINK_CACHE_IMPORT = 15,
    ZL_LINK_BUFFER = 16, /* supervisor: an unlinked file for the bodies of slow clients. arg: as in ZL_CONTROL_BUFFER */
};

/* Properties of a worker. */
enum zl_link_traits {
    /* applies snapshots while it drains. All workers do; supervisors of the first release check the bit */
    ZL_LINK_APPLIES_WHILE_DRAINING = 1,
    ZL_LINK_CONFINED = 2, /* in STATE: the worker's system calls are filtered */
    /* libssl carries the TLS records, because the worker was started with --tls-records libssl */
    ZL_LINK_TLS_LIBSSL = 4,
    ZL_LINK_TLS_REFUSED = 8,    /* libssl carries the TLS records, because our own record layer failed its self-test */
    ZL_LINK_SWITCHES = 16,      /* reads snapshots with ZL_SWITCHES_VERSION */
    ZL_LINK_READS_UNREADY = 32, /* the same for ZL_UNREADY_VERSION */
    ZL_LINK_READS_CONGESTION = 64, /* the same for ZL_CONGESTION_VERSION */
    ZL_LINK_HTTP3 = 128, /* serves QUIC listeners: it was built with the libraries, and has passed the self-test */
};

enum {
    ZL_LINK_FREEBIND = 1,
    ZL_LINK_UDP = 2,  /* sent only to workers whose snapshots may contain UDP listeners */
    ZL_LINK_QUIC = 4, /* with ZL_LINK_UDP: the group has the order of ZL_SOCKETS_QUIC_* (sockets.h) */
};

struct zl_link_listener {
    uint8_t ip[16];
    uint16_t port;
    uint8_t family;
    uint8_t flags;  /* ZL_LINK_FREEBIND, ZL_LINK_UDP, ZL_LINK_QUIC */
    uint32_t index; /* index of the socket in the address' group: thread index % threads accepts on it */
};

struct zl_link_message {
    uint32_t magic;
    uint16_t version; /* a different version ends the connection */
    uint16_t type;
    uint64_t sequence; /* SNAPSHOT, APPLIED */
    uint64_t revision; /* APPLIED, STATE */
    uint64_t arg;
    int32_t error;
    uint32_t pid;
    uint32_t threads;
    uint32_t max_connections;
    uint32_t max_memory_mib; /* 0: no limit */
    uint32_t count;
    struct zl_link_listener listeners[ZL_LINK_LISTENERS_MAX];
};

static_assert(sizeof(struct zl_link_listener) == 24, "another process reads it");
static_assert(offsetof(struct zl_link_message, listeners) == 56, "another process reads it");

/* Initialise a message without listeners. */
void zl_link_init(struct zl_link_message *message, enum zl_link_type type);

/* Send a message with descriptors, which the caller keeps. Return 0, or -1 with errno. */
int zl_link_send(int sock, const struct zl_link_message *message, const int *fds, size_t fd_count);

/* Receive a message. The caller owns the received descriptors. Return 1, 0 at the end of the connection, or -1 with
 * errno. EPROTO: not a message, or of an unknown version; its descriptors were closed. */
int zl_link_recv(int sock, struct zl_link_message *message, int fds[ZL_FDPASS_MAX], size_t *fd_count);

/* Set timeouts in seconds (0: none), so that a peer that hangs cannot block this process: calls then fail with EAGAIN.
 * Return 0, or -1 with errno. */
int zl_link_set_timeouts(int sock, int send_s, int recv_s);

/* Convert between a socket's address and its form in a message. */
struct zl_address zl_link_address(const struct zl_link_listener *listener);
struct zl_link_listener zl_link_listener_of(const struct zl_address *address, bool is_freebind, uint32_t index);

#endif
