/* SPDX-License-Identifier: Apache-2.0 */
/* Decodes any input against two real bases. Byte 0 is the size of the pieces, and its lowest bit turns on compression.
 * Bytes 1 and 2 damage the index of the second base. Properties: the result does not depend on the pieces, the limit
 * holds, the digest is that of the written file, and nothing from outside of the base is in that file. */
#include <fcntl.h>
#include <ftw.h>
#include <openssl/sha.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/fuzz.h"
#include "zl/delta.h"
#include "zl/err.h"

#define MAX_BYTES 600000

static char folder[] = "/tmp/zt-fuzz-XXXXXX";
static int root_fd = -1, index_fd, damaged_fd, blob_fd;
static uint8_t content[2 * MAX_BYTES], outside[256];

static int remove_one(const char *path, const struct stat *s, int kind, struct FTW *walk) {
    (void)s, (void)kind, (void)walk;
    return remove(path);
}

static void remove_base(void) { nftw(folder, remove_one, 8, FTW_DEPTH | FTW_PHYS); }

static void write_file(const char *path, const uint8_t *bytes, size_t len) {
    int fd = openat(root_fd, path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    ZL_FUZZ_REQUIRE(fd != -1 && write(fd, bytes, len) == (ssize_t)len && close(fd) == 0);
}

/* One changed byte of the index turns a path into that of a link, a pipe or the parent folder. */
static void make_base(void) {
    char root[sizeof folder + 8];
    ZL_FUZZ_REQUIRE(mkdtemp(folder) != NULL && atexit(remove_base) == 0);
    snprintf(root, sizeof root, "%s/root", folder);
    ZL_FUZZ_REQUIRE(mkdir(root, 0700) == 0 && (root_fd = open(root, O_RDONLY | O_CLOEXEC)) != -1);
    uint64_t state = 1;
    for (size_t i = 0; i < sizeof content; i++)
        content[i] = (uint8_t)((state = state * UINT64_C(6364136223846793005) + 1) >> 56);
    memcpy(outside, content + MAX_BYTES, sizeof outside);
    ZL_FUZZ_REQUIRE(mkdirat(root_fd, ".d", 0700) == 0 && mkfifoat(root_fd, "p", 0600) == 0);
    ZL_FUZZ_REQUIRE(symlinkat("..", root_fd, ".e") == 0 && symlinkat("../a", root_fd, "c") == 0);
    write_file("../a", outside, sizeof outside);
    write_file(".d/a", content, sizeof outside);
    write_file("a", content + 1, sizeof outside);
    write_file("b", content, 100000);
    index_fd = memfd_create("index", 0), damaged_fd = memfd_create("damaged", 0), blob_fd = memfd_create("blob", 0);
    ZL_FUZZ_REQUIRE(zl_chunks_write_index(root_fd, index_fd) == 0);
}

static int decode(const uint8_t *in, size_t len, size_t piece, bool compresses, struct zl_delta_result *result) {
    ZL_FUZZ_REQUIRE(ftruncate(blob_fd, 0) == 0 && lseek(blob_fd, 0, SEEK_SET) == 0);
    struct zl_delta *d = zl_delta_new(blob_fd, MAX_BYTES, compresses);
    ZL_FUZZ_REQUIRE(d != NULL && zl_delta_add_base(d, root_fd, index_fd) == 0);
    int err = zl_delta_add_base(d, root_fd, damaged_fd);
    for (size_t at = 0, used = 0; err == 1 || (err == 0 && at < len); at += used)
        err = zl_delta_step(d, in + at, len - at < piece ? len - at : piece, &used);
    if (err == 0)
        err = zl_delta_end(d, result);
    ZL_FUZZ_REQUIRE(err == 0 || err == ZL_ETOOBIG || err == ZL_ENOTFOUND || zl_delta_rule(d)[0] != '\0');
    zl_delta_free(d);
    ssize_t written = pread(blob_fd, content, sizeof content, 0);
    ZL_FUZZ_REQUIRE(written >= 0 && written <= MAX_BYTES + (compresses ? 100 : 0));
    ZL_FUZZ_REQUIRE(memmem(content, (size_t)written, outside + 16, sizeof outside - 16) == NULL);
    uint8_t digest[32];
    SHA256(content, (size_t)written, digest);
    ZL_FUZZ_REQUIRE(err < 0 || (result->blob_bytes == (uint64_t)written && memcmp(digest, result->blob, 32) == 0));
    return err;
}

int LLVMFuzzerTestOneInput(const uint8_t *in, size_t in_len) {
    if (in_len < 4)
        return 0;
    if (root_fd == -1)
        make_base();
    uint8_t index[256];
    ssize_t index_len = pread(index_fd, index, sizeof index, 0);
    ZL_FUZZ_REQUIRE(index_len > 0 && index_len < (ssize_t)sizeof index);
    index[index_len - 1 - in[1] % index_len] ^= in[2];
    ZL_FUZZ_REQUIRE(pwrite(damaged_fd, index, (size_t)index_len, 0) == index_len);
    struct zl_delta_result whole = {0}, cut = {0};
    int whole_err = decode(in + 3, in_len - 3, in_len, in[0] & 1, &whole);
    int cut_err = decode(in + 3, in_len - 3, (size_t)in[0] + 1, in[0] & 1, &cut);
    /* The decompressors notice some damage earlier, or only, if they have the whole input. */
    ZL_FUZZ_REQUIRE(whole_err == cut_err || in[3] != 'Z');
    ZL_FUZZ_REQUIRE(whole_err < 0 || cut_err < 0 || memcmp(&whole, &cut, sizeof whole) == 0);
    return 0;
}
