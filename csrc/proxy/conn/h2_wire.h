/* SPDX-License-Identifier: Apache-2.0 */
/* An nghttp2 session and its connection, for clients and for backends. Input goes into the session. Frames for the peer
 * collect in `stage`, and the stages of all connections are sent at the end of the loop's turn, so that the frames of
 * many streams leave with one system call.
 *
 * Inside its callbacks nghttp2 must not be asked for frames, and its session must not be freed. `is_in_session` is set
 * while a callback may be on the stack; frames then wait for the end of the turn. */
#ifndef ZL_PROXY_H2_WIRE_H
#define ZL_PROXY_H2_WIRE_H

#include <nghttp2/nghttp2.h>

#include "http/h2_head.h"
#include "proxy/conn/h2_window.h"
#include "proxy/thread/thread.h"

/* Size of the stage; it is sent early when half of it is used. */
#define ZL_H2_STAGE_BYTES ((size_t)64 << 10)

/* Limits for the peer of a session. */
#define ZL_H2_CONTINUATIONS    8 /* frames of 16 KiB, at least half full: far beyond the limit for heads */
#define ZL_H2_SETTINGS_ENTRIES 32
#define ZL_H2_ACKS_MAX         128 /* unsent acknowledgements of PING and SETTINGS */

struct zl_h2_wire {
    struct zl_thread *thread;
    struct zl_conn *conn;     /* borrowed */
    nghttp2_session *session; /* owned */
    struct zl_list dirty;     /* in thread->h2_dirty, if there may be something to stage or to send */
    struct zl_pending stage;
    /* Called after each flush. May end the connection, and with it the wire. */
    void (*after_flush)(struct zl_thread *t, struct zl_h2_wire *wire);
    bool is_in_session : 1;
    bool is_terminated : 1; /* GOAWAY was submitted for a flood or an error: further frames of the peer are ignored */
    bool is_broken : 1;     /* close the connection without sending anything */
    bool is_closing : 1;    /* the connection is being closed: do not use the session */
    bool is_paused : 1;     /* no frames are staged until the owner of the session clears this */
    bool is_measuring : 1;  /* a PING of `rate` is in flight */
    bool is_confirmed : 1;  /* the last PING found the window large enough */
    struct zl_h2_rate rate;
};

/* Prepare a thread for sessions. Returns 0 or ZL_ENOMEM; call zl_h2_wires_fini in either case. */
int zl_h2_wires_init(struct zl_thread *t);
void zl_h2_wires_fini(struct zl_thread *t);

/* Prepare the wire. The caller then creates wire->session. */
void zl_h2_wire_init(struct zl_h2_wire *wire, struct zl_thread *t, struct zl_conn *conn,
                     void (*after_flush)(struct zl_thread *, struct zl_h2_wire *));
void zl_h2_wire_fini(struct zl_h2_wire *wire); /* call this outside of the session's callbacks */

/* Flush the session at the end of this turn. */
static inline void zl_h2_wire_schedule_flush(struct zl_h2_wire *wire) {
    if (zl_list_is_empty(&wire->dirty) && !wire->is_closing)
        zl_list_push_back(&wire->thread->h2_dirty, &wire->dirty);
}

/* Handle the result of an nghttp2 function that fails only if memory has run out. */
static inline void zl_h2_wire_check(struct zl_h2_wire *wire, int result) {
    if (result != 0)
        wire->is_broken = true;
    zl_h2_wire_schedule_flush(wire);
}

/* Process bytes from the peer. Returns false if the peer floods us. */
bool zl_h2_wire_receive(struct zl_h2_wire *wire, const uint8_t *bytes, size_t count);

/* Move frames from the session to the stage. Does nothing while the kernel's buffer is full, or inside a callback. */
void zl_h2_wire_stage(struct zl_h2_wire *wire);

/* Will a head that is submitted now be encoded by the next zl_h2_wire_stage? Then its fields need not be copied. */
bool zl_h2_wire_can_encode_now(struct zl_h2_wire *wire);

/* For nghttp2's send_data callback: write the frame's head to the stage, and return room for its `length` bytes. NULL:
 * return *result to nghttp2; it is NGHTTP2_ERR_WOULDBLOCK if the stage is full, or an error if memory has run out.
 * `available`: the bytes that the stream has now. If an abort has dropped those of the frame, *result discards it. */
uint8_t *zl_h2_wire_reserve_data(struct zl_h2_wire *wire, const uint8_t *head, size_t length, size_t available,
                                 int *result);

/* At the end of each turn: flush all dirty sessions of the thread. */
void zl_h2_flush_all(struct zl_thread *t);

/* A field section that is being received, in a block of the thread. */
struct zl_h2_fields {
    struct zl_h2_head head;
    size_t capacity;
};

void zl_h2_fields_begin(struct zl_h2_fields *f, enum zl_h2_head_kind kind, uint32_t max_bytes);

/* Add a field. Returns ZL_OK, ZL_EPROTO or ZL_ENOMEM. */
int zl_h2_fields_add(struct zl_h2_fields *f, struct zl_blocks *blocks, struct zl_str name, struct zl_str value);

/* Write the section as the text of an HTTP/1 head (zl_h2_head_finish). *text is borrowed from the block or the scratch
 * buffer. Returns 0 or a zl_err. */
int zl_h2_fields_finish(struct zl_h2_fields *f, struct zl_thread *t, struct zl_str key, struct zl_str *text);

/* Free the block. */
void zl_h2_fields_drop(struct zl_h2_fields *f, struct zl_blocks *blocks);

#endif
