/* SPDX-License-Identifier: Apache-2.0 */
/* A client that speaks HTTP/2: one session on its connection (conn/h2_wire.h), and an exchange for each stream.
 *
 * Bytes from the client go into the session, which calls back for each frame (h2_receive.c). Bytes of a response are
 * lent to the session, which copies them into frames at once. A stream stores only what could not be framed, because it
 * has no window, the kernel's buffer is full, or others come first (h2_priority.h). */
#ifndef ZL_PROXY_H2_SESSION_H
#define ZL_PROXY_H2_SESSION_H

#include "http/priority.h"
#include "proxy/client/h2_budget.h"
#include "proxy/conn/h2_wire.h"

/* Settings for the client (RFC 9113 §6.5.2). */
/* Browsers open about 100 streams. Each may hold a window of request body (conn/h2_window.h). */
#define ZL_H2_STREAMS_MAX 128u
/* Large enough for all streams together, so that none uses up the window of another. */
#define ZL_H2_CONNECTION_WINDOW (ZL_H2_STREAMS_MAX * ZL_H2_WINDOW_BYTES + ZL_H2_WINDOW_GROWTH)

/* Limits of what the proxy stores for a client. */
#define ZL_H2_STREAM_OUT_BYTES ((size_t)64 << 10)  /* bytes of a response that are read from a backend at once */
#define ZL_H2_STREAM_OUT_MIN   ((size_t)4 << 10)   /* minimum of such a read, also if the client's window is smaller */
#define ZL_H2_FRAME_BYTES      ((size_t)16 << 10)  /* such a read while the stream will have to wait */
#define ZL_H2_READY_BYTES      ((size_t)256 << 10) /* with more waiting in all streams, each reads only a frame */
#define ZL_H2_KERNEL_BYTES     (16 << 10)          /* unsent bytes in the socket, which no urgent stream can overtake */
#define ZL_H2_KERNEL_NS        UINT64_C(100000000) /* for a near client, more than it takes in this time */
#define ZL_H2_FAST_BYTES       (512u << 10)        /* if it takes at least so many: 42 Mbit/s */
#define ZL_H2_UNSENT_MAX       ((size_t)64 << 10)  /* with more unsent bytes, nothing is read from the client */
#define ZL_H2_HEAD_LIST_FACTOR 4 /* decoded fields beyond that many times the head limit are an HPACK bomb */
/* From the notice of a drain to the final GOAWAY, if the client does not acknowledge the PING in between. */
#define ZL_H2_GOAWAY_NS UINT64_C(1000000000)
#define ZL_H2_DRAIN     "zl-drain" /* payload of the PING between notice and GOAWAY */

struct zl_client;
struct zl_h2_stream;

struct zl_h2 {
    struct zl_h2_wire wire;
    struct zl_client *client;
    struct zl_retired retired;
    struct zl_list streams;
    struct zl_list ready;         /* streams to run */
    struct zl_h2_fields fields;   /* the field section that is being received */
    struct zl_h2_stream *opening; /* the stream that `fields` belongs to; NULL: none */
    struct zl_h2_budget budget;
    uint64_t head_deadline_ns;   /* deadline for the rest of `fields`; ZL_TIMER_NEVER: none is being received */
    uint64_t stream_deadline_ns; /* not later than the first deadline of a stream */
    uint64_t stalled_until_ns;   /* deadline for the client to take something of the unsent bytes */
    uint64_t idle_until_ns;
    uint64_t goaway_ns;                 /* when the final GOAWAY is due */
    size_t out_bytes;                   /* total size of `out` in all streams */
    struct zl_h2_stream *favoured;      /* gets the share of the streams that wait (h2_priority.h); NULL: none */
    uint64_t sized_ns;                  /* of the last zl_h2_priority_size_socket */
    uint32_t sized_at_bytes;            /* `data_bytes` at that time */
    uint32_t kernel_bytes;              /* the limit of unsent bytes in the socket */
    uint32_t data_bytes;                /* sent in DATA frames; wraps around */
    uint32_t shared_at_bytes;           /* `data_bytes` at the last share */
    uint8_t ready_counts[ZL_URGENCIES]; /* streams with bytes in `out`, by urgency */
    uint32_t stream_count;
    uint32_t waiting_count; /* number of streams with `is_waiting` */
    int32_t last_id;        /* the client's highest stream ID */
    int32_t skipped_id;     /* first of the IDs that the client skipped last, up to skipped_until; 0: none */
    int32_t skipped_until;
    bool is_draining : 1;
    bool may_ping : 1; /* DATA was sent since the client's last PING */
};

/* Start a session for the client, which owns it. NULL: out of memory. */
struct zl_h2 *zl_h2_new(struct zl_thread *t, struct zl_client *c);

/* End the session and abort its exchanges. */
void zl_h2_free(struct zl_thread *t, struct zl_h2 *h2);

/* Read once from the client, and run the streams that received something. */
void zl_h2_run(struct zl_thread *t, struct zl_client *c);

/* Process bytes from the client. */
void zl_h2_receive(struct zl_h2 *h2, const uint8_t *bytes, size_t count);

void zl_h2_on_timeout(struct zl_thread *t, struct zl_h2 *h2);

/* Send GOAWAY after a moment in which current responses can reach the client. */
void zl_h2_schedule_goaway(struct zl_thread *t, struct zl_h2 *h2);

/* Announce the end of the session, and end it when the open requests are answered. */
void zl_h2_drain(struct zl_thread *t, struct zl_h2 *h2);

/* Set the client's timer to the session's next deadline. */
void zl_h2_arm_timer(struct zl_h2 *h2);

/* The client floods the proxy with frames: send GOAWAY with ENHANCE_YOUR_CALM and end the session. */
void zl_h2_reject_flood(struct zl_h2 *h2);

/* End the session with a connection error (RFC 9113 §5.4.1). */
void zl_h2_fail_connection(struct zl_h2 *h2, uint32_t code);

#endif
