/* SPDX-License-Identifier: Apache-2.0 */
/* One request stream of an HTTP/3 client. It is freed when both QUIC and its exchange are done with it. */
#ifndef ZL_PROXY_QUIC_H3_STREAM_H
#define ZL_PROXY_QUIC_H3_STREAM_H

#include "loop/queue.h"
#include "proxy/conn/h2_wire.h"
#include "proxy/quic/state.h"

struct zl_h3_part;

/* The body of a response. Neither library copies it, so its bytes stay in place until the client acknowledges them. */
struct zl_h3_body {
    struct zl_h3_part *first, *last; /* owned: a chain of blocks */
    struct zl_h3_part *next;         /* has the first byte that nghttp3 has not taken; valid while there is one */
    size_t acked_at, taken_at;       /* offsets in `first` and in `next` */
    size_t unacked_bytes;            /* all bytes here */
    size_t waiting_bytes;            /* those that nghttp3 has not taken */
    size_t capacity;                 /* of all blocks */
};

struct zl_h3_stream {
    struct zl_list node;  /* in connection->streams */
    struct zl_list ready; /* entry in connection->ready while the stream must run */
    struct zl_quic *connection;
    struct zl_exchange *exchange; /* owned; NULL before the request starts, and after the exchange has ended */
    struct zl_retired retired;
    /* Unlike on HTTP/2, the heads of several streams arrive at the same time. */
    struct zl_h2_fields head, trailer_fields;
    struct zl_pending request_trailers;  /* trailers as lines */
    struct zl_pending response_trailers; /* trailers as lines, with an empty line at the end */
    struct zl_queue in;                  /* body of the request that the backend has not taken yet */
    struct zl_h3_body out;
    int64_t id;
    uint64_t begun_ns;
    uint64_t deadline_ns;      /* for the rest of the head, or for a client whose exchange has no backend */
    uint64_t checked_at_bytes; /* connection->acked_bytes at the last check whether the stream was postponed */
    uint64_t written_bytes;    /* that ngtcp2 has taken, with the frames' headers; counted until the next is set */
    uint64_t head_end_offset;  /* the final head ends before this offset of the stream; 0: it was not sent yet */
    uint64_t head_acked_ns;    /* when the client acknowledged that head; 0: not yet */
    size_t counted_bytes;      /* this stream's part of connection->bytes */
    bool has_priority : 1;     /* the request has a Priority field */
    bool is_start_due : 1;     /* the head is complete: start the exchange when the stream runs */
    bool is_launch_due : 1;
    bool is_request_ended : 1;
    bool is_answered : 1;       /* a final head was submitted */
    bool is_response_ended : 1; /* nothing will be added to `out` */
    bool is_waiting : 1;        /* the exchange waits for room in `out` */
    bool is_cut_off : 1;        /* the client will not get the whole response: abort the exchange */
    bool is_cancelled : 1;      /* and the client has caused that */
    bool is_reset_due : 1;      /* the response has broken off: reset the stream when the client has the head */
    bool is_reset : 1;          /* we have reset the stream, and wait for the client to confirm that */
    bool is_closed : 1;         /* the libraries have forgotten the ID */
};

/* Return a new stream of this connection, or NULL if memory ran out. */
struct zl_h3_stream *zl_h3_stream_new(struct zl_quic *q, int64_t id);

/* Free a stream that is closed and has no exchange. */
void zl_h3_stream_release(struct zl_h3_stream *s);

/* May the libraries be called for this stream? */
static inline bool zl_h3_stream_is_open(const struct zl_h3_stream *s) {
    return !s->is_closed && s->connection->error == 0;
}

/* Run the stream in this turn, or in the next one if the streams have run. */
void zl_h3_stream_schedule(struct zl_h3_stream *s);

void zl_h3_stream_set_deadline(struct zl_h3_stream *s, uint64_t deadline_ns);

/* End both directions with this code of HTTP/3, unless the stream has ended. */
void zl_h3_stream_reset(struct zl_h3_stream *s, uint64_t code);

/* Count the stream's memory again, after its buffers have changed. */
void zl_h3_stream_count_memory(struct zl_h3_stream *s);

/* Let the client send so many bytes more, on the connection and on the stream `id`. */
void zl_h3_grant_window(struct zl_quic *q, int64_t id, size_t bytes);

/* Discard `in`, and let the client send as much again. */
void zl_h3_stream_discard_body(struct zl_h3_stream *s);

/* Copy bytes to the end of `out`. Returns 0, or ZL_ENOMEM; then the stream must be reset. */
int zl_h3_stream_append(struct zl_h3_stream *s, struct zl_str bytes);

/* Return the next waiting bytes of `out` for nghttp3; empty if there are none. */
struct zl_str zl_h3_stream_take(struct zl_h3_stream *s);

/* Free the first bytes of `out`, which the client has acknowledged. */
void zl_h3_stream_acknowledge(struct zl_h3_stream *s, size_t bytes);

/* Return how many bytes of the response the stream takes at once. */
size_t zl_h3_stream_room(const struct zl_h3_stream *s);

#endif
