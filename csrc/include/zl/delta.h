/* SPDX-License-Identifier: Apache-2.0 */
/* Rebuilds a layer's tar file from a delta: literal bytes, and references to chunks of unpacked layers (the bases).
 * docs/deltas.md defines chunks and deltas; zlayer/cli/images/delta.py is the encoder.
 *
 * Only regular files below a base's folder are read, and no symbolic link is followed. ZL_EIO leaves the cause in
 * errno. One thread at a time may use an object. */
#ifndef ZL_DELTA_H
#define ZL_DELTA_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define ZL_DELTA_HASH_BYTES 8
#define ZL_DELTA_BASES_MAX  48

/* Write the index of the chunks of all files below `root_fd` to the empty file `index_fd`. Both are borrowed. The index
 * starts with the number of chunks (8 bytes, little endian) and their hashes. Equal folders give equal indexes. The
 * index of a huge layer has only its first chunks. Returns 0, ZL_EIO or ZL_ENOMEM. */
int zl_chunks_write_index(int root_fd, int index_fd);

struct zl_delta;

struct zl_delta_result {
    uint8_t blob[32], tar[32]; /* SHA-256 of the written file, and of the tar file in it */
    uint64_t blob_bytes;
};

/* Start to write a tar file of at most `max_bytes` to `blob_fd`; with `compresses` as zstd. The descriptor is borrowed
 * until the last call. Returns an object that the caller owns; NULL: out of memory. */
struct zl_delta *zl_delta_new(int blob_fd, uint64_t max_bytes, bool compresses);
void zl_delta_free(struct zl_delta *d); /* accepts NULL */

/* Add a base, whose chunks get the next numbers. The descriptors are borrowed until the last call. Returns 0,
 * ZL_ENOTFOUND: the index is damaged, or ZL_EINVAL: too many bases. */
int zl_delta_add_base(struct zl_delta *d, int root_fd, int index_fd);

/* Process the next bytes of the delta, and set `used` to their number. A few bytes can describe gigabytes, so a call
 * writes only some MiB. Returns 1: call again with the rest, even if that is empty; 0: more input is needed.
 * ZL_EREFUSED: the delta is malformed; ZL_ETOOBIG; ZL_ENOTFOUND: a base differs from its index; ZL_EIO; ZL_ENOMEM.
 * After an error, all calls return the same error. */
int zl_delta_step(struct zl_delta *d, const uint8_t *in, size_t in_len, size_t *used);

/* Finish after the last byte. The caller must compare `out->tar` with the expected digest. Returns 0 or an error. */
int zl_delta_end(struct zl_delta *d, struct zl_delta_result *out);

const char *zl_delta_rule(const struct zl_delta *d); /* the reason for ZL_EREFUSED; static text */

#endif
