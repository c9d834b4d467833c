/* SPDX-License-Identifier: Apache-2.0 */
/* The state of QUIC in one thread, and of one connection.
 *
 * A connection ends only at the end of a turn, or when its port closes. Until then `error` says that it will, and
 * neither library may be called for it. */
#ifndef ZL_PROXY_QUIC_STATE_H
#define ZL_PROXY_QUIC_STATE_H

#include <nghttp3/nghttp3.h>

#include "loop/datagram.h"
#include "proxy/client/client.h"
#include "proxy/client/h2_budget.h"
#include "proxy/formats/sockets.h"
#include "proxy/quic/black_hole.h"
#include "proxy/quic/deadlines.h"
#include "proxy/quic/keys.h"

#define ZL_QUIC_ID_BYTES    ZL_SOCKETS_QUIC_ID_BYTES
#define ZL_QUIC_STREAMS_MAX 128u /* open requests of a connection, as on HTTP/2 */

/* Memory. All connections together get a quarter of the worker's limit, which is their "share". */
#define ZL_QUIC_DEFAULT_SHARE_BYTES (UINT64_C(1) << 30) /* for a worker without a limit */
#define ZL_QUIC_TLS_BYTES           (48 << 10)          /* an estimate for libssl during a handshake */
#define ZL_QUIC_HANDSHAKE_BYTES     (128u << 10)        /* and for all of a connection at that time */
#define ZL_QUIC_WINDOW_BYTES        (16u << 20)         /* of all uploads of a connection */
#define ZL_QUIC_UNACKED_BYTES       (16u << 20)         /* of its responses: 1.3 Gbit/s at a round trip of 100 ms */
/* Only a client that abuses the libraries' buffers gets beyond the last two together with its streams' minimum. */
#define ZL_QUIC_CONNECTION_BYTES (64u << 20)

/* A thread's socket of a QUIC listener. */
struct zl_quic_port {
    struct zl_listener *listener; /* owns the port */
    struct zl_address address;    /* may be that of all interfaces */
    int fd;                       /* borrowed */
    uint8_t socket_index;         /* in its group; the first byte of our connection IDs */
};

/* A hash table from connection IDs to connections (ids.h). */
struct zl_quic_ids {
    struct zl_quic_id **buckets;
    uint32_t bucket_count; /* a power of 2 */
    uint64_t secret[2];
    struct zl_slab slab;
};

struct zl_quic_thread {
    struct zl_quic_crypto crypto;
    struct zl_datagrams in, out;
    struct zl_list all;        /* connections, by client.conn.retired.node */
    struct zl_list dirty;      /* connections with something to do in this turn */
    struct zl_list handshakes; /* connections whose handshake is incomplete, oldest first */
    struct zl_list waiting;    /* datagrams that start a handshake (intake.c) */
    uint32_t handshake_count, waiting_count;
    uint32_t unproven_max; /* with more handshakes, a new client must prove its address */
    struct zl_quic_ids ids;
    struct zl_deadlines deadlines;
    struct zl_slab stream_slab;
    uint64_t share_bytes;
    uint64_t bytes;           /* memory of this thread's connections */
    uint64_t published_bytes; /* how much of that is in the shared `quic_bytes` */
    uint64_t answered_ns;     /* rate limit of stateless answers (stateless.c) */
    uint64_t accept_until_ns; /* set by a drain */
    uint8_t key[16];          /* signs tokens; the same in all workers of this node */
};

enum zl_quic_goaway {
    ZL_GOAWAY_NONE,
    ZL_GOAWAY_IN_PAUSE, /* send the notice in a pause after `goaway_ns`, or at `forced_goaway_ns` */
    ZL_GOAWAY_NOTICE,   /* the notice was sent; the last stream ID follows at `goaway_ns` */
    ZL_GOAWAY_FINAL,    /* close the connection after its last stream */
};

struct zl_quic {
    union {
        struct zl_quic_client peer;
        struct zl_client client; /* the first member of `peer` */
    };
    struct zl_thread *thread;
    struct zl_quic_port *port;
    ngtcp2_conn *conn; /* owned */
    nghttp3_conn *h3;  /* owned; NULL until the ClientHello was answered */
    ngtcp2_mem conn_memory;
    nghttp3_mem h3_memory;
    struct zl_list dirty, handshake; /* entries in the thread's lists */
    struct zl_list streams, ready;
    struct zl_quic_id *ids;
    struct zl_deadline deadline;
    struct zl_h2_budget budget;
    struct zl_black_hole black_hole;
    struct zl_tls_keys flight_keys; /* encrypt the client's last flight for libssl */
    uint64_t bytes;                 /* memory of this connection */
    uint64_t unacked_bytes;         /* of all responses, including those that were not sent yet */
    uint64_t waiting_bytes;         /* those that nghttp3 has not taken yet */
    uint64_t acked_bytes;           /* of all responses so far */
    uint64_t stream_deadline_ns;    /* not later than the first deadline of a stream */
    uint64_t idle_since_ns;         /* when the last stream has ended */
    uint64_t goaway_ns, forced_goaway_ns;
    uint64_t h3_code; /* error code for the client; 0: it gets the code of `error` */
    int error;        /* of ngtcp2; not 0: the connection ends in this turn */
    uint32_t stream_count;
    uint8_t suite;
    uint8_t goaway; /* enum zl_quic_goaway */
    bool has_parameters : 1;
    bool is_expired : 1; /* `deadline` was reached since the last flush */
    bool is_kept_alive : 1;
};

/* Run the connection's ready streams and send its packets in this turn. */
static inline void zl_quic_schedule(struct zl_quic *q) {
    if (zl_list_is_empty(&q->dirty) && q->client.state != ZL_CLIENT_CLOSED)
        zl_list_push_back(&q->thread->quic->dirty, &q->dirty);
}

/* End the connection if `result`, of a function of ngtcp2, is an error. The first error stays. */
static inline void zl_quic_check(struct zl_quic *q, int result) {
    if (q->error == 0)
        q->error = result;
    zl_quic_schedule(q);
}

/* End the connection with an error code of HTTP/3. Returns the result for a callback of ngtcp2. */
static inline int zl_quic_fail(struct zl_quic *q, uint64_t h3_code) {
    if (q->error == 0)
        q->h3_code = h3_code;
    zl_quic_check(q, NGTCP2_ERR_CALLBACK_FAILURE);
    return NGTCP2_ERR_CALLBACK_FAILURE;
}

/* The same as zl_quic_check for a function of nghttp3. Returns the result for a callback of ngtcp2. */
static inline int zl_quic_check_h3(struct zl_quic *q, int result) {
    zl_quic_schedule(q);
    return result < 0 ? zl_quic_fail(q, nghttp3_err_infer_quic_app_error_code(result)) : 0;
}

/* End the connection of a client that only causes work. */
static inline int zl_quic_reject_flood(struct zl_quic *q) {
    if (q->error == 0) {
        zl_count(&q->thread->counters->h3_floods, 1);
        zl_client_report_flood(q->thread, &q->client);
    }
    return zl_quic_fail(q, NGHTTP3_H3_EXCESSIVE_LOAD);
}

/* Count memory that the connection has taken or, if negative, returned. */
static inline void zl_quic_count_bytes(struct zl_quic *q, int64_t bytes) {
    q->bytes += (uint64_t)bytes;
    q->thread->quic->bytes += (uint64_t)bytes;
}

/* Return whether the connections of all threads use more than so many quarters of their share. */
static inline bool zl_quic_uses_quarters(const struct zl_thread *t, unsigned quarters) {
    uint64_t all = atomic_load_explicit(&t->shared->quic_bytes, memory_order_relaxed);
    return all + t->quic->bytes - t->quic->published_bytes > t->quic->share_bytes / 4 * quarters;
}

#endif
