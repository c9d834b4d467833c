/* SPDX-License-Identifier: Apache-2.0 */
/* Progress of one body, and how its framing changes on the way. */
#ifndef ZL_PROXY_BODY_H
#define ZL_PROXY_BODY_H

#include "http/chunk.h"
#include "http/field.h"

struct zl_body {
    uint8_t kind; /* enum zl_body_kind */
    bool is_done : 1;
    bool adds_chunks : 1;    /* the body's end is not known in advance, and the receiver needs chunks */
    bool removes_chunks : 1; /* the body arrives in chunks, and the receiver speaks HTTP/1.0 or HTTP/2 */
    bool keeps_trailers : 1; /* chunked responses: the client gets the trailers; the frontend writes them */
    uint64_t left;           /* ZL_BODY_LENGTH: bytes still to come */
    uint64_t bytes;          /* content bytes so far */
    struct zl_chunk chunk;
    struct zl_str trailers; /* trailers of a chunked body, in the bytes that were converted last; borrowed */
};

/* Count bytes of a body without chunks. Returns how many of them belong to the body. */
static inline size_t zl_body_pass(struct zl_body *b, size_t in_bytes) {
    if (b->is_done)
        return 0;
    size_t taken = b->kind == ZL_BODY_LENGTH && b->left < in_bytes ? (size_t)b->left : in_bytes;
    b->bytes += taken;
    if (b->kind == ZL_BODY_LENGTH) {
        b->left -= taken;
        b->is_done = b->left == 0;
    }
    return taken;
}

/* Count bytes of a body that keeps its framing. *taken of them belong to the body; send on in[0 … *forward), and CRLF
 * behind it if *finish. Returns 0 or a zl_err. */
int zl_body_feed_chunks(struct zl_body *b, const uint8_t *in, size_t in_bytes, size_t *taken, size_t *forward,
                        bool *finish);
static inline int zl_body_feed(struct zl_body *b, const uint8_t *in, size_t in_bytes, size_t *taken, size_t *forward,
                               bool *finish) {
    if (b->kind == ZL_BODY_CHUNKED && !b->is_done)
        return zl_body_feed_chunks(b, in, in_bytes, taken, forward, finish);
    *finish = false;
    *taken = *forward = zl_body_pass(b, in_bytes);
    return 0;
}

/* Make a chunk of *out … *out + *out_bytes, in place; add the last chunk if `is_last`. Needs room as below. */
void zl_body_add_chunk(uint8_t **out, size_t *out_bytes, bool is_last);

/* Convert bytes of a body in place to the framing that `b` asks for: send on *out … *out + *out_bytes. The result may
 * start before `in` and end behind it, so the caller must own the bytes around it (ZL_RECEIVE_HEADROOM, …_TAILROOM).
 * *taken < in_bytes: the sender sent more than this body. Returns 0 or a zl_err. */
int zl_body_reframe(struct zl_body *b, uint8_t *in, size_t in_bytes, size_t *taken, uint8_t **out, size_t *out_bytes);
static inline int zl_body_convert(struct zl_body *b, uint8_t *in, size_t in_bytes, size_t *taken, uint8_t **out,
                                  size_t *out_bytes) {
    if (b->kind == ZL_BODY_CHUNKED || b->adds_chunks || b->removes_chunks)
        return zl_body_reframe(b, in, in_bytes, taken, out, out_bytes);
    *out = in;
    *taken = *out_bytes = zl_body_pass(b, in_bytes);
    return 0;
}

#endif
