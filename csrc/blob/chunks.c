/* SPDX-License-Identifier: Apache-2.0 */
/* Cuts the files of an unpacked layer into chunks, and finds the chunks again.
 *
 * An index has four parts: the number of chunks, their hashes, their places, and the NUL-terminated paths of the files.
 * The index is a cache and is not synced, so the reader trusts no part of it. */
#define OPENSSL_SUPPRESS_DEPRECATED /* EVP allocates for each digest, and has no MD5 in FIPS mode */
#include "blob/chunks.h"

#include <dirent.h>
#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <openssl/md5.h>
#include <openssl/sha.h>
#include <search.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/buf.h"
#include "zl/delta.h"
#include "zl/err.h"

#define HEAD_BYTES       16         /* belong to no chunk: a .pyc file has the time of its source there */
#define TINY_FILE_BYTES  64         /* up to this size, a file has no chunk */
#define SMALL_FILE_BYTES (32 << 10) /* up to this size, a file is one chunk */

/* FastCDC (Xia et al., IEEE TPDS 2020) with normalization level 1. The masks have 15 and 13 bits. */
#define MIN_BYTES     ((size_t)4 << 10)
#define AVERAGE_BYTES ((size_t)16 << 10)
#define STRICT_MASK   UINT64_C(0x0000d90f03530000)
#define LOOSE_MASK    UINT64_C(0x0000d90303530000)

/* These limits keep an index below 56 MiB. */
#define CHUNKS_MAX     ((size_t)1 << 20)
#define PATHS_MAX      ((size_t)32 << 20)
#define READ_BYTES     ((size_t)1 << 20)
#define OPEN_AS_FOLDER (O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC)

struct place {
    uint64_t offset; /* in the file */
    uint32_t len;
    uint32_t path_at; /* offset in the paths */
};

struct indexer {
    struct zl_buf hashes, places, paths;
    void *linked; /* owned tsearch(3) tree: inodes with several names, which are hashed only once */
    uint64_t gear[256];
    char path[ZL_TAR_PATH_MAX + 1];
    uint8_t content[READ_BYTES];
};

int zl_blob_write_all(int fd, const void *bytes, size_t len) {
    for (size_t at = 0; at < len;) {
        ssize_t written = write(fd, (const uint8_t *)bytes + at, len - at);
        if (written == -1 && errno != EINTR)
            return ZL_EIO;
        at += written > 0 ? (size_t)written : 0;
    }
    return 0;
}

static bool read_exactly(int fd, void *out, size_t len, uint64_t offset) {
    errno = EIO; /* for a short read */
    return offset <= INT64_MAX && pread(fd, out, len, (off_t)offset) == (ssize_t)len;
}

/* Checks the type first, because opening a device has effects, and opening a pipe blocks. */
static int open_regular(int folder_fd, const char *name) {
    struct stat status;
    if (fstatat(folder_fd, name, &status, AT_SYMLINK_NOFOLLOW) == -1 || !S_ISREG(status.st_mode))
        return -1;
    return openat(folder_fd, name, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
}

static void replace_fd(int *fd, int next_fd) {
    int saved_errno = errno;
    if (*fd != -1)
        close(*fd);
    *fd = next_fd;
    errno = saved_errno;
}

/* The table of FastCDC's reference implementation: entry N is the start of the MD5 digest of 64 bytes N. */
static void fill_gear(uint64_t gear[256]) {
    for (int value = 0; value < 256; value++) {
        uint8_t block[64], digest[MD5_DIGEST_LENGTH];
        memset(block, value, sizeof block);
        MD5(block, sizeof block, digest);
        memcpy(&gear[value], digest, sizeof gear[value]);
        gear[value] = be64toh(gear[value]);
    }
}

/* Return the length of the first chunk. FastCDC takes bytes in pairs, so it never tests an odd last byte. */
static size_t find_cut(const uint64_t gear[256], const uint8_t *bytes, size_t len) {
    len = len < ZL_CHUNK_MAX_BYTES ? len : ZL_CHUNK_MAX_BYTES;
    size_t at = MIN_BYTES, end = len & ~(size_t)1, middle = end < AVERAGE_BYTES ? end : AVERAGE_BYTES;
    uint64_t hash = 0;
    for (; at < middle; at++)
        if (((hash = (hash << 1) + gear[bytes[at]]) & STRICT_MASK) == 0)
            return at;
    for (; at < end; at++)
        if (((hash = (hash << 1) + gear[bytes[at]]) & LOOSE_MASK) == 0)
            return at;
    return len;
}

static int add_chunk(struct indexer *x, const uint8_t *bytes, const struct place *place) {
    SHA256_CTX context;
    uint8_t digest[SHA256_DIGEST_LENGTH];
    SHA256_Init(&context);
    SHA256_Update(&context, bytes, place->len);
    SHA256_Final(digest, &context);
    int err = zl_buf_append(&x->hashes, digest, ZL_DELTA_HASH_BYTES);
    return err < 0 ? err : zl_buf_append(&x->places, place, sizeof *place);
}

static int add_file(struct indexer *x, int fd, uint64_t size_bytes) {
    struct place place = {.offset = HEAD_BYTES, .path_at = (uint32_t)x->paths.len};
    int err = zl_buf_append(&x->paths, x->path, strlen(x->path) + 1);
    while (err == 0 && place.offset < size_bytes) {
        bool is_last = size_bytes - place.offset <= READ_BYTES;
        size_t len = is_last ? (size_t)(size_bytes - place.offset) : READ_BYTES;
        if (!read_exactly(fd, x->content, len, place.offset))
            return ZL_EIO;
        for (size_t at = 0; err == 0 && len - at >= (is_last ? 1 : ZL_CHUNK_MAX_BYTES); at += place.len) {
            place.len = (uint32_t)(size_bytes <= SMALL_FILE_BYTES ? len : find_cut(x->gear, x->content + at, len - at));
            err = add_chunk(x, x->content + at, &place);
            place.offset += place.len;
        }
    }
    return err;
}

static int compare_inodes(const void *a, const void *b) {
    return ((uintptr_t)a > (uintptr_t)b) - ((uintptr_t)a < (uintptr_t)b);
}
static void keep_key(void *key) { (void)key; }
static int compare_names(const struct dirent **a, const struct dirent **b) {
    return strcmp((*a)->d_name, (*b)->d_name);
}
static int is_child(const struct dirent *e) { return strcmp(e->d_name, ".") != 0 && strcmp(e->d_name, "..") != 0; }

static int add_folder(struct indexer *x, int folder_fd, size_t path_len);

static int add_entry(struct indexer *x, int folder_fd, size_t path_len, const char *name) {
    struct stat status;
    size_t name_len = strlen(name);
    if (path_len + name_len + 2 > sizeof x->path) /* also limits the recursion */
        return 0;
    x->path[path_len] = '/';
    memcpy(x->path + path_len + 1, name, name_len + 1);
    if (fstatat(folder_fd, name, &status, AT_SYMLINK_NOFOLLOW) == -1)
        return ZL_EIO;
    bool is_folder = S_ISDIR(status.st_mode);
    if (!is_folder && (!S_ISREG(status.st_mode) || status.st_size <= TINY_FILE_BYTES))
        return 0;
    if (!is_folder && status.st_nlink > 1) {
        const void *inode = (const void *)(uintptr_t)status.st_ino;
        if (tfind(inode, &x->linked, compare_inodes) != NULL)
            return 0;
        if (tsearch(inode, &x->linked, compare_inodes) == NULL)
            return ZL_ENOMEM;
    }
    int fd = is_folder ? openat(folder_fd, name, OPEN_AS_FOLDER) : open_regular(folder_fd, name);
    if (fd == -1)
        return ZL_EIO;
    int err = is_folder ? add_folder(x, fd, path_len + 1 + name_len) : add_file(x, fd, (uint64_t)status.st_size);
    replace_fd(&fd, -1);
    return err;
}

/* Builders sort a layer by names, too. So most references of a delta name the chunk after the previous one. */
static int add_folder(struct indexer *x, int folder_fd, size_t path_len) {
    struct dirent **entries;
    int err = 0, count = scandirat(folder_fd, ".", &entries, is_child, compare_names);
    if (count == -1)
        return ZL_EIO;
    for (int i = 0; i < count; i++) {
        if (err == 0)
            err = add_entry(x, folder_fd, path_len, entries[i]->d_name);
        free(entries[i]);
    }
    free(entries);
    return err;
}

int zl_chunks_write_index(int root_fd, int index_fd) {
    struct indexer *x = calloc(1, sizeof *x);
    if (x == NULL)
        return ZL_ENOMEM;
    zl_buf_init(&x->hashes, CHUNKS_MAX * ZL_DELTA_HASH_BYTES);
    zl_buf_init(&x->places, CHUNKS_MAX * sizeof(struct place));
    zl_buf_init(&x->paths, PATHS_MAX);
    fill_gear(x->gear);
    int err = add_folder(x, root_fd, 0);
    uint64_t count = htole64(x->hashes.len / ZL_DELTA_HASH_BYTES);
    if (err == 0 || err == ZL_ETOOBIG)
        err = zl_blob_write_all(index_fd, &count, sizeof count);
    struct zl_buf *parts[] = {&x->hashes, &x->places, &x->paths};
    for (size_t i = 0; i < sizeof parts / sizeof *parts; i++) {
        if (err == 0)
            err = zl_blob_write_all(index_fd, parts[i]->base, parts[i]->len);
        zl_buf_fini(parts[i]);
    }
    tdestroy(x->linked, keep_key);
    free(x);
    return err;
}

int zl_chunks_init(struct zl_chunks *c, int root_fd, int index_fd) {
    *c = (struct zl_chunks){.root_fd = root_fd, .index_fd = index_fd, .file_fd = -1, .folder_fd = -1};
    uint64_t count;
    if (!read_exactly(index_fd, &count, sizeof count, 0) || le64toh(count) > CHUNKS_MAX)
        return ZL_ENOTFOUND;
    c->count = le64toh(count);
    return 0;
}

void zl_chunks_fini(struct zl_chunks *c) {
    replace_fd(&c->file_fd, -1);
    replace_fd(&c->folder_fd, -1);
}

/* Open a folder component by component. Overwrites `path`. */
static int open_folder(int root_fd, char *path) {
    int fd = openat(root_fd, ".", OPEN_AS_FOLDER);
    char *rest = NULL;
    for (char *name = strtok_r(path, "/", &rest); name != NULL && fd != -1; name = strtok_r(NULL, "/", &rest))
        replace_fd(&fd, strcmp(name, "..") == 0 ? -1 : openat(fd, name, OPEN_AS_FOLDER));
    return fd;
}

static uint64_t offset_of_place(const struct zl_chunks *c, uint64_t number) {
    return sizeof c->count + c->count * ZL_DELTA_HASH_BYTES + number * sizeof(struct place);
}

static int open_file(struct zl_chunks *c, uint32_t path_at) {
    char path[ZL_TAR_PATH_MAX + 1];
    ssize_t len = pread(c->index_fd, path, sizeof path, (off_t)(offset_of_place(c, c->count) + path_at));
    char *slash = len > 0 && memchr(path, '\0', (size_t)len) != NULL ? strrchr(path, '/') : NULL;
    if (slash == NULL)
        return -1;
    *slash = '\0';
    if (c->folder_fd == -1 || strcmp(c->folder, path) != 0) {
        memcpy(c->folder, path, (size_t)(slash - path) + 1);
        replace_fd(&c->folder_fd, open_folder(c->root_fd, path));
    }
    return c->folder_fd == -1 ? -1 : open_regular(c->folder_fd, slash + 1);
}

int zl_chunks_read(struct zl_chunks *c, uint64_t number, uint8_t *out) {
    struct place place;
    if (number >= c->count || !read_exactly(c->index_fd, &place, sizeof place, offset_of_place(c, number)) ||
        place.len == 0 || place.len > ZL_CHUNK_MAX_BYTES)
        return ZL_ENOTFOUND;
    if (c->file_fd == -1 || c->path_at != place.path_at) {
        replace_fd(&c->file_fd, open_file(c, place.path_at));
        c->path_at = place.path_at;
    }
    return c->file_fd != -1 && read_exactly(c->file_fd, out, place.len, place.offset) ? (int)place.len : ZL_ENOTFOUND;
}
