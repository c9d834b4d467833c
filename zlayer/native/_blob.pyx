# SPDX-License-Identifier: Apache-2.0
"""Hashes, inflates and unpacks image layers in C, without holding the GIL (csrc/include/zl/blob.h)."""

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from libc.errno cimport errno
from libc.stdint cimport int64_t, uint8_t, uint64_t

from zlayer.native cimport cblob

import os

from zlayer.errors import ConflictError, InvalidError, LayerRefusedError, NativeError, TooLargeError


cdef class LayerUnpack:
    """Unpacks one layer into the directory `root_fd`, which must be empty and owned by root. Duplicates `root_fd`."""

    cdef cblob.zl_unpack *_unpack  # set once, freed once
    cdef cblob.zl_unpack_result _result
    cdef bint _is_short

    def __cinit__(self, int root_fd, *, uint64_t max_bytes, uint64_t max_entries, uint64_t max_memory_bytes):
        cdef cblob.zl_unpack_limits limits
        limits.max_bytes = max_bytes
        limits.max_entries = max_entries
        limits.max_memory_bytes = max_memory_bytes
        self._unpack = cblob.zl_unpack_new(root_fd, &limits)
        if self._unpack is NULL:
            raise MemoryError

    def __dealloc__(self):
        cblob.zl_unpack_free(self._unpack)

    def feed(self, data):
        """Process the next bytes of the layer, compressed or not.

        Raises LayerRefusedError, OSError of the file system, MemoryError; the object cannot be used afterwards.
        """
        cdef Py_buffer view
        cdef int err
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)  # pins a bytearray while the GIL is released
        with nogil:
            err = cblob.zl_unpack_feed(self._unpack, <const uint8_t *> view.buf, <size_t> view.len)
        PyBuffer_Release(&view)
        if err < 0:
            raise self._error(err)

    def end(self):
        """Finish after the last byte; the properties are valid only after this call. Raises like `feed`."""
        cdef int err
        with nogil:
            err = cblob.zl_unpack_end(self._unpack, &self._result)
        if err < 0:
            raise self._error(err)

    @property
    def is_short_of_memory(self):
        """Whether the layer was refused because it needs more than `max_memory_bytes`."""
        return self._is_short

    def implicit_folder(self, size_t index):
        """Return the index-th directory that the layer needs but lacks, parents first; None past the last."""
        cdef const char *path = cblob.zl_unpack_implicit(self._unpack, index)
        return None if path is NULL else <bytes> path

    @property
    def compressed_digest(self):
        """SHA-256 of the layer as fed, as 64 hex digits."""
        return (<bytes> (<char *> self._result.compressed)[:cblob.ZL_BLOB_DIGEST_BYTES]).hex()

    @property
    def diff_id(self):
        """SHA-256 of the uncompressed archive, as 64 hex digits."""
        return (<bytes> (<char *> self._result.uncompressed)[:cblob.ZL_BLOB_DIGEST_BYTES]).hex()

    @property
    def compressed_bytes(self):
        return self._result.compressed_bytes

    @property
    def uncompressed_bytes(self):
        return self._result.uncompressed_bytes

    @property
    def entries(self):
        return self._result.entries

    @property
    def file_bytes(self):
        return self._result.file_bytes

    @property
    def xattrs_dropped(self):
        """Number of extended attributes that were dropped, because images do not store their kind."""
        return self._result.xattrs_dropped

    @property
    def is_root_opaque(self):
        """Whether the layer hides the content of all lower layers."""
        return bool(self._result.opaque_root)

    cdef object _error(self, int err):
        cdef size_t length = 0
        cdef const uint8_t *name = cblob.zl_unpack_entry(self._unpack, &length)
        entry = os.fsdecode((<const char *> name)[:length]) if length > 0 else ""
        rule = cblob.zl_unpack_rule(self._unpack).decode()
        if err == cblob.ZL_ENOMEM:
            return MemoryError("out of memory while unpacking a layer")
        if err == cblob.ZL_EIO:
            code = cblob.zl_unpack_errno(self._unpack)
            return OSError(code, os.strerror(code), entry)
        where = f"entry {entry!r}" if entry else ""
        if err == cblob.ZL_EFULL:
            self._is_short = True
            fix = "build the image with fewer directories per layer, and without zstd's --long and --ultra"
            return LayerRefusedError("a layer is refused", where=where, why=rule, fix=fix)
        if err in (cblob.ZL_EREFUSED, cblob.ZL_ETOOBIG, cblob.ZL_ETRUNCATED):
            return LayerRefusedError("a layer is refused", where=where, why=rule)
        if err == cblob.ZL_EBUSY:
            return ConflictError("another thread is unpacking this layer")
        return NativeError("a layer cannot be unpacked", where=where, why=cblob.zl_err_text(err).decode())


cdef class DeltaDecoder:
    """Writes the tar file that a delta describes to `blob_fd`. Borrows all descriptors. For one thread at a time.

    Methods raise InvalidError, TooLargeError, ConflictError (a base has changed), OSError, MemoryError.
    """

    cdef cblob.zl_delta *_delta  # set once, freed once
    cdef uint64_t _max_bytes

    def __cinit__(self, int blob_fd, *, uint64_t max_bytes, bint compresses):
        self._max_bytes = max_bytes
        self._delta = cblob.zl_delta_new(blob_fd, max_bytes, compresses)
        if self._delta is NULL:
            raise MemoryError

    def __dealloc__(self):
        cblob.zl_delta_free(self._delta)

    def add_base(self, int root_fd, int index_fd):
        """Add an unpacked layer, whose chunks get the next numbers."""
        cdef int err
        with nogil:
            err = cblob.zl_delta_add_base(self._delta, root_fd, index_fd)
        if err < 0:
            raise self._error(err)

    def step(self, data):
        """Write some MiB. Return the number of bytes used, and whether to call again with the rest."""
        cdef Py_buffer view
        cdef size_t used = 0
        cdef int err
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        with nogil:
            err = cblob.zl_delta_step(self._delta, <const uint8_t *> view.buf, <size_t> view.len, &used)
        PyBuffer_Release(&view)
        if err < 0:
            raise self._error(err)
        return used, err == 1

    def end(self):
        """Finish after the last byte. Return the diff id, and the blob's digest and size."""
        cdef cblob.zl_delta_result result
        cdef int err
        with nogil:
            err = cblob.zl_delta_end(self._delta, &result)
        if err < 0:
            raise self._error(err)
        return _format_digest(result.tar), _format_digest(result.blob), result.blob_bytes

    cdef object _error(self, int err):
        if err == cblob.ZL_EREFUSED:
            rule = cblob.zl_delta_rule(self._delta).decode()
            return InvalidError("the delta is malformed", why=rule, fix="send the layer again")
        if err == cblob.ZL_ETOOBIG:
            return TooLargeError("the layer is too large", why=f"its delta describes more than {self._max_bytes} bytes")
        if err == cblob.ZL_ENOTFOUND:
            return ConflictError("a base of the delta has changed on the disk", fix="send the layer without bases")
        return _system_error(err, errno)


cdef str _format_digest(const uint8_t *digest):
    return "sha256:" + (<bytes> (<const char *> digest)[:cblob.ZL_BLOB_DIGEST_BYTES]).hex()


cdef object _system_error(int err, int code):
    if err == cblob.ZL_EIO:
        return OSError(code, os.strerror(code))
    return MemoryError() if err == cblob.ZL_ENOMEM else NativeError(cblob.zl_err_text(err).decode())


def write_chunk_index(int root_fd, int index_fd):
    """Write the index of the chunks of an unpacked layer to an empty file. Raises OSError, MemoryError."""
    cdef int err
    with nogil:
        err = cblob.zl_chunks_write_index(root_fd, index_fd)
    if err < 0:
        raise _system_error(err, errno)


def sync_file_system(int fd):
    """Wait until all data written to this descriptor's file system is on disk (syncfs(2)).

    Raises OSError, also for write errors since the descriptor was opened or last synced.
    """
    cdef int failed
    with nogil:
        failed = cblob.syncfs(fd)
    if failed:
        raise OSError(errno, os.strerror(errno))


def start_writing(int fd, int64_t offset, int64_t length):
    """Start writing this part of a file to disk, without waiting (sync_file_range(2)). The next sync reports errors."""
    with nogil:
        cblob.sync_file_range(fd, offset, length, cblob.SYNC_FILE_RANGE_WRITE)
