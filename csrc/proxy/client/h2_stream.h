/* SPDX-License-Identifier: Apache-2.0 */
/* One stream of an HTTP/2 client. */
#ifndef ZL_PROXY_H2_STREAM_H
#define ZL_PROXY_H2_STREAM_H

#include "loop/queue.h"
#include "proxy/client/h2_session.h"

struct zl_exchange;

struct zl_h2_stream {
    struct zl_list node;  /* in h2->streams */
    struct zl_list ready; /* entry in h2->ready while the stream must run */
    struct zl_h2 *h2;
    struct zl_exchange *exchange; /* owned; NULL before the head is complete, and after the exchange has ended */
    struct zl_retired retired;
    struct zl_pending request_trailers;  /* trailers as lines */
    struct zl_pending response_trailers; /* trailers as lines, with an empty line at the end */
    struct zl_queue in;                  /* body of the request that the backend has not taken yet */
    struct zl_pending out;               /* body of the response that could not be framed yet */
    struct zl_str lent;                  /* what follows `out`; borrowed while the session frames it */
    uint64_t deadline_ns; /* deadline for the client to take more of `out` after the exchange left its backend */
    int32_t id;
    uint32_t grown_bytes;         /* growth of the stream's window (conn/h2_window.h) */
    uint32_t discard_until_ms;    /* is_discarding: compare with zl_client_now_ms */
    uint32_t served_at_bytes;     /* h2->data_bytes when the stream last sent from `out`, or began to wait */
    uint32_t checked_at_bytes;    /* h2->data_bytes at the last zl_h2_priority_is_postponed */
    struct zl_priority priority;  /* constant once the head is complete */
    bool has_level : 1;           /* nghttp2 has got the priority from h2_priority.c */
    bool is_request_ended : 1;    /* END_STREAM has arrived */
    bool is_response_ended : 1;   /* nothing will be added to `out` */
    bool is_answered : 1;         /* a final head was submitted */
    bool is_closed : 1;           /* nghttp2 has closed the stream, so the ID is invalid */
    bool is_cut_off : 1;          /* the stream was closed before the whole response was sent: abort the exchange */
    bool is_launch_due : 1;       /* send the request to a backend when the stream runs */
    bool is_waiting : 1;          /* waits for room to send more of the response (frontend_h2.c) */
    bool is_extended_connect : 1; /* RFC 8441 */
    bool is_discarding : 1;       /* the response was sent before the request ended: discard the rest of the body */
};

/* Return a new stream of this session, or NULL if memory ran out. */
struct zl_h2_stream *zl_h2_stream_new(struct zl_h2 *h2, int32_t id);

/* Send RST_STREAM with this NGHTTP2_* code, unless the stream is closed. */
void zl_h2_stream_reset(struct zl_h2_stream *s, uint32_t code);

/* nghttp2 has closed the stream, during a read or a write. The exchange may be on the stack, so it ends when the stream
 * runs next. */
void zl_h2_stream_on_close(struct zl_h2_stream *s, uint32_t code);

/* The whole response is sent, and the request has not ended (RFC 9113 §8.1). Many clients send their whole body before
 * they read a response, and treat a reset in between as a failure. So discard the rest of the body before resetting the
 * stream, with the same time limits as on HTTP/1 (ZL_LINGER_*). */
void zl_h2_stream_on_early_response(struct zl_h2_stream *s);

/* Discard `bytes` of DATA that have just arrived, and those in `in`, and let the client send as many again. Returns 0,
 * or an error of nghttp2, which has run out of memory. */
int zl_h2_stream_discard_body(struct zl_h2_stream *s, size_t bytes);

/* Free all stored bytes of the stream. */
void zl_h2_stream_drop_buffers(struct zl_h2_stream *s);

/* Free a stream that is closed and has no exchange. */
void zl_h2_stream_release(struct zl_h2_stream *s);

/* Run the stream when its client runs next. */
void zl_h2_stream_schedule(struct zl_h2_stream *s);

/* Frame as much of `out` and `lent` as possible. Call it after any of them, or is_response_ended, has changed. */
void zl_h2_stream_resume_data(struct zl_h2_stream *s);

/* Copy the rest of `lent` to `out`, because the lender needs its buffer back. Returns 0 or ZL_ENOMEM. */
int zl_h2_stream_keep_lent(struct zl_h2_stream *s);

/* Callbacks of nghttp2 for the bytes of a response. */
nghttp2_data_provider zl_h2_stream_data_provider(struct zl_h2_stream *s);
int zl_h2_stream_send_data(nghttp2_session *session, nghttp2_frame *frame, const uint8_t *head, size_t length,
                           nghttp2_data_source *source, void *user_data);

#endif
