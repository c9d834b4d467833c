/* SPDX-License-Identifier: Apache-2.0 */
/* Decodes a delta: decompresses its instructions, collects the tar file in blocks, and hashes and writes each block.
 *
 * Invariants: memory does not depend on the input. Each instruction but the last adds at least one byte, so the size
 * limit also limits the work. Blocks have a fixed size, so all deltas of one tar file give the same blob. */
#include "zl/delta.h"

#include <stdlib.h>
#include <string.h>
#include <zstd.h>

#include "blob/chunks.h"
#include "blob/inflate.h"
#include "blob/sha256.h"
#include "zl/err.h"

#define MAGIC        UINT32_C(0x31444c5a) /* "ZLD1" */
#define BLOCK_BYTES  ((size_t)256 << 10)
#define WINDOW_BYTES (8u << 20) /* the most that a delta's zstd frames may need */
#define BLOB_LEVEL   2          /* about the size of gzip's default; level 3 takes nearly twice the time */
/* Work of one step. Between two steps, the caller can cancel the upload or check the disk. */
#define STEP_BYTES (8u << 20)
#define STEP_TURNS 16384

enum phase { BEFORE_MAGIC, IN_INSTRUCTIONS, AFTER_END };

struct zl_delta {
    int err, blob_fd;
    const char *rule;
    enum phase phase;
    uint64_t max_bytes, tar_bytes, blob_bytes;
    struct zl_inflate *inflate; /* owned */
    ZSTD_CCtx *compressor;      /* owned; NULL: the blob is the tar file */
    struct zl_sha256 tar_hash, blob_hash;
    struct zl_str pending;   /* the part of `inflated` that is not processed yet */
    uint32_t word, word_len; /* the bytes of the next instruction so far */
    size_t literal_len;      /* bytes that the current literal still has */
    int64_t next_chunk;
    size_t base_count, block_len;
    struct zl_chunks bases[ZL_DELTA_BASES_MAX];
    uint8_t inflated[ZL_CHUNK_MAX_BYTES], compressed[BLOCK_BYTES], block[BLOCK_BYTES + ZL_CHUNK_MAX_BYTES];
};

struct zl_delta *zl_delta_new(int blob_fd, uint64_t max_bytes, bool compresses) {
    struct zl_delta *d = calloc(1, sizeof *d);
    if (d == NULL)
        return NULL;
    d->blob_fd = blob_fd;
    d->max_bytes = max_bytes;
    d->rule = "";
    zl_sha256_init(&d->tar_hash);
    zl_sha256_init(&d->blob_hash);
    d->inflate = zl_inflate_new(WINDOW_BYTES);
    d->compressor = compresses ? ZSTD_createCCtx() : NULL;
    if (d->inflate == NULL || (compresses && d->compressor == NULL)) {
        zl_delta_free(d);
        return NULL;
    }
    if (compresses)
        ZSTD_CCtx_setParameter(d->compressor, ZSTD_c_compressionLevel, BLOB_LEVEL);
    return d;
}

void zl_delta_free(struct zl_delta *d) {
    if (d == NULL)
        return;
    for (size_t i = 0; i < d->base_count; i++)
        zl_chunks_fini(&d->bases[i]);
    ZSTD_freeCCtx(d->compressor);
    zl_inflate_free(d->inflate);
    free(d);
}

int zl_delta_add_base(struct zl_delta *d, int root_fd, int index_fd) {
    return d->base_count == ZL_DELTA_BASES_MAX ? ZL_EINVAL
                                               : zl_chunks_init(&d->bases[d->base_count++], root_fd, index_fd);
}

static int refuse_delta(struct zl_delta *d, const char *rule) {
    d->rule = rule;
    return ZL_EREFUSED;
}

static int write_block(struct zl_delta *d, size_t len, ZSTD_EndDirective directive) {
    struct zl_str unhashed = zl_str_of(d->block, len);
    ZSTD_inBuffer source = {d->block, len, 0};
    for (bool has_more = true; has_more; unhashed.len = 0) {
        struct zl_str out = unhashed;
        has_more = false;
        if (d->compressor != NULL) {
            ZSTD_outBuffer target = {d->compressed, sizeof d->compressed, 0};
            size_t left = ZSTD_compressStream2(d->compressor, &target, &source, directive);
            if (ZSTD_isError(left))
                return ZL_ENOMEM;
            out = zl_str_of(d->compressed, target.pos);
            has_more = source.pos < len || (directive == ZSTD_e_end && left > 0);
        }
        zl_sha256_update(&d->tar_hash, unhashed, &d->blob_hash, out);
        d->blob_bytes += out.len;
        if (zl_blob_write_all(d->blob_fd, out.ptr, out.len) < 0)
            return ZL_EIO;
    }
    d->block_len -= len;
    memmove(d->block, d->block + len, d->block_len);
    return 0;
}

/* Accept the `len` bytes behind the block's end; at most ZL_CHUNK_MAX_BYTES. */
static int extend_block(struct zl_delta *d, size_t len) {
    d->block_len += len;
    d->tar_bytes += len;
    if (d->tar_bytes > d->max_bytes)
        return ZL_ETOOBIG;
    return d->block_len >= BLOCK_BYTES ? write_block(d, BLOCK_BYTES, ZSTD_e_continue) : 0;
}

static int copy_chunk(struct zl_delta *d, int64_t distance) {
    d->next_chunk += distance;
    uint64_t number = (uint64_t)d->next_chunk++; /* a negative number becomes too large */
    for (size_t i = 0; i < d->base_count; number -= d->bases[i++].count) {
        if (number < d->bases[i].count) {
            int len = zl_chunks_read(&d->bases[i], number, d->block + d->block_len);
            return len < 0 ? len : extend_block(d, (size_t)len);
        }
    }
    return refuse_delta(d, "a reference to a chunk that the bases do not have");
}

static int run_instruction(struct zl_delta *d, uint32_t word) {
    if (d->phase == BEFORE_MAGIC) {
        d->phase = IN_INSTRUCTIONS;
        return word == MAGIC ? 0 : refuse_delta(d, "it does not start with ZLD1");
    }
    if (word & 1)
        return copy_chunk(d, ((int64_t)(int32_t)word - 1) / 2);
    d->literal_len = word / 2;
    if (word == 0)
        d->phase = AFTER_END;
    return d->literal_len > d->max_bytes - d->tar_bytes ? ZL_ETOOBIG : 0;
}

/* Process one instruction, or a part of a literal. */
static int process_pending(struct zl_delta *d) {
    if (d->phase == AFTER_END)
        return refuse_delta(d, "it continues after its last instruction");
    if (d->literal_len > 0) {
        size_t len = d->literal_len < d->pending.len ? d->literal_len : d->pending.len;
        memcpy(d->block + d->block_len, d->pending.ptr, len);
        d->pending = zl_str_of(d->pending.ptr + len, d->pending.len - len);
        d->literal_len -= len;
        return extend_block(d, len);
    }
    for (; d->word_len < 4 && d->pending.len > 0; d->word_len++, d->pending.len--)
        d->word = d->word >> 8 | (uint32_t)*d->pending.ptr++ << 24;
    if (d->word_len < 4)
        return 0;
    d->word_len = 0;
    return run_instruction(d, d->word);
}

static int fill_pending(struct zl_delta *d, const uint8_t *in, size_t in_len, size_t *used) {
    size_t len = in_len - *used < sizeof d->inflated ? in_len - *used : sizeof d->inflated;
    struct zl_str rest = zl_str_of(in + *used, len), out;
    int err = zl_inflate_step(d->inflate, &rest, d->inflated, sizeof d->inflated, &out);
    *used += len - rest.len;
    if (err < 0)
        return err == ZL_ENOMEM ? err : refuse_delta(d, zl_inflate_rule(d->inflate));
    if (out.len == 0 && len > 0 && rest.len == len)
        return refuse_delta(d, "compressed data that is not valid");
    if (out.ptr != d->inflated && out.len > 0) /* not compressed: borrowed from the input */
        memcpy(d->inflated, out.ptr, out.len);
    d->pending = zl_str_of(d->inflated, out.len);
    return 0;
}

int zl_delta_step(struct zl_delta *d, const uint8_t *in, size_t in_len, size_t *used) {
    uint64_t start_bytes = d->tar_bytes;
    *used = 0;
    for (int turn = 0; d->err == 0; turn++) {
        if (turn == STEP_TURNS || d->tar_bytes - start_bytes >= STEP_BYTES)
            return 1;
        if (d->pending.len > 0) {
            d->err = process_pending(d);
            continue;
        }
        d->err = fill_pending(d, in, in_len, used);
        if (d->pending.len == 0 && *used == in_len)
            break;
    }
    return d->err;
}

int zl_delta_end(struct zl_delta *d, struct zl_delta_result *out) {
    if (d->err == 0 && (d->phase != AFTER_END || d->pending.len > 0 || zl_inflate_finish(d->inflate) < 0))
        d->err = refuse_delta(d, "it ends too early");
    if (d->err == 0)
        d->err = write_block(d, d->block_len, ZSTD_e_end);
    if (d->err < 0)
        return d->err;
    zl_sha256_final(&d->tar_hash, out->tar);
    zl_sha256_final(&d->blob_hash, out->blob);
    out->blob_bytes = d->blob_bytes;
    d->err = ZL_EINVAL; /* for later calls */
    return 0;
}

const char *zl_delta_rule(const struct zl_delta *d) { return d->rule; }
