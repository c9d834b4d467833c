from libc.stdint cimport int64_t, uint8_t, uint64_t

cdef extern from "zl/err.h" nogil:
    enum: ZL_EREFUSED, ZL_EIO, ZL_ETOOBIG, ZL_ETRUNCATED, ZL_ENOMEM, ZL_EBUSY, ZL_EFULL, ZL_ENOTFOUND
    const char *zl_err_text(int err)

cdef extern from "<unistd.h>" nogil:
    int syncfs(int fd)

cdef extern from "<fcntl.h>" nogil:
    enum: SYNC_FILE_RANGE_WRITE
    int sync_file_range(int fd, int64_t offset, int64_t nbytes, unsigned int flags)

cdef extern from "zl/blob.h" nogil:
    enum: ZL_BLOB_DIGEST_BYTES
    enum zl_compression:
        ZL_COMPRESSION_NONE, ZL_COMPRESSION_GZIP, ZL_COMPRESSION_ZSTD
    struct zl_unpack_limits:
        uint64_t max_bytes
        uint64_t max_entries
        uint64_t max_memory_bytes
    struct zl_unpack_result:
        uint8_t compressed[32]
        uint8_t uncompressed[32]
        uint64_t compressed_bytes
        uint64_t uncompressed_bytes
        uint64_t entries
        uint64_t file_bytes
        uint64_t xattrs_dropped
        zl_compression compression
        bint opaque_root
    struct zl_unpack
    zl_unpack *zl_unpack_new(int root_fd, const zl_unpack_limits *limits)
    void zl_unpack_free(zl_unpack *u)
    int zl_unpack_feed(zl_unpack *u, const uint8_t *data, size_t data_len)
    int zl_unpack_end(zl_unpack *u, zl_unpack_result *out)
    const char *zl_unpack_rule(const zl_unpack *u)
    const uint8_t *zl_unpack_entry(const zl_unpack *u, size_t *entry_len)
    int zl_unpack_errno(const zl_unpack *u)
    const char *zl_unpack_implicit(const zl_unpack *u, size_t index)

cdef extern from "zl/delta.h" nogil:
    struct zl_delta
    struct zl_delta_result:
        uint8_t blob[32]
        uint8_t tar[32]
        uint64_t blob_bytes
    int zl_chunks_write_index(int root_fd, int index_fd)
    zl_delta *zl_delta_new(int blob_fd, uint64_t max_bytes, bint compresses)
    void zl_delta_free(zl_delta *d)
    int zl_delta_add_base(zl_delta *d, int root_fd, int index_fd)
    int zl_delta_step(zl_delta *d, const uint8_t *data, size_t data_len, size_t *used)
    int zl_delta_end(zl_delta *d, zl_delta_result *out)
    const char *zl_delta_rule(const zl_delta *d)
