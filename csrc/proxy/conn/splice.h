/* SPDX-License-Identifier: Apache-2.0 */
/* Passes bytes from one connection to another. A few bytes are copied through the receive buffer. When large amounts
 * arrive and both connections are unencrypted TCP, splice(2) moves them through a pipe without copying. Used by layer
 * 4, by upgraded connections, and for large responses.
 *
 * A slow receiver makes us store at most one receive buffer in `to->out`, or one pipe, but never both. */
#ifndef ZL_PROXY_SPLICE_H
#define ZL_PROXY_SPLICE_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "loop/timer.h"

struct zl_conn;
struct zl_thread;

struct zl_pipe {
    struct zl_pipe *next; /* next pipe in the free list */
    int out_fd, in_fd;    /* bytes written to in_fd are read from out_fd */
};

/* One thread's pipes. */
struct zl_pipes {
    struct zl_pipe *free;
    uint32_t count;           /* number of free and used pipes */
    uint64_t failed_until_ns; /* no pipe could be made: do not try before */
    uint64_t kept_until_ns;   /* when to close the free pipes */
};

void zl_pipes_fini(struct zl_pipes *pipes);  /* every zl_splice must be finished */
void zl_pipes_sweep(struct zl_pipes *pipes); /* close the free pipes */

/* Return when zl_pipes_sweep is due; ZL_TIMER_NEVER: there are no free pipes. */
static inline uint64_t zl_pipes_sweep_ns(const struct zl_pipes *pipes) {
    return pipes->free != NULL ? pipes->kept_until_ns : ZL_TIMER_NEVER;
}

/* One direction. Initialize it with zeros, or with zl_splice_init_part. */
struct zl_splice {
    struct zl_pipe *pipe;  /* owned while there are bytes in it */
    uint64_t left;         /* bytes of the part that are still to be read from the source */
    uint32_t bytes;        /* bytes in the pipe */
    uint8_t full_reads;    /* number of full reads in a row */
    bool is_bulk;          /* use splice(2) */
    bool is_part;          /* stop after `left` bytes, and leave both connections open */
    bool is_source_broken; /* ZL_SPLICE_BROKEN: reading from `from` failed */
};

/* Prepare to pass exactly `bytes`, which are many. */
void zl_splice_init_part(struct zl_splice *s, uint64_t bytes);

/* Close the pipe with the bytes in it. */
void zl_splice_fini(struct zl_splice *s, struct zl_pipes *pipes);

/* Move bytes out of the pipe, which must have some. Returns how many, or -1. */
ssize_t zl_splice_take(struct zl_thread *t, struct zl_splice *s, uint8_t *into, size_t max_bytes);

enum zl_splice_state {
    ZL_SPLICE_WAITS,  /* waits for input, or for room to send */
    ZL_SPLICE_MORE,   /* call zl_splice_run again after the other connections had their turn */
    ZL_SPLICE_DONE,   /* see zl_splice_run */
    ZL_SPLICE_BROKEN, /* one of the connections is unusable */
};

/* Pass the available bytes from `from` to `to`. Adds the number of sent bytes to *moved.
 *
 * ZL_SPLICE_DONE: `from` has ended, everything is delivered, and `to` was shut down for writing. Of a part: everything
 * is delivered, or `from` ended with `left` bytes missing. */
enum zl_splice_state zl_splice_run(struct zl_thread *t, struct zl_splice *s, struct zl_conn *from, struct zl_conn *to,
                                   uint64_t *moved);

/* Put the first of these bytes into the empty pipe without a copy, if there is a pipe. The kernel reads their pages
 * until the receiver has them, which may be after the connection was closed. So the pages must never change. */
void zl_splice_lend(struct zl_thread *t, struct zl_splice *s, const uint8_t *bytes, size_t count);

/* Send the pipe's bytes, and add their number to *moved. Returns false if the connection is broken. */
bool zl_splice_send(struct zl_thread *t, struct zl_splice *s, struct zl_conn *to, uint64_t *moved);

#endif
