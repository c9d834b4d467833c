/* SPDX-License-Identifier: Apache-2.0 */
/* Pure. Finds where a body ends, and converts its framing in the receive buffer. Chunks that stay chunks are validated
 * and passed on unchanged. A body that ends with its connection is sent in chunks, one per read. For HTTP/1.0 and
 * HTTP/2 chunks are removed. */
#include "proxy/exchange/body.h"

#include <string.h>

#include "http/field.h"
#include "zl/err.h"

int zl_body_feed_chunks(struct zl_body *b, const uint8_t *in, size_t in_bytes, size_t *taken, size_t *forward,
                        bool *finish) {
    int result = zl_chunk_feed(&b->chunk, in, in_bytes, taken, forward, finish);
    b->bytes = zl_chunk_data_bytes(&b->chunk);
    b->is_done = result == 1;
    b->trailers = result < 0 ? (struct zl_str){0} : zl_str_of(in + *forward, *taken - *forward);
    return result < 0 ? result : ZL_OK;
}

static int remove_chunks(struct zl_body *b, uint8_t *in, size_t in_bytes, size_t *taken, size_t *out_bytes) {
    size_t trailers_at = b->chunk.has_trailers ? 0 : SIZE_MAX;
    *taken = *out_bytes = 0;
    while (!b->is_done && *taken < in_bytes) {
        struct zl_str data;
        size_t step;
        int result = zl_chunk_next(&b->chunk, in + *taken, in_bytes - *taken, &step, &data);
        if (result < 0)
            return result;
        if (data.len > 0)
            memmove(in + *out_bytes, data.ptr, data.len);
        *out_bytes += data.len;
        *taken += step;
        b->is_done = result == 1;
        if (trailers_at == SIZE_MAX && b->chunk.has_trailers)
            trailers_at = *taken; /* zl_chunk_next stops before the first trailer */
    }
    b->trailers = trailers_at == SIZE_MAX ? (struct zl_str){0} : zl_str_of(in + trailers_at, *taken - trailers_at);
    b->bytes = zl_chunk_data_bytes(&b->chunk);
    return ZL_OK;
}

void zl_body_add_chunk(uint8_t **out, size_t *out_bytes, bool is_last) {
    uint8_t *end = *out + *out_bytes;
    if (*out_bytes > 0) {
        uint8_t head[ZL_CHUNK_HEAD_MAX_BYTES];
        size_t head_bytes = zl_chunk_write_head(head, *out_bytes);
        *out = memcpy(*out - head_bytes, head, head_bytes);
        end = mempcpy(end, "\r\n", 2);
    }
    if (is_last)
        end = mempcpy(end, "0\r\n\r\n", 5);
    *out_bytes = (size_t)(end - *out);
}

int zl_body_reframe(struct zl_body *b, uint8_t *in, size_t in_bytes, size_t *taken, uint8_t **out, size_t *out_bytes) {
    *out = in;
    if (b->removes_chunks)
        return remove_chunks(b, in, in_bytes, taken, out_bytes);
    bool finish;
    int error = zl_body_feed(b, in, in_bytes, taken, out_bytes, &finish);
    if (error != ZL_OK)
        return error;
    if (b->adds_chunks)
        zl_body_add_chunk(out, out_bytes, false);
    if (finish && !b->keeps_trailers) { /* the bytes behind are dropped trailers, or tail room: overwrite them */
        if (*out_bytes == 0)
            *out -= 2; /* perhaps only the last byte of the trailers is here, and the next request behind it */
        memcpy(*out + *out_bytes, "\r\n", 2);
        *out_bytes += 2;
    }
    return ZL_OK;
}
