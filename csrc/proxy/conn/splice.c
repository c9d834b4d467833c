/* SPDX-License-Identifier: Apache-2.0 */
/* A pipe is filled only while it is empty, so "nothing to splice" always means that the socket is empty, not that the
 * pipe is full. It is returned as soon as it is empty again: thousands of tunnels share a few pipes, and only those
 * with a slow receiver keep one. */
#include "proxy/conn/splice.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "loop/conn.h"
#include "proxy/thread/thread.h"

#define PIPES_MAX   64u                /* per thread, with two descriptors each; without a pipe, bytes are copied */
#define PIPE_BYTES  (512 << 10)        /* the smallest size from 64 KiB to 1 MiB that is as fast as the largest */
#define BULK_BYTES  ((size_t)64 << 10) /* a read of this size counts as full */
#define BULK_READS  2u                 /* full reads in a row before splice(2) is used */
#define SMALL_BYTES ((ssize_t)16 << 10)
#define KEPT_NS     (30 * ZL_NS_PER_S) /* how long free pipes are kept after their last use */
#define FAILED_NS   ZL_NS_PER_S        /* pause after a failed pipe2(): descriptors or pages have run out */

static struct zl_pipe *take_pipe(struct zl_thread *t) {
    struct zl_pipes *pipes = t->pipes;
    struct zl_pipe *pipe = pipes->free;
    if (pipe != NULL) {
        pipes->free = pipe->next;
        return pipe;
    }
    if (pipes->count == PIPES_MAX || t->loop.now_ns < pipes->failed_until_ns)
        return NULL;
    int ends[2];
    pipe = malloc(sizeof *pipe);
    if (pipe == NULL || pipe2(ends, O_NONBLOCK | O_CLOEXEC) == -1) {
        pipes->failed_until_ns = t->loop.now_ns + FAILED_NS;
        free(pipe);
        return NULL;
    }
    *pipe = (struct zl_pipe){.out_fd = ends[0], .in_fd = ends[1]};
    /* Fails if the user has used up fs.pipe-user-pages-soft; a smaller pipe works, too. */
    fcntl(ends[1], F_SETPIPE_SZ, PIPE_BYTES);
    pipes->count++;
    return pipe;
}

static void close_pipe(struct zl_pipes *pipes, struct zl_pipe *pipe) {
    close(pipe->out_fd);
    close(pipe->in_fd);
    free(pipe);
    pipes->count--;
}

static void return_pipe(struct zl_thread *t, struct zl_splice *s) {
    struct zl_pipes *pipes = t->pipes;
    ZL_ASSERT(s->bytes, ==, 0u);
    pipes->kept_until_ns = t->loop.now_ns + KEPT_NS;
    s->pipe->next = pipes->free;
    pipes->free = s->pipe;
    s->pipe = NULL;
}

void zl_pipes_sweep(struct zl_pipes *pipes) {
    for (struct zl_pipe *pipe; (pipe = pipes->free) != NULL;) {
        pipes->free = pipe->next;
        close_pipe(pipes, pipe);
    }
}

void zl_pipes_fini(struct zl_pipes *pipes) {
    zl_pipes_sweep(pipes);
    ZL_ASSERT(pipes->count, ==, 0u);
}

void zl_splice_fini(struct zl_splice *s, struct zl_pipes *pipes) {
    if (s->pipe != NULL)
        close_pipe(pipes, s->pipe); /* closes the pipe with the bytes in it */
    *s = (struct zl_splice){0};
}

void zl_splice_init_part(struct zl_splice *s, uint64_t bytes) {
    *s = (struct zl_splice){.left = bytes, .is_part = true, .is_bulk = true, .full_reads = BULK_READS};
}

ssize_t zl_splice_take(struct zl_thread *t, struct zl_splice *s, uint8_t *into, size_t max_bytes) {
    ssize_t got = read(s->pipe->out_fd, into, max_bytes);
    if (got <= 0)
        return -1;
    s->bytes -= (uint32_t)got;
    if (s->bytes == 0)
        return_pipe(t, s);
    return got;
}

/* Limit a read to what is left of a part. */
static size_t limit_bytes(const struct zl_splice *s, size_t max_bytes) {
    return s->is_part && s->left < max_bytes ? (size_t)s->left : max_bytes;
}

static void count_taken(struct zl_splice *s, ssize_t got) {
    if (s->is_part)
        s->left -= (uint64_t)got;
}

/* Send the pipe's content. Returns false if the connection is broken. */
static bool drain_pipe(struct zl_thread *t, struct zl_splice *s, struct zl_conn *to, uint64_t *moved) {
    while (s->bytes > 0 && to->is_writable) {
        ssize_t sent = splice(s->pipe->out_fd, NULL, to->watch.fd, NULL, s->bytes, SPLICE_F_MOVE | SPLICE_F_NONBLOCK);
        if (sent > 0) {
            s->bytes -= (uint32_t)sent;
            *moved += (uint64_t)sent;
            zl_count(&t->counters->splice_bytes, (uint64_t)sent);
        } else if (sent == -1 && errno == EAGAIN) {
            to->is_writable = false;
        } else if (sent == 0 || errno != EINTR) {
            return false;
        }
    }
    return true;
}

enum fill_result { FILLED, FILLED_NOTHING, FILL_IMPOSSIBLE, FILL_BROKEN };

/* Fill the empty pipe from the socket. */
static enum fill_result fill_pipe(struct zl_thread *t, struct zl_splice *s, struct zl_conn *from) {
    if (s->pipe == NULL && (s->pipe = take_pipe(t)) == NULL)
        return FILL_IMPOSSIBLE;
    ssize_t got = splice(from->watch.fd, NULL, s->pipe->in_fd, NULL, limit_bytes(s, PIPE_BYTES),
                         SPLICE_F_MOVE | SPLICE_F_NONBLOCK);
    if (got > 0) {
        s->bytes = (uint32_t)got;
        count_taken(s, got);
        s->full_reads = got >= SMALL_BYTES ? BULK_READS : (uint8_t)(s->full_reads - 1);
        s->is_bulk = s->full_reads > 0;
        return FILLED;
    }
    if (got == 0) {
        from->is_at_end = true;
        return FILLED_NOTHING;
    }
    if (errno == EAGAIN || errno == EINTR) {
        from->is_readable = errno == EINTR;
        return FILLED_NOTHING;
    }
    s->is_source_broken = errno != EINVAL;
    return errno == EINVAL ? FILL_IMPOSSIBLE : FILL_BROKEN;
}

/* Copy bytes through the receive buffer. Returns false if a connection is broken. */
static bool copy_bytes(struct zl_thread *t, struct zl_splice *s, struct zl_conn *from, struct zl_conn *to,
                       uint64_t *moved) {
    ssize_t got = zl_conn_read(from, &t->blocks, t->receive, limit_bytes(s, from->read_bytes));
    s->is_source_broken = got < 0;
    if (got <= 0)
        return got == 0;
    count_taken(s, got);
    if (zl_conn_send(to, &t->blocks, t->receive, (size_t)got, NULL) != 0)
        return false;
    zl_conn_adapt_read_size(from, to, (size_t)got);
    s->full_reads = (size_t)got >= BULK_BYTES ? (uint8_t)(s->full_reads + 1) : 0;
    s->is_bulk = s->full_reads >= BULK_READS;
    *moved += (uint64_t)got;
    return true;
}

static enum zl_splice_state pass_bytes(struct zl_thread *t, struct zl_splice *s, struct zl_conn *from,
                                       struct zl_conn *to, uint64_t *moved) {
    for (int steps = 0;; steps++) {
        if (!drain_pipe(t, s, to, moved))
            return ZL_SPLICE_BROKEN;
        if (s->bytes > 0 || zl_conn_has_unsent(to))
            return ZL_SPLICE_WAITS;
        bool has_ended = from->is_at_end && from->in.len == 0;
        if (has_ended && !s->is_part)
            zl_conn_shut_down(to);
        if (has_ended || (s->is_part && s->left == 0))
            return ZL_SPLICE_DONE;
        if (!zl_conn_has_input(from))
            return ZL_SPLICE_WAITS;
        if (steps == ZL_STEPS_PER_TURN)
            return ZL_SPLICE_MORE;
        enum fill_result result = s->is_bulk && from->in.len == 0 ? fill_pipe(t, s, from) : FILL_IMPOSSIBLE;
        if (result == FILL_BROKEN || (result == FILL_IMPOSSIBLE && !copy_bytes(t, s, from, to, moved)))
            return ZL_SPLICE_BROKEN;
    }
}

enum zl_splice_state zl_splice_run(struct zl_thread *t, struct zl_splice *s, struct zl_conn *from, struct zl_conn *to,
                                   uint64_t *moved) {
    enum zl_splice_state state = pass_bytes(t, s, from, to, moved);
    if (s->pipe != NULL && s->bytes == 0)
        return_pipe(t, s);
    return state;
}

void zl_splice_lend(struct zl_thread *t, struct zl_splice *s, const uint8_t *bytes, size_t count) {
    ZL_ASSERT(s->pipe, ==, NULL);
    if ((s->pipe = take_pipe(t)) == NULL)
        return;
    struct iovec part = {.iov_base = (void *)(uintptr_t)bytes, .iov_len = count};
    ssize_t lent = vmsplice(s->pipe->in_fd, &part, 1, SPLICE_F_NONBLOCK);
    if (lent > 0)
        s->bytes = (uint32_t)lent;
    else
        return_pipe(t, s);
}

bool zl_splice_send(struct zl_thread *t, struct zl_splice *s, struct zl_conn *to, uint64_t *moved) {
    zl_conn_flush_batch(to);
    bool is_whole = drain_pipe(t, s, to, moved);
    if (s->bytes == 0)
        return_pipe(t, s);
    return is_whole;
}
