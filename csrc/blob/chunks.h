/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the chunks of an unpacked layer by their numbers in the layer's index (zl_chunks_write_index). */
#ifndef ZL_BLOB_CHUNKS_H
#define ZL_BLOB_CHUNKS_H

#include <stddef.h>
#include <stdint.h>

#include "blob/tar.h"

#define ZL_CHUNK_MAX_BYTES ((size_t)64 << 10)

struct zl_chunks {
    int root_fd, index_fd; /* borrowed */
    uint64_t count;
    int file_fd, folder_fd;           /* owned, or -1: the file that was read last, and its folder */
    uint32_t path_at;                 /* identifies the open file */
    char folder[ZL_TAR_PATH_MAX + 1]; /* path of the open folder */
};

/* Returns 0, or ZL_ENOTFOUND if the index is damaged. zl_chunks_fini may follow in both cases. */
int zl_chunks_init(struct zl_chunks *c, int root_fd, int index_fd);
void zl_chunks_fini(struct zl_chunks *c);

/* Copy a chunk to `out`, which has room for ZL_CHUNK_MAX_BYTES. Returns its length, which is not 0, or ZL_ENOTFOUND. */
int zl_chunks_read(struct zl_chunks *c, uint64_t number, uint8_t *out);

/* Write all bytes to a file. Returns 0 or ZL_EIO. */
int zl_blob_write_all(int fd, const void *bytes, size_t len);

#endif
